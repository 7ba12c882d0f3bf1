//! The metadata's records of nodes, shards, moves and jobs. `state` says under which names they are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::codec::{Decode, Encode};
use crate::types::{NodeId, ShardId};

/// Digits of a node's name that are enough for people.
const SHORT_NAME: usize = 8;

/// Names and values, as the metadata group has them.
pub type Map = BTreeMap<String, Vec<u8>>;

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeRecord {
    /// Its name: 40 hexadecimal digits, made once and kept in its data directory.
    pub name: String,
    /// Where clients reach it.
    pub host: String,
    /// The port for clients by which it was added, with or without TLS.
    pub port: u16,
    /// The port of the bus.
    pub bus_port: u16,
}

impl NodeRecord {
    /// Where its bus listens, `host:port`.
    pub fn bus_address(&self) -> String {
        address(&self.host, self.bus_port)
    }

    /// Where clients reach it, `host:port`.
    pub fn client_address(&self) -> String {
        address(&self.host, self.port)
    }

    /// The machine that it runs on. Nodes on the loopback interface stand for machines of their own, as in a trial.
    pub fn machine(&self) -> Option<&str> {
        let is_loopback = self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        (!is_loopback).then_some(&self.host)
    }

    /// The part of its name that is shown to people.
    pub fn short_name(&self) -> &str {
        &self.name[..SHORT_NAME.min(self.name.len())]
    }
}

/// `host:port`, with brackets around an IPv6 address.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// A restore from a backup that has not ended. Until it has, only one connection reaches the data.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RestoreRecord {
    /// That connection: the run ID of its server, and its client ID.
    pub owner: String,
    /// What is being restored, for people.
    pub source: String,
}

/// A live import that holds the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ImportRecord {
    /// The node that runs it.
    pub node: NodeId,
    /// The source's host.
    pub host: String,
    /// The source's port.
    pub port: u16,
    /// A Unix time before the copy began.
    pub since_ms: i64,
}

/// A shard of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShardRecord {
    /// Its name: 40 hexadecimal digits.
    pub name: String,
    /// Its voters as of the last move that has ended. The first should lead.
    pub replicas: Vec<NodeId>,
}

/// The rule for the number of shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum ShardCount {
    /// The shards stay those with which the cluster was created.
    #[default]
    AsCreated,
    /// An operator has chosen it.
    Pinned(u16),
    /// It follows the nodes and their cores. Before level 6, this is what `auto` means.
    Automatic,
    /// It is as low as the nodes allow, and as the last split has asked for. At level 6, this is what `auto` means.
    OnDemand(Option<Split>),
    /// It follows the nodes, their room and the traffic. This needs feature level 7.
    Chosen(Choice),
}

impl ShardCount {
    /// Whether the cluster chooses the number.
    pub fn is_automatic(self) -> bool {
        matches!(self, Self::Automatic | Self::OnDemand(_) | Self::Chosen(_))
    }

    /// The choice, under the rule that has one.
    pub fn choice(self) -> Option<Choice> {
        if let Self::Chosen(choice) = self { Some(choice) } else { None }
    }
}

/// The number of shards that a cluster has chosen, and what the next choice has to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Choice {
    /// The number.
    pub shards: usize,
    /// Why it is more than one.
    pub cause: Option<SplitCause>,
    /// The split that is not made, because requests would cross shards.
    pub withheld: Option<Split>,
    /// The number of nodes for which it was chosen.
    pub nodes: usize,
    /// When the cluster last changed it without an operator, and whether that was a merge.
    pub last_change: Option<(i64, bool)>,
    /// The half-lives for which the wish for a merge has to last, if that is more than at first.
    pub merge_age: u32,
    /// The same for the wish to spread the data over spare nodes.
    pub spread_age: u32,
}

/// A number of shards that the load or the data has made necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Split {
    /// The number.
    pub shards: usize,
    /// Why.
    pub cause: SplitCause,
}

/// The reason for a [`Split`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SplitCause {
    /// The shards were too large.
    Size,
    /// A shard's writes kept its thread busy.
    Writes,
    /// A leader had no CPU time left.
    LeaderCpu,
    /// A node ran short of memory or disk. This needs feature level 7.
    Room,
    /// Some nodes would hold no data otherwise. This needs feature level 7.
    Nodes,
}

impl SplitCause {
    /// The words after "because".
    pub fn text(self) -> &'static str {
        match self {
            Self::Size => "the shards outgrew cluster-shard-max-bytes",
            Self::Writes => "one shard's writes took more than half a core",
            Self::LeaderCpu => "a leader ran out of CPU",
            Self::Room => "fewer would leave a node short of memory or disk space",
            Self::Nodes => "it has more nodes than replicas",
        }
    }
}

/// The shards that come and go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Sharding {
    /// The rule for their number.
    pub count: ShardCount,
    /// The highest number that a shard has ever had; 0 while the rule is [`ShardCount::AsCreated`].
    pub last: u32,
    /// New shards that are not in the ring yet.
    pub coming: BTreeSet<ShardId>,
    /// Shards that have left the ring.
    pub going: BTreeSet<ShardId>,
}

