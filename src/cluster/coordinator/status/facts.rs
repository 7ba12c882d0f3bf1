//! Collects the data for a status, and derives conclusions from it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::network::BrokenLinks;
use super::sample::{self, Unowned};
use crate::bus::Class;
use crate::clock;
use crate::cluster::backup::{self, BackupStatus};
use crate::cluster::coordinator::progress::{JobProgress, describe_shortfalls};
use crate::cluster::coordinator::sizing;
use crate::cluster::coordinator::survey::Survey;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::records::{JobKind, Move, NodeRecord, ShardCount, ShardRecord};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::migration::describe_delays;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::Reports;
use crate::cluster::plan::evidence::BusyKey;
use crate::cluster::plan::sizing::CROSSING_MAX;
use crate::cluster::plan::{plan_moves, plan_voters};
use crate::cluster::shared::{fingerprints, keyspaces};
use crate::level::Level;
use crate::ordered::{IntoTree, VecMap};
use crate::settings::Setting;
use crate::stats::problems::{Code, Problem};
use crate::types::{NodeId, ShardId, human};

/// The timeout for reading current metadata, after which the node shows its local copy, and for fetching busy keys.
const METADATA_TIMEOUT: Duration = Duration::from_millis(300);
/// The most delayed migrations that the notes explain individually.
const DELAYS_SHOWN_MAX: usize = 8;

/// Why a machine must not be rebooted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StayReason {
    /// A node on the machine reports a problem with this code. For `IndexBuilding`, another voter reports it.
    Problem(&'static str),
    /// Without the machine, no voter of this group could reach a majority of healthy voters.
    Majority(ShardId),
}

pub(super) struct Facts {
    pub(super) state: Arc<ClusterState>,
    pub(super) survey: Survey,
    pub(super) routing: String,
    pub(super) keyspaces: keyspaces::Summary,
    /// The nodes that keep the cluster below the newest feature level, each with the highest level that it supports.
    pub(super) held_back_by: Vec<(NodeId, Option<Level>)>,
    pub(super) jobs: Vec<JobProgress>,
    /// `None` if no node has a `backup-url`.
    pub(super) backup: Option<BackupStatus>,
    /// The nodes whose users or settings differ from those of most others.
    pub(super) differences: Vec<Problem>,
    pub(super) slots: VecMap<ShardId, u16>,
    /// The voters of each group, including the metadata group.
    pub(super) voters: VecMap<ShardId, BTreeSet<NodeId>>,
    links: BrokenLinks,
    busy_keys: Vec<BusyKey>,
    delays: Vec<String>,
    /// The planned moves that have not started.
    pub(super) plan: Vec<Move>,
    pub(super) asked: NodeId,
    pub(super) unowned: Option<Unowned>,
    /// Maps a node to a different node that responds at its address.
    pub(super) found_instead: VecMap<NodeId, NodeId>,
    /// The handshake error for each node, unless a different node runs at its address.
    pub(super) handshake_errors: VecMap<NodeId, String>,
    /// The nodes that respond to probes, but sent no report in time.
    pub(super) busy: BTreeSet<NodeId>,
    /// Whether an empty node may replace a silent one without an operator.
    pub(super) replaces_wiped_nodes: bool,
}

impl Facts {
    /// `None` if this node is not a cluster member or has no metadata.
    pub(super) async fn gather(node: &ClusterNode) -> Option<Self> {
        let _ = tokio::time::timeout(METADATA_TIMEOUT, node.current_state()).await;
        let state = node.state().filter(|_| !node.is_removed())?;
        let busy_keys = tokio::time::timeout(METADATA_TIMEOUT, node.busy_keys());
        let ((reports, unowned), keyspaces, busy_keys, backup, differences) = tokio::join!(
            sample::gather(node, &state),
            keyspaces::summary(node),
            busy_keys,
            backup::of_cluster(node, &state),
            fingerprints::differences(node, &state)
        );
        let mut voters: VecMap<ShardId, BTreeSet<NodeId>> =
            state.shards.iter().map(|(id, record)| (*id, record.replicas.iter().copied().into_set())).collect();
        voters.insert(METADATA_GROUP, node.metadata()?.group().status().voters);
        for (group, voters) in &mut voters {
            reports.led(*group).inspect(|led| voters.clone_from(&led.voters));
        }
        let delays = describe_delays(node, &state, &reports).await;
        let survey = Survey::new(reports, node);
        let plan = plan_moves(&survey.view(&state));
        let mut slots = VecMap::new();
        state.owners.iter().for_each(|(_, claim)| *slots.entry(claim.owner).or_default() += 1);
        let found_instead = |other: &NodeId| Some((*other, node.bus.found_instead_of(*other, Class::Forward)?));
        let handshake_error = |other: &NodeId| {
            let why = node.bus.handshake_error_of(*other, Class::Forward).filter(|_| found_instead(other).is_none())?;
            Some((*other, why))
        };
        Some(Self {
            handshake_errors: state.nodes.keys().filter_map(handshake_error).collect(),
            routing: node.factory.settings.word(Setting::ClusterRouting).to_owned(),
            keyspaces,
            // The peers' levels are known by now, because collecting the reports opened connections.
            held_back_by: node.held_back_by(&state),
            jobs: JobProgress::all(&state, &survey, &plan, &delays),
            backup,
            differences,
            slots,
            voters,
            links: BrokenLinks::new(&state, &survey.reports),
            busy_keys: busy_keys.ok().and_then(Result::ok).unwrap_or_default(),
            delays,
            plan,
            asked: node.number,
            unowned,
            found_instead: state.nodes.keys().filter_map(found_instead).collect(),
            busy: state.nodes.keys().copied().filter(|it| !survey.reports.has(*it) && node.is_running(*it)).into_set(),
            replaces_wiped_nodes: node.replaces_wiped_nodes(),
            survey,
            state,
        })
    }

