//! The part of a report about memory, disk space, rejected writes, links and slots.
//!
//! It is the last field of a report. A node of 0.8.0 omits its last fields, or all of it until the node has caught up
//! with the cluster's feature level. So the decoder accepts an early end, and ignores what follows the last field.

use std::collections::BTreeSet;
use std::sync::{LazyLock, Weak};
use std::time::Duration;

use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::allocator::allocator;
use crate::cluster::plan::Space;
use crate::cluster::reachability::Findings;
use crate::codec::{Decode, DecodeValueError, Decoder, Encode, EncodeError, Encoder};
use crate::ordered::VecMap;
use crate::settings::Setting;
use crate::shard::Shard;
use crate::shard::slots::MigrationId;
use crate::stats::counters::ReplicaUsage;
use crate::stats::crossing::Requests;
use crate::stats::machine;
use crate::stats::problems::Problem;
use crate::types::{ShardId, Slot};

static BOOT_ID: LazyLock<String> = LazyLock::new(|| crate::datadir::boot_id().unwrap_or_default());

/// A node's resources and diagnostics. The default means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Health {
    pub(in crate::cluster) memory: Option<Memory>,
    pub(in crate::cluster) disk: Option<Disk>,
    pub(in crate::cluster) replicas: VecMap<ShardId, ReplicaHealth>,
    /// The part of the free memory and disk that is reserved for migrations.
    pub(in crate::cluster) reserved: Space,
    pub(in crate::cluster) network: Findings,
    /// The slots of the shards that the node leads.
    pub(in crate::cluster) slots: VecMap<ShardId, Slots>,
    /// The bugs planted with `DEBUG PLANT`.
    pub(in crate::cluster) planted_bugs: String,
    /// `total_error_replies`.
    pub(in crate::cluster) error_replies: Option<u64>,
    /// The value for `hash-tag-prefixes` that the node's traffic suggests.
    pub(in crate::cluster) common_prefixes: String,
    /// The recent requests of the node's clients.
    pub(in crate::cluster) requests: Option<Requests>,
    /// The problems that the node has detected.
    pub(in crate::cluster) problems: Vec<Problem>,
    /// `instantaneous_ops_per_sec`.
    pub(in crate::cluster) commands_per_second: Option<u64>,
    /// Identifies the running kernel. Empty if unknown.
    pub(in crate::cluster) boot_id: String,
}

/// A shard's slots, according to its log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) struct Slots {
    pub(in crate::cluster) owned: usize,
    /// The shard's open hand-overs, with their targets.
    pub(in crate::cluster) given: Vec<(ShardId, MigrationId)>,
    pub(in crate::cluster) stuck: Option<StuckLocks>,
}

/// The cross-shard transactions that hold locks in a shard and have not been settled in time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) struct StuckLocks {
    pub(in crate::cluster) transactions: usize,
    pub(in crate::cluster) slots: BTreeSet<Slot>,
    /// The other shards whose votes decide these transactions.
    pub(in crate::cluster) waits_for: BTreeSet<ShardId>,
    /// The longest time for which one of these transactions has made no progress.
    pub(in crate::cluster) age_ms: u64,
}

impl StuckLocks {
    fn of(node: &ClusterNode, shard: &Shard) -> Option<Self> {
        let (mut stuck, age_min) = (Self::default(), node.factory.counters.cross_shard.stuck_after());
        for transaction in shard.locks.open_transactions(age_min).into_iter().filter(|it| !it.slots.is_empty()) {
            stuck.transactions += 1;
            stuck.slots.extend(transaction.slots);
            stuck.waits_for.extend(transaction.shards.iter().map(|(id, _)| *id).filter(|id| *id != shard.id()));
            stuck.age_ms = stuck.age_ms.max(u64::try_from(transaction.age.as_millis()).unwrap_or(u64::MAX));
        }
        (stuck.transactions > 0).then_some(stuck)
    }
}

