//! What `kvorum cluster status` shows: nodes, shards, leaders, lag, epoch.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::node::ClusterNode;
use super::{ask, keyspaces};
use crate::cluster::state::ClusterState;
use crate::level::Level;
use crate::types::NodeId;

const MAY_LACK_ENTRIES: &str = "
Replicas that may lack entries were on a machine that went down before everything was on disk. Their leader gives them what
they lack. Where there is none, one is elected as soon as all replicas of the shard are there. If one never comes back,
'CLUSTER FAILOVER TAKEOVER', sent to a node with another, elects whoever has most, and accepts that acknowledged writes may
be lost.
";

/// The state of the cluster, gathered from all nodes that answer.
pub struct ClusterStatus {
    /// The node that was asked.
    own: String,
    cluster: u128,
    routing: String,
    state: Option<std::sync::Arc<ClusterState>>,
    /// What each node says of its replicas; `None` of those that do not answer.
    nodes: BTreeMap<NodeId, Option<BTreeMap<u32, ask::ReplicaStatus>>>,
    troubles: Vec<String>,
    keyspaces: keyspaces::Summary,
    /// Nodes that keep the cluster from the newest feature level, and what they know.
    held_back_by: Vec<(NodeId, Option<Level>)>,
}

/// Asks all nodes.
pub async fn gather(node: &ClusterNode, routing: &str) -> ClusterStatus {
    let state = node.state();
    let numbers: Vec<NodeId> = state.as_ref().map_or_else(Vec::new, |state| state.nodes.keys().copied().collect());
    let asking = numbers.iter().map(|&number| async move {
        let timeout = std::time::Duration::from_secs(1);
        match tokio::time::timeout(timeout, node.ask(number, &ask::Question::Replicas)).await {
            Ok(Ok(ask::Reply::Replicas(replicas))) => (number, Some(replicas)),
            _ => (number, None),
        }
    });
    let keyspaces = keyspaces::summary(node).await;
    let nodes = futures_util::future::join_all(asking).await.into_iter().collect();
    ClusterStatus {
        own: node.name.clone(),
        cluster: node.bus.cluster(),
        routing: routing.to_owned(),
        nodes,
        // The answers have made sure that there are connections.
        held_back_by: state.as_ref().map(|state| node.held_back_by(state)).unwrap_or_default(),
        state,
        troubles: node.troubles(),
        keyspaces,
    }
}

/// One shard.
struct ShardLine<'a> {
    id: u32,
    slots: u32,
    leader: Option<NodeId>,
    term: u64,
    keys: u64,
    last: u64,
    replicas: Vec<ReplicaLine>,
    record: &'a crate::cluster::state::ShardRecord,
}

/// One replica of a shard.
struct ReplicaLine {
    node: NodeId,
    /// Entries it lacks, if it is open and answers.
    lag: Option<u64>,
    /// It has stopped after an error, or cannot be opened.
    closed: bool,
    /// It may have lost entries and has not caught up.
    untrusted: bool,
}

impl ClusterStatus {
    fn replica(&self, node: NodeId, shard: u32) -> Option<&ask::ReplicaStatus> {
        self.nodes.get(&node)?.as_ref()?.get(&shard)
    }

    fn leader_of(&self, shard: u32) -> Option<(NodeId, &ask::ReplicaStatus)> {
        let leading = self.nodes.iter().filter_map(|(node, replicas)| Some((*node, replicas.as_ref()?.get(&shard)?)));
        leading.filter(|(_, replica)| replica.leads).max_by_key(|(_, replica)| replica.term)
    }

