//! Reconciles this node with the metadata.
//!
//! On every metadata change, and twice a second, the controller runs these independent steps. Each is idempotent, so a
//! crash needs no repair.
//!
//! | step | what it ensures |
//! |---|---|
//! | `levels` | the node uses the metadata's feature level, which is raised once all nodes support a higher one |
//! | addresses | the bus has every node's address, and the addresses are saved for a start without metadata |
//! | `replicas` | the replicas assigned to this node are open |
//! | `keyspaces` | the shards apply the cluster's keyspace rules |
//! | `surplus` | replicas that have moved away are deleted |
//! | `founding`, `membership` | each raft group has the members that the metadata assigns to it |
//! | routes | the routing table covers every shard that owns slots, with or without a local replica |
//! | `migration` | the shards led by this node own the slots that the ring assigns to them |
//! | `leaders` | each shard is led by its preferred node |
//! | `settings` | this node applies the cluster-wide settings |

mod error;
mod founding;
pub mod leaders;
pub(super) mod membership;
pub(super) mod recovery;
pub(super) mod removed;
mod replicas;
pub(super) mod state;
pub(super) mod step_down;
pub(super) mod surplus;

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::{ClusterState, ID};
use crate::cluster::node::ClusterNode;
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::router::{Router, Target};
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::shared::{keyspaces, levels};
use crate::datadir;
use crate::ordered::VecMap;
use crate::runtime;
use crate::types::{SLOT_COUNT, ShardId, Slot};

/// The interval between rounds when the metadata does not change.
const ROUND: Duration = Duration::from_millis(500);

/// The inputs of the current routing table: the metadata epoch and the open replicas.
type Routed = (u64, Vec<ShardId>);

/// Runs the controller until the server shuts down.
pub(super) async fn follow(server: Weak<dyn Subscriber>, node: Arc<ClusterNode>) {
    let mut led_since = VecMap::new();
    let mut routed = Routed::default();
    loop {
        let joined = node.joined.notified();
        let Some(metadata) = node.metadata() else {
            joined.await;
            continue;
        };
        let mut watch = metadata.watch();
        let log = node.log.view(metadata.group().id());
        let end_at_start = log.last_index();
        loop {
            let Some(server) = server.upgrade() else { return };
            if node.is_ending() {
                return;
            }
            // After a restart, the metadata may be older than the addresses saved in the data directory, until a leader
            // announces the commit index.
            let is_replaying = metadata.group().applied() < end_at_start.min(log.last_index());
            if let Some(state) = node.state() {
                let nodes = state.nodes.iter().filter(|(id, _)| !is_replaying || node.bus.address(**id).is_none());
                node.place(nodes.map(|(number, record)| (*number, record.bus_address())));
                let mut troubles = round(&*server, &node, &state, &mut led_since, &mut routed).await;
                if !is_replaying || node.peers.saved().is_empty() {
                    troubles.extend(save_peer_addresses(&node, &state).await.err().map(|error| error.to_string()));
                }
                note(&node, troubles);
            }
            drop(server);
            let waited = tokio::time::timeout(ROUND, async {
                tokio::select! {
                    changed = watch.changed() => changed.is_ok(),
                    () = node.closed.changed.notified() => true,
                }
            });
            if let Ok(false) = waited.await {
                return;
            }
        }
    }
}

fn note(node: &ClusterNode, troubles: Vec<String>) {
    let mut known = node.controller.troubles.lock();
    for trouble in troubles.iter().filter(|trouble| !known.contains(trouble)) {
        tracing::error!(%trouble, "this node cannot apply the cluster metadata");
    }
    *known = troubles;
}

