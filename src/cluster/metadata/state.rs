//! What the nodes of a cluster agree on: who is there, which replicas each shard has, and which shard owns
//! which slot.
//!
//! The metadata group keeps names and values (`metadata`); this is the view of them that the rest of the
//! server works with. Every value is encoded by [`crate::codec`].
//!
//! | name | value |
//! |---|---|
//! | `keyspace/…`, `keyspaces` | lists of keyspaces, see `keyspaces` |
//! | `acl/users` | the users of all nodes, see `users` |
//! | `backup/record` | the state of backups, see `backup` |
//! | `claims/NNNN` | a shard's [`Claims`] to slots; NNNN as for `shard` |
//! | `cluster/client-node` | the number of the node at which most requests enter |
//! | `cluster/first-ring` | the ring with which the cluster began, once `cluster/ring` is another |
//! | `cluster/id` | the cluster's number, 16 bytes |
//! | `cluster/import` | an [`ImportRecord`], during a live import |
//! | `cluster/level` | the feature level in force, one byte; [`Level::FIRST`] when it is not there |
//! | `cluster/member-ports` | nothing: all nodes knew level 5 when the cluster was created |
//! | `cluster/paused` | nothing: no moves begin |
//! | `cluster/replicas` | the replication factor; without it, the most replicas that a shard has |
//! | `cluster/restore` | a [`RestoreRecord`], while a backup is being loaded |
//! | `cluster/ring` | the ring, see `ring` |
//! | `cluster/sharding` | the [`Sharding`], once the number of shards may change |
//! | `details/NNNN` | a node's [`NodeDetails`]; NNNN as for `node` |
//! | `founded/NNNN` | nothing: the shard has had a leader; NNNN as for `shard` |
//! | `job/NNNN` | a [`Job`]; NNNN is its number in 16 hexadecimal digits |
//! | `lua/…` | libraries and scripts, see `server/scripts.rs` |
//! | `search/…` | indexes and aliases, see `search/schema/catalog.rs` |
//! | `move/NNNN` | a shard's [`MoveRecord`]; NNNN as for `shard` |
//! | `node/NNNN` | a [`NodeRecord`]; NNNN is the node's number in 16 hexadecimal digits |
//! | `removed/NNNN` | nothing: the node was removed permanently; NNNN as for `node` |
//! | `setting/NAME` | the value of a setting that all nodes share, as text |
//! | `shard/NNNN` | a [`ShardRecord`]; NNNN is the shard's number in 8 hexadecimal digits |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, LazyLock};

use super::keyspace_records;
use super::owners::{Claims, Owners};
use super::records::{
    Endpoint, ImportRecord, Job, JobKind, JobState, MoveRecord, NodeDetails, NodeRecord, Reason, RestoreRecord,
    ShardCount, ShardRecord, Sharding,
};
use super::ring::Ring;
use crate::cluster::plan::{NodeView, ShardView, View, plan_leaders, plan_moves};
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::limits::SHARDS_MAX;
use crate::ordered::{ColdSort, IntoTree};
use crate::storage::KeyspaceRules;
use crate::types::{NodeId, ShardId};

// A path of 0.5.0.
#[doc(hidden)]
pub use super::records::Map;

/// Values to set (`Some`) and names to remove (`None`).
pub type Changes = Vec<(String, Option<Vec<u8>>)>;

const CLAIMS: &str = "claims/";
const CLIENT_NODE: &str = "cluster/client-node";
const DATA_SCOPE: &str = "cluster/data-scope";
const FIRST_RING: &str = "cluster/first-ring";
pub(in crate::cluster) const ID: &str = "cluster/id";
pub(in crate::cluster) const IMPORT: &str = "cluster/import";
const LEVEL: &str = "cluster/level";
const MEMBER_PORTS: &str = "cluster/member-ports";
const PAUSED: &str = "cluster/paused";
const REPLICAS: &str = "cluster/replicas";
/// The name of the [`RestoreRecord`].
pub const RESTORE: &str = "cluster/restore";
const RING: &str = "cluster/ring";
const SHARDING: &str = "cluster/sharding";
const DETAILS: &str = "details/";
const FOUNDED: &str = "founded/";
const JOB: &str = "job/";
const MOVE: &str = "move/";
const NODE: &str = "node/";
const REMOVED: &str = "removed/";
const SETTING: &str = "setting/";
const SHARD: &str = "shard/";

