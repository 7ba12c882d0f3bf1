//! A call whose steps are proposed but not applied yet.

use tokio::sync::oneshot;

use super::call::{Client, Event, Response};
use super::line::Ticket;
use super::step::Answer;
use crate::shard::events::blocked_clients::offers::Supplies;
use crate::types::LogIndex;

/// The leader's in-memory state of a call. If it is dropped without a response, the caller gets an unknown outcome.
pub(in crate::shard) struct PendingSteps {
    pub(in crate::shard) client: Client,
    pub(in crate::shard) events: Vec<Event>,
    pub(in crate::shard) answers: Vec<Answer>,
    pub(in crate::shard) replies: Vec<Vec<u8>>,
    pub(in crate::shard) supplies: Supplies,
    /// Keeps the call's place in the waiting line until its steps are applied, even if the caller is gone.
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

    /// Reports that the steps were applied in entry `index`.
    pub(in crate::shard) fn answer(self, index: LogIndex) {
        let _ = self.caller.send(Response::Stepped { answers: self.answers, index, replies: self.replies });
    }

    /// Reports that the steps were not applied and never will be.
    pub(in crate::shard) fn bounce(self) {
        let _ = self.caller.send(Response::NotLeader(None));
    }
}
