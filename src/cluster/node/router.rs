//! Routes commands to shards.
//!
//! A key belongs to a slot, and the slot to a shard. While the table is *undivided*, with one shard that keeps all
//! slots, nothing is computed: that shard executes every command. Otherwise:
//!
//! - a command whose keys are in one slot goes to the slot's shard;
//! - MGET, MSET, DEL, UNLINK, EXISTS and TOUCH are split by shard, and the caller merges the replies, unless it runs
//!   the command as a transaction instead;
//! - commands on all keys go to all shards, except those like SCAN, which visit shards in turn and have no route here;
//! - any other command with keys in different slots has no route here. The caller runs it on the shard that has all its
//!   keys, runs it across shards, or rejects it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use smallvec::SmallVec;

use super::lanes::{Lane, Lanes};
use super::merge::Merge;
use crate::clock;
pub(crate) use crate::command::error::CROSS_SLOT;
use crate::command::{CommandSpec, Shards, keys_of, slot_of_only_key};
use crate::raft::Role;
use crate::shard::Shard;
use crate::types::slot::slot_of;
use crate::types::{NodeId, ReadPolicy, SLOT_COUNT, ShardId, Slot, SlotSet};

#[derive(Clone)]
pub struct Target {
    id: ShardId,
    local: Option<Arc<Shard>>,
    /// The nodes that hold replicas. Empty on a standalone server.
    replicas: Vec<NodeId>,
    /// The leader as reported by other nodes. Used if the local replica is missing or out of date.
    heard: Arc<Heard>,
}

/// Cached information about a shard's leader, mostly from other nodes. Shared by all routing tables.
#[derive(Default)]
pub struct Heard {
    /// The leader's ID, or 0 if it is unknown.
    leader: AtomicU64,
    /// The term of the node that reported itself as leader in the last poll, or the local replica's term if that was
    /// higher. 0 if no node did.
    term: AtomicU64,
    /// The number of failed attempts to find the leader. Rotates the replica that is tried next.
    failed_attempts: AtomicUsize,
    /// Whether the leader is over its memory limit.
    is_over_memory: AtomicBool,
    /// Whether the shard is moving to or from this node, or is not assigned to it. A local replica may then be empty,
    /// and not know the leader.
    is_in_transit: AtomicBool,
    /// When a request last failed to connect or waited long for a leader, or a transaction's call lost its response.
    /// In `clock::steady_us` time.
    failed_us: AtomicI64,
    /// The lanes for the writes that this node sends to the shard.
    pub(crate) lanes: Arc<Lanes>,
}

impl Heard {
    pub(crate) fn note_failure(&self) {
        self.failed_us.store(clock::steady_us(), Ordering::Relaxed);
    }

    pub(crate) fn failed_us(&self) -> i64 {
        self.failed_us.load(Ordering::Relaxed)
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.leader.load(Ordering::Relaxed))).filter(|node| node.0 != 0)
    }

    pub(crate) fn note_memory(&self, is_over: bool) {
        self.is_over_memory.store(is_over, Ordering::Relaxed);
    }

    pub(crate) fn note_transit(&self, is_in_transit: bool) {
        self.is_in_transit.store(is_in_transit, Ordering::Relaxed);
    }

    pub(crate) fn is_in_transit(&self) -> bool {
        self.is_in_transit.load(Ordering::Relaxed)
    }

    pub(crate) fn note_term(&self, term: u64) {
        self.term.store(term, Ordering::Relaxed);
    }

    pub(crate) fn note(&self, leader: NodeId) {
        self.leader.store(leader.0, Ordering::Relaxed);
    }

    /// Records that a node did not respond or is not the leader, so that another is tried next.
    pub(crate) fn note_in_vain(&self, node: NodeId) {
        let _ = self.leader.compare_exchange(node.0, 0, Ordering::Relaxed, Ordering::Relaxed);
        self.failed_attempts.fetch_add(1, Ordering::Relaxed);
    }
}

impl Target {
    pub(crate) fn single(shard: Arc<Shard>) -> Self {
        Self { id: shard.id(), local: Some(shard), replicas: Vec::new(), heard: Arc::default() }
    }

    pub fn replicated(id: ShardId, local: Option<Arc<Shard>>, replicas: Vec<NodeId>, heard: Arc<Heard>) -> Self {
        Self { id, local, replicas, heard }
    }

    pub fn id(&self) -> ShardId {
        self.id
    }

    pub(super) fn replicas(&self) -> &[NodeId] {
        &self.replicas
    }

