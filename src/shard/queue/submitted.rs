//! A queued batch. It gets exactly one response, unless `Submitted::dismiss` leaves its client waiting.

use std::cell::Cell;
use std::sync::Arc;
use std::task::Waker;

use super::command_batch::CommandBatch;
use super::mailbox::{Mailbox, Turn};
use super::replies::failed;
use crate::command::CommandOutcome;
use crate::resp::{Protocol, ReplyBuffer};
use crate::script::Source;
use crate::shard::log_entry::Marker;
use crate::shard::outcomes::Attempt;

/// Error for a batch that was dropped without a response.
const DROPPED_UNKNOWN: &str = "ERR outcome unknown: the server failed while the command was in flight; see its log";

/// The reply destination and layout of a submitted batch. If it is dropped without a response and was not dismissed,
/// the batch is [lost](Self::lose).
pub(crate) struct Submitted {
    pub(crate) mailbox: Arc<Mailbox>,
    turn: Turn,
    pub(crate) protocol: Protocol,
    pub(crate) touch: bool,
    /// Whether the submitter needs the end offset of each reply.
    pub(crate) wants_ends: bool,
    /// The number of the batch's operations in `Proposal::ops`.
    pub(crate) ops: usize,
    pub(crate) sources: Vec<Arc<Source>>,
    pub(crate) is_guarded: bool,
    /// See [`CommandBatch::be_part`].
    pub(crate) is_part: bool,
    /// The undoable requests, each with its index in the batch.
    pub(crate) markers: Vec<(usize, Marker)>,
    pub(crate) replies: usize,
    /// The size of the batch's reads in `Proposal::local`.
    pub(super) read_bytes: usize,
    pub(crate) attempt: Option<Attempt>,
    is_answered: Cell<bool>,
}

impl Submitted {
    pub(crate) fn new(batch: &CommandBatch, mailbox: &Arc<Mailbox>, protocol: Protocol, touch: bool) -> Self {
        mailbox.hand_back(0);
        Self {
            mailbox: Arc::clone(mailbox),
            turn: mailbox.turn(),
            protocol,
            touch,
            wants_ends: batch.wants_ends,
            ops: batch.ops.len(),
            sources: batch.sources.values().cloned().collect(),
            is_guarded: false,
            is_part: batch.is_part && !batch.has_message(),
            markers: if batch.may_be_handed_back() { batch.markers() } else { Vec::new() },
            replies: batch.len(),
            read_bytes: batch.local.len(),
            attempt: batch.attempt,
            is_answered: Cell::new(false),
        }
    }

    /// Delivers the replies. Returns the waker, so that the caller can wake it after releasing its locks.
    pub(crate) fn deliver(&self, replies: ReplyBuffer, outcome: CommandOutcome) -> Option<Waker> {
        self.is_answered.set(true);
        self.mailbox.deliver(self.turn, replies, outcome)
    }

    /// Stores the end offset of each reply. Must be called before the replies are delivered.
    pub(crate) fn put_ends(&self, ends: Vec<usize>) {
        self.mailbox.put_ends(self.turn, ends);
    }

    /// Records how many requests at the end were not executed. Must be called before the other replies are delivered.
    pub(crate) fn hand_back(&self, requests: usize) {
        self.mailbox.hand_back_in(self.turn, requests);
    }

    /// Returns whether the client has stopped waiting, so that a response would be discarded.
    pub(crate) fn is_abandoned_by_client(&self) -> bool {
        self.mailbox.turn() != self.turn
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered.get()
    }

    /// Drops the batch without a response, so that its client keeps waiting.
    pub(crate) fn dismiss(self) {
        self.is_answered.set(true);
    }

    /// Reports that the batch was not executed here and never will be.
    pub(crate) fn bounce(&self) {
        self.give_back().into_iter().for_each(Waker::wake);
    }

    /// Like `bounce`, but returns the waker, so that the caller can wake it after releasing its locks.
    pub(crate) fn give_back(&self) -> Option<Waker> {
        if self.is_answered.replace(true) { None } else { self.mailbox.bounce(self.turn, None) }
    }

    /// Reports an unknown outcome. If the batch has an attempt ID, its node can query the outcome; otherwise the client
    /// gets `text` as an error.
    pub(crate) fn lose(&self, text: &str) {
        match self.attempt.filter(|_| !self.is_answered.get()) {
            Some(attempt) => {
                self.is_answered.set(true);
                self.mailbox.bounce(self.turn, Some(attempt.sent_at.index)).into_iter().for_each(Waker::wake);
            }
            None => self.refuse(text),
        }
    }

    /// Replies to every request with the same error, unless the batch already has a response.
    pub(crate) fn refuse(&self, text: &str) {
        if self.is_answered.get() {
            return;
        }
        let mut replies = self.mailbox.take_buffer();
        let mut ends = Vec::new();
        for _ in 0..self.replies {
            replies.reply(self.protocol).error(text);
            ends.push(replies.len());
        }
        if self.wants_ends {
            self.put_ends(ends);
        }
        if let Some(waker) = self.deliver(replies, failed(text)) {
            waker.wake();
        }
    }
}

impl Drop for Submitted {
    fn drop(&mut self) {
        self.lose(DROPPED_UNKNOWN);
    }
}
