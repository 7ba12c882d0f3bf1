//! Formats the status as JSON.

use serde_json::{Value, json};

use super::facts::Facts;
use super::problems;
use crate::cluster::backup::BackupStatus;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::StuckLocks;
use crate::types::{NodeId, ShardId};

pub(super) fn status(facts: &Facts, asked: &ClusterNode) -> Value {
    let (state, must_stay) = (&facts.state, facts.must_stay());
    problems::of(facts).added_to(json!({
        "may_reboot": must_stay.is_empty(),
        "must_stay": Value::from_iter(must_stay.keys().map(|node| name(facts, *node))),
        "unserved_slots": facts.unserved_slots(),
        "notes": facts.notes(),
        "paused": state.is_paused,
        "settled": facts.is_settled(),
        "jobs": jobs(facts),
        "backup": facts.backup.as_ref().map(BackupStatus::to_json),
        "cluster": format!("{:032x}", state.id.unwrap_or(0)),
        "epoch": state.epoch,
        "feature_level": {
            "in_force": state.level.0,
            "held_back_by": Value::from_iter(facts.held_back_by.iter().map(|(node, _)| name(facts, *node))),
        },
        "automatic_shards": facts.has_automatic_shards(),
        "slots_to_migrate": facts.slots_to_migrate(),
        "stuck_locks": Value::from_iter(facts.reports().stuck_locks().map(|(id, stuck)| stuck_locks(id, stuck))),
        "routing": facts.routing,
        "node": asked.name,
        "keyspaces": {
            "differing": Value::from_iter(facts.keyspaces.differing.iter().map(|node| name(facts, *node))),
            "moved_permille": facts.keyspaces.moved,
        },
        "nodes": Value::from_iter(state.nodes.keys().map(|id| node(facts, *id))),
        "shards": Value::from_iter(state.shards.keys().map(|id| shard(facts, *id))),
    }))
}

pub(super) fn jobs(facts: &Facts) -> Value {
    facts.jobs.iter().map(|job| job.json()).collect()
}

fn stuck_locks(shard: ShardId, stuck: &StuckLocks) -> Value {
    json!({
        "shard": shard.0,
        "transactions": stuck.transactions,
        "slots": Value::from_iter(stuck.slots.iter().map(|slot| slot.0)),
        "waits_for": Value::from_iter(stuck.waits_for.iter().map(|other| other.0)),
        "age_ms": stuck.age_ms,
    })
}

fn name(facts: &Facts, node: NodeId) -> Option<&str> {
    facts.state.nodes.get(&node).map(|record| record.name.as_str())
}

fn node(facts: &Facts, id: NodeId) -> Value {
    let (record, metadata) = (&facts.state.nodes[&id], facts.reports().replica(METADATA_GROUP, id));
    let report = facts.reports().nodes.get(&id);
    let (memory, disk) = report.map_or((None, None), |report| (report.health.memory, report.health.disk));
    json!({
        "id": record.name,
        "address": record.client_address(),
        "plain_address": facts.state.client_address(id, false),
        "tls_address": facts.state.client_address(id, true),
        "host": record.host,
        "port": record.port,
        "bus_port": record.bus_port,
        "zone": facts.state.details(id).zone,
        "up": facts.reports().has(id),
        "state": facts.node_state(id),
        "handshake_error": facts.handshake_errors.get(&id),
        "clock_ahead_ms": report.map(|report| report.clock_ahead_ms),
        "memory": memory.map(|it| json!({ "used_bytes": it.used_bytes, "limit_bytes": it.limit_bytes })),
        "disk": disk.map(|it| json!({ "free_bytes": it.free_bytes, "total_bytes": it.total_bytes })),
        "error_replies": report.and_then(|report| report.health.error_replies),
        "commands_per_second": report.and_then(|report| report.health.commands_per_second),
        "metadata_voter": facts.voters[&METADATA_GROUP].contains(&id),
        "metadata_leader": metadata.is_some_and(|replica| replica.leads),
        "metadata_untrusted": metadata.is_some_and(|replica| replica.untrusted),
    })
}

fn shard(facts: &Facts, id: ShardId) -> Value {
    let (reports, leading) = (facts.reports(), facts.reports().leading_replica(id));
    let replica = |node: NodeId| {
        json!({
            "node": name(facts, node),
            "voter": facts.voters[&id].contains(&node),
            "lag": facts.lag(id, node),
            "untrusted": reports.replica(id, node).is_some_and(|replica| replica.untrusted),
            "closed": reports.replica(id, node).is_some_and(|replica| replica.stopped),
        })
    };
    json!({
        "shard": id.0,
        "id": facts.state.shards[&id].name,
        "state": facts.shard_state(id),
        "slots": facts.slots.get(&id).unwrap_or(&0),
        "leader": reports.leader(id).and_then(|node| name(facts, node)),
        "term": leading.map_or(0, |replica| replica.term),
        "keys": leading.map_or(0, |replica| replica.keys),
        "last_log": leading.map_or(0, |replica| replica.last_log),
        "bytes": reports.bytes(id),
        "moving": facts.state.moves.contains_key(&id),
        "replicas": Value::from_iter(facts.replicas(id).into_iter().map(replica)),
    })
}