/// Runs every step once, and returns the errors of the steps that failed.
async fn round(
    server: &dyn Subscriber,
    node: &Arc<ClusterNode>,
    state: &Arc<ClusterState>,
    led_since: &mut leaders::Since,
    routed: &mut Routed,
) -> Vec<String> {
    let mut troubles = Vec::new();
    state.removed.iter().for_each(|gone| node.bus.forget(*gone));
    troubles.extend(levels::follow(node, state).await.err().map(|error| error.to_string()));
    troubles.extend(node.apply_cluster_settings(server).err().map(|error| error.to_string()));
    crate::cluster::relay::replication::follow(node);
    note_transit(node, state);
    replicas::follow(node, state);
    keyspaces::follow(server, node, state).await;
    troubles.extend(founding::found_groups(node, state).await);
    founding::record_founded(node, state);
    set_routes(server, node, state, routed);
    membership::follow(node, state);
    surplus::follow(node, state);
    crate::cluster::migration::follow(node, state);
    troubles.extend(levels::raise(node, state).await.err().map(|error| error.to_string()));
    record_identity(node, state).await;
    leaders::spread(node, state, led_since);
    troubles
}

/// Commits the cluster ID that `kvorum repair --new-identity` wrote to the nodes' directories.
async fn record_identity(node: &ClusterNode, state: &ClusterState) {
    let id = node.bus.cluster();
    if let Some(metadata) = node.metadata().filter(|it| id != 0 && state.id != Some(id) && it.group().read_gate()) {
        let changes = vec![(ID.to_owned(), Some(id.to_le_bytes().to_vec()))];
        // Ignore a failure: the next round retries.
        drop(metadata.transact_with_timeout(Transaction::new(Some(state.epoch), changes)).await);
    }
}

async fn save_peer_addresses(node: &ClusterNode, state: &ClusterState) -> Result<(), NodeError> {
    let peers: Vec<_> = state.nodes.iter().map(|(number, record)| (*number, record.bus_address())).collect();
    let cluster = node.bus.cluster();
    if cluster == 0 || node.peers.saved() == peers {
        return Ok(());
    }
    let (dir, written) = (node.factory.dir.clone(), peers.clone());
    let writing = runtime::run_blocking(move || datadir::set_cluster_id(&dir, cluster, &written));
    writing.await??;
    node.peers.set_saved(peers);
    Ok(())
}

/// Flags the shards that are moving to or from this node, or are not assigned to it, as in transit. All routing tables
/// share the flags, including old tables that connections still hold.
fn note_transit(node: &ClusterNode, state: &ClusterState) {
    node.peers.forget_leaders(|id| state.is_retired(id));
    for id in state.shards.keys() {
        let moves = state.moves.get(id).is_some_and(|it| [it.planned.from, it.planned.to].contains(&Some(node.number)));
        node.heard_of(*id).note_transit(moves || !node.keeps(state, *id));
    }
}

/// Installs a new routing table if the metadata or the set of local replicas has changed.
fn set_routes(server: &dyn Subscriber, node: &ClusterNode, state: &ClusterState, routed: &mut Routed) {
    let now: Routed = (state.epoch, node.shards.all().iter().map(|shard| shard.id()).collect());
    if now != *routed
        && let Some(router) = routes(node, state, server.router().epoch() + 1)
    {
        server.set_router(router);
        *routed = now;
    }
}

/// Builds the routing table. Returns `None` while some slot has no owner in the metadata.
fn routes(node: &ClusterNode, state: &ClusterState, epoch: u64) -> Option<Router> {
    let owners: Option<Vec<ShardId>> = (0..SLOT_COUNT).map(|slot| state.owners.of(Slot(slot))).collect();
    let owners = owners?;
    let mut order: Vec<ShardId> = Vec::new();
    let mut positions = VecMap::new();
    for owner in &owners {
        positions.entry(*owner).or_insert_with(|| {
            order.push(*owner);
            order.len() - 1
        });
    }
    let targets =
        order.iter().map(|id| Target::replicated(*id, node.shard(*id), state.holders(*id), node.heard_of(*id)));
    let slots = owners.iter().map(|owner| positions[owner] as u16).collect();
    let router = Router::new(epoch, targets.collect(), slots);
    // Once the ring has several shards, apply the rules for multi-slot commands even if one shard still owns all slots.
    // An import is exempt: no slot migrates during it, and its source may be unsharded.
    Some(if state.ring.shards().count() > 1 && state.import.is_none() { router.divided() } else { router })
}
