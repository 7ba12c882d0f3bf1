//! Fail points: named steps at which a test has the process killed or stopped (`DEBUG FAIL`), and a read from the disk
//! that takes as long as a test wants (`DEBUG HOLD-READ`).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::{Condvar, Mutex};
use rustix::process::Signal;

/// A step of a change of members, of a migration of slots, or of a transaction across shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailPoint {
    /// A node has joined, and the metadata does not have it yet.
    NodeInvited,
    /// The metadata has a new move.
    ReplicasChanged,
    /// A shard has a new learner.
    LearnerAdded,
    /// Half of a snapshot is sent.
    SnapshotHalf,
    /// A joint membership is committed.
    Joint,
    /// A shard has its new voters, and the metadata does not know it yet.
    VotersChanged,
    /// A node has learnt that its replica is no member any more.
    LeaverAsked,
    /// A replica's directory is put aside, and the log still has its entries.
    ReplicaHalfDeleted,
    /// A source has frozen its image.
    ImageBegun,
    /// A chunk of an image is at the target.
    LoadSent,
    /// The whole image is at the target.
    ImageSent,
    /// The target has caught up, and the source still owns the slots.
    BeforeGive,
    /// The source's leader is about to apply its `Give`.
    GiveCommitted,
    /// The source has given the slots, and has sent nothing since.
    GiveApplied,
    /// The source has asked the target to take the slots.
    TakeSent,
    /// The source knows that the slots are taken.
    TakenKnown,
    /// The source has closed a migration that was taken.
    Closed,
    /// Some keys of leftover slots are removed.
    Clearing,
    /// All keys of leftover slots are removed, and the slots are not free yet.
    BeforeCleared,
    /// A target has begun an arrival.
    Expected,
    /// A target has loaded a chunk of an image.
    LoadApplied,
    /// A target has executed captured writes.
    RedoApplied,
    /// A target has taken slots, and has not answered.
    TakeCommitted,
    /// A target has settled a migration, and has not answered.
    Settled,
    /// A shard is about to write its claims into the metadata.
    OwnerUnwritten,
    /// The metadata has a shard's claims.
    OwnerCommitted,
    /// A standalone server has its cluster's metadata and its new name, and is no node yet.
    ConversionPrepared,
    /// Its directory is that of a node, and its groups have no bus yet.
    ConversionDecided,
    /// The first of its groups has elected a raft core.
    ConversionElected,
    /// A leader has locked slots, and has not answered.
    TransactionLocked,
    /// A replica has run a part of a trial, and has not answered.
    TransactionTried,
    /// A leader has prepared a transaction, and has not answered.
    TransactionPrepared,
    /// A leader has been told to commit, and has not proposed it.
    TransactionDecided,
    /// A leader has committed a transaction, and has not answered.
    TransactionCommitted,
    /// A leader has applied a `Settle`, and has not answered.
    TransactionSettling,
    /// A leader has forgotten a committed transaction.
    TransactionForgotten,
    /// A transaction's driver has all its locks.
    DriverLocked,
    /// It has finished the trial, and has sent no `Prepare`.
    DriverTried,
    /// It has the first answer to a `Prepare`.
    DriverFirstPrepared,
    /// It knows that all shards have prepared, and has sent no `Commit`.
    DriverAllPrepared,
    /// It has the first answer to a `Commit`.
    DriverFirstCommitted,
    /// It knows that all shards have committed, and has not answered its client.
    DriverAllCommitted,
}

