//! What the proposing node keeps of an entry: who waits for it, and for which replies.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use super::command_batch::{Op, Step};
use super::submitted::Submitted;
use super::waits::Moments;
use crate::command::events::Notification;
use crate::shard::Replies;
use crate::shard::locks::PendingSteps;
use crate::shard::slots::Answer;

/// Called when an entry was applied, or failed.
pub(crate) type Done = Box<dyn FnOnce(bool) + Send>;

/// Who gets which reply.
pub(crate) type Answers = Vec<(Submitted, Replies)>;

/// What an entry does besides what its payload says: who waits for which replies.
#[derive(Default)]
pub(crate) struct Proposal {
    pub(crate) sequence: u64,
    pub(crate) moments: Moments,
    pub(crate) batches: Vec<Submitted>,
    pub(crate) ops: Vec<Op>,
    /// The blocked clients that it may serve, in the order in which the entry has them.
    pub(crate) offers: Vec<Offer>,
    /// Encoded reads that ride along.
    pub(crate) local: Vec<u8>,
    /// Replies that are known already, to be given when the entry is applied.
    pub(crate) answers: Answers,
    /// The events of the commands that these replies belong to.
    pub(crate) notifications: Vec<Notification>,
    /// PUBLISH and SPUBLISH of scripts in a dry run, to be sent when the entry is applied.
    pub(crate) messages: Vec<Step>,
    /// Receives the result of its migration step.
    pub(crate) step: Option<oneshot::Sender<Answer>>,
    /// The calls that wait for its transaction steps, in order. Records that nobody waits for come last.
    pub(in crate::shard) calls: VecDeque<PendingSteps>,
    /// Called after the entry was applied or failed.
    pub(crate) done: Vec<Done>,
}

/// A blocked client whose command is in an entry.
pub(crate) struct Offer {
    /// Its place among those who wait.
    pub(crate) order: u64,
    pub(crate) submitted: Submitted,
}

impl Proposal {
    /// Whether it has anything but the shard's own records.
    pub(crate) fn has_clients(&self) -> bool {
        !(self.batches.is_empty() && self.answers.is_empty() && self.offers.is_empty() && self.calls.is_empty())
    }

    /// Everybody who waits for a reply.
    pub(crate) fn clients(&mut self) -> impl Iterator<Item = Submitted> {
        let answers = std::mem::take(&mut self.answers).into_iter().map(|(submitted, _)| submitted);
        let offers = std::mem::take(&mut self.offers).into_iter().map(|offer| offer.submitted);
        std::mem::take(&mut self.batches).into_iter().chain(answers).chain(offers)
    }
}
