//! The cluster-wide list of keyspaces.
//!
//! The metadata holds the list, and every shard applies it (`shard::moving`), regardless of the nodes' configuration.
//! To change it, restart the nodes one by one with the new list. Once all nodes are configured with the same new list,
//! the metadata leader commits it. So a single node with a different list changes nothing, and `kvorum cluster status`
//! names that node.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::keyspace_records::wanted_value;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, ask};
use crate::ordered::VecMap;
use crate::runtime::join_all;
use crate::shard::Shard;
use crate::storage::KeyspaceRules;
use crate::types::NodeId;

/// The timeout for a request. Confirming the metadata can take two round trips.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Makes this node's replicas apply the cluster's list. On the metadata leader, also commits a new list once all nodes
/// are configured with it.
pub(in crate::cluster) async fn follow(server: &dyn Subscriber, node: &Arc<ClusterNode>, state: &Arc<ClusterState>) {
    let Some((first, wanted)) = &state.keyspaces else { return };
    // Register the lists first: connections must know the new list before a shard moves any key to another engine.
    server.know_keyspaces(&[Arc::clone(first), Arc::clone(wanted)]);
    let shards = node.shards.all();
    let differs = |shard: &Shard| !shard.keyspaces.lists().iter().all(|list| list.places_as(wanted));
    // Check that the metadata is current: after a restart or a partition, a shard's log may have a newer list.
    let may_begin = shards.iter().any(|shard| shard.is_leader() && differs(shard)) && is_current(node, wanted).await;
    for shard in shards {
        shard.keyspaces.allow_change(false);
        shard.want_keyspaces(wanted);
        shard.keyspaces.allow_change(may_begin && differs(&shard));
    }
    let configured = &node.factory.rules;
    let Some(metadata) = node.metadata() else { return };
    if configured.places_as(wanted) || !metadata.group().read_gate() {
        return;
    }
    let statuses = ask_all(node, state).await;
    if !statuses.values().all(|status| list_of(status.as_ref()).is_some_and(|list| list.places_as(configured))) {
        return;
    }
    let (name, list) = wanted_value(configured);
    match metadata.transact_with_timeout(Transaction::new(Some(state.epoch), vec![(name, Some(list))])).await {
        Ok(()) => tracing::info!("applying the new list of keyspaces that is configured on all nodes"),
        // The next call of this function retries.
        Err(error) => tracing::debug!(%error, "cannot change the list of keyspaces"),
    }
}

async fn is_current(node: &ClusterNode, list: &KeyspaceRules) -> bool {
    let Ok(Ok(state)) = tokio::time::timeout(TIMEOUT, node.current_state()).await else { return false };
    state.keyspaces.as_ref().is_some_and(|(_, wanted)| wanted.places_as(list))
}

/// Returns every node's keyspace status, or `None` for a node that does not respond.
async fn ask_all(node: &ClusterNode, state: &ClusterState) -> VecMap<NodeId, Option<ask::KeyspaceStatus>> {
    let asking = state.nodes.keys().map(|&number| async move {
        match tokio::time::timeout(TIMEOUT, node.ask(number, &ask::Question::Keyspaces)).await {
            Ok(Ok(ask::Reply::Keyspaces(status))) => (number, Some(status)),
            _ => (number, None),
        }
    });
    join_all(asking).await.into_iter().collect()
}

fn list_of(status: Option<&ask::KeyspaceStatus>) -> Option<KeyspaceRules> {
    KeyspaceRules::decode(&status?.configured).ok()
}

pub(in crate::cluster) struct Summary {
    /// The nodes whose configured list differs from the cluster's.
    pub(in crate::cluster) differing: Vec<NodeId>,
    /// The slowest shard's progress in applying a changed list, in thousandths. `None` once all have finished.
    pub(in crate::cluster) moved: Option<u16>,
    /// Why the change is stalled.
    pub(in crate::cluster) trouble: Option<String>,
}

pub(in crate::cluster) async fn summary(node: &ClusterNode) -> Summary {
    let mut summary = Summary { differing: Vec::new(), moved: None, trouble: None };
    let Some(state) = node.state() else { return summary };
    let Some((_, wanted)) = &state.keyspaces else { return summary };
    for (number, status) in ask_all(node, &state).await {
        if list_of(status.as_ref()).is_some_and(|list| !list.places_as(wanted)) {
            summary.differing.push(number);
        }
        let Some(status) = status else { continue };
        summary.moved = summary.moved.into_iter().chain(status.moving.into_values()).min();
        summary.trouble = summary.trouble.or(status.trouble);
    }
    summary
}