const NAMES: &[(&str, FailPoint)] = &[
    ("node-invited", FailPoint::NodeInvited),
    ("replicas-changed", FailPoint::ReplicasChanged),
    ("learner-added", FailPoint::LearnerAdded),
    ("snapshot-half", FailPoint::SnapshotHalf),
    ("joint", FailPoint::Joint),
    ("voters-changed", FailPoint::VotersChanged),
    ("leaver-asked", FailPoint::LeaverAsked),
    ("replica-half-deleted", FailPoint::ReplicaHalfDeleted),
    ("image-begun", FailPoint::ImageBegun),
    ("load-sent", FailPoint::LoadSent),
    ("image-sent", FailPoint::ImageSent),
    ("before-give", FailPoint::BeforeGive),
    ("give-committed", FailPoint::GiveCommitted),
    ("give-applied", FailPoint::GiveApplied),
    ("take-sent", FailPoint::TakeSent),
    ("taken-known", FailPoint::TakenKnown),
    ("closed", FailPoint::Closed),
    ("clearing", FailPoint::Clearing),
    ("before-cleared", FailPoint::BeforeCleared),
    ("expected", FailPoint::Expected),
    ("load-applied", FailPoint::LoadApplied),
    ("redo-applied", FailPoint::RedoApplied),
    ("take-committed", FailPoint::TakeCommitted),
    ("settled", FailPoint::Settled),
    ("owner-unwritten", FailPoint::OwnerUnwritten),
    ("owner-committed", FailPoint::OwnerCommitted),
    ("conversion-prepared", FailPoint::ConversionPrepared),
    ("conversion-decided", FailPoint::ConversionDecided),
    ("conversion-elected", FailPoint::ConversionElected),
    ("transaction-locked", FailPoint::TransactionLocked),
    ("transaction-tried", FailPoint::TransactionTried),
    ("transaction-prepared", FailPoint::TransactionPrepared),
    ("transaction-decided", FailPoint::TransactionDecided),
    ("transaction-committed", FailPoint::TransactionCommitted),
    ("transaction-settling", FailPoint::TransactionSettling),
    ("transaction-forgotten", FailPoint::TransactionForgotten),
    ("driver-locked", FailPoint::DriverLocked),
    ("driver-tried", FailPoint::DriverTried),
    ("driver-first-prepared", FailPoint::DriverFirstPrepared),
    ("driver-all-prepared", FailPoint::DriverAllPrepared),
    ("driver-first-committed", FailPoint::DriverFirstCommitted),
    ("driver-all-committed", FailPoint::DriverAllCommitted),
];

/// The signal for each of [`NAMES`].
static ARMED: Mutex<[Option<Signal>; NAMES.len()]> = Mutex::new([None; NAMES.len()]);

/// Makes the process signal itself when it next reaches the fail point of this name. Returns whether there is one.
pub fn arm(name: &str, signal: Option<Signal>) -> bool {
    let index = NAMES.iter().position(|(known, _)| known.eq_ignore_ascii_case(name));
    index.inspect(|&index| ARMED.lock()[index] = signal).is_some()
}

impl FailPoint {
    /// Sends the signal, if the fail point is armed.
    pub fn reach(self) {
        let index = NAMES.iter().position(|(_, point)| *point == self).expect("every fail point has a name");
        let Some(signal) = ARMED.lock()[index].take() else { return };
        tracing::error!("fail point {}", NAMES[index].0);
        // SAFETY: `raise` takes no pointer, and neither SIGKILL nor SIGSTOP can have a handler.
        #[allow(unsafe_code, reason = "after `kill`, this thread runs on until the main thread has taken a SIGSTOP")]
        let status = unsafe { libc::raise(signal.as_raw()) };
        assert_eq!(status, 0, "a thread may signal itself");
    }
}

enum HeldRead {
    None,
    /// The next read of a row that ends with these bytes is to be held.
    Wanted(Vec<u8>),
    Held,
}

static HELD_READ: Mutex<HeldRead> = Mutex::new(HeldRead::None);
static WANTS_READ: AtomicBool = AtomicBool::new(false);
static READ_RELEASED: Condvar = Condvar::new();

/// Releases the read that is held, and holds the next one of a key or member with this name, if any.
pub fn hold_read(name: Option<&[u8]>) {
    *HELD_READ.lock() = name.map_or(HeldRead::None, |name| HeldRead::Wanted(name.to_vec()));
    WANTS_READ.store(name.is_some(), Relaxed);
    READ_RELEASED.notify_all();
}

/// Whether a read is being held.
pub fn holds_read() -> bool {
    matches!(*HELD_READ.lock(), HeldRead::Held)
}

/// To be called where a row is read from an engine's files.
#[inline]
pub fn reach_read(row: &[u8]) {
    if WANTS_READ.load(Relaxed) {
        wait_if_wanted(row);
    }
}

#[cold]
fn wait_if_wanted(row: &[u8]) {
    let mut state = HELD_READ.lock();
    if matches!(&*state, HeldRead::Wanted(name) if row.ends_with(name)) {
        *state = HeldRead::Held;
        READ_RELEASED.wait_while(&mut state, |state| matches!(state, HeldRead::Held));
    }
}
