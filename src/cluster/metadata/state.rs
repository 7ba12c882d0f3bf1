//! The decoded cluster metadata: the nodes, each shard's replicas, and each slot's owner.
//!
//! The metadata group stores names and values (`metadata`), and the rest of the server works with this view of them.
//! Values are encoded by [`crate::codec`] unless noted otherwise.
//!
//! | name | value |
//! |---|---|
//! | `keyspace/…`, `keyspaces` | keyspace rules, see `keyspace_records` |
//! | `acl/revoked` | from level 9, the access that the users have lost, see `users` |
//! | `acl/users` | the cluster's users, see `users` |
//! | `backup/…` | the state of backups, see `backup` |
//! | `claims/NNNN` | a shard's [`Claims`] to slots; NNNN as for `shard` |
//! | `cluster/client-node` | the number of the node at which most requests enter |
//! | `cluster/data-scope` | empty; absent if the cluster was created below level 6 |
//! | `cluster/first-ring` | the cluster's initial ring, once `cluster/ring` differs from it |
//! | `cluster/id` | the cluster ID, 16 bytes |
//! | `cluster/import` | an [`ImportRecord`], during a live import |
//! | `cluster/level` | the recorded feature level, one byte; defaults to [`Level::FIRST`] |
//! | `cluster/member-ports` | empty; absent if the cluster was created below level 5 |
//! | `cluster/paused` | empty; present while no replica moves or slot migrations may start |
//! | `cluster/replicas` | the replication factor; defaults to the highest replica count of any shard |
//! | `cluster/restore` | a [`RestoreRecord`], while a backup is being loaded |
//! | `cluster/ring` | the ring, see `ring` |
//! | `cluster/sharding` | the [`Sharding`], once the number of shards may change |
//! | `details/NNNN` | a node's [`NodeDetails`]; NNNN as for `node` |
//! | `founded/NNNN` | empty; present once the shard has had a leader; NNNN as for `shard` |
//! | `job/NNNN` | a [`Job`]; NNNN is its number in 16 hexadecimal digits |
//! | `lua/…` | libraries and scripts, see `server/scripts.rs` |
//! | `search/…` | indexes and aliases, see `search/schema/catalog.rs` |
//! | `move/NNNN` | a shard's [`MoveRecord`]; NNNN as for `shard` |
//! | `node/NNNN` | a [`NodeRecord`]; NNNN is the node's number in 16 hexadecimal digits |
//! | `removed/NNNN` | empty; present if the node was removed permanently; NNNN as for `node` |
//! | `setting/NAME` | the value of a cluster-wide setting, as text |
//! | `shard/NNNN` | a [`ShardRecord`]; NNNN is the shard's number in 8 hexadecimal digits |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, LazyLock};

use super::keyspace_records;
use super::owners::{Claims, Owners};
use super::records::{
    Endpoint, ImportRecord, Job, JobKind, JobState, Map, MoveRecord, NodeDetails, NodeRecord, Reason, RestoreRecord,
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

/// Values to set (`Some`) and names to remove (`None`).
pub(crate) type Changes = Vec<(String, Option<Vec<u8>>)>;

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
pub(crate) const RESTORE: &str = "cluster/restore";
/// Set from before a live import's full sync deletes the old keys until the files of all masters are loaded. The record
/// means nothing once the import has ended, so a forced end need not remove it.
pub(crate) const IMPORT_LOADING: &str = "cluster/import-loading";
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

#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// The cluster ID; `None` before the cluster is created.
    pub(crate) id: Option<u128>,
    /// Incremented by every metadata change.
    pub(crate) epoch: u64,
    /// The recorded feature level. It is below [`Level::LAST_RELEASE`], and so below the level in force, until the
    /// upgrade of an older cluster is committed.
    pub(crate) level: Level,
    /// Whether the cluster was created at a level with member ports, so that firewalls can be expected to allow them.
    pub(crate) began_with_member_ports: bool,
    /// Whether the cluster was created at a level where a node's RDB file holds the whole cluster's keys by default,
    /// so no tool expects only that node's keys.
    pub(crate) began_with_cluster_scope: bool,
    pub(crate) nodes: BTreeMap<NodeId, NodeRecord>,
    /// The coordinator's record of each node. [`ClusterState::details`] supplies a default for missing entries.
    pub(crate) details: BTreeMap<NodeId, NodeDetails>,
    pub(crate) removed: BTreeSet<NodeId>,
    /// The number of replicas that each shard should have, if there are enough nodes.
    pub(crate) replication_factor: usize,
    pub(crate) moves: BTreeMap<ShardId, MoveRecord>,
    pub(crate) jobs: BTreeMap<u64, Job>,
    /// Whether an operator has stopped new replica moves and slot migrations from starting.
    pub(crate) is_paused: bool,
    /// The node at which most requests enter. It is preferred as a leader. With sites, it represents the busiest zone.
    pub(crate) client_node: Option<NodeId>,
    pub(crate) import: Option<ImportRecord>,
    pub(crate) restore: Option<RestoreRecord>,
    pub(crate) shards: BTreeMap<ShardId, ShardRecord>,
    pub(crate) sharding: Sharding,
    /// The shards that have had a leader. An empty replica of one has lost its data, and must not bootstrap again
    /// unless it is the shard's only replica.
    pub(crate) founded: BTreeSet<ShardId>,
    /// Which shard should own which slot.
    pub(crate) ring: Ring,
    /// The initial assignment of slots to shards.
    pub(crate) first_ring: Ring,
    /// The claims that the shards' leaders have written.
    pub(crate) claims: BTreeMap<ShardId, Claims>,
    /// Which shard owns which slot, derived from the first ring and the claims.
    pub(crate) owners: Owners,
    pub(crate) settings: BTreeMap<String, String>,
    /// The shards' initial keyspace rules, and the rules that they should apply now.
    pub(crate) keyspaces: Option<(Arc<KeyspaceRules>, Arc<KeyspaceRules>)>,
}

