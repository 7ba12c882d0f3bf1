//! Chooses the node that Sentinel clients are sent to, and publishes Sentinel's events when it changes.
//!
//! Any node serves all keys, but all nodes must name the same one, and it must be alive. So the *master* is a Raft
//! leader: that of the only shard, or else that of the metadata group. A node in a minority partition names no master,
//! and its clients ask the next node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::topology::Topology;
use crate::cluster::node::ClusterNode;
use crate::ordered::IntoTree;
use crate::server::Server;
use crate::settings::Setting;
use crate::types::NodeId;

const ROUND: Duration = Duration::from_millis(100);

/// Returns the master, or `None` if none is known yet or this node is cut off from the majority of the Raft group.
///
/// During an election this returns the previous master even if it is down, as Sentinel does. Naming none would break
/// ioredis, which fails permanently if `+switch-master` arrives while it is still looking for a sentinel that names a
/// master.
pub(in crate::server) fn master(server: &Server, node: &ClusterNode) -> Option<NodeId> {
    let state = node.state()?;
    let (leader, members) = match server.router().targets() {
        [] => return None,
        [only] => (only.known_leader(), state.shards.get(&only.id())?.replicas.clone()),
        _ => (node.metadata()?.group().leadership().borrow().leader, state.nodes.keys().copied().collect()),
    };
    // A leader keeps its role when it loses its majority, so the majority is checked separately.
    let has_majority = 2 * members.iter().filter(|member| !node.is_down(**member)).count() > members.len();
    let last = NodeId(server.last_master.load(Relaxed));
    has_majority.then(|| leader.unwrap_or(last)).filter(|master| state.nodes.contains_key(master))
}

/// A master, with its `host port` for clients without and with TLS. The addresses are copied because they are still
/// needed after the node's record is removed.
#[derive(PartialEq)]
struct Master(NodeId, [String; 2]);

impl Master {
    fn current(server: &Server) -> Option<Self> {
        let number = master(server, server.cluster.as_ref()?)?;
        let address = |is_tls| {
            let topology = Topology::of(server, is_tls)?;
            let address = topology.main_address(number)?;
            Some(format!("{} {}", topology.host(&address), address.port))
        };
        Some(Self(number, [address(false)?, address(true)?]))
    }
}

/// Notifies this node's subscribers of each new master, until the process ends.
pub(in crate::server) async fn watch(server: Arc<Server>) {
    let mut last: Option<Master> = None;
    loop {
        tokio::time::sleep(ROUND).await;
        let Some(new) = Master::current(&server) else { continue };
        if let Some(old) = last.as_ref().filter(|old| old.1 != new.1 && server.pubsub.has_subscribers()) {
            announce(&server, old, &new);
        }
        server.last_master.store(new.0.0, Relaxed);
        last = Some(new);
    }
}

fn announce(server: &Server, old: &Master, new: &Master) {
    let clients = server.clients.all();
    let with_tls: BTreeSet<u64> = clients.iter().filter(|it| server.is_tls_client(it)).map(|it| it.id).into_set();
    // A program that subscribes to `*` without using Sentinel does not expect these messages.
    let to_patterns = server.has_sentinel_clients.load(Relaxed);
    let has_failed = server.cluster.as_ref().is_some_and(|node| node.is_down(old.0));
    for name in server.settings.string(Setting::SentinelMasterName).split_whitespace() {
        for is_tls in [false, true] {
            let (from, to) = (&old.1[usize::from(is_tls)], &new.1[usize::from(is_tls)]);
            let send = |channel: &str, message: String| {
                server.pubsub.publish_here(channel.as_bytes(), message.as_bytes(), |client, is_pattern| {
                    with_tls.contains(&client) == is_tls && (to_patterns || !is_pattern)
                });
            };
            if has_failed {
                send("+sdown", format!("master {name} {from}"));
            }
            send("+switch-master", format!("{name} {from} {to}"));
        }
    }
}
