//! SCRIPT KILL and FUNCTION KILL across nodes.

use std::sync::Arc;

use crate::cluster::node::{ClusterNode, services};
use crate::stats::scripts::Kill;

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let kill = node.handler(|node, _, is_function| async move { Ok(node.factory.counters.scripts.kill(is_function)) });
    node.bus.serve(services::KILL_SCRIPT, kill);
}

impl ClusterNode {
    /// Asks the other connected nodes in turn until one kills a script, which need not run on its client's node.
    pub(crate) async fn kill_script_elsewhere(&self, is_function: bool) -> Kill {
        let mut outcome = Kill::NotBusy;
        let Some(state) = self.state() else { return outcome };
        for &other in state.nodes.keys() {
            if outcome != Kill::Done && other != self.number && self.is_connected(other) {
                outcome = outcome.max(self.call(other, services::KILL_SCRIPT, &is_function).await.unwrap_or(outcome));
            }
        }
        outcome
    }
}