    fn shards<'a>(&'a self, state: &'a ClusterState) -> Vec<ShardLine<'a>> {
        let mut slots: BTreeMap<u32, u32> = BTreeMap::new();
        for share in state.ring.shares() {
            slots.insert(share.shard.0, u32::from(share.slots));
        }
        let line = |(id, record): (&crate::types::ShardId, &'a crate::cluster::state::ShardRecord)| {
            let leader = self.leader_of(id.0);
            let last = leader.map_or(0, |(_, replica)| replica.last_log);
            let replicas = record.replicas.iter().map(|&number| {
                let replica = self.replica(NodeId(number), id.0);
                let open = replica.filter(|replica| !replica.stopped);
                ReplicaLine {
                    node: NodeId(number),
                    lag: open.map(|replica| last.saturating_sub(replica.applied)),
                    closed: replica.is_some() && open.is_none(),
                    untrusted: replica.is_some_and(|replica| replica.untrusted),
                }
            });
            ShardLine {
                id: id.0,
                slots: slots.get(&id.0).copied().unwrap_or(0),
                leader: leader.map(|(node, _)| node),
                term: leader.map_or(0, |(_, replica)| replica.term),
                keys: leader.map_or(0, |(_, replica)| replica.keys),
                last,
                replicas: replicas.collect(),
                record,
            }
        };
        state.shards.iter().map(line).collect()
    }

