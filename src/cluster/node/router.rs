//! Which shard executes which command.
//!
//! A key belongs to a slot, and the slot to a shard. With one shard nothing is computed: it executes every
//! command. With several,
//!
//! - a command whose keys are in one slot goes to the slot's shard;
//! - MGET, MSET, DEL, UNLINK, EXISTS and TOUCH are split by shard, and their replies put together;
//! - commands about the whole keyspace go to all shards;
//! - any other command with keys in different slots has no route here. The caller runs it as a transaction, or refuses it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use smallvec::SmallVec;

use super::lanes::{Lane, Lanes};
use super::merge::Merge;
use crate::clock;
pub use crate::command::error::CROSS_SLOT;
use crate::command::{CommandSpec, Shards, keys_of, slot_of_only_key};
use crate::level::Level;
use crate::raft::Role;
use crate::shard::Shard;
use crate::types::slot::slot_of;
use crate::types::{NodeId, ReadPolicy, SLOT_COUNT, ShardId, Slot, SlotSet};

/// A shard, and where its commands are executed.
#[derive(Clone)]
pub struct Target {
    id: ShardId,
    /// The replica in this process, if there is one.
    local: Option<Arc<Shard>>,
    /// Who has replicas; empty if the only one is in this process.
    replicas: Vec<NodeId>,
    /// Who led when somebody last said so, for a shard without an open replica here.
    heard: Arc<Heard>,
}

/// What is heard of a shard's leader from other nodes.
#[derive(Default)]
pub struct Heard {
    /// Who leads, or 0.
    leader: AtomicU64,
    /// The newest term known here when a node last said that it leads; 0 if none says so.
    term: AtomicU64,
    /// Counts who could not say: another replica is asked next.
    in_vain: AtomicUsize,
    /// The leader uses more memory than it may.
    is_over_memory: AtomicBool,
    /// The replica in this process is coming or going. It may be empty, and may hear of no leader.
    is_in_transit: AtomicBool,
    /// When a request last lost its answer or found no leader, by `clock::steady_us`.
    failed_us: AtomicI64,
    /// For the writes that this node sends there.
    pub(crate) lanes: Arc<Lanes>,
}

impl Heard {
    pub(crate) fn note_failure(&self) {
        self.failed_us.store(clock::steady_us(), Ordering::Relaxed);
    }

    pub(crate) fn failed_us(&self) -> i64 {
        self.failed_us.load(Ordering::Relaxed)
    }

    /// Who leads.
    pub fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.leader.load(Ordering::Relaxed))).filter(|node| node.0 != 0)
    }

    /// The leader says whether it uses more memory than it may.
    pub fn note_memory(&self, is_over: bool) {
        self.is_over_memory.store(is_over, Ordering::Relaxed);
    }

    /// The metadata says whether the replica in this process is coming or going.
    pub fn note_transit(&self, is_in_transit: bool) {
        self.is_in_transit.store(is_in_transit, Ordering::Relaxed);
    }

    /// Whether the replica in this process is coming or going.
    pub fn is_in_transit(&self) -> bool {
        self.is_in_transit.load(Ordering::Relaxed)
    }

    /// The leader tells its term.
    pub fn note_term(&self, term: u64) {
        self.term.store(term, Ordering::Relaxed);
    }

    /// Somebody says who leads.
    pub fn note(&self, leader: NodeId) {
        self.leader.store(leader.0, Ordering::Relaxed);
    }

    /// A node does not answer, or does not know who leads: it does not lead itself.
    pub fn note_in_vain(&self, node: NodeId) {
        let _ = self.leader.compare_exchange(node.0, 0, Ordering::Relaxed, Ordering::Relaxed);
        self.in_vain.fetch_add(1, Ordering::Relaxed);
    }
}

impl Target {
    /// A shard with one replica, in this process.
    pub fn single(shard: Arc<Shard>) -> Self {
        Self { id: shard.id(), local: Some(shard), replicas: Vec::new(), heard: Arc::default() }
    }

    /// A shard with replicas on nodes, one of them perhaps in this process.
    pub fn replicated(id: ShardId, local: Option<Arc<Shard>>, replicas: Vec<NodeId>, heard: Arc<Heard>) -> Self {
        Self { id, local, replicas, heard }
    }

