//! Raft's clock stands still on a leader without other members: it has no heartbeat to send and no election to begin.

use std::sync::Weak;

use openraft::ServerState;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;

use super::peers::Member;
use super::types::TypeConfig;

/// Switches the clock on and off as the role and the members change, until the raft core ends.
pub(super) async fn tick_unless_alone(
    member: Weak<Member>,
    mut server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
) {
    loop {
        let is_alone = {
            let metrics = server.borrow_watched();
            let mut nodes = metrics.membership_config.nodes();
            metrics.state == ServerState::Leader && nodes.all(|(node, _)| *node == metrics.id)
        };
        match member.upgrade() {
            Some(member) => member.raft.runtime_config().tick(!is_alone),
            None => return,
        }
        if server.changed().await.is_err() {
            return;
        }
    }
}