/// What the nodes agree on, at one epoch.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// The cluster's number; `None` before it was created.
    pub id: Option<u128>,
    /// Grows with every change of the metadata.
    pub epoch: u64,
    /// The feature level in force: the builds of all nodes know it.
    pub level: Level,
    /// The cluster has had member ports from its creation, so its firewalls are expected to allow them.
    pub began_with_member_ports: bool,
    /// RDB files have covered all keys from its creation, so no program expects those of one node.
    pub began_with_cluster_scope: bool,
    /// All nodes.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The coordinator's knowledge of them; [`ClusterState::details`] has a default.
    pub details: BTreeMap<NodeId, NodeDetails>,
    /// Nodes that were removed permanently.
    pub removed: BTreeSet<NodeId>,
    /// Replicas that each shard should have, as far as there are nodes.
    pub replication_factor: usize,
    /// The moves in progress.
    pub moves: BTreeMap<ShardId, MoveRecord>,
    /// The jobs that run and the last that have ended, by number.
    pub jobs: BTreeMap<u64, Job>,
    /// An operator has said that no moves are to begin.
    pub is_paused: bool,
    /// The node at which most requests enter. It should lead all its shards.
    pub client_node: Option<NodeId>,
    /// The live import, if one has not ended.
    pub import: Option<ImportRecord>,
    /// The restore from a backup, if one has not ended.
    pub restore: Option<RestoreRecord>,
    /// All shards.
    pub shards: BTreeMap<ShardId, ShardRecord>,
    /// The rule for their number, and those that come and go.
    pub sharding: Sharding,
    /// Shards that have had a leader. Their data are with their replicas: one that is empty has lost what it had, and
    /// founds no group again.
    pub founded: BTreeSet<ShardId>,
    /// Which shard should own which slot.
    pub ring: Ring,
    /// The slots with which the shards began.
    pub first_ring: Ring,
    /// The claims that the shards' leaders have written.
    pub claims: BTreeMap<ShardId, Claims>,
    /// Which shard owns which slot, by the first ring and the claims.
    pub owners: Owners,
    /// Settings that all nodes share, by name.
    pub settings: BTreeMap<String, String>,
    /// The list of keyspaces with which shards begin, and the one that they carry out.
    pub keyspaces: Option<(Arc<KeyspaceRules>, Arc<KeyspaceRules>)>,
}

