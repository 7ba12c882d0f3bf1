//! Encoding settings, such as `hash-max-listpack-entries`, below feature level 8, and their move into the metadata.
//!
//! Older builds keep these settings only in the shards' logs: a leader repeats the values of the previous entry, and
//! ignores the metadata. A mixed cluster must do the same. The transaction that raises the level adopts the shards'
//! values, and this file has no effect afterwards.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::error::SharedError;
use crate::clock;
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::state::{Changes, ClusterState, setting_name};
use crate::cluster::node::ask::{Question, Reply};
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::leader::{LeaderSearch, NoLeader, Replica};
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::limits::FORWARD_TIMEOUT;
use crate::ordered::VecMap;
use crate::runtime::{self, join_all};
use crate::settings::{Setting, Settings};
use crate::shard::encoding;
use crate::storage::EncodingSettings;
use crate::types::{NodeId, SLOT_COUNT, ShardId, Slot};

/// How long an opening replica keeps trying to reach its shard's leader.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(10);
const REPEAT_RETRY: Duration = Duration::from_millis(100);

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

/// Returns whether a cluster-wide setting is kept in the shards' logs at `level`.
pub(super) fn covers(setting: Setting, level: Level) -> bool {
    setting.spec().cluster_wide && !setting.spec().is_shared_at(level)
}

/// Changes settings in every shard's log. Returns `false` if the level reached 8 in the meantime, in which case the
/// change may have been missed.
pub(super) async fn set(
    node: &ClusterNode,
    state: &ClusterState,
    values: &[&(Setting, String)],
) -> Result<bool, NodeError> {
    let has_slots = |id| (0..SLOT_COUNT).any(|slot| state.owners.of(Slot(slot)) == Some(id));
    for &id in state.shards.keys().filter(|id| !state.sharding.going.contains(id) || has_slots(**id)) {
        let target = node.target(state, id);
        for (setting, value) in values {
            let question =
                &Question::Setting { shard: id.0, name: setting.spec().name.to_owned(), value: value.clone() };
            let ask = |replica: Replica| async move {
                match node.ask(if let Replica::At(leader) = replica { leader } else { node.number }, question).await {
                    Ok(Reply::NotLeader(other)) => Err((other != 0).then_some(NodeId(other))),
                    answer => answer.map(drop).or(Err(None)),
                }
            };
            match LeaderSearch::new(Some(node), &target, clock::instant() + FORWARD_TIMEOUT).call_leader(ask).await {
                Ok(()) | Err(NoLeader::Moved) => {}
                Err(_) => return Err(std::io::Error::other(format!("shard {} has no leader", id.0)).into()),
            }
        }
    }
    // Bump the epoch, so that a concurrent `adoption` that read the shards' values before this change fails.
    node.commit(Transaction::new(None, Vec::new()), Instant::now() + FORWARD_TIMEOUT).await?;
    Ok(node.current_state().await?.level < Level::SHARED_ENCODINGS)
}

/// Asks a shard's leader to log its values again, for a replica that is opening here. Snapshots do not contain them, so
/// an idle shard would otherwise lose them during the restarts of an upgrade.
pub(in crate::cluster) fn repeat(node: &Arc<ClusterNode>, state: &ClusterState, id: ShardId) {
    if state.level >= Level::SHARED_ENCODINGS || !state.founded.contains(&id) {
        return;
    }
    let (node, mut others) = (Arc::clone(node), state.holders(id));
    others.retain(|other| *other != node.number);
    // The empty name matches no setting, so the leader logs its values unchanged.
    let question = Question::Setting { shard: id.0, name: String::new(), value: String::new() };
    runtime::spawn(timeout(REPEAT_TIMEOUT, async move {
        let leads = || node.shard(id).is_some_and(|shard| shard.is_leader());
        while !(Level::SHARED_ENCODINGS.is_in_force() || node.is_ending() || leads()) {
            let answers = join_all(others.iter().map(|other| node.ask(*other, &question))).await;
            if answers.iter().any(|answer| matches!(answer, Ok(Reply::Done))) {
                return;
            }
            sleep(REPEAT_RETRY).await;
        }
    }));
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
    for (name, value) in &*node.shared.configured.lock() {
        configured.set(name.as_bytes(), value.as_bytes());
    }
    let shards = node.shards.all();
    let replicas = shards.iter().map(|it| (it.id(), it.applied_index().0, values_of(&encoding::get(it)))).collect();
    Some(Report { configured: values_of(&configured), shown: values_of(&shown), replicas })
}

/// Returns the metadata changes that preserve the shards' values at `level`, or `None` while a node is starting.
pub(super) async fn adoption(
    node: &ClusterNode,
    state: &ClusterState,
    level: Level,
) -> Result<Option<Changes>, SharedError> {
    if state.level >= Level::SHARED_ENCODINGS || level < Level::SHARED_ENCODINGS || state.founded.is_empty() {
        return Ok(Some(Changes::new()));
    }
    let asking = state.nodes.keys().map(|&other| async move {
        if other == node.number {
            return Ok(report(node));
        }
        node.call(other, services::ENCODINGS, &()).await.map_err(|why| SharedError::LevelWaits(level, other.0, why))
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