    /// The shard's number.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// The replica in this process.
    #[inline]
    pub fn local(&self) -> Option<&Arc<Shard>> {
        self.local.as_ref()
    }

    /// The replica in this process, if it may execute commands now, without asking anybody.
    #[inline]
    pub fn serving(&self) -> Option<&Arc<Shard>> {
        self.local.as_ref().filter(|shard| self.replicas.is_empty() || (shard.leads() && self.heard.lanes.are_fenced()))
    }

    /// A lane for the attempts of a write, if the shard can keep their outcomes.
    #[inline]
    pub fn lane(&self) -> Option<Lane> {
        (!self.replicas.is_empty() && Level::FAILOVER.is_in_force()).then(|| self.heard.lanes.take())
    }

    /// Whether this node, `own`, should have a complete replica.
    pub fn is_kept_by(&self, own: NodeId) -> bool {
        self.replicas.contains(&own) && (!self.heard.is_in_transit() || self.serving().is_some())
    }

    /// Whether the replica in this process may answer a read although it does not lead.
    pub fn may_read_here(&self, policy: ReadPolicy) -> bool {
        let can_catch_up = || self.local.as_ref().is_none_or(|shard| !shard.log.is_disk_stalled());
        policy.any_replica()
            && !self.heard.is_in_transit()
            && (policy == ReadPolicy::Stale || (self.heard.lanes.are_fenced() && can_catch_up()))
    }

    /// Who leads, as far as is known here.
    pub fn known_leader(&self) -> Option<NodeId> {
        self.leader_by_raft().unwrap_or_else(|| self.heard.leader())
    }

    /// Who leads as the replica in this process has it; `None` without an open replica that would know.
    fn leader_by_raft(&self) -> Option<Option<NodeId>> {
        let shard = self.local.as_ref()?;
        let now = *shard.leadership().borrow();
        // It may have been taken out of its group without this node's knowledge.
        let heard_term = self.heard.term.load(Ordering::Relaxed);
        // A replica that accepts no connections learns a new term from its own pre-votes, but never its leader.
        let misses_leader = now.leader.is_none() && heard_term > 0 && heard_term == now.term;
        let is_informed = !self.heard.is_in_transit() && now.term >= heard_term && !misses_leader;
        (now.role == Role::Leader || (now.role != Role::Stopped && is_informed)).then_some(now.leader)
    }

    /// Whether another node leads, which refuses commands that may need memory.
    pub fn is_over_memory_elsewhere(&self) -> bool {
        self.heard.is_over_memory.load(Ordering::Relaxed) && self.local.as_ref().is_none_or(|shard| !shard.is_leader())
    }

    /// What is heard of the leader.
    pub fn heard(&self) -> &Heard {
        &self.heard
    }

    /// Whom to send commands to, other than this node and `avoid`: the leader if it is known; otherwise, without an open
    /// replica here, somebody who has one and may know.
    pub fn leader(&self, own: NodeId, avoid: Option<NodeId>) -> Option<NodeId> {
        let possible = |node: &NodeId| *node != own && Some(*node) != avoid;
        if let Some(leader) = self.leader_by_raft() {
            return leader.filter(possible);
        }
        let first = self.heard.in_vain.load(Ordering::Relaxed) % self.replicas.len().max(1);
        let (before, from_first) = self.replicas.split_at(first);
        self.heard.leader().filter(possible).or_else(|| from_first.iter().chain(before).copied().find(possible))
    }
}

/// The shards and their slots, as they are known at one time. Shards are named by their position in the list.
pub struct Router {
    epoch: u64,
    targets: Vec<Target>,
    /// By slot, the position of its shard.
    slots: Box<[u16]>,
    /// By shard, its first slot and how many it has; the shards are in the order of their first slots.
    extents: Vec<(Slot, usize)>,
    /// By shard, its slots.
    sets: std::sync::OnceLock<Vec<SlotSet>>,
    /// One shard has all slots and is to keep them.
    is_undivided: bool,
}

/// Where a command is executed.
pub enum Route<'a> {
    /// On one shard.
    One(usize),
    /// On several, each with arguments of its own.
    Split(Box<Split<'a>>),
    /// Nowhere: its keys are in different slots.
    CrossSlot,
    /// Nowhere: there are no shards yet.
    NoShards,
}