    /// For people.
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let Some(state) = &self.state else {
            let what = if self.cluster == 0 { "is in no cluster yet" } else { "has no metadata yet" };
            let _ = writeln!(text, "node {} {what}", self.own);
            for trouble in &self.troubles {
                let _ = writeln!(text, "this node has trouble: {trouble}");
            }
            return text;
        };
        let name =
            |node: NodeId| state.nodes.get(&node).map_or_else(|| "?".to_owned(), |record| record.client_address());
        let shards = self.shards(state);
        let led = shards.iter().filter(|shard| shard.leader.is_some()).count();
        let up = self.nodes.values().filter(|node| node.is_some()).count();
        let closed = shards.iter().flat_map(|shard| &shard.replicas).any(|replica| replica.closed);
        let all_well = led == shards.len() && up == state.nodes.len() && !closed;
        let health = if all_well { "healthy" } else { "DEGRADED" };
        let _ = writeln!(
            text,
            "cluster {:032x}: {health}; {up} of {} nodes answer, {led} of {} shards have a leader; epoch {}, feature level {}, routing {}",
            self.cluster,
            state.nodes.len(),
            shards.len(),
            state.epoch,
            state.level,
            self.routing
        );
        for (node, newest) in &self.held_back_by {
            let knows =
                newest.map_or_else(|| "does not answer".to_owned(), |newest| format!("knows levels up to {newest}"));
            let _ = writeln!(text, "feature level {} waits for {}, which {knows}", Level::newest(), name(*node));
        }
        for trouble in &self.troubles {
            let _ = writeln!(text, "this node has trouble: {trouble}");
        }
        for node in &self.keyspaces.differing {
            let _ = writeln!(
                text,
                "{} is configured with other keyspaces than the cluster carries out: a changed list takes effect when all \
                 nodes are configured with it and were restarted",
                name(*node)
            );
        }
        if let Some(moved) = self.keyspaces.moved {
            let _ = writeln!(text, "changed keyspaces are being carried out: {}.{} %", moved / 10, moved % 10);
        }
        if let Some(trouble) = &self.keyspaces.trouble {
            let _ = writeln!(text, "changed keyspaces are not carried out further: {trouble}");
        }
        let _ = writeln!(
            text,
            "\n{:<10} {:<24} {:<7} {:>6} {:>9}  metadata",
            "NODE", "ADDRESS", "STATE", "LEADS", "REPLICAS"
        );
        for (number, record) in &state.nodes {
            let leads = shards.iter().filter(|shard| shard.leader == Some(*number)).count();
            let replicas = state.shards.values().filter(|shard| shard.replicas.contains(&number.0)).count();
            let answers = self.nodes.get(number).is_some_and(Option::is_some);
            let metadata = match self.replica(*number, 0) {
                None => "-",
                Some(replica) if replica.untrusted => "may lack entries",
                Some(replica) if replica.leads => "leader",
                Some(_) => "follower",
            };
            let _ = writeln!(
                text,
                "{:<10} {:<24} {:<7} {leads:>6} {replicas:>9}  {metadata}",
                record.short_name(),
                record.client_address(),
                if answers { "up" } else { "DOWN" },
            );
        }
        let _ = writeln!(
            text,
            "\n{:>5} {:>6} {:>6} {:>12}  {:<24} lag of the others (entries)",
            "SHARD", "SLOTS", "TERM", "KEYS", "LEADER"
        );
        for shard in &shards {
            let lag: Vec<String> = shard
                .replicas
                .iter()
                .filter(|replica| Some(replica.node) != shard.leader)
                .map(|replica| {
                    let none = if replica.closed { "CLOSED" } else { "does not answer" };
                    let lag = replica.lag.map_or_else(|| none.to_owned(), |lag| lag.to_string());
                    format!(
                        "{} {lag}{}",
                        name(replica.node),
                        if replica.untrusted { " (may lack entries)" } else { "" }
                    )
                })
                .collect();
            let leader = shard.leader.map_or_else(|| "NONE".to_owned(), name);
            let _ = writeln!(
                text,
                "{:>5} {:>6} {:>6} {:>12}  {leader:<24} {}",
                shard.id,
                shard.slots,
                shard.term,
                shard.keys,
                lag.join(", ")
            );
        }
        let replicas = self.nodes.values().flatten().flat_map(BTreeMap::values);
        if replicas.filter(|replica| replica.untrusted).count() > 0 {
            text.push_str(MAY_LACK_ENTRIES);
        }
        text
    }

    /// For programs.
    pub fn json(&self) -> String {
        let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        let Some(state) = &self.state else {
            return format!("{{\"node\":{},\"cluster\":null}}\n", quoted(&self.own));
        };
        let name = |node: Option<NodeId>| {
            let record = node.and_then(|node| state.nodes.get(&node));
            record.map_or_else(|| "null".to_owned(), |record| quoted(&record.name))
        };
        let nodes: Vec<String> = state
            .nodes
            .iter()
            .map(|(number, record)| {
                format!(
                    "{{\"id\":{},\"host\":{},\"port\":{},\"bus_port\":{},\"up\":{},\"metadata_leader\":{},\
                     \"metadata_untrusted\":{}}}",
                    quoted(&record.name),
                    quoted(&record.host),
                    record.port,
                    record.bus_port,
                    self.nodes.get(number).is_some_and(Option::is_some),
                    self.replica(*number, 0).is_some_and(|replica| replica.leads),
                    self.replica(*number, 0).is_some_and(|replica| replica.untrusted),
                )
            })
            .collect();
        let shards: Vec<String> = self
            .shards(state)
            .iter()
            .map(|shard| {
                let replicas: Vec<String> = shard
                    .replicas
                    .iter()
                    .map(|replica| {
                        let lag = replica.lag.map_or_else(|| "null".to_owned(), |lag| lag.to_string());
                        let node = name(Some(replica.node));
                        let ReplicaLine { untrusted, closed, .. } = replica;
                        format!("{{\"node\":{node},\"lag\":{lag},\"untrusted\":{untrusted},\"closed\":{closed}}}")
                    })
                    .collect();
                format!(
                    "{{\"shard\":{},\"id\":{},\"slots\":{},\"leader\":{},\"term\":{},\"keys\":{},\"last_log\":{},\"replicas\":[{}]}}",
                    shard.id,
                    quoted(&shard.record.name),
                    shard.slots,
                    name(shard.leader),
                    shard.term,
                    shard.keys,
                    shard.last,
                    replicas.join(",")
                )
            })
            .collect();
        let differing: Vec<String> = self.keyspaces.differing.iter().map(|node| name(Some(*node))).collect();
        let old: Vec<String> = self.held_back_by.iter().map(|(node, _)| name(Some(*node))).collect();
        let level = format!("{{\"in_force\":{},\"held_back_by\":[{}]}}", state.level, old.join(","));
        let moved = self.keyspaces.moved.map_or_else(|| "null".to_owned(), |moved| moved.to_string());
        let keyspaces = format!("{{\"differing\":[{}],\"moved_permille\":{moved}}}", differing.join(","));
        format!(
            "{{\"cluster\":\"{:032x}\",\"epoch\":{},\"feature_level\":{level},\"routing\":{},\"node\":{},\"keyspaces\":{keyspaces},\"nodes\":[{}],\
             \"shards\":[{}]}}\n",
            self.cluster,
            state.epoch,
            quoted(&self.routing),
            quoted(&self.own),
            nodes.join(","),
            shards.join(",")
        )
    }
}