impl Slots {
    fn of(node: &ClusterNode, shard: &Shard) -> Self {
        let stuck = StuckLocks::of(node, shard);
        let holdings = shard.slots.holdings();
        let given = holdings.given().iter().map(|(target, migration)| (*target, migration.id));
        Self { owned: holdings.owned().len(), given: given.collect(), stuck }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) struct Memory {
    /// `used_memory`.
    pub(in crate::cluster) used_bytes: u64,
    /// `maxmemory` if it is set, otherwise the memory of the cgroup or the machine.
    pub(in crate::cluster) limit_bytes: u64,
    /// The memory that the machine still has available for any process.
    pub(in crate::cluster) available_bytes: Option<u64>,
    /// Whether the limit is `maxmemory`. Beyond any other limit, the kernel kills the process.
    pub(in crate::cluster) is_maxmemory: bool,
    /// Whether the node may evict any key at the limit, and so keeps accepting writes.
    pub(in crate::cluster) evicts: bool,
}

/// The file system of a node's data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) struct Disk {
    /// The space available to an unprivileged process.
    pub(in crate::cluster) free_bytes: u64,
    pub(in crate::cluster) total_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) struct ReplicaHealth {
    /// The memory of the replica's engines, including their buffers and caches, and of its search indexes.
    pub(in crate::cluster) memory_bytes: u64,
    /// The engines' files, the snapshot, and the replica's part of the log.
    pub(in crate::cluster) disk_bytes: u64,
    /// The memory of the hash engine and the search indexes.
    pub(in crate::cluster) hash_bytes: u64,
    /// The size of the LSM engine's files.
    pub(in crate::cluster) lsm_bytes: u64,
    /// The size of the B+ tree engine's file.
    pub(in crate::cluster) btree_bytes: u64,
    /// Roughly how much larger the files would be without compression.
    pub(in crate::cluster) compression_saved_bytes: u64,
    pub(in crate::cluster) refusal: Option<WriteRefusal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(in crate::cluster) enum WriteRefusal {
    /// The node's log is out of space for ordinary writes.
    LogFull,
    /// The log can grow, but there is no space for the replica's data.
    EngineFull,
}

impl Health {
    pub(in crate::cluster) fn of(node: &ClusterNode) -> Self {
        let shards = node.shards.all();
        let state = node.state().unwrap_or_default();
        let half_life = Duration::from_millis(node.factory.settings.unsigned(Setting::ClusterBalanceHalfLife));
        let is_known = |peer| state.nodes.contains_key(&peer) || state.removed.contains(&peer);
        Self {
            replicas: shards.iter().map(|shard| (shard.id(), ReplicaHealth::of(node, shard))).collect(),
            reserved: node.capacity.reserved(&shards),
            // Measure after the replicas, so that data that has already arrived never counts as free space.
            memory: Some(Memory::of(node)),
            disk: Disk::of(node),
            network: node.reachability.lock().findings(is_known),
            slots: shards.iter().filter(|shard| shard.is_leader()).map(|it| (it.id(), Slots::of(node, it))).collect(),
            planted_bugs: node.factory.counters.planted.names(),
            error_replies: Some(node.factory.counters.errors.total()),
            common_prefixes: node.factory.counters.cross_shard.prefixes.lock().suggestion(),
            requests: Some(node.factory.counters.crossing.recent(clock::instant(), half_life)),
            problems: Vec::new(),
            commands_per_second: node.server.get().and_then(Weak::upgrade).map(|server| server.commands_per_second()),
            boot_id: BOOT_ID.clone(),
        }
    }
}

impl Memory {
    fn of(node: &ClusterNode) -> Self {
        let (budget, maxmemory) = (&node.factory.counters.budget, node.factory.settings.unsigned(Setting::Maxmemory));
        let is_maxmemory = maxmemory > 0;
        Self {
            used_bytes: allocator().allocated,
            limit_bytes: if is_maxmemory { maxmemory } else { machine::allowed_total() },
            available_bytes: machine::available(),
            is_maxmemory,
            evicts: is_maxmemory && budget.policies().iter().all(|policy| policy.evicts(false)),
        }
    }

    pub(in crate::cluster) fn free_bytes(&self) -> u64 {
        self.limit_bytes.saturating_sub(self.used_bytes).min(self.available_bytes.unwrap_or(u64::MAX))
    }
}

impl Disk {
    pub(in crate::cluster) fn of(node: &ClusterNode) -> Option<Self> {
        let space = crate::disk::space(&node.factory.dir).ok()?;
        Some(Self { free_bytes: space.free_bytes, total_bytes: space.total_bytes })
    }
}

impl ReplicaHealth {
    fn of(node: &ClusterNode, shard: &Shard) -> Self {
        let ReplicaUsage { memory_bytes, hash_bytes, lsm_bytes, btree_bytes, compression_saved_bytes } =
            shard.usage_about();
        let cause = if node.log.is_disk_full() { WriteRefusal::LogFull } else { WriteRefusal::EngineFull };
        Self {
            memory_bytes,
            disk_bytes: lsm_bytes + btree_bytes + shard.stats.snapshot_bytes() + node.log.bytes_since_purge(shard.id()),
            hash_bytes,
            lsm_bytes,
            btree_bytes,
            compression_saved_bytes,
            refusal: shard.space.is_full().then_some(cause),
        }
    }
}

impl Encode for Health {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (&self.memory, &self.disk, &self.replicas, &self.reserved, &self.network, &self.slots).encode(encoder)?;
        (&self.planted_bugs, &self.error_replies, &self.common_prefixes).encode(encoder)?;
        (self.requests.unwrap_or_default(), &self.problems).encode(encoder)?;
        (&self.commands_per_second, &self.boot_id).encode(encoder)
    }
}

impl<Context> Decode<Context> for Health {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeValueError> {
        let memory = match Decode::decode(decoder) {
            Err(DecodeValueError::UnexpectedEnd { .. }) => return Ok(Self::default()),
            memory => memory?,
        };
        let (disk, replicas, reserved, network, slots) = Decode::decode(decoder)?;
        let (planted_bugs, error_replies, common_prefixes) = match Decode::decode(decoder) {
            Err(DecodeValueError::UnexpectedEnd { .. }) => Default::default(),
            fields => fields?,
        };
        let (requests, problems) = match Decode::decode(decoder) {
            Err(DecodeValueError::UnexpectedEnd { .. }) => Default::default(),
            fields => fields.map(|(requests, problems)| (Some(requests), problems))?,
        };
        let (commands_per_second, boot_id) = match Decode::decode(decoder) {
            Err(DecodeValueError::UnexpectedEnd { .. }) => Default::default(),
            fields => fields?,
        };
        Ok(Self {
            memory,
            disk,
            replicas,
            reserved,
            network,
            slots,
            planted_bugs,
            error_replies,
            common_prefixes,
            requests,
            problems,
            commands_per_second,
            boot_id,
        })
    }
}

crate::codec::impl_borrow_decode!(Health);
