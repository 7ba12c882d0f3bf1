//! The metadata's records of nodes, shards, moves and jobs. `state` lists the names under which they are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::codec::{Decode, Encode};
use crate::types::{NodeId, ShardId};

/// The number of digits of a node's name that are displayed.
const SHORT_NAME: usize = 8;

pub(crate) type Map = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeRecord {
    /// 40 hexadecimal digits, generated once and stored in the node's data directory.
    pub name: String,
    /// The host at which clients and other nodes reach the node.
    pub host: String,
    /// The client port, which may be a plain or a TLS port.
    pub port: u16,
    pub bus_port: u16,
}

impl NodeRecord {
    pub fn bus_address(&self) -> String {
        address(&self.host, self.bus_port)
    }

    pub(crate) fn client_address(&self) -> String {
        address(&self.host, self.port)
    }

    /// Returns the node's machine, or `None` for a loopback address. For placing replicas, each node on loopback counts
    /// as a separate machine, as in a local test cluster.
    pub fn machine(&self) -> Option<&str> {
        let is_loopback = self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        (!is_loopback).then_some(&self.host)
    }

    pub(crate) fn short_name(&self) -> &str {
        &self.name[..SHORT_NAME.min(self.name.len())]
    }
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// A restore from a backup that is in progress. Until it ends, only one connection may access the data.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RestoreRecord {
    /// Identifies that connection by its server's run ID and its client ID.
    pub(crate) owner: String,
    /// A description of the backup being restored.
    pub(crate) source: String,
}

/// A live import in progress. It blocks other writes to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ImportRecord {
    /// The node that runs the import.
    pub(crate) node: NodeId,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// A Unix time no later than the start of the copy.
    pub(crate) since_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ShardRecord {
    /// 40 hexadecimal digits.
    pub(crate) name: String,
    /// The voters as of the last completed move. The first is the preferred leader.
    pub(crate) replicas: Vec<NodeId>,
}

/// The rule for the number of shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum ShardCount {
    /// The cluster keeps the shards that it was created with.
    #[default]
    AsCreated,
    /// Set by an operator.
    Pinned(u16),
    /// Follows the number of nodes and their cores. Stored for `auto` below level 6. An `Order` to use
    /// `auto` carries this value, but stores `Chosen`.
    Automatic,
    /// Grows only as far as the nodes and the last split require. Stored for `auto` at level 6.
    OnDemand(Option<Split>),
    /// Follows the nodes, their free space and the traffic.
    Chosen(Choice),
}

impl ShardCount {
    pub(crate) fn is_automatic(self) -> bool {
        matches!(self, Self::Automatic | Self::OnDemand(_) | Self::Chosen(_))
    }

    pub(crate) fn choice(self) -> Option<Choice> {
        if let Self::Chosen(choice) = self { Some(choice) } else { None }
    }
}

/// An automatically chosen number of shards, with the history that the next decision needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Choice {
    pub(crate) shards: usize,
    /// Why there is more than one shard.
    pub(crate) cause: Option<SplitCause>,
    /// A split that was not made because requests would cross shards, or because there was no traffic to judge by.
    pub(crate) withheld: Option<Split>,
    /// The number of nodes at the time of the choice.
    pub(crate) nodes: usize,
    /// The time of the last automatic change in ms, and whether it was a merge. Cleared when `nodes` changes.
    pub(crate) last_change: Option<(i64, bool)>,
    /// How long the conditions for a merge must last, in units of `cluster-balance-half-life`, if above the default.
    /// Does not apply while `cause` is [`SplitCause::Nodes`].
    pub(crate) merge_age: u32,
    /// Like `merge_age`, for a split that spreads the data onto nodes that hold none.
    pub(crate) spread_age: u32,
}

/// A number of shards to split into, and the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Split {
    pub(crate) shards: usize,
    pub(crate) cause: SplitCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum SplitCause {
    /// The shards were too large.
    Size,
    /// A shard's writes kept its thread busy.
    Writes,
    /// A leader had no CPU time left.
    LeaderCpu,
    /// A node ran short of memory or disk.
    Room,
    /// Some nodes would otherwise hold no data.
    Nodes,
}

impl SplitCause {
    /// Returns a clause to follow "because".
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Size => "the shards outgrew cluster-shard-max-bytes",
            Self::Writes => "one shard's writes took more than half a core",
            Self::LeaderCpu => "a leader ran out of CPU",
            Self::Room => "fewer would leave a node short of memory or disk space",
            Self::Nodes => "it has more nodes than replicas",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Sharding {
    pub(crate) count: ShardCount,
    /// The highest shard number ever allocated; 0 while the rule is [`ShardCount::AsCreated`].
    pub(crate) last: u32,
    /// New shards that are not in the ring yet.
    pub(crate) coming: BTreeSet<ShardId>,
    /// Shards that have left the ring and are being retired.
    pub(crate) going: BTreeSet<ShardId>,
}

/// A node's address as the node itself sees it. Others may reach it by a host name or through a port mapping.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Endpoint {
    /// Empty if the node cannot determine its IP address.
    pub(crate) ip: String,
    /// The plain client port, or the TLS port if there is no plain one.
    pub(crate) port: u16,
    pub(crate) bus_port: u16,
    /// The setting `cluster-announce-ip`.
    pub(crate) announced_host: Option<String>,
    /// The setting `cluster-announce-port`.
    pub(crate) announced_port: Option<u16>,
    /// The setting `cluster-announce-bus-port`.
    pub(crate) announced_bus_port: Option<u16>,
    /// The setting `tls-port`.
    pub(crate) tls_port: Option<u16>,
    /// The setting `cluster-announce-tls-port`.
    pub(crate) announced_tls_port: Option<u16>,
}

