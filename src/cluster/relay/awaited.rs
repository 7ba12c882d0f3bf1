//! Broadcasts the [awaited keys](crate::stats::awaited) to all nodes.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::node::{ClusterNode, services};
use crate::runtime::join_all;
use crate::stats::awaited::KeyHash;
use crate::{clock, runtime};

/// Keys announced within this window are batched into one message.
const BATCH_WINDOW: Duration = Duration::from_millis(1);

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let note = node.handler(|node, _, keys: Vec<KeyHash>| async move {
        keys.into_iter().for_each(|key| node.factory.counters.awaited.note(key, clock::now()));
        Ok(())
    });
    node.bus.serve(services::AWAITED_KEYS, note);
}

/// Announces a key in the background. The announcement is repeated while the client blocks, so a lost one is tolerated.
pub(crate) fn announce(node: &Arc<ClusterNode>, key: KeyHash) {
    let mut unsent = node.factory.counters.awaited.unsent.lock();
    unsent.push(key);
    if unsent.len() == 1 {
        runtime::spawn(send(Arc::clone(node)));
    }
}

async fn send(node: Arc<ClusterNode>) {
    tokio::time::sleep(BATCH_WINDOW).await;
    let keys = std::mem::take(&mut *node.factory.counters.awaited.unsent.lock());
    let state = node.state().unwrap_or_default();
    let peers = state.nodes.keys().filter(|&&peer| peer != node.number && !node.is_down(peer));
    let calls = Vec::from_iter(peers.map(|&peer| node.call::<_, ()>(peer, services::AWAITED_KEYS, &keys)));
    drop(join_all(calls).await);
}
