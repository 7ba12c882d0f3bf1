//! Moves the encoding settings, such as `hash-max-listpack-entries`, from the shards' logs into the metadata.
//!
//! Below feature level 8 they were only in the logs. Until the transaction that raises the level adopts the shards'
//! values, a leader repeats the values of the previous entry.

use std::sync::Arc;

use futures_util::future::try_join_all;

use crate::cluster::metadata::state::{Changes, ClusterState, setting_name};
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::ordered::VecMap;
use crate::settings::Settings;
use crate::shard::encoding;
use crate::storage::EncodingSettings;
use crate::types::{NodeId, ShardId};

/// The values of the encoding settings, in the order of [`EncodingSettings::all`].
type Values = [i64; 13];

fn values_of(encoding: &EncodingSettings) -> Values {
    encoding.all().map(|(_, value)| value)
}

#[derive(Encode, Decode)]
struct Report {
    /// From the node's configuration file and flags.
    configured: Values,
    /// The values that CONFIG GET returns on the node.
    shown: Values,
    /// The shard, the applied index and the values of each replica.
    replicas: Vec<(ShardId, u64, Values)>,
}

pub(in crate::cluster) fn are_adopted(state: &ClusterState) -> bool {
    state.level >= Level::SHARED_ENCODINGS
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(services::ENCODINGS, node.handler(|node, _, (): ()| async move { Ok(report(&node)) }));
}

/// Returns `None` until the replicas have replayed their logs.
fn report(node: &ClusterNode) -> Option<Report> {
    if node.is_starting() {
        return None;
    }
    let shown = node.factory.settings.encoding();
    let mut configured = shown.clone();
    for (name, value) in &node.configured_values() {
        configured.set(name.as_bytes(), value.as_bytes());
    }
    let shards = node.shards.all();
    let replicas = shards.iter().map(|it| (it.id(), it.applied_index().0, values_of(&encoding::get(it)))).collect();
    Some(Report { configured: values_of(&configured), shown: values_of(&shown), replicas })
}

/// Returns the metadata changes that preserve the shards' values, or `None` while a node is starting. Fails with a node
/// that does not respond.
pub(in crate::cluster) async fn adoption(
    node: &ClusterNode,
    state: &ClusterState,
) -> Result<Option<Changes>, (NodeId, NodeError)> {
    if are_adopted(state) || state.founded.is_empty() {
        return Ok(Some(Changes::new()));
    }
    let asking = state.nodes.keys().map(|&other| async move {
        if other == node.number {
            return Ok(report(node));
        }
        node.call(other, services::ENCODINGS, &()).await.map_err(|why| (other, why))
    });
    let reports: Option<Vec<Report>> = try_join_all(asking).await?.into_iter().collect();
    Ok(reports.map(|reports| {
        let defaults = Settings::default().encoding().all().into_iter().enumerate();
        let changes = defaults.filter_map(|(position, (name, default))| {
            let value = adopted_value(&reports, position, default)?;
            Some((setting_name(name), Some(value.to_string().into_bytes())))
        });
        changes.collect()
    }))
}

/// Returns one setting's value for the metadata. Returns `None` if all nodes are configured with it anyway, so that
/// their configuration keeps control of it.
///
/// The shards disagree if some have lost a CONFIG SET in a split or a restart. Such shards have fallen back to the
/// default or a configured value, so any other value wins. The oldest shard breaks a tie.
fn adopted_value(reports: &[Report], position: usize, default: i64) -> Option<i64> {
    let replicas = || reports.iter().flat_map(|report| &report.replicas);
    let mut newest = VecMap::new();
    for &(shard, applied, _) in replicas() {
        newest.entry(shard).and_modify(|index| *index = applied.max(*index)).or_insert(applied);
    }
    let is_configured = |value| reports.iter().any(|report| report.configured[position] == value);
    let (_, value) = replicas()
        .filter(|(shard, applied, _)| newest[shard] == *applied)
        .map(|(shard, _, values)| (*shard, values[position]))
        .min_by_key(|&(shard, value)| (value == default, is_configured(value), shard))?;
    reports.iter().any(|it| it.configured[position] != value || it.shown[position] != value).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_in_force_is_adopted_unless_all_nodes_have_it() {
        const DEFAULT: i64 = 100;
        for (case, configured, shown, replicas, expected) in [
            ("never set", DEFAULT, DEFAULT, &[(1, 9, DEFAULT)][..], None),
            ("configured", 5, 5, &[(1, 9, 5)], None),
            ("set on this node", DEFAULT, 7, &[(1, 9, 7)], Some(7)),
            ("set back on another node", DEFAULT, 7, &[(1, 9, DEFAULT)], Some(DEFAULT)),
            ("set to the default", 5, 5, &[(1, 9, DEFAULT)], Some(DEFAULT)),
            ("lost by a shard", 5, 5, &[(1, 9, 5), (2, 3, 7)], Some(7)),
            ("lost by a replica", DEFAULT, DEFAULT, &[(1, 9, DEFAULT), (1, 9, 7)], Some(7)),
            ("ignored by an old shard", 5, 5, &[(1, 9, DEFAULT), (2, 3, 5)], None),
            ("a replica lags", DEFAULT, DEFAULT, &[(1, 8, 7), (1, 9, DEFAULT)], None),
            ("set in part", DEFAULT, DEFAULT, &[(2, 9, 6), (1, 9, 7)], Some(7)),
        ] {
            let replicas = replicas.iter().map(|&(id, applied, value)| (ShardId(id), applied, [value; 13])).collect();
            let report = Report { configured: [configured; 13], shown: [shown; 13], replicas };
            assert_eq!(adopted_value(&[report], 0, DEFAULT), expected, "{case}");
        }
    }
}