    pub(super) fn reports(&self) -> &Reports {
        &self.survey.reports
    }

    /// Returns the nodes with a replica of a shard, including reported voters that the metadata does not list yet.
    pub(super) fn replicas(&self, shard: ShardId) -> Vec<NodeId> {
        let holders = self.state.holders(shard);
        let newer = self.voters[&shard].iter().filter(|it| !holders.contains(it) && self.state.nodes.contains_key(it));
        holders.iter().chain(newer).copied().collect()
    }

    /// Returns the voters of each group, except new shards, which have no data yet and need not have a leader.
    pub(super) fn groups_in_use(&self) -> impl Iterator<Item = (&ShardId, &BTreeSet<NodeId>)> {
        self.voters.iter().filter(|(group, _)| !self.state.sharding.coming.contains(group))
    }

    pub(super) fn slots_to_migrate(&self) -> usize {
        self.state.owners.misplaced(&self.state.ring).len()
    }

    /// Returns the number of slots that have no owner or whose shard has no leader.
    pub(super) fn unserved_slots(&self) -> usize {
        let leaderless = self.slots.iter().filter(|(shard, _)| self.reports().leader(**shard).is_none());
        leaderless.map(|(_, slots)| usize::from(*slots)).chain(self.unowned.as_ref().map(|it| it.slots)).sum()
    }

    pub(super) fn has_automatic_shards(&self) -> bool {
        self.state.sharding.count.is_automatic()
    }

    /// Explains an automatically chosen number of shards, if there is anything to explain.
    fn reason_for_shards(&self) -> Option<String> {
        let state = &self.state;
        let (shards, all_hold_all) = (state.staying_shards(), state.nodes.len() <= state.replication_factor);
        Some(match state.sharding.count {
            ShardCount::Chosen(_) => sizing::describe(state)?,
            ShardCount::OnDemand(Some(split)) if split.shards >= shards => {
                format!("the cluster has chosen {} shards, because {}", split.shards, split.cause.text())
            }
            count if shards == 1 || !count.is_automatic() => return None,
            ShardCount::OnDemand(None) | ShardCount::Automatic if all_hold_all => {
                format!(
                    "every node holds all {shards} shards; one shard takes less CPU, if one core can apply all writes: \
                 run 'kvorum cluster shards 1', then 'kvorum cluster shards auto'"
                )
            }
            ShardCount::OnDemand(_) if !all_hold_all => {
                format!("the cluster has {shards} shards, because it has more nodes than replicas")
            }
            _ => return None,
        })
    }

