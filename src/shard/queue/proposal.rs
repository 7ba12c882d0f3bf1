//! The proposing node's in-memory state for an entry: the waiting clients and their replies.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use super::command_batch::{Op, Step};
use super::submitted::Submitted;
use super::waits::Moments;
use crate::command::events::Notification;
use crate::shard::Replies;
use crate::shard::locks::PendingSteps;
use crate::shard::slots::Answer;

/// Called with `true` when an entry is applied, or with `false` when it fails.
pub(crate) type Done = Box<dyn FnOnce(bool) + Send>;

/// Precomputed replies, each with the batch that receives it.
pub(crate) type Answers = Vec<(Submitted, Replies)>;

/// The unlogged state of an entry, kept only by its proposer.
#[derive(Default)]
pub(crate) struct Proposal {
    pub(crate) sequence: u64,
    pub(crate) moments: Moments,
    pub(crate) batches: Vec<Submitted>,
    pub(crate) ops: Vec<Op>,
    /// The blocked clients that the entry may serve, in entry order.
    pub(crate) offers: Vec<Offer>,
    /// The encoded reads of the batches.
    pub(crate) local: Vec<u8>,
    /// Precomputed replies, delivered when the entry is applied.
    pub(crate) answers: Answers,
    /// The keyspace notifications of the commands in `answers`.
    pub(crate) notifications: Vec<Notification>,
    /// The PUBLISH and SPUBLISH commands of scripts whose effects this entry logs. They are sent when it is applied.
    pub(crate) messages: Vec<Step>,
    /// Receives the result of the entry's migration step.
    pub(crate) step: Option<oneshot::Sender<Answer>>,
    /// The callers that wait for the entry's records of transaction steps, in record order. Records that nobody waits
    /// for come after theirs.
    pub(in crate::shard) calls: VecDeque<PendingSteps>,
    pub(crate) done: Vec<Done>,
}

/// A blocked client whose command is in an entry.
pub(crate) struct Offer {
    /// The client's position in the wait queue.
    pub(crate) order: u64,
    pub(crate) submitted: Submitted,
}

impl Proposal {
    pub(crate) fn has_clients(&self) -> bool {
        !(self.batches.is_empty() && self.answers.is_empty() && self.offers.is_empty() && self.calls.is_empty())
    }

    pub(crate) fn clients(&mut self) -> impl Iterator<Item = Submitted> {
        let answers = std::mem::take(&mut self.answers).into_iter().map(|(submitted, _)| submitted);
        let offers = std::mem::take(&mut self.offers).into_iter().map(|offer| offer.submitted);
        std::mem::take(&mut self.batches).into_iter().chain(answers).chain(offers)
    }
}