impl Endpoint {
    fn is_for_tls(&self, port: u16) -> bool {
        self.tls_port == Some(self.port) || [self.tls_port, self.announced_tls_port].contains(&Some(port))
    }

    /// The node's plain or TLS client port, if any. `recorded` is the port in its record, which may be of either kind.
    pub(crate) fn client_port(&self, recorded: u16, is_tls: bool) -> Option<u16> {
        match (is_tls, self.is_for_tls(recorded)) {
            (true, true) | (false, false) => Some(recorded),
            (true, false) => self.announced_tls_port.or(self.tls_port),
            (false, true) => (self.tls_port != Some(self.port)).then(|| self.announced_port.unwrap_or(self.port)),
        }
    }
}

impl NodeRecord {
    /// Returns the record after the node's endpoint has changed from `before` to `now`. A part of the address is
    /// updated if it matched the old endpoint. A host name or mapped port is kept, unless the node announces another.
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

/// What the coordinator has recorded about a node. Times are in milliseconds on the cluster's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NodeDetails {
    /// If empty, the node's machine counts as its zone.
    pub(crate) zone: String,
    /// `None` before the node's first report.
    pub(crate) endpoint: Option<Endpoint>,
    /// When the node's current silence reached `node-timeout`.
    pub(crate) suspect_since_ms: Option<i64>,
    /// Whether the node has been suspect for `replica-replacement-delay`. Its replicas are then rebuilt elsewhere.
    /// No node is declared lost while more than a third of the nodes are silent.
    pub(crate) is_lost: bool,
    /// The end of the probation after an outage or flapping. Until then, the node is a last resort as a leader.
    pub(crate) probation_until_ms: Option<i64>,
    /// The node's replicas that are closed or making no progress, and since when.
    pub(crate) broken_since_ms: BTreeMap<ShardId, i64>,
    /// The node gets no new replicas until this time, because one broke on it.
    pub(crate) avoided_until_ms: Option<i64>,
    /// Whether an operator cancelled the node's addition. It then gets no new replicas.
    pub(crate) is_cordoned: bool,
}

/// The reason for a move, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Reason {
    Lost,
    Broken,
    TooFew,
    Leaving,
    TooMany,
    /// The replica shares its zone with another.
    Zone,
    /// The replica's node has more replicas than another.
    Count,
    /// Two nodes have very different amounts of data.
    Size,
    /// The replica's node, or its partner in an exchange, is overloaded.
    Load,
}

impl Reason {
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

/// Moves a replica between nodes. Without `from` the shard gains a replica, and without `to` it loses one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Move {
    pub shard: ShardId,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    pub reason: Reason,
}

impl Move {
    /// Returns the replicas after the move.
    pub fn applied_to(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        replicas.iter().copied().filter(|node| Some(*node) != self.from).chain(self.to).collect()
    }
}

/// A move in progress. A shard has at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct MoveRecord {
    pub(crate) planned: Move,
    /// The epoch at which the move was planned. Distinguishes it from an identical earlier move.
    pub(crate) epoch: u64,
    pub(crate) job: u64,
    /// Whether the move was aborted. The shard then keeps its current voters.
    pub(crate) is_aborted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum JobKind {
    /// Gives the node its share of replicas and leaders.
    AddNode,
    /// Moves all replicas off the node, then removes it.
    RemoveNode,
    /// Moves all replicas off the node, to the given node where possible, then removes it.
    Replace(NodeId),
    /// Keeps the node from leading until it restarts. Holds the random ID of the node's current process.
    Drain(u64),
    /// Rebuilds the node's lost or broken replicas elsewhere.
    Repair,
    /// Covers all other replica moves, such as those for the replication factor, for zones, or to even out the nodes.
    Balance,
    /// Changes the number of shards and migrates the slots accordingly.
    Reshard,
}

impl JobKind {
    pub(crate) fn name(self) -> &'static str {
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

    pub(crate) fn is_departure(self) -> bool {
        matches!(self, Self::RemoveNode | Self::Replace(_))
    }

    pub(crate) fn is_drain(self) -> bool {
        matches!(self, Self::Drain(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum JobState {
    Running,
    Done,
    Cancelled,
}

/// A long-running cluster operation, such as adding a node. Its remaining work is derived from the current state, so
/// there is nothing to resume after a crash.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Job {
    pub(crate) kind: JobKind,
    /// The node that the job concerns.
    pub(crate) node: Option<NodeId>,
    /// That node's client address, kept because the job outlives the node's record.
    pub(crate) address: String,
    pub(crate) state: JobState,
    pub(crate) moves_done: u64,
    /// The total size of the replicas that the finished moves copied.
    pub(crate) bytes_done: u64,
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