impl ClusterState {
    /// Reads the metadata.
    ///
    /// # Errors
    /// When a value is damaged, or of a newer version.
    pub fn read(map: &Map, epoch: u64) -> io::Result<Self> {
        let mut state = Self { epoch, ..Self::default() };
        // First: of a newer level nothing else may be as it is here.
        if let Some(level) = map.get(LEVEL) {
            let [number] = level[..] else { return Err(damaged(LEVEL)) };
            let unknown = |why| io::Error::new(io::ErrorKind::Unsupported, format!("the cluster {why}"));
            state.level = Level(number).known().map_err(unknown)?;
        }
        if let Some(id) = map.get(ID) {
            let id: [u8; 16] = id.as_slice().try_into().map_err(|_| damaged(ID))?;
            state.id = Some(u128::from_le_bytes(id));
        }
        if let Some(ring) = map.get(RING) {
            state.ring = Ring::decode(ring).map_err(|_| damaged(RING))?;
        }
        state.first_ring = match map.get(FIRST_RING) {
            Some(ring) => Ring::decode(ring).map_err(|_| damaged(FIRST_RING))?,
            None => state.ring.clone(),
        };
        state.claims = read_records(map, CLAIMS)?;
        state.owners = Owners::new(&state.first_ring, &state.claims);
        state.nodes = read_records(map, NODE)?;
        state.details = read_records(map, DETAILS)?;
        state.shards = read_records(map, SHARD)?;
        state.moves = read_records(map, MOVE)?;
        state.jobs = read_records(map, JOB)?;
        state.founded =
            prefixed(map, FOUNDED).map(|(name, _)| read_key(name, FOUNDED)).collect::<io::Result<Vec<_>>>()?.into_set();
        state.removed =
            prefixed(map, REMOVED).map(|(name, _)| read_key(name, REMOVED)).collect::<io::Result<Vec<_>>>()?.into_set();
        state.import = map.get(IMPORT).map(|value| crate::codec::decode(value)).transpose()?;
        state.client_node = map.get(CLIENT_NODE).map(|value| crate::codec::decode(value)).transpose()?;
        state.restore = map.get(RESTORE).map(|value| crate::codec::decode(value)).transpose()?;
        state.sharding = map.get(SHARDING).map(|value| crate::codec::decode(value)).transpose()?.unwrap_or_default();
        state.began_with_member_ports = map.contains_key(MEMBER_PORTS);
        state.began_with_cluster_scope = map.contains_key(DATA_SCOPE);
        state.is_paused = map.contains_key(PAUSED);
        state.replication_factor = match map.get(REPLICAS) {
            Some(value) => crate::codec::decode(value)?,
            None => state.shards.values().map(|shard| shard.replicas.len()).max().unwrap_or(0),
        };
        for (name, value) in prefixed(map, SETTING) {
            let value = String::from_utf8(value.clone()).map_err(|_| damaged(name))?;
            state.settings.insert(name[SETTING.len()..].to_owned(), value);
        }
        let (first, wanted) = (keyspace_records::first_list(map)?, keyspace_records::wanted_list(map)?);
        state.keyspaces = first.zip(wanted).map(|(first, wanted)| (Arc::new(first), Arc::new(wanted)));
        Ok(state)
    }

    /// The values that make a new cluster.
    ///
    /// # Errors
    /// When a record cannot be encoded.
    pub fn creation(&self) -> io::Result<Changes> {
        let id = self.id.ok_or_else(|| io::Error::other("the cluster has no ID"))?;
        let mut changes = self.changes_since(&Self::default())?;
        changes.push((ID.to_owned(), Some(id.to_le_bytes().to_vec())));
        changes.extend(self.began_with_member_ports.then(|| (MEMBER_PORTS.to_owned(), Some(Vec::new()))));
        changes.extend(self.began_with_cluster_scope.then(|| (DATA_SCOPE.to_owned(), Some(Vec::new()))));
        Ok(changes)
    }

    /// The changes that give `before` the nodes, shards, ring, claims, moves and jobs of this state.
    ///
    /// # Errors
    /// When a record cannot be encoded.
    pub fn changes_since(&self, before: &Self) -> io::Result<Changes> {
        let mut changes = changed_records(NODE, &before.nodes, &self.nodes)?;
        changes.extend(changed_records(DETAILS, &before.details, &self.details)?);
        changes.extend(changed_records(SHARD, &before.shards, &self.shards)?);
        changes.extend(changed_records(MOVE, &before.moves, &self.moves)?);
        changes.extend(changed_records(JOB, &before.jobs, &self.jobs)?);
        changes.extend(self.removed.difference(&before.removed).map(|node| (node.name(REMOVED), Some(Vec::new()))));
        changes.extend(changed_records(CLAIMS, &before.claims, &self.claims)?);
        if self.ring != before.ring {
            changes.push((RING.to_owned(), Some(self.ring.encode())));
            if before.id.is_some() && before.ring == before.first_ring {
                changes.push((FIRST_RING.to_owned(), Some(before.first_ring.encode())));
            }
        }
        changes.extend(before.founded.difference(&self.founded).map(|shard| (founded_name(*shard), None)));
        if self.sharding != before.sharding {
            changes.push((SHARDING.to_owned(), Some(crate::codec::encode(&self.sharding)?)));
        }
        if self.client_node != before.client_node {
            changes.push((CLIENT_NODE.to_owned(), self.client_node.as_ref().map(crate::codec::encode).transpose()?));
        }
        if self.is_paused != before.is_paused {
            changes.push((PAUSED.to_owned(), self.is_paused.then(Vec::new)));
        }
        if !changes.is_empty() {
            // An older build has not written it, and after a move the shards may no longer tell.
            changes.push((REPLICAS.to_owned(), Some(crate::codec::encode(&self.replication_factor)?)));
        }
        Ok(changes)
    }