impl ClusterState {
    /// Decodes the metadata. Fails if a value is corrupt or was written by a newer version.
    pub(crate) fn read(map: &Map, epoch: u64) -> io::Result<Self> {
        let mut state = Self { epoch, ..Self::default() };
        // Check the level first: at a newer level, every other value may have a different format.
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

    /// Returns the changes that create a new cluster with this state.
    pub(crate) fn creation(&self) -> io::Result<Changes> {
        let id = self.id.ok_or_else(|| io::Error::other("the cluster has no ID"))?;
        let mut changes = self.changes_since(&Self::default())?;
        changes.push((ID.to_owned(), Some(id.to_le_bytes().to_vec())));
        changes.extend(self.began_with_member_ports.then(|| (MEMBER_PORTS.to_owned(), Some(Vec::new()))));
        changes.extend(self.began_with_cluster_scope.then(|| (DATA_SCOPE.to_owned(), Some(Vec::new()))));
        Ok(changes)
    }

    /// Returns the changes that turn `before` into this state. Covers the nodes, shards, ring, claims, moves, jobs and
    /// related flags, but not the level, settings, keyspaces, import, restore or additions to `founded`.
    pub(crate) fn changes_since(&self, before: &Self) -> io::Result<Changes> {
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
            // Always store the replication factor. An older build may not have written it, and after a move it cannot
            // be derived from the shards.
            changes.push((REPLICAS.to_owned(), Some(crate::codec::encode(&self.replication_factor)?)));
        }
        Ok(changes)
    }

    pub(crate) fn details(&self, node: NodeId) -> &NodeDetails {
        static NOTHING: LazyLock<NodeDetails> = LazyLock::new(NodeDetails::default);
        self.details.get(&node).unwrap_or(&NOTHING)
    }

    /// The nodes that hold a replica of a shard, including a move's target. Covers every member of the shard's group.
    pub(crate) fn holders(&self, shard: ShardId) -> Vec<NodeId> {
        let replicas = self.shards.get(&shard).into_iter().flat_map(|record| record.replicas.iter().copied());
        replicas.chain(self.moves.get(&shard).and_then(|record| record.planned.to)).collect()
    }

    /// Returns the shards that a node holds or is receiving.
    pub(crate) fn held_by(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        let kept = self.shards.iter().filter(move |(_, record)| record.replicas.contains(&node)).map(|(id, _)| *id);
        kept.chain(self.moves.iter().filter(move |(_, record)| record.planned.to == Some(node)).map(|(id, _)| *id))
    }

    /// Returns the shards that may own slots: all except new ones that are not in the ring yet.
    pub(crate) fn shards_in_use(&self) -> impl Iterator<Item = ShardId> {
        self.shards.keys().copied().filter(|id| !self.sharding.coming.contains(id))
    }

    pub(crate) fn staying_shards(&self) -> usize {
        self.shards.len() - self.sharding.going.len()
    }

