//! Notifies shard leaders of the nodes whose disk is full.
//!
//! A follower logs whatever its leader sends, using its disk reserve if necessary. That is harmless while the other
//! voters form a majority. Once they do not, the leader must reject ordinary writes, or no majority would be left to
//! commit a deletion.
//!
//! A full node repeatedly sends an empty message to all others, and counts as having space again when the messages
//! stop. The nodes' reports are too infrequent for this. Neither side waits for a tick to handle the first message,
//! because one tick of writes can use up the space that compaction needs.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bus::{Body, Class, Incoming, Target};
use crate::clock;
use crate::cluster::node::{ClusterNode, services};
use crate::ordered::VecMap;
use crate::runtime::{self, spawn_on};
use crate::types::NodeId;

const TICK: Duration = Duration::from_millis(100);
/// How long a node counts as full after its last message.
const NOTICE_TTL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Notices {
    /// When the last message from each full node arrived.
    times: Mutex<VecMap<NodeId, Instant>>,
    has_new_node: Notify,
}

pub(in crate::cluster) fn start(node: &Arc<ClusterNode>) {
    let notices = Arc::new(Notices::default());
    let heard = Arc::clone(&notices);
    node.bus.serve(
        services::DISK_FULL,
        Arc::new(move |incoming: Incoming| {
            if heard.times.lock().insert(incoming.node, clock::instant()).is_none() {
                heard.has_new_node.notify_one();
            }
            Box::pin(std::future::ready(Ok(Body::default())))
        }),
    );
    spawn_on(node.bus.runtime(), watch(Arc::downgrade(node), notices));
}

async fn watch(node: Weak<ClusterNode>, notices: Arc<Notices>) {
    let mut had_notices = false;
    loop {
        let Some(log) = node.upgrade().map(|node| node.log.clone()) else { return };
        tokio::select! {
            () = tokio::time::sleep(TICK) => {}
            () = log.reserve().until_low() => {}
            () = notices.has_new_node.notified() => {}
        }
        let Some(node) = node.upgrade() else { return };
        if node.log.is_disk_full() {
            announce(&node);
        }
        notices.times.lock().retain(|_, heard| heard.elapsed() < NOTICE_TTL);
        let full: Vec<NodeId> = notices.times.lock().keys().copied().collect();
        if std::mem::replace(&mut had_notices, !full.is_empty()) || had_notices {
            mark_shards(&node, &full);
        }
    }
}

fn announce(node: &Arc<ClusterNode>) {
    let Some(state) = node.state() else { return };
    for &peer in state.nodes.keys().filter(|&&peer| peer != node.number) {
        let node = Arc::clone(node);
        runtime::spawn(async move {
            // Ignore failures: the next tick resends the message.
            let peer = Target::Node(peer);
            drop(node.bus.call(&peer, Class::Raft, services::DISK_FULL, 0, Body::default(), NOTICE_TTL).await);
        });
    }
}

fn mark_shards(node: &ClusterNode, full: &[NodeId]) {
    let shards = node.shards.all();
    for shard in shards {
        let voters = shard.status().voters;
        let usable = voters.iter().filter(|voter| !full.contains(voter) && !node.bus.is_out_of_reach(**voter)).count();
        shard.space.set_majority_is_full(2 * usable <= voters.len() && voters.iter().any(|voter| full.contains(voter)));
    }
}
