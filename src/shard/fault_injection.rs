//! Fault injection for tests. Only `DEBUG PLANT` enables this code.

use std::sync::Arc;

use super::log_entry::Encoder;
use super::queue::Task;
use super::queue::command_batch::Op;
use super::{CommandBatch, Mailbox, Refusal, Shard};
use crate::command::{CommandOutcome, WriteContext};
use crate::resp::{Protocol, ReplyBuffer};
use crate::stats::planted::Bug;
use crate::storage::{Address, Expiry};

/// An injected panic for one key. It is stored in log entries, so it fires on every replica and in every replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlantedPanic {
    when: PanicWhen,
    /// The key, matched against the first argument of each write, or against each key that a sweep removes.
    key: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PanicWhen {
    /// Before a command changes anything.
    First,
    /// Before a command runs, but after a write to the key `half` that simulates a partial change.
    HalfWay,
    /// When a sweep removes the expired key.
    Expiry,
}

impl PlantedPanic {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&[self.when as u8], &self.key[..]].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&when, key) = bytes.split_first()?;
        let when = [PanicWhen::First, PanicWhen::HalfWay, PanicWhen::Expiry].get(usize::from(when))?;
        Some(Self { when: *when, key: key.to_vec() })
    }

    #[cold]
    pub(super) fn panic_if_expiry_is_targeted(&self, key: &[u8]) {
        assert!(self.when != PanicWhen::Expiry || self.key != key, "DEBUG PLANT: this removal was to panic");
    }

    #[cold]
    pub(super) fn panic_if_targeted(&self, context: &mut WriteContext<'_>, args: &[&[u8]]) {
        if self.when != PanicWhen::Expiry && args.get(1) == Some(&&self.key[..]) {
            if self.when == PanicWhen::HalfWay {
                let (db, now) = (context.db, context.now);
                let half = context.store.engine_mut(db, b"half").set_string(
                    Address::new(db, b"half"),
                    b"way",
                    Expiry::Clear,
                    now,
                );
                half.expect("the engine can be written");
            }
            panic!("DEBUG PLANT: this command was to panic");
        }
    }
}

impl Shard {
    /// Injects the bugs that need state in the replica. The other bugs need none: the affected code checks
    /// `counters.planted` for them. `key` is the target of an injected panic.
    pub(crate) fn plant(&self, bug: Bug, key: Option<&[u8]>) {
        let when = match bug {
            Bug::Panic => PanicWhen::First,
            Bug::PanicHalfWay => PanicWhen::HalfWay,
            Bug::PanicExpiry => PanicWhen::Expiry,
            Bug::ReadWithoutLease => return self.group().plant_reads_without_lease(),
            Bug::ReadWithoutConfirmation => {
                self.group().plant_reads_without_lease();
                return self.group().plant_reads_without_confirmation();
            }
            Bug::ProposerPanics => {
                let decide = Box::new(|_: &_, _, _: &mut Encoder<'_>| panic!("DEBUG PLANT: the proposer was to panic"));
                self.queue.submit_task(Task { decide, done: Box::new(|_applied| ()) });
                return;
            }
            _ => return,
        };
        self.queue
            .change_settings(|settings| settings.planted = key.map(|key| PlantedPanic { when, key: key.to_vec() }));
    }

    /// Submits a batch of SETs and acknowledges it before it is logged. Returns `None` for any other batch.
    #[cold]
    pub(super) fn acknowledge_early(
        &self,
        batch: &CommandBatch,
        mailbox: &Arc<Mailbox>,
        protocol: Protocol,
        touch: bool,
    ) -> Option<Result<(), Refusal>> {
        if !batch.ops.iter().all(|op| matches!(op, Op::Write { spec } if spec.name == "SET")) {
            return None;
        }
        if let Err(refusal) = self.queue.submit(batch, &Mailbox::new(), protocol, touch) {
            return Some(Err(refusal));
        }
        let mut replies = ReplyBuffer::default();
        let mut ends = Vec::new();
        for _ in &batch.ops {
            replies.reply(protocol).ok();
            ends.push(replies.len());
        }
        mailbox.put_ends(mailbox.turn(), ends);
        if let Some(waker) = mailbox.deliver(mailbox.turn(), replies, CommandOutcome::Done) {
            waker.wake();
        }
        Some(Ok(()))
    }
}