    /// Whether a shard was deleted permanently. Stale metadata may miss a deletion, but never reports a false one.
    pub(crate) fn is_retired(&self, shard: ShardId) -> bool {
        (1..=self.sharding.last).contains(&shard.0) && !self.shards.contains_key(&shard)
    }

    pub(crate) fn set_shard_count(&mut self, count: ShardCount) {
        self.sharding.count = count;
        self.sharding.last = self.shards.keys().map(|id| id.0).fold(self.sharding.last, u32::max);
    }

    pub(crate) fn resharding_job(&self) -> Option<u64> {
        self.running_job(None, |kind| kind == JobKind::Reshard)
    }

    /// Returns whether a resharding job is running. The balancer leaves the ring alone meanwhile.
    pub(crate) fn is_resharding(&self) -> bool {
        self.resharding_job().is_some()
    }

    /// Whether more shards would leave each node with less data. Such a split may briefly exceed `maxmemory`.
    pub(crate) fn split_frees_memory(&self) -> bool {
        let staying = self.nodes.keys().filter(|&&node| !self.is_leaving(node) && !self.details(node).is_lost);
        self.sharding.going.is_empty() && staying.count() > self.replication_factor
    }

    /// Returns whether a running job of this kind must wait for the current resharding to finish.
    pub(crate) fn waits_for_resharding(&self, kind: JobKind) -> bool {
        let follows_nodes = self.sharding.count.is_automatic();
        self.is_resharding()
            && (kind == JobKind::Reshard || (follows_nodes && matches!(kind, JobKind::AddNode | JobKind::RemoveNode)))
    }

    pub(crate) fn running_jobs(&self) -> impl Iterator<Item = (u64, &Job)> {
        self.jobs.iter().filter(|(_, job)| job.state == JobState::Running).map(|(number, job)| (*number, job))
    }

    /// Returns the number of a running job that has a matching kind and exactly this `node`.
    pub(crate) fn running_job(&self, node: Option<NodeId>, is_kind: impl Fn(JobKind) -> bool) -> Option<u64> {
        self.running_jobs().find(|(_, job)| job.node == node && is_kind(job.kind)).map(|(number, _)| number)
    }

    pub(crate) fn begin_job(&mut self, kind: JobKind, node: Option<NodeId>) -> u64 {
        let number = self.jobs.last_key_value().map_or(1, |(last, _)| last + 1);
        let address = node.map(|node| self.address(node)).unwrap_or_default();
        self.jobs.insert(number, Job { kind, node, address, state: JobState::Running, moves_done: 0, bytes_done: 0 });
        number
    }

    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.running_job(Some(node), JobKind::is_departure).is_some()
    }

    /// Returns whether a node may be chosen to lead. Others can still win an election, or take over as a last resort.
    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        let details = self.details(node);
        details.suspect_since_ms.is_none()
            && details.probation_until_ms.is_none()
            && self.running_job(Some(node), |kind| kind.is_departure() || kind.is_drain()).is_none()
    }

    /// Returns whether the zones count as sites: each node has a zone, there are at least two, and each replica of a
    /// shard can have its own.
    pub(crate) fn has_sites(&self) -> bool {
        let zones = self.nodes.keys().map(|node| &self.details(*node).zone[..]).into_set();
        !zones.contains("") && zones.len() >= self.replication_factor.max(2)
    }

    /// Returns the site at which most requests enter, if there is one.
    pub(crate) fn client_site(&self) -> Option<&str> {
        self.client_node.filter(|_| self.has_sites()).map(|node| &self.details(node).zone[..])
    }

    /// Returns the planner's view, without the sizes, free space and health that come from the nodes' reports.
    pub fn view(&self) -> View {
        let client_site = self.client_site();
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
                has_clients: self.client_node == Some(*id) || client_site == Some(&details.zone),
                evacuated: leaving.or(details.is_lost.then_some(Reason::Lost)),
                successor: if let Some(JobKind::Replace(new)) = job { Some(new) } else { None },
                ..NodeView::default()
            };
            (*id, view)
        };
        let shard = |(id, record): (&ShardId, &ShardRecord)| {
            let replicas = match self.moves.get(id) {
                Some(current_move) if !current_move.is_aborted => current_move.planned.applied_to(&record.replicas),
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

    /// Returns the record that a node should have, given the endpoint that it reports.
    pub(crate) fn record_at(&self, node: NodeId, endpoint: &Endpoint) -> Option<NodeRecord> {
        Some(self.nodes.get(&node)?.at(self.details(node).endpoint.as_ref().unwrap_or(endpoint), endpoint))
    }

    /// Returns a node's plain or TLS client port, if it has reported one.
    pub(crate) fn client_port(&self, node: NodeId, is_tls: bool) -> Option<u16> {
        self.details(node).endpoint.as_ref()?.client_port(self.nodes.get(&node)?.port, is_tls)
    }

    pub(crate) fn client_address(&self, node: NodeId, is_tls: bool) -> Option<String> {
        Some(super::records::address(&self.nodes.get(&node)?.host, self.client_port(node, is_tls)?))
    }

    /// Returns a node's record with the port to advertise to a plain or TLS client.
    pub(crate) fn record_for(&self, node: NodeId, is_tls: bool) -> Option<NodeRecord> {
        let record = self.nodes.get(&node)?;
        Some(NodeRecord { port: self.client_port(node, is_tls).unwrap_or(record.port), ..record.clone() })
    }

    /// Returns a node's client address, or its number if it has no record.
    pub(crate) fn address(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| format!("node {:016x}", node.0), NodeRecord::client_address)
    }

    /// Returns a node's address and short name, as `kvorum cluster status` shows them.
    pub(crate) fn label(&self, node: NodeId) -> String {
        let known = |record: &NodeRecord| format!("{} ({})", record.client_address(), record.short_name());
        self.nodes.get(&node).map_or_else(|| format!("{:016x}", node.0), known)
    }

    pub(crate) fn node_by_name(&self, name: &str) -> Option<(NodeId, &NodeRecord)> {
        self.nodes.iter().find(|(_, record)| record.name == name).map(|(node, record)| (*node, record))
    }
}

