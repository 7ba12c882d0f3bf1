//! A call whose steps are proposed but not applied yet.

use tokio::sync::oneshot;

use super::call::{Client, Event, Response};
use super::line::Ticket;
use super::step::Answer;
use crate::shard::events::blocked_clients::offers::Supplies;
use crate::types::LogIndex;

/// What the leader keeps of a call outside of the log. Dropped without an answer, it tells its caller that the outcome is unknown.
pub(in crate::shard) struct PendingSteps {
    pub(in crate::shard) client: Client,
    pub(in crate::shard) events: Vec<Event>,
    pub(in crate::shard) answers: Vec<Answer>,
    pub(in crate::shard) replies: Vec<Vec<u8>>,
    pub(in crate::shard) supplies: Supplies,
    /// Reserves the slots until they are locked, even if the caller is gone.
    _ticket: Option<Ticket>,
    caller: oneshot::Sender<Response>,
}

impl PendingSteps {
    pub(super) fn new(
        client: Client,
        events: Vec<Event>,
        supplies: Supplies,
        ticket: Option<Ticket>,
    ) -> (Self, oneshot::Receiver<Response>) {
        let (caller, response) = oneshot::channel();
        (Self { client, events, answers: Vec::new(), replies: Vec::new(), supplies, _ticket: ticket, caller }, response)
    }

    /// Says that the steps are applied, in this entry.
    pub(in crate::shard) fn answer(self, index: LogIndex) {
        // The receiver may have been dropped.
        let _ = self.caller.send(Response::Stepped { answers: self.answers, index, replies: self.replies });
    }

    /// Says that the steps are not applied and never will be.
    pub(in crate::shard) fn bounce(self) {
        let _ = self.caller.send(Response::NotLeader(None));
    }
}