    pub(super) fn shard_state(&self, shard: ShardId) -> &'static str {
        match &self.state.sharding {
            sharding if sharding.coming.contains(&shard) => "new",
            sharding if sharding.going.contains(&shard) => "retiring",
            _ => "active",
        }
    }

    pub(super) fn healthy_voters(&self, group: ShardId) -> impl Iterator<Item = NodeId> {
        self.voters[&group].iter().copied().filter(move |node| self.reports().is_healthy(group, *node))
    }

    fn is_drained(&self, node: NodeId) -> bool {
        self.state.running_job(Some(node), JobKind::is_drain).is_some()
    }

    pub(super) fn is_building(&self, node: &NodeId) -> bool {
        let report = self.reports().nodes.get(node);
        report.is_some_and(|it| it.problems().any(|problem| problem.code == Code::IndexBuilding))
    }

    /// Returns whether one of a group's healthy voters that stay could reach a majority through the others.
    pub(super) fn has_majority_of(&self, group: ShardId, stays: impl Fn(&NodeId) -> bool) -> bool {
        let staying: Vec<NodeId> = self.healthy_voters(group).filter(stays).collect();
        let reached_by = |leader: &NodeId| staying.iter().filter(|it| !self.links.contains(*leader, **it)).count();
        staying.iter().map(reached_by).max().unwrap_or(0) * 2 > self.voters[&group].len()
    }

    /// Returns the nodes whose machines must not be rebooted, each with its most serious reason. A drained node is
    /// about to go down, so it does not count towards a majority.
    pub(super) fn must_stay(&self) -> VecMap<NodeId, StayReason> {
        // Containers on one machine have different addresses, but the same boot ID.
        let has_boot_ids = self.reports().nodes.values().all(|report| !report.health.boot_id.is_empty());
        let machine = |node: NodeId| {
            let host = self.state.nodes.get(&node).and_then(NodeRecord::machine).ok_or(node);
            let report = self.reports().nodes.get(&node).filter(|_| has_boot_ids);
            host.map(|host| report.map_or(host, |report| report.health.boot_id.as_str()))
        };
        let mut needed = VecMap::new();
        for (node, report) in &self.reports().nodes {
            let harm = report.problems().find(|problem| problem.code.forbids_restart());
            needed.extend(harm.map(|problem| (machine(*node), StayReason::Problem(problem.code.name()))));
        }
        for (group, voters) in self.groups_in_use() {
            for node in voters.iter().filter(|node| self.reports().has(**node)) {
                if !self.is_building(node) && voters.iter().any(|voter| self.is_building(voter)) {
                    needed.entry(machine(*node)).or_insert(StayReason::Problem(Code::IndexBuilding.name()));
                }
                let stays = |other: &NodeId| machine(*other) != machine(*node) && !self.is_drained(*other);
                if !self.has_majority_of(*group, stays) {
                    needed.insert(machine(*node), StayReason::Majority(*group));
                }
            }
        }
        self.reports().nodes.keys().filter_map(|node| Some((*node, *needed.get(&machine(*node))?))).collect()
    }

    /// Returns whether no replica move, slot migration or change of metadata voters is pending, and no job but a drain
    /// is running. Ignores leadership transfers.
    pub(super) fn is_settled(&self) -> bool {
        let (state, voters) = (&self.state, &self.voters[&METADATA_GROUP]);
        self.plan.is_empty()
            && state.moves.is_empty()
            && self.slots_to_migrate() == 0
            && state.running_jobs().all(|(_, job)| job.kind.is_drain())
            && plan_voters(&state.view(), voters).into_set() == *voters
    }

    /// How many of the leader's entries a replica has yet to apply. `None` if it is closed or has not reported.
    pub(super) fn lag(&self, shard: ShardId, node: NodeId) -> Option<u64> {
        let last = self.reports().leading_replica(shard).map_or(0, |leader| leader.last_log);
        let open = self.reports().replica(shard, node).filter(|replica| !replica.stopped);
        open.map(|replica| last.saturating_sub(replica.applied))
    }

    pub(super) fn node_state(&self, node: NodeId) -> &'static str {
        let details = self.state.details(node);
        let states = [
            (self.state.is_leaving(node), "leaving"),
            (details.is_lost, "lost"),
            (details.suspect_since_ms.is_some(), "suspect"),
            (!self.reports().has(node), "down"),
            (self.is_drained(node), if self.reports().leads_any(node) { "draining" } else { "drained" }),
            (details.probation_until_ms.is_some(), "probation"),
            (details.is_cordoned, "cordoned"),
        ];
        states.into_iter().find(|(holds, _)| *holds).map_or("up", |(_, word)| word)
    }

    /// Returns conditions that an operator should know about, but that do not make the cluster unhealthy.
    pub(super) fn notes(&self) -> Vec<String> {
        let state = &self.state;
        let mut notes = Vec::new();
        let (nodes, wanted) = (state.nodes.len(), state.replication_factor);
        if nodes < wanted {
            notes.push(format!(
                "each shard has {nodes} of {wanted} replicas: use 'kvorum cluster add-node' to add nodes"
            ));
        }
        notes.extend(self.reason_for_shards());
        if let Some(share) =
            sizing::crossing_share(&self.survey).filter(|&it| it > CROSSING_MAX && state.staying_shards() > 1)
        {
            notes.push(format!(
                "{:.0} % of the recent requests use several hash slots, which costs more with several shards; hash tags \
                 avoid that, and 'ordered-pipelines no' halves it for pipelines",
                100.0 * share
            ));
        }
        notes.extend(state.client_node.filter(|node| state.may_lead(*node)).map(|node| {
            let place = state.client_site().map_or_else(|| state.address(node), |zone| format!("zone {zone}"));
            format!("most requests entered at {place} lately, so it is preferred as the leader of its shards")
        }));
        if let (slots @ 1.., false) = (self.slots_to_migrate(), state.is_resharding()) {
            let when = match state.import {
                _ if state.is_paused => " after 'kvorum cluster resume'",
                Some(_) => " after the live import",
                None => "",
            };
            notes.push(format!("{slots} slots have yet to migrate to other shards{when}"));
        }
        notes.extend(self.delays.iter().take(DELAYS_SHOWN_MAX).cloned());
        if let more @ 1.. = self.delays.len().saturating_sub(DELAYS_SHOWN_MAX) {
            notes.push(format!("{more} more migrations are stalled"));
        }
        notes.extend(describe_shortfalls(state, &self.survey, &self.plan).1);
        let shares_a_zone = |shard: &&ShardRecord| {
            let mut seen = BTreeSet::new();
            shard
                .replicas
                .iter()
                .map(|node| &state.details(*node).zone)
                .any(|zone| !zone.is_empty() && !seen.insert(zone))
        };
        if let crowded @ 1.. = state.shards.values().filter(shares_a_zone).count() {
            notes.push(format!("{crowded} of the shards have several replicas in one zone"));
        }
        for (node, report) in &self.reports().nodes {
            let address = state.address(*node);
            if let Some(until_ms) = state.details(*node).probation_until_ms {
                let left = human::duration((until_ms - self.survey.now_ms) as f64 / 1e3);
                notes.push(format!("{address} is on probation after an outage, and leads no shard for another {left}"));
            }
            if report.is_over_memory {
                notes.push(format!("{address} is over maxmemory: it gets no new replicas"));
            }
            if !report.health.planted_bugs.is_empty() {
                let bugs = &report.health.planted_bugs;
                notes.push(format!("{address} has bugs from DEBUG PLANT ({bugs}) and may lose data; restart it"));
            }
            if report.clock_ahead_ms.abs() > clock::SKEW_MAX_MS {
                let way = if report.clock_ahead_ms > 0 { "behind" } else { "ahead of" };
                let by = human::duration(report.clock_ahead_ms.abs() as f64 / 1e3);
                notes.push(format!(
                    "the clock of {address} is {by} {way} the cluster's time, which is used for key expiry"
                ));
            }
        }
        let reports = self.reports().nodes.values().filter(|_| state.shards.len() > 1);
        let prefixes = reports.flat_map(|it| it.health.common_prefixes.split_whitespace()).into_set();
        if !prefixes.is_empty() {
            notes.push(format!(
                "many transactions across shards have keys with a common prefix: a new cluster with hash-tag-prefixes \
                 \"{}\" would run them in one slot, which must then hold all keys with that prefix",
                Vec::from_iter(prefixes).join(" ")
            ));
        }
        // Omit the key's name: a user who may see the status may lack permission to see keys.
        notes.extend(self.busy_keys.iter().filter(|key| key.is_hot).map(|key| {
            format!(
                "a hot key in slot {} of shard {} has {:.0} % of all load; KEYSPACE HOT names it. Balancing \
                 cannot split a key: read it from followers, or split it into several keys",
                key.slot,
                key.shard.0,
                key.share * 100.0
            )
        }));
        for (node, newest) in &self.held_back_by {
            let knows = newest.map_or_else(
                || "does not answer".to_owned(),
                |it| format!("supports levels up to {it}, by its version or its max-feature-level"),
            );
            notes.push(format!("feature level {} waits for {}, which {knows}", Level::newest(), state.address(*node)));
        }
        if Level::newest() < Level::OF_BUILD {
            notes.push(format!(
                "max-feature-level holds this node at level {} of {}; remove it on all nodes to enable the newer features",
                Level::newest(),
                Level::OF_BUILD
            ));
        }
        let keyspaces::Summary { differing, moved, trouble } = &self.keyspaces;
        notes.extend(differing.iter().map(|node| {
            format!(
                "{} is configured with keyspaces that differ from the cluster's: a change takes effect once \
                 all nodes have been restarted with the same keyspaces",
                state.address(*node)
            )
        }));
        notes.extend(moved.map(|it| format!("keyspace changes are being applied: {}.{} %", it / 10, it % 10)));
        notes.extend(trouble.iter().map(|why| format!("keyspace changes are stalled: {why}")));
        notes
    }
}

pub(super) fn name(group: ShardId) -> String {
    if group == METADATA_GROUP { "the metadata group".to_owned() } else { format!("shard {}", group.0) }
}