/// A command that is divided over shards.
pub struct Split<'a> {
    /// Position of each part's shard, and its arguments.
    pub parts: Parts<'a, usize>,
    /// By key, the position of its shard.
    pub routes: SmallVec<[u16; 16]>,
    /// How the replies are put together.
    pub how: Merge,
}

/// Arguments of a request.
pub type Args<'a> = SmallVec<[&'a [u8]; 8]>;

/// The parts of a command, each with the owner of its keys.
pub type Parts<'a, Owner> = SmallVec<[(Owner, Args<'a>); 4]>;

/// Divides a command among the owners of its keys. Each item is a key with its arguments. Also returns each key's part.
pub fn split_by_key<'a: 'k, 'k, Owner: PartialEq>(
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

/// Divides the slots among shards: to each a range, all as equal as can be.
pub fn equal_ranges(shards: usize) -> Box<[u16]> {
    assert!((1..=usize::from(SLOT_COUNT)).contains(&shards), "there are as many slots as shards, or more");
    (0..usize::from(SLOT_COUNT)).map(|slot| (slot * shards / usize::from(SLOT_COUNT)) as u16).collect()
}

impl Router {
    /// The table of a node that is in no cluster yet.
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

    /// A table of `targets`, of which each has the slots that `slots` gives its position to.
    ///
    /// # Panics
    /// When a slot has no shard, a shard no slot, or the shards are not in the order of their first slots.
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

    /// The same table with the rules of several shards, which there are about to be. A command over several slots would end
    /// every copy of some of them.
    #[must_use]
    pub fn divided(self) -> Self {
        Self { is_undivided: false, ..self }
    }

    /// Whether one shard has all slots and is to keep them. Only then may a command use keys of several slots at once.
    #[inline]
    pub fn is_undivided(&self) -> bool {
        self.is_undivided
    }

    /// Grows with every change of the table.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Number of shards.
    #[inline]
    pub fn len(&self) -> usize {
        self.targets.len()
    }

    /// Whether there are no shards: the node is in no cluster yet.
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    /// All shards.
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// The shard at a position.
    #[inline]
    pub fn target(&self, position: usize) -> &Target {
        &self.targets[position]
    }

    /// The shard with a number, if it has slots in this table.
    pub fn find(&self, id: ShardId) -> Option<&Target> {
        self.targets.iter().find(|target| target.id == id)
    }

    /// The shards of which this process has a replica.
    pub fn shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.targets.iter().filter_map(Target::local)
    }

    /// The first slot of the shard at a position, and how many it has.
    pub fn extent(&self, position: usize) -> (Slot, usize) {
        self.extents[position]
    }

    /// The position of a slot's shard.
    #[inline]
    pub fn position_of(&self, slot: Slot) -> usize {
        usize::from(self.slots[usize::from(slot.0)])
    }

    /// The slots of the shard at a position.
    pub fn slots_at(&self, position: usize) -> SlotSet {
        let all = self.sets.get_or_init(|| {
            let mut all = vec![SlotSet::new(); self.len()];
            (0..SLOT_COUNT).map(Slot).for_each(|slot| all[self.position_of(slot)].insert(slot));
            all
        });
        all[position].clone()
    }

    /// The position of a key's shard.
    #[inline]
    pub fn position_of_key(&self, key: &[u8]) -> usize {
        if self.targets.len() == 1 { 0 } else { self.position_of(slot_of(key)) }
    }

    /// This process's replica of the shard of a key.
    pub fn shard_of_key(&self, key: &[u8]) -> Option<&Arc<Shard>> {
        if self.is_empty() { None } else { self.target(self.position_of_key(key)).local() }
    }

    /// Where a read or a write is executed. Its number of arguments was checked.
    #[inline]
    pub fn route<'a>(&self, spec: &'static CommandSpec, args: &[&'a [u8]]) -> Route<'a> {
        self.route_noting(spec, args, &mut None)
    }

    /// The same. If it is found on the way that all keys are in one slot, that is left in `only`.
    #[inline]
    pub fn route_noting<'a>(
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
        // What is wrong with the arguments any shard can say.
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

    /// Where a command is executed that names no key.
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

    /// Divides a command whose arguments are keys, each with `width - 1` arguments that belong to it.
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

/// The answer to a command on a node that is in no cluster yet.
pub const NO_SHARDS: &str = "CLUSTERDOWN Hash slot not served";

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
