//! Fail points: named steps at which a test has the process killed or stopped (`DEBUG FAIL`).

use parking_lot::Mutex;
use rustix::process::{Signal, getpid, kill_process};

/// A step of a change of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailPoint {
    /// A node has joined, and the metadata do not have it yet.
    NodeInvited,
    /// The metadata have a new move.
    ReplicasChanged,
    /// A shard has a new learner.
    LearnerAdded,
    /// Half of a snapshot is sent.
    SnapshotHalf,
    /// A joint membership is committed.
    Joint,
    /// A shard has its new voters, and the metadata do not know it yet.
    VotersChanged,
    /// A node has learnt that its replica is no member any more.
    LeaverAsked,
    /// A replica's directory is put aside, and the log still has its entries.
    ReplicaHalfDeleted,
}

const NAMES: [(&str, FailPoint); 8] = [
    ("node-invited", FailPoint::NodeInvited),
    ("replicas-changed", FailPoint::ReplicasChanged),
    ("learner-added", FailPoint::LearnerAdded),
    ("snapshot-half", FailPoint::SnapshotHalf),
    ("joint", FailPoint::Joint),
    ("voters-changed", FailPoint::VotersChanged),
    ("leaver-asked", FailPoint::LeaverAsked),
    ("replica-half-deleted", FailPoint::ReplicaHalfDeleted),
];

/// The signal for each of [`NAMES`].
static ARMED: Mutex<[Option<Signal>; NAMES.len()]> = Mutex::new([None; NAMES.len()]);

/// Has the process send itself a signal when it next reaches the fail point of this name. Answers whether there is one.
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
        kill_process(getpid(), signal).expect("a process may signal itself");
    }
}
