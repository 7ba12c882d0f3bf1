//! A batch in the queue, which is answered exactly once.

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

/// The answer to commands that nobody has answered.
const FORGOTTEN: &str = "ERR outcome unknown: the server failed while the command was in flight; see its log";

/// A submitted batch: where its replies go and how it is shaped. It is answered once: dropped without an answer, whatever the
/// reason, it is [lost](Self::lose).
pub(crate) struct Submitted {
    pub(crate) mailbox: Arc<Mailbox>,
    turn: Turn,
    pub(crate) protocol: Protocol,
    pub(crate) touch: bool,
    /// Whether the submitter must know where each reply ends.
    pub(crate) wants_ends: bool,
    /// Number of its operations in the proposal's list.
    pub(crate) ops: usize,
    /// The texts of its scripts.
    pub(crate) sources: Vec<Arc<Source>>,
    /// A guard stands before its commands in the entry.
    pub(crate) is_guarded: bool,
    /// See [`CommandBatch::be_part`].
    pub(crate) is_part: bool,
    /// Its requests that may be undone, by their numbers.
    pub(crate) markers: Vec<(usize, Marker)>,
    /// Number of its replies.
    pub(crate) replies: usize,
    /// Bytes of its reads in the proposal.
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

    /// Delivers the replies; returns whom to wake, so that it can be done without locks.
    pub(crate) fn deliver(&self, replies: ReplyBuffer, outcome: CommandOutcome) -> Option<Waker> {
        self.is_answered.set(true);
        self.mailbox.deliver(self.turn, replies, outcome)
    }

    /// Says where each reply ends; to be called before they are delivered.
    pub(crate) fn put_ends(&self, ends: Vec<usize>) {
        self.mailbox.put_ends(self.turn, ends);
    }

    /// Says how many of its last requests were not executed; to be called before the other replies are delivered.
    pub(crate) fn hand_back(&self, requests: usize) {
        self.mailbox.hand_back_in(self.turn, requests);
    }

    /// Whether its client has stopped waiting, and so gets no answer.
    pub(crate) fn is_given_up(&self) -> bool {
        self.mailbox.turn() != self.turn
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered.get()
    }

    /// Drops it without an answer: its client goes on waiting.
    pub(crate) fn dismiss(self) {
        self.is_answered.set(true);
    }

    /// Says that the batch was not executed here and never will be.
    pub(crate) fn bounce(&self) {
        self.give_back().into_iter().for_each(Waker::wake);
    }

    /// The same; returns whom to wake, so that it can be done without locks.
    pub(crate) fn give_back(&self) -> Option<Waker> {
        if self.is_answered.replace(true) { None } else { self.mailbox.bounce(self.turn, None) }
    }

    /// Says that the batch may or may not be executed. Its node finds out if it has an ID; otherwise it gets an error.
    pub(crate) fn lose(&self, text: &str) {
        match self.attempt.filter(|_| !self.is_answered.get()) {
            Some(attempt) => {
                self.is_answered.set(true);
                self.mailbox.bounce(self.turn, Some(attempt.sent_at.index)).into_iter().for_each(Waker::wake);
            }
            None => self.refuse(text),
        }
    }

    /// Answers every command with the same error, unless the batch has its replies.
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
        self.lose(FORGOTTEN);
    }
}
