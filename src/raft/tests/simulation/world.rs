//! The simulation state that survives node crashes, and checks across all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::super::super::{FsyncPolicy, Group};
use super::super::Machine;
use super::disk::Disk;
use super::history::History;
use super::{Defect, Members, chance, elapsed, frozen};

pub(super) const PORT: u16 = 9000;

/// A command from the fault injector to a node.
pub(super) enum Order {
    Snapshot,
    HandOver(u64),
    /// Reset the replica, as after corruption.
    Empty,
}

pub(super) struct Live {
    pub(super) group: Arc<Group>,
    pub(super) machine: Machine,
    pub(super) orders: mpsc::UnboundedSender<Order>,
    pub(super) runtime: tokio::runtime::Id,
}

pub(super) struct World {
    pub(super) dir: tempfile::TempDir,
    pub(super) nodes: u64,
    pub(super) defect: Defect,
    pub(super) disks: BTreeMap<u64, Disk>,
    pub(super) live: Mutex<BTreeMap<u64, Live>>,
    pub(super) members: Members,
    pub(super) wanted: Mutex<BTreeSet<u64>>,
    /// A node that neither changes the members nor deletes its replica, and until when.
    pub(super) stalled_controller: Mutex<Option<(u64, Duration)>>,
    /// The nodes that have a replica, open or not.
    pub(super) replicas: Mutex<BTreeSet<u64>>,
    /// The number of replicas that were deleted or emptied.
    pub(super) wipes: AtomicU64,
    /// The nodes that have opened a replica at least once.
    pub(super) known: Mutex<BTreeSet<u64>>,
    pub(super) policy: FsyncPolicy,
    /// The nodes that lost power and have not restarted since.
    pub(super) lost: Mutex<BTreeSet<u64>>,
    /// The nodes that may lack acknowledged entries.
    pub(super) cut: Mutex<BTreeSet<u64>>,
    pub(super) writing: AtomicBool,
    pub(super) has_lulls: bool,
    pub(super) history: Mutex<History>,
}

pub(super) fn name(id: u64) -> String {
    format!("node-{id}")
}

pub(super) fn address(id: u64) -> String {
    format!("{}:{PORT}", name(id))
}

/// Returns a replica's voter sets: one, or two in a joint configuration.
pub(super) fn sides(group: &Group) -> Vec<BTreeSet<u64>> {
    group.raft().expect("it has a bus").metrics().borrow_watched().membership_config.get_joint_config().clone()
}

pub(super) fn now() -> Duration {
    elapsed().expect("in a simulation")
}

pub(super) async fn pause(least_ms: u64, most_ms: u64) {
    tokio::time::sleep(Duration::from_millis(chance::between(least_ms, most_ms))).await;
}

impl World {
    pub(super) fn new(nodes: u64, policy: FsyncPolicy, members: Members, defect: Defect) -> Self {
        let founders: BTreeSet<u64> = match members {
            Members::Fixed => (1..=nodes).collect(),
            Members::Changing => [1].into(),
        };
        Self {
            dir: tempfile::tempdir().expect("a directory"),
            nodes,
            defect,
            disks: (1..=nodes).map(|id| (id, Disk::default())).collect(),
            live: Mutex::default(),
            members,
            wanted: founders.clone().into(),
            stalled_controller: Mutex::default(),
            replicas: founders.into(),
            wipes: AtomicU64::new(0),
            known: Mutex::default(),
            policy,
            lost: Mutex::default(),
            cut: Mutex::default(),
            writing: AtomicBool::new(true),
            has_lulls: false,
            history: Mutex::default(),
        }
    }

    pub(super) fn stop_writing(&self) {
        self.writing.store(false, Ordering::Relaxed);
    }

    /// Returns whether clients are between two bursts of writes, so that the group can quiesce. The first burst is
    /// longer, because there may be no leader yet.
    pub(super) fn is_lull(&self) -> bool {
        self.has_lulls && now().as_millis().checked_sub(2500).is_some_and(|ms| ms % 6000 < 5000)
    }

