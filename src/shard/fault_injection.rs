//! Defects that tests plant to show that they would find them. Only `DEBUG PLANT` gets here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use super::log_entry::Encoder;
use super::queue::Task;
use super::queue::command_batch::Op;
use super::{CommandBatch, Mailbox, Refusal, Shard};
use crate::command::{CommandOutcome, WriteContext};
use crate::resp::{Protocol, ReplyBuffer};
use crate::storage::{Address, Expiry};

/// What a shard can be made to do wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// SET is acknowledged when it is queued.
    AcknowledgesBeforeCommit,
    /// A leader reads without knowing that it still leads.
    ReadsWithoutLease,
    /// Reads that are executed together with others panic, as those that other nodes send.
    PanicsInReads,
    /// The task that writes to the log panics.
    ProposerPanics,
    /// Sweeps remove keys that a transaction with an earlier lock still sees.
    SweepsPastLocks,
    /// The guard of a conditional transaction lacks the slots of its watched keys.
    GuardsWithoutWatches,
    /// The validation of reads across shards ignores locks.
    ValidationIgnoresLocks,
    /// Blocked clients are not woken by a commit.
    NoWakeAfterUnlock,
    /// An entry is not synced for its `Prepare`.
    UnsyncedPrepare,
}

/// From now on what is done to a key panics, on every replica and at every replay: the entries say so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlantedPanic {
    /// What panics.
    pub when: PanicWhen,
    /// The key, which is the first argument of the commands.
    pub key: Vec<u8>,
}

/// When a planted panic comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicWhen {
    /// Before a command changes anything.
    First,
    /// After a command has changed something.
    HalfWay,
    /// When the key is removed because its time has come.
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

    /// To be called with each key whose time has come.
    #[cold]
    pub(super) fn panic_if_expiry_is_meant(&self, key: &[u8]) {
        assert!(self.when != PanicWhen::Expiry || self.key != key, "DEBUG PLANT: this removal was to panic");
    }

    /// To be called with each command.
    #[cold]
    pub(super) fn panic_if_meant(&self, context: &mut WriteContext<'_>, args: &[&[u8]]) {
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

/// The defects that are planted in a shard.
#[derive(Default)]
pub(super) struct PlantedDefects {
    acknowledges_early: AtomicBool,
    panics_in_reads: AtomicBool,
    /// The defects of locks, one bit each.
    of_locks: AtomicU32,
}

impl PlantedDefects {
    /// Whether a defect of locks is planted.
    pub(super) fn has(&self, defect: Defect) -> bool {
        self.of_locks.load(Ordering::Relaxed) & (1 << (defect as u32)) != 0
    }

    #[inline]
    pub(super) fn acknowledges_early(&self) -> bool {
        self.acknowledges_early.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn panics_in_reads(&self) -> bool {
        self.panics_in_reads.load(Ordering::Relaxed)
    }
}

impl Shard {
    /// Has commands of the entries to come panic; `None`: no more.
    pub fn plant_panic(&self, panic: Option<PlantedPanic>) {
        self.queue.change_settings(|settings| settings.planted = panic);
    }

    /// Makes the shard defective until it is opened again.
    pub fn plant(&self, defect: Defect) {
        match defect {
            Defect::AcknowledgesBeforeCommit => self.defects.acknowledges_early.store(true, Ordering::Relaxed),
            Defect::ReadsWithoutLease => self.group().plant_reads_without_lease(),
            Defect::PanicsInReads => self.defects.panics_in_reads.store(true, Ordering::Relaxed),
            Defect::SweepsPastLocks
            | Defect::GuardsWithoutWatches
            | Defect::ValidationIgnoresLocks
            | Defect::NoWakeAfterUnlock
            | Defect::UnsyncedPrepare => {
                self.defects.of_locks.fetch_or(1 << (defect as u32), Ordering::Relaxed);
            }
            Defect::ProposerPanics => {
                let decide = Box::new(|_: &_, _, _: &mut Encoder<'_>| panic!("DEBUG PLANT: the proposer was to panic"));
                self.queue.submit_task(Task { decide, done: Box::new(|_applied| ()) });
            }
        }
    }

    /// Submits a batch of SETs and acknowledges it at once; `None` for any other batch.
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
        mailbox.put_ends(ends);
        if let Some(waker) = mailbox.deliver(replies, CommandOutcome::Done) {
            waker.wake();
        }
        Some(Ok(()))
    }
}
