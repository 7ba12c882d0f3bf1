//! Detects that this process was suspended, as by a signal or a paused virtual machine. Clients may have timed out.

use std::sync::Weak;
use std::time::Duration;

use crate::clock;
use crate::cluster::node::ClusterNode;

const TICK: Duration = Duration::from_millis(250);
/// A longer gap between ticks is a stall. Equals raft's `election_max_ms`, after which a leader may be replaced.
const GAP_MAX_US: i64 = 600_000;
/// How long a stall stays flagged afterwards, to cover the requests that were waiting in sockets.
const BACKLOG_TIME: Duration = Duration::from_millis(500);

/// Runs on raft's threads, which a long command cannot block.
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