    pub(super) fn is_controller_stalled(&self, id: u64) -> bool {
        self.stalled_controller.lock().is_some_and(|(node, until)| node == id && now() < until)
    }

    pub(super) fn is_quiescent(&self) -> bool {
        self.leading_group().is_some_and(|group| group.is_quiescent())
    }

    /// Removes a node from the live set, before it crashes or closes its replica.
    pub(super) fn forget(&self, id: u64) {
        self.live.lock().remove(&id);
    }

    pub(super) fn lose_power(&self, id: u64) {
        self.disks[&id].crash().expect("the files can be cut");
        self.lost.lock().insert(id);
        self.cut.lock().insert(id);
    }

    /// Returns whether one more node may lose its unsynced writes.
    pub(super) fn can_lose_power(&self) -> bool {
        self.can_lose_entries() || self.policy == FsyncPolicy::Always
    }

    /// Whether one more node may lose entries. Every majority must keep a node with all its acknowledged entries.
    pub(super) fn can_lose_entries(&self) -> bool {
        let mut cut = self.cut.lock();
        cut.retain(|id| {
            self.replicas.lock().contains(id) && self.group(*id).is_none_or(|group| group.status().untrusted)
        });
        match self.members {
            Members::Fixed => (cut.len() as u64 + 1) * 2 < self.nodes,
            // Allow only one such node at a time, because the group may shrink before the node has caught up.
            Members::Changing => {
                cut.is_empty()
                    && self.leading_group().is_some_and(|leader| sides(&leader).iter().all(|side| side.len() > 1))
            }
        }
    }

    pub(super) fn group(&self, id: u64) -> Option<Arc<Group>> {
        self.live.lock().get(&id).map(|node| Arc::clone(&node.group))
    }

    pub(super) fn leading_group(&self) -> Option<Arc<Group>> {
        self.group(self.leader()?)
    }

    pub(super) fn tell(&self, id: u64, order: Order) {
        if let Some(node) = self.live.lock().get(&id) {
            // Sending fails if the node has just stopped, which is harmless.
            drop(node.orders.send(order));
        }
    }

    /// Returns the leader, if one holds a lease that is valid by the true time.
    pub(super) fn leader(&self) -> Option<u64> {
        frozen::with_true_time(|| self.live.lock().iter().find(|(_, node)| node.group.read_gate()).map(|(id, _)| *id))
    }

    /// Checks that at most one node holds a valid lease.
    pub(super) fn check_gates(&self) -> Result<(), String> {
        let live = self.live.lock();
        let open: Vec<u64> = live.iter().filter(|(_, node)| node.group.read_gate()).map(|(id, _)| *id).collect();
        if open.len() > 1 { Err(format!("two leaders: nodes {open:?} may read at {:?}", elapsed())) } else { Ok(()) }
    }

    /// Checks that each node's list is a prefix of every longer list.
    pub(super) fn check_lists(&self) -> Result<(), String> {
        let mut lists: Vec<(u64, Vec<u64>)> =
            self.live.lock().iter().map(|(id, node)| (*id, node.machine.numbers())).collect();
        lists.sort_by_key(|(_, list)| list.len());
        for pair in lists.windows(2) {
            let [(shorter, beginning), (longer, list)] = pair else { continue };
            if !list.starts_with(beginning) {
                return Err(format!("nodes {shorter} and {longer} have applied different entries"));
            }
        }
        Ok(())
    }

    /// Returns the final list once the group has converged: it has a leader, its voters are the desired ones, and all
    /// have applied the same entries.
    pub(super) fn agreed(&self) -> Option<Vec<u64>> {
        let voters = sides(&*self.leading_group()?);
        let wanted = self.wanted.lock().clone();
        let live = self.live.lock();
        let first = live.values().next()?.machine.numbers();
        let applied: BTreeSet<_> = live.values().map(|node| node.group.applied()).collect();
        let all = live.keys().eq(&wanted) && voters == [wanted] && applied.len() == 1;
        (all && live.values().all(|node| node.machine.numbers() == first)).then_some(first)
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let live = self.live.lock();
        live.iter().map(|(id, node)| format!("{id}: {:?}", node.group.status())).collect()
    }
}