    /// The coordinator's knowledge of a node.
    pub fn details(&self, node: NodeId) -> &NodeDetails {
        static NOTHING: LazyLock<NodeDetails> = LazyLock::new(NodeDetails::default);
        self.details.get(&node).unwrap_or(&NOTHING)
    }

    /// The nodes that keep a replica of a shard, with the one that is getting it. All members of its group are among them.
    pub fn holders(&self, shard: ShardId) -> Vec<NodeId> {
        let replicas = self.shards.get(&shard).into_iter().flat_map(|record| record.replicas.iter().copied());
        replicas.chain(self.moves.get(&shard).and_then(|record| record.planned.to)).collect()
    }

    /// The shards of which a node is a holder.
    pub fn held_by(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        let kept = self.shards.iter().filter(move |(_, record)| record.replicas.contains(&node)).map(|(id, _)| *id);
        kept.chain(self.moves.iter().filter(move |(_, record)| record.planned.to == Some(node)).map(|(id, _)| *id))
    }

    /// The shards that may own slots: all but the new ones that are not in the ring yet.
    pub fn shards_in_use(&self) -> impl Iterator<Item = ShardId> {
        self.shards.keys().copied().filter(|id| !self.sharding.coming.contains(id))
    }

    /// The number of shards that are not being retired.
    pub fn staying_shards(&self) -> usize {
        self.shards.len() - self.sharding.going.len()
    }

    /// Whether a shard was deleted permanently. Stale metadata may miss a deletion, but never reports a false one.
    pub fn is_retired(&self, shard: ShardId) -> bool {
        (1..=self.sharding.last).contains(&shard.0) && !self.shards.contains_key(&shard)
    }

    /// Sets the rule for the number of shards.
    pub fn set_shard_count(&mut self, count: ShardCount) {
        self.sharding.count = count;
        self.sharding.last = self.shards.keys().map(|id| id.0).fold(self.sharding.last, u32::max);
    }

    /// The running job that changes the number of shards.
    pub fn resharding_job(&self) -> Option<u64> {
        self.running_job(None, |kind| kind == JobKind::Reshard)
    }

    /// Whether the number of shards is changing. Nothing else changes the ring meanwhile.
    pub fn is_resharding(&self) -> bool {
        self.resharding_job().is_some()
    }

    /// Whether more shards leave each node less data. Such a split may take a node beyond `maxmemory` for a moment.
    pub fn split_frees_memory(&self) -> bool {
        let staying = self.nodes.keys().filter(|&&node| !self.is_leaving(node) && !self.details(node).is_lost);
        self.level >= Level::GROWTH && self.sharding.going.is_empty() && staying.count() > self.replication_factor
    }

    /// Whether a running job of the given kind cannot finish before the current resharding.
    pub fn waits_for_resharding(&self, kind: JobKind) -> bool {
        let follows_nodes = self.sharding.count.is_automatic();
        self.is_resharding()
            && (kind == JobKind::Reshard || (follows_nodes && matches!(kind, JobKind::AddNode | JobKind::RemoveNode)))
    }

