//! Diagnoses a cluster's problems. Reports one problem per cause, with the operator's next step.

use std::collections::BTreeSet;

use super::facts::{Facts, name};
use super::network::{BrokenLinks, describe_identities};
use super::sample::leaders_of;
use crate::cluster::coordinator::progress::describe_shortfalls;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::reports::{Report, StuckLocks, WriteRefusal};
use crate::cluster::plan::plan_voters;
use crate::ordered::{IntoTree, VecMap};
use crate::stats::problems::{Code, Problem, Problems};
use crate::types::{NodeId, ShardId, human};

/// The most groups that one line names.
const GROUPS_NAMED_MAX: usize = 4;
/// The most slots that one line names.
const SLOTS_NAMED_MAX: usize = 8;

pub(super) fn of(facts: &Facts) -> Problems {
    let (state, reports) = (&*facts.state, facts.reports());
    let coded = |code: Code| move |text: String| code.with(text);
    let links = BrokenLinks::new(state, reports);
    let mut all = Vec::from_iter(describe_identities(state, reports).into_iter().map(coded(Code::IdentityConflict)));
    all.extend(links.describe(state, reports).into_iter().map(coded(Code::LinkCut)));
    all.extend(facts.groups_in_use().filter_map(|(group, _)| leadership(facts, &links, *group)));
    let stuck = reports.stuck_locks().map(|(shard, stuck)| stuck_locks(facts, shard, stuck));
    all.extend(unowned_slots(facts).into_iter().chain(stuck).map(coded(Code::SlotsUnavailable)));
    for node in state.nodes.keys() {
        match (reports.nodes.get(node), facts.handshake_errors.get(node)) {
            (Some(report), _) => all.extend(of_node(facts, *node, report)),
            (None, Some(why)) => all.push(Code::HandshakeFailed.with(format_args!(
                "a process runs at the address of node {}, but the handshake fails: {why}; correct the settings or \
                 certificates of the node that was changed last",
                state.label(*node)
            ))),
            (None, None) if facts.busy.contains(node) && !links.contains(facts.asked, *node) => {
                let label = state.label(*node);
                all.push(
                    Code::NodeDown
                        .with(format_args!("node {label} does not answer in time, but is running; do not replace it")),
                );
                all.push(Code::Overloaded.with(format_args!(
                    "node {label} or its link is too busy for a report; reduce the load, or look for a long command in SLOWLOG"
                )));
            }
            (None, None) => all.extend(silence(facts, &links, *node).map(coded(Code::NodeDown))),
        }
    }
    let shortfalls = describe_shortfalls(state, &facts.survey, &facts.plan).0;
    all.extend(shortfalls.into_iter().chain(missing_voters(facts)).map(coded(Code::ReplicasMissing)));
    all.extend(unhealthy_replicas(facts).into_iter().map(coded(Code::ReplicaFailed)));
    all.extend(facts.differences.iter().cloned());
    all.extend(state.restore.as_ref().map(|restore| restoring(&restore.source)));
    if let Some(import) = state.import.as_ref().filter(|import| !reports.has(import.node)) {
        all.push(Code::ImportStopped.with(format_args!(
            "the live import's node {} does not answer, and writes get READONLY; start it and repeat REPLICAOF, or keep \
             the partial data with REPLICAOF NO ONE FORCE",
            state.label(import.node)
        )));
    }
    all.into_iter().chain(facts.backup.iter().flat_map(|backup| backup.coded_problems())).collect()
}

pub(crate) fn restoring(source: &str) -> Problem {
    Code::Restoring.with(format_args!(
        "clients get LOADING while {source} is restored; if that was interrupted, repeat 'kvorum restore' or add --abort"
    ))
}

