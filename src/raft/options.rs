//! What a group is opened with.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::log::SharedLog;
use crate::bus::Bus;
use crate::limits::LOG_TAIL_KEPT_ENTRIES;
use crate::types::{NodeId, ShardId};

/// How fast a group notices that its leader is gone.
///
/// A follower that has heard its leader waits for `election_max_ms`, in which it votes for nobody else, and then
/// for a random time between `election_min_ms` and `election_max_ms`, before it wants to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time between two heartbeats.
    pub heartbeat_ms: u64,
    /// Shortest time before a follower wants to lead.
    pub election_min_ms: u64,
    /// Longest; also the time for which a voter is true to a leader it has heard.
    pub election_max_ms: u64,
}

impl Default for Timing {
    /// Service is back about a second after a leader was killed: 600 ms of faith in it, less the 75 that have
    /// passed on average since its last heartbeat, 400 until the first of two followers wants to lead, and two
    /// rounds of votes. Four heartbeats may be lost before that, and a lease of 540 ms spans three.
    fn default() -> Self {
        Timing { heartbeat_ms: 150, election_min_ms: 300, election_max_ms: 600 }
    }
}

impl Timing {
    pub(super) fn election_max(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }
}

/// What a group needs to have peers.
#[derive(Clone)]
pub struct ClusterOptions {
    /// The node's bus.
    pub bus: Arc<Bus>,
    /// The timers. The same on all nodes: leases rest on it.
    pub timing: Timing,
    /// Ask whether an election could be won before beginning it, so that a node that was cut off does not
    /// unseat a leader when it returns.
    pub pre_vote: bool,
    /// Keep quiet after a start for as long as another's lease may rest on what was said before. Off only to
    /// show in a test why it is needed.
    pub quiet_after_start: bool,
    /// Entries that this node has confirmed may be missing although its log does not know of them: the log was deleted.
    /// Its vote counts only with others until it has caught up with a leader. After a power loss the log knows by itself.
    pub may_have_lost: bool,
    /// Entries that stay in the log behind a snapshot, for replicas that are a little behind.
    pub log_tail_entries: u64,
}

impl ClusterOptions {
    /// The defaults.
    pub fn new(bus: Arc<Bus>) -> Self {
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

/// What a group is opened with.
pub struct GroupOptions {
    /// The shard that the group replicates; its number in the log.
    pub id: ShardId,
    /// This node.
    pub node: NodeId,
    /// The directory of the group's snapshots; made if need be.
    pub dir: PathBuf,
    /// The node's log.
    pub log: Arc<SharedLog>,
    /// `None`: this node is the only member, until [`Group::join`](super::Group::join).
    pub cluster: Option<ClusterOptions>,
}