    #[inline]
    pub fn local(&self) -> Option<&Arc<Shard>> {
        self.local.as_ref()
    }

    /// Returns the local replica if it may execute commands right now, without contacting another node.
    #[inline]
    pub(crate) fn serving(&self) -> Option<&Arc<Shard>> {
        self.local.as_ref().filter(|shard| self.replicas.is_empty() || (shard.leads() && self.heard.lanes.are_fenced()))
    }

    /// Takes a `Lane`, which gives IDs to a write's attempts. `None` on a standalone server.
    #[inline]
    pub(crate) fn lane(&self) -> Option<Lane> {
        (!self.replicas.is_empty()).then(|| self.heard.lanes.take())
    }

    /// Returns whether this node, `own`, should have a complete replica.
    pub(crate) fn is_kept_by(&self, own: NodeId) -> bool {
        self.replicas.contains(&own) && (!self.heard.is_in_transit() || self.serving().is_some())
    }

    /// Returns whether the local replica may serve a read even if it is not the leader.
    pub(crate) fn may_read_here(&self, policy: ReadPolicy) -> bool {
        let can_catch_up = || self.local.as_ref().is_none_or(|shard| !shard.log.is_disk_stalled());
        policy.any_replica()
            && !self.heard.is_in_transit()
            && (policy == ReadPolicy::Stale || (self.heard.lanes.are_fenced() && can_catch_up()))
    }

    pub(crate) fn known_leader(&self) -> Option<NodeId> {
        self.leader_by_raft().unwrap_or_else(|| self.heard.leader())
    }

    /// Returns the leader according to the local replica. The outer `None` means that the replica is missing or stale.
    fn leader_by_raft(&self) -> Option<Option<NodeId>> {
        let shard = self.local.as_ref()?;
        let now = *shard.leadership().borrow();
        // Compare terms, because the replica may have been removed from its group without this node's knowledge.
        let heard_term = self.heard.term.load(Ordering::Relaxed);
        // A replica that accepts no connections learns a new term from its own pre-votes, but never learns the leader.
        let misses_leader = now.leader.is_none() && heard_term > 0 && heard_term == now.term;
        let is_informed = !self.heard.is_in_transit() && now.term >= heard_term && !misses_leader;
        (now.role == Role::Leader || (now.role != Role::Stopped && is_informed)).then_some(now.leader)
    }

    /// Whether the leader is on another node and over its memory limit, so that it rejects commands that may allocate.
    pub(crate) fn is_over_memory_elsewhere(&self) -> bool {
        self.heard.is_over_memory.load(Ordering::Relaxed) && self.local.as_ref().is_none_or(|shard| !shard.is_leader())
    }

    pub(crate) fn heard(&self) -> &Heard {
        &self.heard
    }

    /// Returns the node to send commands to, other than `own` and `avoid`. That is the leader if it is known.
    /// Otherwise, if the local replica is missing or out of date, it is another replica, which may know the leader.
    pub fn leader(&self, own: NodeId, avoid: Option<NodeId>) -> Option<NodeId> {
        let possible = |node: &NodeId| *node != own && Some(*node) != avoid;
        if let Some(leader) = self.leader_by_raft() {
            return leader.filter(possible);
        }
        let first = self.heard.failed_attempts.load(Ordering::Relaxed) % self.replicas.len().max(1);
        let (before, from_first) = self.replicas.split_at(first);
        self.heard.leader().filter(possible).or_else(|| from_first.iter().chain(before).copied().find(possible))
    }
}

/// An immutable routing table. Its methods identify shards by their position in `targets`.
pub struct Router {
    epoch: u64,
    targets: Vec<Target>,
    /// The position of each slot's shard, indexed by slot.
    slots: Box<[u16]>,
    /// Each shard's first slot and number of slots. Shards are ordered by first slot.
    extents: Vec<(Slot, usize)>,
    /// Each shard's slots, computed on first use.
    sets: std::sync::OnceLock<Vec<SlotSet>>,
    /// Whether one shard owns all slots and no second shard is about to get any.
    is_undivided: bool,
}

pub(crate) enum Route<'a> {
    /// On the shard at this position.
    One(usize),
    /// On several shards, each with its own arguments.
    Split(Box<Split<'a>>),
    /// No route: the keys are in different slots, or the command picks its own shards, like SCAN and RANDOMKEY.
    CrossSlot,
    /// No route: there are no shards yet.
    NoShards,
}

pub struct Split<'a> {
    /// Each part's shard position and arguments.
    pub(crate) parts: Parts<'a, usize>,
    /// The shard position of each key.
    pub(crate) routes: SmallVec<[u16; 16]>,
    pub(crate) how: Merge,
}