/// The address of a node as the node itself knows it. Others may reach it by a name or through a mapping.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Endpoint {
    /// Its IP address; empty if it cannot tell.
    pub ip: String,
    /// The port on which it listens for clients; that for TLS if it has no other.
    pub port: u16,
    /// The port on which its bus listens.
    pub bus_port: u16,
    /// The setting `cluster-announce-ip`.
    pub announced_host: Option<String>,
    /// The setting `cluster-announce-port`.
    pub announced_port: Option<u16>,
    /// The setting `cluster-announce-bus-port`.
    pub announced_bus_port: Option<u16>,
    /// The setting `tls-port`.
    pub tls_port: Option<u16>,
    /// The setting `cluster-announce-tls-port`.
    pub announced_tls_port: Option<u16>,
}

impl Endpoint {
    fn is_for_tls(&self, port: u16) -> bool {
        self.tls_port == Some(self.port) || [self.tls_port, self.announced_tls_port].contains(&Some(port))
    }

    /// The port for clients with or without TLS, if the node has one. The port of its record may be of either kind.
    pub fn client_port(&self, recorded: u16, is_tls: bool) -> Option<u16> {
        match (is_tls, self.is_for_tls(recorded)) {
            (true, true) | (false, false) => Some(recorded),
            (true, false) => self.announced_tls_port.or(self.tls_port),
            (false, true) => (self.tls_port != Some(self.port)).then(|| self.announced_port.unwrap_or(self.port)),
        }
    }
}

impl NodeRecord {
    /// The record of a node whose endpoint was `before` and is `now`. A part of the address follows the node if it was
    /// the node's own. A name or a mapped port stays, unless the node announces another.
    #[must_use]
    pub fn at(&self, before: &Endpoint, now: &Endpoint) -> Self {
        fn follow<T: PartialEq>(recorded: T, before: T, now: T, announced: Option<T>) -> T {
            announced.unwrap_or(if recorded == before { now } else { recorded })
        }
        let ip = if now.ip.is_empty() { &before.ip } else { &now.ip };
        let port = match (before.tls_port.filter(|_| before.is_for_tls(self.port)), now.tls_port) {
            (Some(old), Some(new)) => follow(self.port, old, new, now.announced_tls_port),
            (Some(_), None) => now.announced_port.unwrap_or(now.port),
            (None, Some(only)) if only == now.port => now.announced_tls_port.unwrap_or(only),
            (None, _) => follow(self.port, before.port, now.port, now.announced_port),
        };
        Self {
            name: self.name.clone(),
            host: follow(&self.host, &before.ip, ip, now.announced_host.as_ref()).clone(),
            port,
            bus_port: follow(self.bus_port, before.bus_port, now.bus_port, now.announced_bus_port),
        }
    }
}

/// The coordinator's knowledge of a node. Times are milliseconds on the cluster's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeDetails {
    /// Its zone. Without one, its machine counts as its zone.
    pub zone: String,
    /// Its endpoint; `None` before its first report.
    pub endpoint: Option<Endpoint>,
    /// It has been silent for `node-timeout` at this time, and ever since.
    pub suspect_since_ms: Option<i64>,
    /// It has been suspect for `replica-replacement-delay`: its replicas are built elsewhere.
    pub is_lost: bool,
    /// It came and went, and leads nothing until then.
    pub probation_until_ms: Option<i64>,
    /// Its replicas that are closed or make no progress, and since when.
    pub broken_since_ms: BTreeMap<ShardId, i64>,
    /// A replica broke on it, so it gets no new ones until then.
    pub avoided_until_ms: Option<i64>,
    /// An operator has cancelled its addition: it gets no new replicas.
    pub is_cordoned: bool,
}

/// The reason for a move, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Reason {
    /// The replica's node is lost.
    Lost,
    /// The replica is broken.
    Broken,
    /// The shard has too few replicas.
    TooFew,
    /// The replica's node leaves.
    Leaving,
    /// The shard has too many replicas.
    TooMany,
    /// The replica shares its zone with another.
    Zone,
    /// The replica's node has more replicas than another.
    Count,
    /// Two nodes have very different amounts of data.
    Size,
    /// The replica's node, or its partner in an exchange, has too much load. This needs feature level 4.
    Load,
}

impl Reason {
    /// The reason in words for an operator.
    pub fn text(self) -> &'static str {
        match self {
            Self::Lost => "its node is lost",
            Self::Broken => "it is broken",
            Self::TooFew => "the shard has too few replicas",
            Self::Leaving => "its node is leaving",
            Self::TooMany => "the shard has too many replicas",
            Self::Zone => "to spread the replicas over zones",
            Self::Count => "to even out the number of replicas",
            Self::Size => "to even out the amount of data",
            Self::Load => "to even out the load",
        }
    }
}

