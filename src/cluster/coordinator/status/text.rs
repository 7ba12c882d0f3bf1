//! Formats the status as text.

use super::facts::{Facts, StayReason, name};
use super::problems;
use crate::cluster::backup::BackupStatus;
use crate::cluster::coordinator::progress::describe_move;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::records::JobState;
use crate::ordered::ColdSort;
use crate::types::human::{self, table};
use crate::types::text::one_line;
use crate::types::{NodeId, SLOT_COUNT, ShardId};

/// The most nodes that the first line names.
const NAMED_MAX: usize = 4;
const PAUSED: &str = "paused: no moves start and nothing is repaired until you run 'kvorum cluster resume'";

const MAY_LACK_ENTRIES: &str = "
Replicas that may lack entries were on a machine that went down before all writes were on disk. They catch up from their
leader. A shard without a leader elects one as soon as all of its replicas are running. If a replica will never return,
send 'CLUSTER FAILOVER TAKEOVER' to a node with another replica. This elects the replica with the longest log, and
acknowledged writes may be lost.
";

pub(super) fn status(facts: &Facts) -> String {
    let (state, reports, problems) = (&facts.state, facts.reports(), problems::of(facts));
    let health = problems.verdict();
    let outage = match facts.unserved_slots() {
        0 => String::new(),
        slots => format!("{slots} of {SLOT_COUNT} slots are not served; "),
    };
    let mut lines = vec![format!("{health}: {outage}{}", reboot_advice(facts))];
    let running = facts.jobs.iter().filter(|progress| progress.job.state == JobState::Running);
    let news = problems.lines().chain(running.map(|job| job.text())).chain(facts.notes());
    let news = news.chain(facts.backup.iter().flat_map(BackupStatus::summary_lines));
    lines.extend(news.chain(state.is_paused.then(|| PAUSED.to_owned())).map(|line| format!("- {}", one_line(line))));
    let led = state.shards.keys().filter(|shard| reports.leader(**shard).is_some()).count();
    lines.push(format!(
        "\n{health}; {} of {} nodes answer, {led} of {} shards have a leader\n\
         cluster {:032x}, epoch {}, feature level {}, routing {}, shards {}\n",
        reports.nodes.len(),
        state.nodes.len(),
        state.shards.len(),
        state.id.unwrap_or(0),
        state.epoch,
        state.level,
        facts.routing,
        if facts.has_automatic_shards() { "automatic" } else { "pinned" }
    ));
    let mut nodes: Vec<_> = state.nodes.iter().collect();
    nodes.cold_sort_by_key(|(_, record)| (&record.host, record.port));
    let head = ["NODE", "ADDRESS", "ZONE", "STATE", "LEADS", "REPLICAS", "SIZE", "METADATA"];
    lines.push(table(head, nodes.into_iter().map(|(node, _)| node_row(facts, *node))));
    let head = ["SHARD", "SLOTS", "TERM", "KEYS", "LEADER", "OTHER REPLICAS (LAG IN ENTRIES)"];
    lines.push(table(head, state.shards.keys().map(|shard| shard_row(facts, *shard))));
    let mut voters = facts.voters.iter().flat_map(|(group, voters)| voters.iter().map(|node| (*group, *node)));
    let is_in_doubt = voters.any(|(group, node)| reports.replica(group, node).is_some_and(|replica| replica.untrusted));
    lines.join("\n") + if is_in_doubt { MAY_LACK_ENTRIES } else { "" }
}

pub(super) fn jobs(facts: &Facts) -> String {
    let state = &facts.state;
    let mut lines: Vec<String> = facts.jobs.iter().map(|job| job.text()).collect();
    lines.extend(facts.jobs.is_empty().then(|| "there are no jobs".to_owned()));
    lines.extend(state.moves.values().map(|record| {
        let aborting = if record.is_aborted { " (aborting)" } else { "" };
        format!("  job {}, {}{aborting}", record.job, describe_move(state, &record.planned))
    }));
    lines.extend(state.is_paused.then(|| PAUSED.to_owned()));
    lines.join("\n") + "\n"
}

fn reboot_advice(facts: &Facts) -> String {
    let must_stay = facts.must_stay();
    let Some(reason) = must_stay.values().max() else { return "any one machine may be rebooted now".to_owned() };
    let which = match must_stay.len() {
        all if all == facts.reports().nodes.len() => "any machine".to_owned(),
        ..=NAMED_MAX => must_stay.keys().map(|node| facts.state.address(*node)).collect::<Vec<_>>().join(" or "),
        many => format!("any of {many} machines (must_stay in --json)"),
    };
    match reason {
        StayReason::Majority(group) => {
            format!("do not reboot {which} now, since {} has no replica to spare", name(*group))
        }
        StayReason::Problem(code) => format!("do not reboot {which} now; see the problem {code}"),
    }
}

fn node_row(facts: &Facts, node: NodeId) -> [String; 8] {
    let (state, reports) = (&facts.state, facts.reports());
    let held: Vec<ShardId> = state.held_by(node).collect();
    let (zone, word) = (&state.details(node).zone, facts.node_state(node));
    let metadata = match reports.replica(METADATA_GROUP, node) {
        Some(replica) if replica.untrusted => "may lack entries",
        Some(replica) if replica.leads => "leader",
        _ if facts.voters[&METADATA_GROUP].contains(&node) => "voter",
        _ => "learner",
    };
    [
        state.nodes[&node].short_name().to_owned(),
        state.address(node),
        if zone.is_empty() { "-".to_owned() } else { zone.clone() },
        if reports.has(node) { word.to_owned() } else { word.to_uppercase() },
        held.iter().filter(|shard| reports.leader(**shard) == Some(node)).count().to_string(),
        held.len().to_string(),
        human::bytes(held.iter().map(|shard| reports.bytes(*shard)).sum()),
        metadata.to_owned(),
    ]
}

fn shard_row(facts: &Facts, shard: ShardId) -> [String; 6] {
    let (state, reports) = (&facts.state, facts.reports());
    let (leader, leading) = (reports.leader(shard), reports.leading_replica(shard));
    let other = |node: NodeId| {
        let how = match (reports.replica(shard, node), reports.copy(shard, node), facts.lag(shard, node)) {
            _ if !reports.has(node) => "does not answer".to_owned(),
            (None, ..) => "is being opened".to_owned(),
            (_, _, None) => "CLOSED".to_owned(),
            (_, Some(copy), _) => format!("copied {} %", copy.sent_bytes * 100 / copy.total_bytes.max(1)),
            (.., Some(lag)) if !facts.voters[&shard].contains(&node) => format!("{lag} (non-voter)"),
            (Some(replica), _, Some(lag)) if replica.untrusted => format!("{lag} (may lack entries)"),
            (.., Some(lag)) => lag.to_string(),
        };
        format!("{} {how}", state.address(node))
    };
    [
        match facts.shard_state(shard) {
            "active" => shard.0.to_string(),
            word => format!("{} ({word})", shard.0),
        },
        facts.slots.get(&shard).unwrap_or(&0).to_string(),
        leading.map_or_else(|| "-".to_owned(), |replica| replica.term.to_string()),
        leading.map_or_else(|| "-".to_owned(), |replica| replica.keys.to_string()),
        leader.map_or_else(|| "NONE".to_owned(), |node| state.address(node)),
        facts
            .replicas(shard)
            .into_iter()
            .filter(|node| Some(*node) != leader)
            .map(other)
            .collect::<Vec<_>>()
            .join(", "),
    ]
}