pub(crate) type Args<'a> = SmallVec<[&'a [u8]; 8]>;

/// The parts of a command, each with the owner of its keys.
pub(crate) type Parts<'a, Owner> = SmallVec<[(Owner, Args<'a>); 4]>;

/// Splits a command by the owners of its keys. Each item of `keys` is a key followed by its arguments. Returns the
/// parts, and the index of each key's part.
pub(crate) fn split_by_key<'a: 'k, 'k, Owner: PartialEq>(
    name: &'a [u8],
    keys: impl Iterator<Item = &'k [&'a [u8]]>,
    owner_of: impl Fn(Slot) -> Owner,
) -> (Parts<'a, Owner>, SmallVec<[u16; 16]>) {
    let mut parts = Parts::new();
    let add = |of_key: &[&'a [u8]]| {
        let owner = owner_of(slot_of(of_key[0]));
        let part = parts.iter().position(|(other, _)| *other == owner).unwrap_or_else(|| {
            parts.push((owner, Args::from_slice(&[name])));
            parts.len() - 1
        });
        parts[part].1.extend_from_slice(of_key);
        part as u16
    };
    let routes = keys.map(add).collect();
    (parts, routes)
}

/// Divides the slots into one contiguous range per shard, as evenly as possible. Returns each slot's shard position.
pub fn equal_ranges(shards: usize) -> Box<[u16]> {
    assert!((1..=usize::from(SLOT_COUNT)).contains(&shards), "there are as many slots as shards, or more");
    (0..usize::from(SLOT_COUNT)).map(|slot| (slot * shards / usize::from(SLOT_COUNT)) as u16).collect()
}

impl Router {
    /// Returns the table of a node that is not in a cluster yet.
    pub fn empty() -> Self {
        Self {
            epoch: 0,
            targets: Vec::new(),
            slots: Box::default(),
            extents: Vec::new(),
            sets: Default::default(),
            is_undivided: false,
        }
    }

    /// `slots` maps each slot to a position in `targets`. Panics if a slot has no shard, a shard has no slot, or the
    /// shards are not ordered by first slot.
    pub fn new(epoch: u64, targets: Vec<Target>, slots: Box<[u16]>) -> Self {
        assert_eq!(slots.len(), usize::from(SLOT_COUNT), "every slot has a shard");
        let mut extents = vec![None; targets.len()];
        for (slot, &position) in (0..).zip(&slots) {
            extents[usize::from(position)].get_or_insert((Slot(slot), 0)).1 += 1;
        }
        let extents: Vec<(Slot, usize)> =
            extents.into_iter().map(|extent| extent.expect("every shard has slots")).collect();
        assert!(extents.is_sorted(), "shards are in the order of their first slots");
        Self { epoch, is_undivided: targets.len() == 1, targets, slots, extents, sets: Default::default() }
    }

    /// Applies the multi-shard rules even though one shard still owns all slots. Used when more shards are about to get
    /// slots, because a write with keys both inside and outside a migration may abort it, or make it send whole values.
    #[must_use]
    pub fn divided(self) -> Self {
        Self { is_undivided: false, ..self }
    }

    /// Returns whether one shard owns all slots and will keep them. Every command is then routed to that shard,
    /// whatever the slots of its keys.
    #[inline]
    pub(crate) fn is_undivided(&self) -> bool {
        self.is_undivided
    }

