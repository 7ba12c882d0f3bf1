//! Options for opening a group.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::log::SharedLog;
use crate::bus::Bus;
use crate::limits::LOG_TAIL_KEPT_ENTRIES;
use crate::types::{NodeId, ShardId};

/// The timeouts that determine how quickly a group detects a failed leader.
///
/// After hearing from its leader, a follower votes for no other node for `election_max_ms`. It then waits a random time
/// between `election_min_ms` and `election_max_ms` before it starts an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_min_ms: u64,
    /// Also the time for which a voter rejects other candidates after hearing from a leader.
    pub(crate) election_max_ms: u64,
}

impl Default for Timing {
    /// Gives a failover time of about one second: the 600 ms promise to the old leader, minus on average 75 ms since
    /// its last heartbeat, plus about 400 ms until the first of two followers stands, plus two rounds of votes. Four
    /// heartbeats may be lost without an election, and the 540 ms lease spans three.
    fn default() -> Self {
        Timing { heartbeat_ms: 150, election_min_ms: 300, election_max_ms: 600 }
    }
}

impl Timing {
    pub(super) fn election_max(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }
}

#[derive(Clone)]
pub struct ClusterOptions {
    pub(crate) bus: Arc<Bus>,
    /// Must be the same on all nodes, because leases depend on it.
    pub(crate) timing: Timing,
    /// Enables pre-vote, so that a partitioned node does not depose the leader when it returns.
    pub(crate) pre_vote: bool,
    /// After a restart, do not vote until any lease that relies on this voter has expired. Only tests disable this.
    pub(crate) quiet_after_start: bool,
    /// Acknowledged entries may be missing in a way that the log cannot detect, for example because it was deleted. The
    /// voter is then untrusted until it has caught up with a leader. Only tests set this.
    pub(crate) may_have_lost: bool,
    /// The maximum number of entries before the snapshot that are kept for slightly lagging replicas.
    pub(crate) log_tail_entries: u64,
}

impl ClusterOptions {
    pub(crate) fn new(bus: Arc<Bus>) -> Self {
        Self {
            bus,
            timing: Timing::default(),
            pre_vote: true,
            quiet_after_start: true,
            may_have_lost: false,
            log_tail_entries: LOG_TAIL_KEPT_ENTRIES,
        }
    }
}

pub struct GroupOptions {
    /// The shard that the group replicates. Also identifies the group in the shared log.
    pub id: ShardId,
    pub node: NodeId,
    /// The directory for the group's snapshots and marker files. Created if it does not exist.
    pub dir: PathBuf,
    pub log: Arc<SharedLog>,
    /// `None` makes this node the only member, until [`Group::join`](super::Group::join) is called.
    pub cluster: Option<ClusterOptions>,
}