fn leadership(facts: &Facts, links: &BrokenLinks, group: ShardId) -> Option<Problem> {
    let (voters, name) = (&facts.voters[&group], name(group));
    let is_followed = |leader: &NodeId| {
        let follows = |voter: &&NodeId| facts.reports().replica(group, **voter).is_some_and(|it| it.leader == leader.0);
        (1 + voters.iter().filter(follows).count()) * 2 > voters.len()
    };
    match leaders_of(facts.reports(), group).as_slice() {
        [_] => None,
        // A majority follows a leader that is too busy to report. That node is listed as a separate problem.
        [] if facts.busy.intersection(voters).any(is_followed) => None,
        [] if voters.iter().any(|voter| links.contains(facts.asked, *voter)) => {
            Some(Code::NoLeader.with(format_args!("{name} has no leader that this node can reach; repair the network")))
        }
        [] => {
            let (healthy, all) = (facts.healthy_voters(group).count(), voters.len());
            let remedy = match healthy * 2 > all {
                true => "an election is in progress",
                false if voters.iter().all(|voter| facts.reports().has(*voter)) => "repair the other replicas",
                false if facts.found_instead.values().any(|it| facts.state.nodes.contains_key(it)) => {
                    "correct the addresses of the nodes"
                }
                false if voters.iter().any(|voter| facts.handshake_errors.contains_key(voter)) => {
                    "fix the failed handshakes, because the other voters may be serving clients"
                }
                false
                    if voters.iter().filter(|it| facts.reports().has(**it) || facts.busy.contains(it)).count() * 2
                        > all =>
                {
                    "a majority is running, so wait, and see the other problems"
                }
                false => "start the nodes that are down, or see 'kvorum cluster recover --help' if they are lost",
            };
            Some(
                Code::NoLeader
                    .with(format_args!("{name} has no leader: {healthy} of {all} voters are healthy; {remedy}")),
            )
        }
        leaders => {
            let leaders: Vec<String> = leaders.iter().map(|node| facts.state.address(*node)).collect();
            Some(Code::IdentityConflict.with(format_args!(
                "{name} has two leaders, {}, and writes may be lost; stop the node whose directory was restored or copied",
                leaders.join(" and ")
            )))
        }
    }
}

fn unowned_slots(facts: &Facts) -> Option<String> {
    let unowned = facts.unowned.as_ref()?;
    let cause = match unowned.hand_overs.first() {
        Some((source, target, _)) => format!(
            "shard {} has released slots, but shard {} has not taken them over; check the leaders of both and \
             the link between them",
            source.0, target.0
        ),
        None => "no shard claims them; see the logs of the shards' leaders".to_owned(),
    };
    Some(format!("{} slots are not served by any shard: {cause}", unowned.slots))
}

/// Describes the slots in which stuck cross-shard transactions hold locks, and what the transactions are waiting for.
fn stuck_locks(facts: &Facts, shard: ShardId, stuck: &StuckLocks) -> String {
    let named: Vec<String> = stuck.slots.iter().take(SLOTS_NAMED_MAX).map(|slot| slot.0.to_string()).collect();
    let slots = match stuck.slots.len().saturating_sub(SLOTS_NAMED_MAX) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    };
    let others: Vec<ShardId> = stuck.waits_for.iter().copied().collect();
    let leaderless: Vec<ShardId> = others.iter().copied().filter(|it| facts.reports().leader(*it).is_none()).collect();
    let cause = if !leaderless.is_empty() {
        format!("they wait for a leader of {}; start the nodes that are down", names(&leaderless))
    } else if !others.is_empty() {
        format!("they wait for the vote of {}; check the links between the leaders", names(&others))
    } else {
        "they wait for this shard's log; see the log of its leader".to_owned()
    };
    let age = human::duration(stuck.age_ms as f64 / 1e3);
    format!("{} has slots that stuck transactions have locked for {age} ({slots}): {cause}", name(shard))
}

fn of_node(facts: &Facts, node: NodeId, report: &Report) -> Vec<Problem> {
    let (label, mut lines) = (facts.state.label(node), Vec::new());
    let refusing = report.health.replicas.iter().filter(|(_, replica)| replica.refusal.is_some());
    let refusing: Vec<ShardId> = refusing.map(|(shard, _)| *shard).collect();
    let mut still_led = refusing.clone();
    still_led.retain(|shard| facts.reports().leader(*shard) == Some(node));
    let effect = match still_led.as_slice() {
        [] => String::new(),
        led => format!(". It leads {}, so clients' writes are refused", names(led)),
    };
    let has_full_engine = report.health.replicas.values().any(|it| it.refusal == Some(WriteRefusal::EngineFull));
    // A node with missing files reports a full disk, so that the others treat it alike, but names its own cause.
    let lacks_files = report.health.problems.iter().any(|problem| problem.code == Code::FilesMissing);
    if report.is_disk_full && !lacks_files {
        lines.push(Code::DiskFull.with(format_args!("the disk of node {label} is full; free some disk space{effect}")));
    } else if has_full_engine {
        lines.push(Code::DiskFull.with(format_args!(
            "the disk of node {label} is full: the engine of {} cannot grow; free some disk space, or raise \
             btree-map-bytes if a B+ tree has reached it{effect}",
            names(&refusing)
        )));
    }
    if report.is_over_memory {
        let usage =
            report.health.memory.filter(|memory| memory.is_maxmemory).map(|memory| {
                format!(" ({} of {})", human::bytes(memory.used_bytes), human::bytes(memory.limit_bytes))
            });
        lines.push(Code::OutOfMemory.with(format_args!(
            "node {label} is over maxmemory{} and refuses writes that need memory; delete keys, raise maxmemory or add a node",
            usage.unwrap_or_default()
        )));
    }
    lines.extend(report.problems().map(|Problem { code, text }| code.with(format_args!("node {label}: {text}"))));
    lines
}