    /// Returns a number that increases with every new table.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.targets.len()
    }

    pub fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    pub(crate) fn targets(&self) -> &[Target] {
        &self.targets
    }

    #[inline]
    pub fn target(&self, position: usize) -> &Target {
        &self.targets[position]
    }

    /// Looks up a shard by ID. Returns `None` if it has no slots in this table.
    pub fn find(&self, id: ShardId) -> Option<&Target> {
        self.targets.iter().find(|target| target.id == id)
    }

    pub fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.targets.iter().filter_map(Target::local)
    }

    pub(crate) fn extent(&self, position: usize) -> (Slot, usize) {
        self.extents[position]
    }

    #[inline]
    pub(crate) fn position_of(&self, slot: Slot) -> usize {
        usize::from(self.slots[usize::from(slot.0)])
    }

    pub(crate) fn slots_at(&self, position: usize) -> SlotSet {
        let all = self.sets.get_or_init(|| {
            let mut all = vec![SlotSet::new(); self.len()];
            (0..SLOT_COUNT).map(Slot).for_each(|slot| all[self.position_of(slot)].insert(slot));
            all
        });
        all[position].clone()
    }

    #[inline]
    pub fn position_of_key(&self, key: &[u8]) -> usize {
        if self.targets.len() == 1 { 0 } else { self.position_of(slot_of(key)) }
    }

    pub(crate) fn shard_of_key(&self, key: &[u8]) -> Option<&Arc<Shard>> {
        if self.is_empty() { None } else { self.target(self.position_of_key(key)).local() }
    }

    /// Routes a read or a write. The caller must have checked its arity.
    #[inline]
    pub(crate) fn route<'a>(&self, spec: &'static CommandSpec, args: &[&'a [u8]]) -> Route<'a> {
        self.route_noting(spec, args, &mut None)
    }

    /// Like `route`, but also stores the slot in `only` if routing finds that all keys share one.
    #[inline]
    pub(crate) fn route_noting<'a>(
        &self,
        spec: &'static CommandSpec,
        args: &[&'a [u8]],
        only: &mut Option<Slot>,
    ) -> Route<'a> {
        if self.is_undivided {
            return Route::One(0);
        }
        if self.targets.is_empty() {
            return Route::NoShards;
        }
        match slot_of_only_key(spec, args) {
            Some(slot) => Route::One(self.position_of(*only.insert(slot))),
            None => self.route_several(spec, args, only),
        }
    }

    fn route_several<'a>(&self, spec: &'static CommandSpec, args: &[&'a [u8]], only: &mut Option<Slot>) -> Route<'a> {
        // Any shard can report invalid arguments.
        let Ok(keys) = keys_of(spec, args) else { return Route::One(0) };
        let Some(&(first, _)) = keys.first() else { return self.route_without_keys(spec, args) };
        if spec.lacks_a_value(args.len()) {
            return Route::One(0);
        }
        let slot = slot_of(args[first]);
        if keys[1..].iter().all(|&(index, _)| slot_of(args[index]) == slot) {
            return Route::One(self.position_of(*only.insert(slot)));
        }
        match spec.shards {
            Shards::ByKey { width, combine } => self.split(args, width, Merge::of(combine, args)),
            _ => Route::CrossSlot,
        }
    }

    fn route_without_keys<'a>(&self, spec: &'static CommandSpec, args: &[&'a [u8]]) -> Route<'a> {
        if !spec.subcommands.is_empty() {
            // A subcommand without a key, such as OBJECT HELP.
            return Route::One(0);
        }
        let how = match spec.shards {
            Shards::InTurn | Shards::AnyOne => return Route::CrossSlot,
            Shards::All(combine) => Merge::of(combine, args),
            Shards::One | Shards::ByKey { .. } => return Route::One(0),
        };
        let parts = (0..self.len()).map(|position| (position, args.iter().copied().collect())).collect();
        let routes = (0..self.len()).map(|position| position as u16).collect();
        Route::Split(Box::new(Split { parts, routes, how }))
    }

    /// Splits a command whose arguments are keys, each followed by `width - 1` arguments of its own.
    fn split<'a>(&self, args: &[&'a [u8]], width: usize, how: Merge) -> Route<'a> {
        let (parts, mut routes) = split_by_key(args[0], args[1..].chunks(width), |slot| self.position_of(slot));
        routes.iter_mut().for_each(|route| *route = parts[usize::from(*route)].0 as u16);
        let split = Split { parts, routes, how };
        match split.parts.len() {
            1 => Route::One(split.parts[0].0),
            _ => Route::Split(Box::new(split)),
        }
    }
}

pub(crate) const NO_SHARDS: &str = "CLUSTERDOWN Hash slot not served";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Handler, table};

    #[test]
    fn ranges_are_equal_and_in_order() {
        for shards in [1, 2, 3, 4, 7, 1000, 1024] {
            let slots = equal_ranges(shards);
            assert!(slots.is_sorted());
            let count = |shard: usize| slots.iter().filter(|&&other| usize::from(other) == shard).count();
            let (least, most) = (16384 / shards, 16384usize.div_ceil(shards));
            assert!((0..shards).all(|shard| (least..=most).contains(&count(shard))), "{shards} shards");
        }
    }

    #[test]
    fn commands_without_keys_are_known() {
        for spec in table::all() {
            let is_container = !spec.subcommands.is_empty();
            if spec.keys.is_empty() && !is_container && !matches!(spec.handler, Handler::Server(_)) {
                let says = !matches!(spec.shards, Shards::One | Shards::ByKey { .. });
                assert!(says, "{} concerns all shards, and does not say how", spec.name);
            }
        }
    }
}