/// A replica goes from one node to another. Without one of the two, the shard gains or loses a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// The node that gives its replica up.
    pub from: Option<NodeId>,
    /// The node that gets a replica.
    pub to: Option<NodeId>,
    /// Why.
    pub reason: Reason,
}

impl Move {
    /// The replicas after the move.
    pub fn applied_to(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        replicas.iter().copied().filter(|node| Some(*node) != self.from).chain(self.to).collect()
    }
}

/// A move in progress. A shard has at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MoveRecord {
    /// The move.
    pub planned: Move,
    /// The epoch at which it was decided. It tells this move from an equal one of before.
    pub epoch: u64,
    /// The job that it belongs to.
    pub job: u64,
    /// The move is given up: the shard keeps the voters that it has now.
    pub is_aborted: bool,
}

/// The purpose of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum JobKind {
    /// The node gets its share of replicas and leaders.
    AddNode,
    /// The node gives everything away and leaves.
    RemoveNode,
    /// The node gives everything to this one and leaves.
    Replace(NodeId),
    /// The node leads nothing as long as it runs this process.
    Drain(u64),
    /// The node's lost or broken replicas are built elsewhere.
    Repair,
    /// Replicas are spread evenly.
    Balance,
    /// The shards become as many as wanted, and each gets its slots.
    Reshard,
}

impl JobKind {
    /// Its name for operators.
    pub fn name(self) -> &'static str {
        match self {
            Self::AddNode => "add-node",
            Self::RemoveNode => "remove-node",
            Self::Replace(_) => "replace",
            Self::Drain(_) => "drain",
            Self::Repair => "repair",
            Self::Balance => "balance",
            Self::Reshard => "shards",
        }
    }

    /// Whether the job's node leaves the cluster.
    pub fn is_departure(self) -> bool {
        matches!(self, Self::RemoveNode | Self::Replace(_))
    }

    /// Whether the job's node is to lead nothing until it restarts.
    pub fn is_drain(self) -> bool {
        matches!(self, Self::Drain(_))
    }
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum JobState {
    /// The coordinator works on it.
    Running,
    /// It has reached its purpose.
    Done,
    /// It was given up.
    Cancelled,
}

/// A wish with a number. Its work is the difference between the wish and the facts, so it needs no resuming.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Job {
    /// Its purpose.
    pub kind: JobKind,
    /// The node that it is about.
    pub node: Option<NodeId>,
    /// That node's address for clients, which outlives the node's record.
    pub address: String,
    /// Its state.
    pub state: JobState,
    /// Moves that are finished.
    pub moves_done: u64,
    /// The sizes of the shards that they copied.
    pub bytes_done: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_told_the_port_of_its_kind() {
        let endpoint = |port, tls_port| Endpoint { port, tls_port, ..Endpoint::default() };
        let ports = |port, before: &Endpoint, now: &Endpoint| {
            let record = NodeRecord { name: String::new(), host: String::new(), port, bus_port: 0 }.at(before, now);
            [false, true].map(|is_tls| now.client_port(record.port, is_tls))
        };
        let (plain, both, only) = (endpoint(1, None), endpoint(1, Some(2)), endpoint(2, Some(2)));
        for (recorded, before) in [(1, &plain), (1, &both), (2, &both), (2, &only)] {
            assert_eq!(ports(recorded, before, &endpoint(3, Some(4))), [Some(3), Some(4)]);
            assert_eq!(ports(recorded, before, &plain), [Some(1), None]);
            assert_eq!(ports(recorded, before, &only), [None, Some(2)]);
            let announced = Endpoint { announced_port: Some(5), announced_tls_port: Some(6), ..both.clone() };
            assert_eq!(ports(recorded, before, &announced), [Some(5), Some(6)]);
        }
        assert_eq!(ports(9, &only, &only), [None, Some(9)], "a mapped port stays");
    }

    #[test]
    fn an_address_follows_its_node_unless_it_is_a_name_or_mapped() {
        let endpoint = |ip: &str, port| Endpoint { ip: ip.to_owned(), port, bus_port: port + 1, ..Endpoint::default() };
        let record =
            |host: &str, port, bus_port| NodeRecord { name: String::new(), host: host.to_owned(), port, bus_port };
        let (before, now) = (endpoint("10.0.0.1", 10), endpoint("10.0.0.2", 20));
        assert_eq!(record("10.0.0.1", 10, 11).at(&before, &now), record("10.0.0.2", 20, 21));
        assert_eq!(record("db-0", 10, 99).at(&before, &now), record("db-0", 20, 99));
        assert_eq!(record("10.0.0.1", 10, 11).at(&before, &endpoint("", 10)), record("10.0.0.1", 10, 11));
        let announced = Endpoint { announced_host: Some("db-1".to_owned()), announced_port: Some(7), ..now };
        assert_eq!(record("db-0", 10, 11).at(&before, &announced), record("db-1", 7, 21));
    }
}