/// Describes why a node sent no report, and what will happen to its replicas.
fn silence(facts: &Facts, links: &BrokenLinks, node: NodeId) -> Option<String> {
    let (state, label) = (&facts.state, facts.state.label(node));
    match facts.found_instead.get(&node) {
        Some(other) if state.removed.contains(other) => Some(format!(
            "node {label} does not answer: the process at its address is an earlier node that was removed or replaced; {}",
            earlier_node_remedy(state, node, facts.replaces_wiped_nodes)
        )),
        Some(other) if !state.nodes.contains_key(other) && !state.is_leaving(node) => Some(format!(
            "node {label} does not answer: the process at its address has another or an empty data directory; \
             if its volume is missing, stop it and mount the volume before the empty node replaces it; \
             otherwise see 'kvorum cluster replace'"
        )),
        Some(other) if state.nodes.contains_key(other) => Some(format!(
            "node {label} is not at its address: the member that had {} runs there. Give the nodes their former addresses, \
             or name each new address with 'kvorum cluster add-node'",
            state.address(*other)
        )),
        // The broken link is listed as a separate problem.
        _ if links.contains(facts.asked, node) => {
            let is_suspect = state.details(node).suspect_since_ms.is_some();
            is_suspect
                .then(|| format!("node {label} is considered failed while it is unreachable; {}", remedy(facts, node)))
        }
        _ => Some(format!("node {label} does not answer; {}", remedy(facts, node))),
    }
}

/// Returns the remedy for a removed node that runs at the address of `member`. The node rejoins automatically under the
/// conditions in `restore::exchange::has_displaced_successor`.
fn earlier_node_remedy(state: &ClusterState, member: NodeId, replaces_wiped_nodes: bool) -> &'static str {
    if replaces_wiped_nodes && !state.is_paused && !state.is_leaving(member) {
        "it will delete its outdated replicas and rejoin as a new node; if it does not, see its log"
    } else {
        "stop that process, empty its directory and start it again"
    }
}

/// Describes groups with fewer voters than the metadata lists, or than the replication factor and node count allow.
fn missing_voters(facts: &Facts) -> Vec<String> {
    let state = &facts.state;
    let possible = state.replication_factor.min(state.nodes.keys().filter(|node| !state.is_leaving(**node)).count());
    let mut short = VecMap::<(usize, usize, &str), Vec<ShardId>>::new();
    for (group, voters) in facts.groups_in_use() {
        let current_move = state.moves.get(group).map(|record| &record.planned);
        let (recorded, wanted) = match state.shards.get(group).map(|record| &record.replicas) {
            // A shard that is about to be retired gets no more replicas.
            Some(replicas) => (
                current_move.map_or(replicas.len(), |planned| planned.applied_to(replicas).len().min(replicas.len())),
                if state.sharding.going.contains(group) { 0 } else { possible },
            ),
            None if *group == METADATA_GROUP => (0, plan_voters(&state.view(), voters).len().min(possible)),
            None => continue,
        };
        let is_planned = facts.plan.iter().chain(current_move).any(|planned| planned.shard == *group);
        let remedy = match voters.len() {
            count if count < recorded => {
                "the metadata lists more; if the leader's directory was restored from a copy, stop that node"
            }
            count if count >= wanted => continue,
            _ if *group == METADATA_GROUP => "more are added when their nodes have caught up",
            _ if state.is_paused => "none are added until you run 'kvorum cluster resume'",
            _ if is_planned => "more are being added",
            _ => "no other node can take a replica: make room on one, or use 'kvorum cluster add-node'",
        };
        short.entry((voters.len(), recorded.max(wanted), remedy)).or_default().push(*group);
    }
    let lines = short.into_iter().map(|((count, wanted, remedy), groups)| {
        format!("only {count} of {wanted} voters in {}; {remedy}", names(&groups))
    });
    lines.collect()
}