    /// The jobs that run, with their numbers.
    pub fn running_jobs(&self) -> impl Iterator<Item = (u64, &Job)> {
        self.jobs.iter().filter(|(_, job)| job.state == JobState::Running).map(|(number, job)| (*number, job))
    }

    /// The number of a running job of some kind about a node, or about none.
    pub fn running_job(&self, node: Option<NodeId>, is_kind: impl Fn(JobKind) -> bool) -> Option<u64> {
        self.running_jobs().find(|(_, job)| job.node == node && is_kind(job.kind)).map(|(number, _)| number)
    }

    /// Adds a job, and returns its number.
    pub fn begin_job(&mut self, kind: JobKind, node: Option<NodeId>) -> u64 {
        let number = self.jobs.last_key_value().map_or(1, |(last, _)| last + 1);
        let address = node.map(|node| self.address(node)).unwrap_or_default();
        self.jobs.insert(number, Job { kind, node, address, state: JobState::Running, moves_done: 0, bytes_done: 0 });
        number
    }

    /// Whether a node is being removed or replaced.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.running_job(Some(node), JobKind::is_departure).is_some()
    }

    /// Whether leadership may be handed to a node. An election can make any voter a leader.
    pub fn may_lead(&self, node: NodeId) -> bool {
        let details = self.details(node);
        details.suspect_since_ms.is_none()
            && details.probation_until_ms.is_none()
            && self.running_job(Some(node), |kind| kind.is_departure() || kind.is_drain()).is_none()
    }

    /// The planner's view, without what only reports tell.
    pub fn view(&self) -> View {
        let node = |id: &NodeId| {
            let details = self.details(*id);
            let job = self.running_job(Some(*id), JobKind::is_departure).map(|job| self.jobs[&job].kind);
            let is_sound = details.broken_since_ms.is_empty() && details.avoided_until_ms.is_none();
            let is_there = details.endpoint.is_some() && details.suspect_since_ms.is_none();
            let leaving = job.is_some().then_some(Reason::Leaving);
            let view = NodeView {
                zone: if details.zone.is_empty() { self.nodes[id].machine().unwrap_or("") } else { &details.zone }
                    .to_owned(),
                is_lost: details.is_lost,
                takes_replicas: is_there && is_sound && job.is_none() && !details.is_cordoned,
                may_lead: self.may_lead(*id),
                has_clients: self.client_node == Some(*id),
                evacuated: leaving.or(details.is_lost.then_some(Reason::Lost)),
                successor: if let Some(JobKind::Replace(new)) = job { Some(new) } else { None },
                ..NodeView::default()
            };
            (*id, view)
        };
        let shard = |(id, record): (&ShardId, &ShardRecord)| {
            let replicas = match self.moves.get(id) {
                Some(under_way) if !under_way.is_aborted => under_way.planned.applied_to(&record.replicas),
                _ => record.replicas.clone(),
            };
            (*id, ShardView { replicas, is_moving: self.moves.contains_key(id), ..ShardView::default() })
        };
        View {
            nodes: self.nodes.keys().map(node).into_map(),
            shards: self.shards.iter().map(shard).into_map(),
            replication_factor: self.replication_factor,
        }
    }

    /// The record that a node should have which tells this endpoint.
    pub fn record_at(&self, node: NodeId, endpoint: &Endpoint) -> Option<NodeRecord> {
        Some(self.nodes.get(&node)?.at(self.details(node).endpoint.as_ref().unwrap_or(endpoint), endpoint))
    }

    /// A node's port for clients with or without TLS, if it has reported one.
    pub fn client_port(&self, node: NodeId, is_tls: bool) -> Option<u16> {
        self.details(node).endpoint.as_ref()?.client_port(self.nodes.get(&node)?.port, is_tls)
    }

    /// The same with its host.
    pub fn client_address(&self, node: NodeId, is_tls: bool) -> Option<String> {
        Some(super::records::address(&self.nodes.get(&node)?.host, self.client_port(node, is_tls)?))
    }

    /// A node's record as a client with or without TLS is told it.
    pub fn record_for(&self, node: NodeId, is_tls: bool) -> Option<NodeRecord> {
        let record = self.nodes.get(&node)?;
        Some(NodeRecord { port: self.client_port(node, is_tls).unwrap_or(record.port), ..record.clone() })
    }

    /// A node's address for clients; its number if it has no record.
    pub fn address(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| format!("node {:016x}", node.0), NodeRecord::client_address)
    }

    /// A node's address and the beginning of its name, as `kvorum cluster status` shows them.
    pub fn label(&self, node: NodeId) -> String {
        let known = |record: &NodeRecord| format!("{} ({})", record.client_address(), record.short_name());
        self.nodes.get(&node).map_or_else(|| format!("{:016x}", node.0), known)
    }

    /// The node with a name.
    pub fn node_by_name(&self, name: &str) -> Option<(NodeId, &NodeRecord)> {
        self.nodes.iter().find(|(_, record)| record.name == name).map(|(node, record)| (*node, record))
    }
}

