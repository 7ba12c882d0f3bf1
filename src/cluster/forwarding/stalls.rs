//! Notices that this process was stopped, as by a signal or a paused virtual machine. Clients may have timed out meanwhile.

use std::sync::Weak;
use std::time::Duration;

use crate::clock;
use crate::cluster::node::ClusterNode;

const TICK: Duration = Duration::from_millis(250);
/// A longer time between two ticks is a stall. By then the other nodes begin to replace this one's leaders.
const GAP_MAX_US: i64 = 600_000;
/// The time after a stall in which the requests that have waited in sockets are read.
const BACKLOG_TIME: Duration = Duration::from_millis(500);

/// Runs on raft's threads, which no long command holds up.
pub(super) async fn watch(node: Weak<ClusterNode>) {
    loop {
        let due_us = clock::steady_us() + GAP_MAX_US;
        let Some(()) = node.upgrade().map(|node| node.forwarding.expect_tick_by(due_us)) else { return };
        tokio::time::sleep(TICK).await;
        if clock::steady_us() > due_us {
            tokio::time::sleep(BACKLOG_TIME).await;
        }
    }
}
