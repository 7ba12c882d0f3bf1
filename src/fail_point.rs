//! Fault injection for tests: named points at which the process kills or stops itself (`DEBUG FAIL`), and a disk read
//! that blocks until it is released (`DEBUG HOLD-READ`).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::{Condvar, Mutex};
use rustix::process::Signal;

/// A step in a membership change, a slot migration, a conversion to a cluster or a cross-shard transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailPoint {
    /// A joining node has accepted the coordinator's invitation, but is not in the metadata yet.
    NodeInvited,
    /// A replica move has been started or aborted in the metadata.
    ReplicasChanged,
    /// A shard has a new learner.
    LearnerAdded,
    /// Half of a snapshot has been sent.
    SnapshotHalf,
    /// A replica has applied a joint-consensus membership.
    Joint,
    /// A shard has its new voters, but the metadata is not updated yet.
    VotersChanged,
    /// A node has learnt that its replica is no longer a member.
    LeaverAsked,
    /// A replica's directory has been renamed for deletion, but the log still has its entries.
    ReplicaHalfDeleted,
    /// A migration's source has frozen the *image*: the data of the slots to send.
    ImageBegun,
    /// A chunk of the image has reached the target.
    LoadSent,
    /// The whole image has reached the target.
    ImageSent,
    /// The target has caught up, and the source still owns the slots.
    BeforeGive,
    /// The source's leader is about to apply `Give`, the log entry with which it gives up the slots.
    GiveCommitted,
    /// The source has given up the slots, and has sent nothing since.
    GiveApplied,
    /// The source has asked the target to take the slots.
    TakeSent,
    /// The source has learnt that the target took the slots.
    TakenKnown,
    /// The source has closed a migration whose slots were taken.
    Closed,
    /// The source has deleted some keys of the migrated slots.
    Clearing,
    /// The source has deleted all keys of the migrated slots, but the slots are not marked as cleared yet.
    BeforeCleared,
    /// A target has applied `Expect`, which starts a migration.
    Expected,
    /// A target has loaded a chunk of an image.
    LoadApplied,
    /// A target has executed writes that the source captured after it froze the image.
    RedoApplied,
    /// A target has taken the slots, but has not responded.
    TakeCommitted,
    /// A target has applied `Settle`, which aborts a migration unless the slots were taken, but has not responded.
    Settled,
    /// A shard is about to record in the metadata which slots it owns.
    OwnerUnwritten,
    /// The metadata has recorded which slots a shard owns.
    OwnerCommitted,
    /// A standalone server has its cluster's metadata and its new ID, but is not a node yet.
    ConversionPrepared,
    /// A standalone server has made its data directory a node's, but its raft groups are not connected to the bus yet.
    ConversionDecided,
    /// The first raft group of a server that is becoming a node has started openraft, and has elected itself leader.
    ConversionElected,
    /// A leader has locked keys or slots, but has not responded.
    TransactionLocked,
    /// A replica has run its part of a transaction's trial (dry run), but has not responded.
    TransactionTried,
    /// A leader has prepared a transaction, but has not responded.
    TransactionPrepared,
    /// A leader has received a `Commit`, but has not proposed it.
    TransactionDecided,
    /// A leader has committed a transaction, but has not responded.
    TransactionCommitted,
    /// A leader has applied a `Settle` or a `Withdraw`, but has not responded.
    TransactionSettling,
    /// A leader has dropped its record of a committed transaction.
    TransactionForgotten,
    /// A transaction's *driver*, which runs it on the client's node, has acquired all locks.
    DriverLocked,
    /// The driver has finished the transaction's trial (dry run), but has sent no `Prepare`.
    DriverTried,
    /// The driver has the first response to a `Prepare`.
    DriverFirstPrepared,
    /// All shards have prepared, but the driver has sent no `Commit`.
    DriverAllPrepared,
    /// The driver has the first response to a `Commit`.
    DriverFirstCommitted,
    /// All shards have committed, but the driver has sent no `Forget`. Its client may already have an early reply.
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

/// The armed signal, if any, for each entry of [`NAMES`].
static ARMED: Mutex<[Option<Signal>; NAMES.len()]> = Mutex::new([None; NAMES.len()]);

/// Makes the process send itself `signal` when it next reaches the named fail point. `None` disarms it. Returns false
/// for an unknown name.
pub(crate) fn arm(name: &str, signal: Option<Signal>) -> bool {
    let index = NAMES.iter().position(|(known, _)| known.eq_ignore_ascii_case(name));
    index.inspect(|&index| ARMED.lock()[index] = signal).is_some()
}

impl FailPoint {
    /// Sends the signal, if the fail point is armed.
    pub(crate) fn reach(self) {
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
    /// The next read of a row that ends with these bytes will block.
    Wanted(Vec<u8>),
    Held,
}

static HELD_READ: Mutex<HeldRead> = Mutex::new(HeldRead::None);
static WANTS_READ: AtomicBool = AtomicBool::new(false);
static READ_RELEASED: Condvar = Condvar::new();

/// Releases the blocked read, if any. With a `name`, makes the next read of that key or member block.
pub(crate) fn hold_read(name: Option<&[u8]>) {
    *HELD_READ.lock() = name.map_or(HeldRead::None, |name| HeldRead::Wanted(name.to_vec()));
    WANTS_READ.store(name.is_some(), Relaxed);
    READ_RELEASED.notify_all();
}

pub(crate) fn holds_read() -> bool {
    matches!(*HELD_READ.lock(), HeldRead::Held)
}

/// Returns whether `hold_read` has selected this row, whose read then needs a thread that can block.
pub(crate) fn wants_read(row: &[u8]) -> bool {
    WANTS_READ.load(Relaxed) && matches!(&*HELD_READ.lock(), HeldRead::Wanted(name) if row.ends_with(name))
}

/// Blocks if `hold_read` has selected this row. Called when an engine looks up a row in its files.
#[inline]
pub(crate) fn reach_read(row: &[u8]) {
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