pub(crate) fn level_value(level: Level) -> (String, Vec<u8>) {
    (LEVEL.to_owned(), vec![level.0])
}

/// The number in a record's name.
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

pub(crate) fn founded_name(shard: ShardId) -> String {
    shard.name(FOUNDED)
}

pub(crate) fn setting_name(setting: &str) -> String {
    format!("{SETTING}{setting}")
}

fn prefixed<'m>(map: &'m Map, prefix: &'m str) -> impl Iterator<Item = (&'m String, &'m Vec<u8>)> {
    map.range(prefix.to_owned()..).take_while(move |(name, _)| name.starts_with(prefix))
}

/// Parses a node's number from the first 16 digits of its name.
pub(crate) fn node_number(name: &str) -> Option<NodeId> {
    // 0 is reserved for "no node".
    u64::from_str_radix(name.get(..16)?, 16).ok().filter(|&number| number > 0).map(NodeId)
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum LayoutError {
    #[error("a cluster needs at least one node")]
    NoNodes,
    #[error("a shard needs at least one replica")]
    NoReplicas,
    #[error("the number of shards must be between 1 and {}", SHARDS_MAX)]
    BadShards,
}

/// Lays out a new cluster of `shards` shards, each with `replicas` replicas on different nodes, or fewer if nodes are
/// lacking.
///
/// Leaders and replicas are spread evenly. Shard i starts at node i, and its other replicas follow at a stride that
/// changes on each pass over the nodes, so that a failed node's load falls on many others.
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
    let mut state = ClusterState {
        id: Some(id),
        replication_factor: replicas,
        began_with_member_ports: true,
        began_with_cluster_scope: true,
        ..ClusterState::default()
    };
    let mut numbers = Vec::new();
    for record in nodes {
        let number = node_number(&record.name).unwrap_or(NodeId(2));
        numbers.push(number);
        state.nodes.insert(number, record);
    }
    let count = numbers.len();
    for index in 0..shards {
        let number = ShardId(index as u32 + 1);
        // With three nodes, the stride alternates between 1 and 2.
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
    // Apply the planner's corrections now, or the new cluster would start with moves.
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

/// Returns a shard's name: 40 hexadecimal digits derived only from the cluster ID and the shard number.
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
        assert!(back.began_with_member_ports && back.began_with_cluster_scope);
        assert_eq!(back.level, Level::FIRST);
        for level in (Level::FIRST.0..=Level::newest().0).map(Level) {
            let mut stored = map.clone();
            stored.extend([level_value(level)]);
            assert_eq!(ClusterState::read(&stored, 8).unwrap().level, level);
        }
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