/// Describes the unhealthy replicas on responding nodes. Those on a full or stalled disk count only if marked broken.
fn unhealthy_replicas(facts: &Facts) -> Vec<String> {
    let (state, reports) = (&facts.state, facts.reports());
    let (mut lines, mut behind) = (Vec::new(), VecMap::<NodeId, usize>::new());
    for (group, voters) in facts.groups_in_use() {
        // All nodes need the metadata for users and routes, so check its learners too, unless they are still joining.
        let has_joined = |node: &NodeId| reports.replica(*group, *node).is_some_and(|replica| replica.applied > 0);
        let learners = state.nodes.keys().copied().filter(|node| *group == METADATA_GROUP && has_joined(node));
        let needed: BTreeSet<NodeId> = voters.iter().copied().chain(learners).into_set();
        let members: BTreeSet<NodeId> = needed.iter().copied().chain(state.holders(*group)).into_set();
        for node in members.into_iter().filter(|node| reports.has(*node) && !reports.is_healthy(*group, *node)) {
            let is_full = reports.replica_health(*group, node).is_some_and(|replica| replica.refusal.is_some());
            let (name, address) = (name(*group), state.address(node));
            match (state.details(node).broken_since_ms.get(group), needed.contains(&node)) {
                (Some(since_ms), true) => {
                    lines.push(format!("{name} is broken on {address}; {}", rebuilding(facts, node, *since_ms)));
                }
                (Some(_), false) => {
                    lines.push(format!(
                        "the copy of {name} to {address} is making no progress; see the log of that node"
                    ));
                }
                (None, true) if !is_full && !reports.nodes[&node].cannot_log() => *behind.entry(node).or_default() += 1,
                (None, _) => {}
            }
        }
    }
    lines.extend(behind.into_iter().map(|(node, count)| {
        let label = state.label(node);
        format!("node {label} has {count} replicas that are closed, lagging, or disconnected from their leader")
    }));
    lines
}

/// Describes what the cluster or the operator will do about a silent node.
fn remedy(facts: &Facts, node: NodeId) -> String {
    let (state, survey) = (&facts.state, &facts.survey);
    if state.is_leaving(node) {
        return "it is being removed".to_owned();
    }
    if state.held_by(node).next().is_none() {
        let name = state.nodes[&node].short_name();
        return format!("it has no replicas: start it, or run 'kvorum cluster remove-node {name} --dead'");
    }
    rebuilding(facts, node, state.details(node).suspect_since_ms.unwrap_or(survey.now_ms + survey.node_timeout_ms))
}

/// Describes when a node's failed replicas will be rebuilt elsewhere, or why they will not.
fn rebuilding(facts: &Facts, node: NodeId, since_ms: i64) -> String {
    let state = &facts.state;
    let is_planned =
        facts.plan.iter().chain(state.moves.values().map(|it| &it.planned)).any(|it| it.from == Some(node));
    let has_room = state.nodes.len() > state.replication_factor;
    match facts.survey.replaced_in_ms(since_ms) {
        _ if facts.survey.too_many_are_silent(state) => {
            "nothing is rebuilt while more than a third of the nodes are unreachable"
        }
        _ if state.is_paused => "nothing is rebuilt until you run 'kvorum cluster resume'",
        _ if is_planned => "rebuilding on other nodes now",
        ms @ 1.. if has_room => return format!("rebuilding on other nodes in {}", human::duration(ms as f64 / 1e3)),
        _ => "no spare node to rebuild on: bring this one back, or use 'kvorum cluster replace'",
    }
    .to_owned()
}

fn names(groups: &[ShardId]) -> String {
    let named: Vec<String> = groups.iter().take(GROUPS_NAMED_MAX).map(|group| name(*group)).collect();
    match groups.len().saturating_sub(GROUPS_NAMED_MAX) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::records::JobKind;

    #[test]
    fn a_directory_is_to_be_emptied_only_if_its_node_cannot_rejoin_by_itself() {
        let (member, state) = (NodeId(7), ClusterState::default());
        let remedy = earlier_node_remedy(&state, member, true);
        assert!(remedy.contains("rejoin as a new node") && !remedy.contains("empty"), "{remedy}");

        let paused = ClusterState { is_paused: true, ..state.clone() };
        let mut leaving = state.clone();
        leaving.begin_job(JobKind::RemoveNode, Some(member));
        for (state, replaces_wiped_nodes) in [(state, false), (paused, true), (leaving, true)] {
            assert!(earlier_node_remedy(&state, member, replaces_wiped_nodes).contains("empty its directory"));
        }
    }
}