/// The value that says which feature level is in force.
pub fn level_value(level: Level) -> (String, Vec<u8>) {
    (LEVEL.to_owned(), vec![level.0])
}

/// The number in the name of a record.
trait Key: Copy + Ord {
    fn name(self, prefix: &str) -> String;
    fn parse(digits: &str) -> Option<Self>;
}

impl Key for u64 {
    fn name(self, prefix: &str) -> String {
        format!("{prefix}{self:016x}")
    }

    fn parse(digits: &str) -> Option<Self> {
        u64::from_str_radix(digits, 16).ok()
    }
}

impl Key for NodeId {
    fn name(self, prefix: &str) -> String {
        self.0.name(prefix)
    }

    fn parse(digits: &str) -> Option<Self> {
        u64::parse(digits).map(Self)
    }
}

impl Key for ShardId {
    fn name(self, prefix: &str) -> String {
        format!("{prefix}{:08x}", self.0)
    }

    fn parse(digits: &str) -> Option<Self> {
        u32::from_str_radix(digits, 16).ok().map(Self)
    }
}

fn damaged(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("damaged metadata value {name}"))
}

fn read_key<K: Key>(name: &str, prefix: &str) -> io::Result<K> {
    K::parse(&name[prefix.len()..]).ok_or_else(|| damaged(name))
}

fn read_records<K: Key, V: Decode<()>>(map: &Map, prefix: &str) -> io::Result<BTreeMap<K, V>> {
    let mut records = BTreeMap::new();
    for (name, value) in prefixed(map, prefix) {
        records.insert(read_key(name, prefix)?, crate::codec::decode(value)?);
    }
    Ok(records)
}

fn changed_records<K: Key, V: Encode + PartialEq>(
    prefix: &str,
    before: &BTreeMap<K, V>,
    now: &BTreeMap<K, V>,
) -> io::Result<Changes> {
    let gone = before.keys().filter(|key| !now.contains_key(key)).map(|key| Ok((key.name(prefix), None)));
    let changed = now.iter().filter(|(key, value)| before.get(key) != Some(value));
    gone.chain(changed.map(|(key, value)| Ok((key.name(prefix), Some(crate::codec::encode(value)?))))).collect()
}

/// Under which name it is kept that a shard was founded.
pub fn founded_name(shard: ShardId) -> String {
    shard.name(FOUNDED)
}

/// Under which name the value of a setting is kept.
pub fn setting_name(setting: &str) -> String {
    format!("{SETTING}{setting}")
}

fn prefixed<'m>(map: &'m Map, prefix: &'m str) -> impl Iterator<Item = (&'m String, &'m Vec<u8>)> {
    map.range(prefix.to_owned()..).take_while(move |(name, _)| name.starts_with(prefix))
}

/// The number of the node with this name: its first 16 digits.
pub fn node_number(name: &str) -> Option<NodeId> {
    // 0 means nobody.
    u64::from_str_radix(name.get(..16)?, 16).ok().filter(|&number| number > 0).map(NodeId)
}

/// Why a cluster cannot be laid out.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum LayoutError {
    /// There is nothing to lay it out on.
    #[error("a cluster needs at least one node")]
    NoNodes,
    /// No replicas are asked for.
    #[error("a shard needs at least one replica")]
    NoReplicas,
    /// A number of shards that the slots cannot be divided over.
    #[error("the number of shards must be between 1 and {}", SHARDS_MAX)]
    BadShards,
}

/// Lays out a new cluster: `shards` shards over the nodes in their order, each with `replicas` replicas
/// on different nodes, as far as there are nodes. Leaders and replicas are spread evenly: shard i begins at node i, and
/// its other replicas follow at a distance that changes from round to round, so that the load of a
/// failed node falls on many.
///
/// # Errors
/// See [`LayoutError`].
pub fn lay_out(id: u128, nodes: Vec<NodeRecord>, shards: usize, replicas: usize) -> Result<ClusterState, LayoutError> {
    if nodes.is_empty() {
        return Err(LayoutError::NoNodes);
    }
    if replicas == 0 {
        return Err(LayoutError::NoReplicas);
    }
    if shards == 0 || shards > SHARDS_MAX {
        return Err(LayoutError::BadShards);
    }
    let mut state = ClusterState { id: Some(id), replication_factor: replicas, ..ClusterState::default() };
    let mut numbers = Vec::new();
    for record in nodes {
        let number = node_number(&record.name).unwrap_or(NodeId(2));
        numbers.push(number);
        state.nodes.insert(number, record);
    }
    let count = numbers.len();
    for index in 0..shards {
        let number = ShardId(index as u32 + 1);
        // With three nodes the rounds alternate 1,2 and 2,1.
        let stride = if count > 2 { 1 + (index / count) % (count - 1) } else { 1 };
        let mut chosen = Vec::new();
        let mut at = index % count;
        while chosen.len() < replicas.min(count) {
            if !chosen.contains(&numbers[at]) {
                chosen.push(numbers[at]);
                at = (at + stride) % count;
            } else {
                at = (at + 1) % count;
            }
        }
        state.shards.insert(number, ShardRecord { name: shard_hex(id, number), replicas: chosen });
    }
    state.ring = Ring::even(&state.shards.keys().copied().into_set());
    state.first_ring = state.ring.clone();
    state.owners = Owners::new(&state.ring, &state.claims);
    // Else the new cluster would begin with moves.
    let mut view = state.view();
    view.nodes.values_mut().for_each(|node| node.takes_replicas = true);
    for planned in plan_moves(&view) {
        state.shards.entry(planned.shard).and_modify(|shard| shard.replicas = planned.applied_to(&shard.replicas));
    }
    for (id, leader) in plan_leaders(&state.view()) {
        state.shards.entry(id).and_modify(|shard| shard.replicas.cold_sort_by_key(|node| *node != leader));
    }
    Ok(state)
}

/// A shard's name: 40 hexadecimal digits that depend on the cluster and the number only.
pub(in crate::cluster) fn shard_hex(cluster: u128, shard: ShardId) -> String {
    let digits = |salt: u8| {
        let bytes: Vec<u8> = cluster.to_le_bytes().into_iter().chain(shard.0.to_le_bytes()).chain([salt]).collect();
        twox_hash::XxHash3_64::oneshot(&bytes)
    };
    format!("{:016x}{:016x}{:08x}", digits(0), digits(1), digits(2) >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::is_damage;

    fn nodes(count: u64) -> Vec<NodeRecord> {
        (0..count)
            .map(|number| NodeRecord {
                name: format!("{:016x}{:024x}", 0x1000 + number, 0),
                host: "127.0.0.1".to_owned(),
                port: 7000 + number as u16,
                bus_port: 17000 + number as u16,
            })
            .collect()
    }

    #[test]
    fn replicas_and_leaders_are_spread() {
        for (count, shards, replicas) in
            [(3, 8, 3), (3, 9, 3), (5, 20, 3), (7, 42, 3), (2, 4, 2), (1, 3, 1), (4, 12, 3), (5, 8, 3)]
        {
            let state = lay_out(7, nodes(count), shards, replicas).unwrap();
            assert_eq!(state.shards.len(), shards);
            let mut leaders = BTreeMap::new();
            let mut all = BTreeMap::new();
            for record in state.shards.values() {
                assert_eq!(record.replicas.len(), replicas);
                let different: std::collections::BTreeSet<_> = record.replicas.iter().collect();
                assert_eq!(different.len(), replicas, "replicas of a shard are on different nodes");
                *leaders.entry(record.replicas[0]).or_insert(0) += 1;
                for node in &record.replicas {
                    assert!(state.nodes.contains_key(node));
                    *all.entry(*node).or_insert(0) += 1;
                }
            }
            let spread =
                |counts: &BTreeMap<NodeId, i32>| counts.values().max().unwrap() - counts.values().min().unwrap();
            assert!(spread(&leaders) <= 1, "{count} nodes, {shards} shards: leaders {leaders:?}");
            assert!(spread(&all) <= 1, "{count} nodes, {shards} shards: replicas {all:?}");
        }
    }

    #[test]
    fn a_state_comes_back_from_its_values() {
        let state = lay_out(99, nodes(3), 8, 3).unwrap();
        let map: Map = state.creation().unwrap().into_iter().map(|(name, value)| (name, value.unwrap())).collect();
        let back = ClusterState::read(&map, 5).unwrap();
        assert_eq!(back.id, Some(99));
        assert_eq!(back.epoch, 5);
        assert_eq!(back.nodes, state.nodes);
        assert_eq!(back.shards, state.shards);
        assert_eq!(back.ring.encode(), state.ring.encode());
        let mut with_setting = map.clone();
        with_setting.insert(setting_name("read-policy"), b"stale".to_vec());
        let settings = ClusterState::read(&with_setting, 6).unwrap().settings;
        assert_eq!(settings, BTreeMap::from([("read-policy".to_owned(), "stale".to_owned())]));
        let mut founded = map.clone();
        founded.insert(founded_name(ShardId(3)), Vec::new());
        assert_eq!(ClusterState::read(&founded, 7).unwrap().founded, BTreeSet::from([ShardId(3)]));
        assert_eq!(back.level, Level::FIRST);
        let mut newer = map.clone();
        newer.extend([level_value(Level(99))]);
        let error = ClusterState::read(&newer, 8).unwrap_err();
        assert!(!is_damage(&error) && error.to_string().contains("the cluster needs feature level 99"), "{error}");
        let mut broken = map;
        broken.insert("node/zz".to_owned(), vec![1]);
        assert!(ClusterState::read(&broken, 5).is_err());
    }

    #[test]
    fn impossible_layouts_are_refused() {
        assert_eq!(lay_out(1, vec![], 1, 1).unwrap_err(), LayoutError::NoNodes);
        assert_eq!(lay_out(1, nodes(2), 1, 0).unwrap_err(), LayoutError::NoReplicas);
        assert_eq!(lay_out(1, nodes(2), 0, 1).unwrap_err(), LayoutError::BadShards);
    }

    #[test]
    fn node_numbers_come_from_names() {
        assert_eq!(node_number("00000000000010010000"), Some(NodeId(0x1001)));
        assert_eq!(node_number("short"), None);
        assert_eq!(node_number("0000000000000000ffff"), None);
        assert_eq!(node_number("0000000000000001ffff"), Some(NodeId::STANDALONE));
    }
}
