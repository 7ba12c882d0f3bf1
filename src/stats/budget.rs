//! The node's memory budget: compares its replicas' data with the limits of the node and of its keyspaces.
//!
//! If there is a limit, shards report their data after each entry. The budget then decides whether keys must be
//! evicted, whether writers must wait for that, and whether eviction cannot help. See `docs/internals/memory.md`.
//!
//! A *scope* is the set of keys that a limit bounds. With N keyspaces, keyspace i has scope i for each i below N.
//! Keyspace N stands for the keys outside all keyspaces, whereas scope N is the whole node.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use smallvec::{SmallVec, smallvec};
use tokio::sync::Notify;

use crate::clock;
use crate::command::{CommandSpec, Flags, FullKeyspaces, adds_to_full_keyspace};
use crate::limits::{EVICTION_HOLD, EVICTION_SLACK_MAX_BYTES, EVICTION_TIMEOUT};
use crate::ordered::VecMap;
use crate::types::eviction::{Amount, MeteredKeyspace, Policy};
use crate::types::prefixes::PrefixIndex;
use crate::types::{Db, NodeId};

/// Memory other than data counts towards `maxmemory` once it has been in use for one to two windows of this length.
const OVERHEAD_WINDOW: Duration = Duration::from_secs(5);
/// Replaces `OVERHEAD_WINDOW` if no policy evicts. It is shorter, because no eviction makes up for memory that is
/// counted late, such as a growing index.
const REFUSAL_WINDOW: Duration = Duration::from_secs(1);
/// Eviction starts 1/`SLACK_DIVISOR` below a limit (at most `EVICTION_SLACK_MAX_BYTES`), so that writers rarely wait.
const SLACK_DIVISOR: u64 = 256;

/// For each keyspace, the count and size of its persistent keys (index 0) and of its volatile keys (index 1).
pub(crate) type Usage = SmallVec<[[Amount; 2]; 4]>;

/// A change in a replica's persistent or volatile keys in a keyspace.
pub(crate) struct Change {
    pub(crate) keyspace: usize,
    pub(crate) is_volatile: bool,
    pub(crate) before: Amount,
    pub(crate) after: Amount,
}

#[derive(Clone, Copy, Default)]
struct Scope {
    /// The maximum size of the data in bytes; 0 for no limit. The node's is also 0 if no policy evicts.
    limit: u64,
    /// While the data shrinks to a lowered limit, writers wait only if the data is larger than this many bytes.
    grace: u64,
    /// The limit was lowered below the size of the data, and the data has not shrunk to it yet.
    is_shrinking: bool,
    /// The keys that no policy may evict exceed the limit by themselves.
    is_exhausted: bool,
    bytes: u64,
    evictable_bytes: u64,
    /// The data exceeded the limit at the last evaluation.
    is_over: bool,
    /// Writers wait for eviction in this scope.
    holds_writers: bool,
}

impl Scope {
    fn demands_eviction(&self) -> bool {
        self.limit > 0 && self.bytes > self.limit - slack_bytes(self.limit) && self.evictable_bytes > 0
    }
}

struct State {
    usage: Usage,
    /// Indexed by keyspace.
    policies: Vec<Policy>,
    scopes: Vec<Scope>,
    /// The number of scopes that are over their limits, that block writers, and that are exhausted.
    scope_counts: [usize; 3],
    /// The `maxmemory` setting; 0 for no limit.
    max_bytes: u64,
    /// The minimum non-data memory in the previous and the current window, and the start of the current one.
    overhead: ([u64; 2], Instant),
    /// The transient non-data memory in the last sample, such as the copies of a large write.
    transient_bytes: u64,
    /// Followers that are far above their limits, each with the time until which writers wait for it.
    held_until: VecMap<NodeId, Instant>,
    over_since: Option<Instant>,
    over_total: Duration,
}

/// A request to evict keys in a scope.
pub(crate) struct Demand {
    pub(crate) scope: usize,
    /// Eviction stops at this size.
    pub(crate) target_bytes: u64,
    /// Writers wait above this size; `None` if eviction cannot make room for them.
    pub(crate) ceiling_bytes: Option<u64>,
    pub(crate) usage: Usage,
    /// Indexed by keyspace. `NoEviction` for those outside the scope.
    pub(crate) policies: Vec<Policy>,
}

pub(crate) struct Budget {
    keyspaces: Vec<MeteredKeyspace>,
    index: PrefixIndex,
    state: Mutex<State>,
    is_active: AtomicBool,
    holds_writers: AtomicBool,
    has_full_keyspace: AtomicBool,
    /// Commands that may allocate memory are rejected.
    is_full: AtomicBool,
    /// How far the process was below `maxmemory` at the last sample.
    free_bytes: AtomicU64,
    /// The memory of the process at the last sample.
    used_bytes: AtomicU64,
    room: Notify,
    /// Signalled when there may be a [`Demand`].
    pub(crate) demanded: Notify,
    /// Keys that this node's replicas have evicted.
    pub(crate) evicted_keys: AtomicU64,
}

pub(crate) fn bytes_in(usage: &Usage, scope: usize) -> u64 {
    usage[keyspaces_in(usage, scope)].iter().flatten().map(|amount| amount.bytes).sum()
}

fn keyspaces_in(usage: &Usage, scope: usize) -> std::ops::RangeInclusive<usize> {
    if scope + 1 == usage.len() { 0..=scope } else { scope..=scope }
}

pub(crate) fn evictable(amounts: [Amount; 2], policy: Policy) -> Amount {
    [false, true].into_iter().filter(|&it| policy.evicts(it)).map(|it| amounts[usize::from(it)]).sum()
}

pub(crate) fn slack_bytes(limit: u64) -> u64 {
    (limit / SLACK_DIVISOR).min(EVICTION_SLACK_MAX_BYTES)
}

impl State {
    /// Must be called whenever the policies may have changed.
    fn count_evictable_bytes(&mut self) {
        for scope in 0..self.scopes.len() {
            let of = |keyspace: usize| evictable(self.usage[keyspace], self.policies[keyspace]).bytes;
            self.scopes[scope].evictable_bytes = keyspaces_in(&self.usage, scope).map(of).sum();
        }
    }

    fn apply(&mut self, &Change { keyspace, is_volatile, before, after }: &Change) {
        let total = &mut self.usage[keyspace][usize::from(is_volatile)];
        *total = *total + after - before;
        let node = self.scopes.len() - 1;
        for number in std::iter::once(node).chain((keyspace != node).then_some(keyspace)) {
            let scope = &mut self.scopes[number];
            scope.bytes = scope.bytes + after.bytes - before.bytes;
            if self.policies[keyspace].evicts(is_volatile) {
                scope.evictable_bytes = scope.evictable_bytes + after.bytes - before.bytes;
            }
        }
    }

    fn evaluate_scope(&mut self, number: usize) {
        let troubles = |scope: &Scope| [scope.is_over, scope.holds_writers, scope.is_exhausted].map(usize::from);
        let scope = &mut self.scopes[number];
        let before = troubles(scope);
        scope.is_over = scope.limit > 0 && scope.bytes > scope.limit;
        if !scope.is_over {
            (scope.grace, scope.is_shrinking) = (0, false);
        }
        scope.is_exhausted = scope.is_over && scope.bytes - scope.evictable_bytes > scope.limit;
        scope.holds_writers = scope.is_over && !scope.is_exhausted && scope.bytes > scope.grace;
        for ((count, before), after) in self.scope_counts.iter_mut().zip(before).zip(troubles(scope)) {
            *count = *count + after - before;
        }
    }
}

impl Budget {
    /// Creates a budget without a node limit. The keyspaces must be sorted by prefix length, longest first.
    pub(crate) fn new(keyspaces: Vec<MeteredKeyspace>) -> Self {
        let limits = keyspaces.iter().map(|keyspace| keyspace.limit.max_bytes).chain([0]);
        let state = State {
            usage: smallvec![Default::default(); keyspaces.len() + 1],
            policies: vec![Policy::NoEviction; keyspaces.len() + 1],
            scopes: limits.map(|limit| Scope { limit, ..Scope::default() }).collect(),
            scope_counts: [0; 3],
            max_bytes: 0,
            overhead: ([u64::MAX; 2], clock::instant()),
            transient_bytes: 0,
            held_until: VecMap::new(),
            over_since: None,
            over_total: Duration::ZERO,
        };
        Self {
            index: PrefixIndex::new(keyspaces.iter().map(|keyspace| (keyspace.db, keyspace.prefix.as_slice()))),
            keyspaces,
            state: Mutex::new(state),
            is_active: AtomicBool::new(false),
            holds_writers: AtomicBool::new(false),
            has_full_keyspace: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            free_bytes: AtomicU64::new(u64::MAX),
            used_bytes: AtomicU64::new(0),
            room: Notify::new(),
            demanded: Notify::new(),
            evicted_keys: AtomicU64::new(0),
        }
    }

    pub(crate) fn keyspaces(&self) -> &[MeteredKeyspace] {
        &self.keyspaces
    }

    pub(crate) fn keyspace_of(&self, db: Db, key: &[u8]) -> usize {
        self.index.longest(db, key).unwrap_or(self.keyspaces.len())
    }

    pub(crate) fn policies(&self) -> Vec<Policy> {
        self.state.lock().policies.clone()
    }

    pub(crate) fn usage(&self) -> Usage {
        self.state.lock().usage.clone()
    }

    /// Returns whether the node or a keyspace has a limit. Shards must then report their data size after each entry.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Returns whether this node rejects commands that may allocate memory.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Returns whether commands that may allocate memory have to wait for [`Self::room`].
    #[inline]
    pub(crate) fn holds_writers(&self) -> bool {
        self.holds_writers.load(Relaxed)
    }

    /// Returns whether any keyspace rejects commands that may allocate memory.
    #[inline]
    pub(crate) fn has_full_keyspace(&self) -> bool {
        self.has_full_keyspace.load(Relaxed)
    }

    /// Returns whether a command may allocate memory in a full keyspace.
    #[inline]
    pub(crate) fn refuses(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        spec.flags.has(Flags::WRITE) && self.has_full_keyspace() && self.writes_to_full_keyspace(spec, db, args)
    }

    #[cold]
    fn writes_to_full_keyspace(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        adds_to_full_keyspace((spec, db, args), |db, key| {
            let keyspace = self.keyspace_of(db, key);
            (keyspace < self.keyspaces.len() && self.state.lock().scopes[keyspace].is_exhausted).then_some(keyspace)
        })
    }

    /// Returns the keyspaces that currently reject writes. For scripts, whose commands are not known in advance.
    pub(crate) fn full_keyspaces(&self) -> FullKeyspaces {
        if !self.has_full_keyspace() {
            return FullKeyspaces::default();
        }
        let state = self.state.lock();
        let all = self.keyspaces.iter().zip(&state.scopes);
        FullKeyspaces::of(all.map(|(keyspace, scope)| (keyspace.db, &keyspace.prefix[..], scope.is_exhausted)))
    }

    /// Returns how far the process is below `maxmemory`; [`u64::MAX`] without a limit.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed)
    }

    /// Records a sample of the process's memory. `settings` returns `maxmemory` and `maxmemory-policy`; with no policy,
    /// no keyspace evicts. It is called under the lock, so that a stale value never replaces a newer one.
    pub(crate) fn note_memory(&self, used_bytes: u64, settings: impl FnOnce() -> (u64, Option<Policy>)) {
        let state = &mut *self.state.lock();
        let (max_bytes, policy) = settings();
        state.max_bytes = max_bytes;
        self.used_bytes.store(used_bytes, Relaxed);
        self.free_bytes.store(if max_bytes == 0 { u64::MAX } else { max_bytes.saturating_sub(used_bytes) }, Relaxed);
        let own = self.keyspaces.iter().map(|keyspace| keyspace.limit.policy).chain([None]);
        state.policies = own.map(|own| policy.map_or(Policy::NoEviction, |policy| own.unwrap_or(policy))).collect();
        state.count_evictable_bytes();
        let node = self.keyspaces.len();
        let data_bytes = state.scopes[node].bytes;
        let evicts = state.policies.iter().any(|policy| policy.order().is_some());
        let ([before, least], since) = &mut state.overhead;
        if since.elapsed() >= if evicts { OVERHEAD_WINDOW } else { REFUSAL_WINDOW } {
            (*before, *least, *since) = (*least, u64::MAX, clock::instant());
        }
        let overhead_bytes = used_bytes.saturating_sub(data_bytes);
        *least = overhead_bytes.min(*least);
        state.transient_bytes = (overhead_bytes - (*before).min(*least)).min(max_bytes / 2);
        let limit = if evicts { max_bytes - (max_bytes / 2).min(*before).min(*least) } else { 0 };
        let scope = &mut state.scopes[node];
        scope.is_shrinking |= scope.limit == 0 || limit + slack_bytes(limit) < scope.limit;
        scope.limit = limit;
        if limit == 0 {
            self.is_full.store(max_bytes > 0 && used_bytes - state.transient_bytes > max_bytes, Relaxed);
        }
        state.held_until.retain(|_, until| *until > clock::instant());
        self.is_active.store(max_bytes > 0 || state.scopes.iter().any(|scope| scope.limit > 0), Relaxed);
        self.judge(state, 0..node);
    }

    pub(crate) fn note_changes(&self, changes: &[Change]) {
        let state = &mut *self.state.lock();
        changes.iter().for_each(|change| state.apply(change));
        self.judge(state, changes.iter().map(|change| change.keyspace));
    }

    /// Records that a replica has loaded a snapshot and reported its data. While loading, that data counted as
    /// overhead. To avoid counting it twice, overhead is ignored until the next sample.
    pub(crate) fn note_loaded(&self) {
        let state = &mut *self.state.lock();
        let node = &mut state.scopes[self.keyspaces.len()];
        if node.limit > 0 {
            node.limit = state.max_bytes;
            self.judge(state, []);
        }
    }

    /// Records that eviction has freed bytes in a scope. While the data shrinks to a lowered limit, writers may use
    /// half of the freed bytes.
    pub(crate) fn note_freed(&self, number: usize, freed_bytes: u64) {
        let state = &mut *self.state.lock();
        let scope = &mut state.scopes[number];
        let grace = scope.bytes + freed_bytes / 2;
        if scope.is_shrinking {
            scope.grace = if scope.grace == 0 {
                grace
            } else {
                scope.grace.saturating_sub(freed_bytes / 2).clamp(1, grace.max(1))
            };
            self.judge(state, [number]);
        }
    }

    /// If `holds`, delays writers for `EVICTION_HOLD` because a follower is far above its limit. Else ends that delay.
    pub(crate) fn hold_for_follower(&self, follower: NodeId, holds: bool) {
        let state = &mut *self.state.lock();
        if holds {
            state.held_until.insert(follower, clock::instant() + EVICTION_HOLD);
        } else {
            state.held_until.remove(&follower);
        }
        self.judge(state, []);
    }

    /// Re-evaluates the node's scope and the changed keyspaces.
    fn judge(&self, state: &mut State, changed: impl IntoIterator<Item = usize>) {
        let node = self.keyspaces.len();
        for number in changed.into_iter().filter(|&number| number != node).chain([node]) {
            state.evaluate_scope(number);
            if state.scopes[number].demands_eviction() {
                self.demanded.notify_one();
            }
        }
        let ([over, holding, exhausted], node) = (state.scope_counts, &state.scopes[node]);
        let (holds, is_over) = (holding > 0 || !state.held_until.is_empty(), over > 0);
        if node.limit > 0 {
            self.is_full.store(node.is_exhausted, Relaxed);
        }
        self.has_full_keyspace.store(exhausted > usize::from(node.is_exhausted), Relaxed);
        if self.holds_writers.swap(holds, Relaxed) && !holds {
            self.room.notify_waiters();
        }
        if is_over || self.is_full() {
            state.over_since.get_or_insert_with(clock::instant);
        } else if let Some(since) = state.over_since.take() {
            state.over_total += since.elapsed();
        }
    }

    /// Returns the eviction that a scope currently needs.
    pub(crate) fn demand(&self, scope: usize) -> Option<Demand> {
        let state = self.state.lock();
        let Scope { limit, grace, is_exhausted, .. } = state.scopes[scope];
        let inside = keyspaces_in(&state.usage, scope);
        let policy = |(keyspace, &policy)| if inside.contains(&keyspace) { policy } else { Policy::NoEviction };
        state.scopes[scope].demands_eviction().then(|| Demand {
            scope,
            target_bytes: limit - 2 * slack_bytes(limit),
            ceiling_bytes: (!is_exhausted).then_some(limit.max(grace)),
            usage: state.usage.clone(),
            policies: state.policies.iter().enumerate().map(policy).collect(),
        })
    }

    /// Waits until eviction has made room. Returns false if no key was evicted for [`EVICTION_TIMEOUT`].
    pub(crate) async fn room(&self) -> bool {
        let mut room = std::pin::pin!(self.room.notified());
        while self.holds_writers() {
            let evicted = self.evicted_keys.load(Relaxed);
            if tokio::time::timeout(EVICTION_TIMEOUT, &mut room).await.is_ok() {
                // Do not check again: faster writers may have used up the room, and could starve this one.
                break;
            }
            if evicted == self.evicted_keys.load(Relaxed) {
                return false;
            }
        }
        true
    }

    /// Returns the part of `used_bytes` that does not count towards `max_bytes`.
    pub(crate) fn uncounted_bytes(&self, used_bytes: u64, max_bytes: u64) -> u64 {
        let (state, node) = (self.state.lock(), self.keyspaces.len());
        match state.scopes[node].limit {
            0 => state.transient_bytes,
            limit => used_bytes.saturating_sub(state.scopes[node].bytes + max_bytes.saturating_sub(limit)),
        }
    }

    /// Returns the total time spent above a limit, and the length of the current such period.
    pub(crate) fn time_exceeded(&self) -> (Duration, Duration) {
        let state = self.state.lock();
        let current = state.over_since.map_or(Duration::ZERO, |since| since.elapsed());
        (state.over_total + current, current)
    }

    pub(crate) fn reset(&self) {
        self.evicted_keys.store(0, Relaxed);
        let mut state = self.state.lock();
        (state.over_total, state.over_since) = (Duration::ZERO, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::eviction::{KeyspaceLimit, Order};
    use crate::types::rng::Rng;

    const POLICY: Option<Policy> = Some(Policy::Volatile(Order::Lru));

    fn hold(budget: &Budget, persistent: u64, volatile: u64) -> (bool, bool) {
        hold_in(budget, 0, [persistent, volatile]);
        (budget.holds_writers(), budget.is_full())
    }

    fn hold_in(budget: &Budget, keyspace: usize, bytes: [u64; 2]) {
        budget.note_changes(&[false, true].map(|is_volatile| {
            let before = budget.usage()[keyspace][usize::from(is_volatile)];
            Change { keyspace, is_volatile, before, after: Amount { keys: 1, bytes: bytes[usize::from(is_volatile)] } }
        }));
    }

    #[test]
    fn judging_the_changed_keyspaces_gives_the_verdict_on_all() {
        let limit = KeyspaceLimit { max_bytes: 100, policy: None };
        let keyspace = |prefix: u8| MeteredKeyspace { name: String::new(), db: Db(0), prefix: vec![prefix], limit };
        let (budget, mut rng) = (Budget::new((0..3).map(keyspace).collect()), Rng::new(1));
        budget.note_memory(0, || (350, POLICY));
        for _ in 0..2000 {
            hold_in(&budget, rng.below(4) as usize, [rng.below(110), rng.below(40)]);
            let usage = budget.usage();
            let scopes = [100, 100, 100, 350].into_iter().enumerate().map(|(scope, limit)| {
                let persistent: u64 = usage[keyspaces_in(&usage, scope)].iter().map(|it| it[0].bytes).sum();
                (persistent > limit, persistent <= limit && bytes_in(&usage, scope) > limit)
            });
            let (exhausted, holding): (Vec<bool>, Vec<bool>) = scopes.unzip();
            assert_eq!(budget.holds_writers(), holding.contains(&true));
            assert_eq!((budget.has_full_keyspace(), budget.is_full()), (exhausted[..3].contains(&true), exhausted[3]));
        }
    }

    #[test]
    fn writers_wait_as_long_as_eviction_can_help() {
        let budget = Budget::new(Vec::new());
        budget.note_memory(100, || (1000, POLICY));
        assert_eq!(hold(&budget, 800, 100), (false, false));
        assert_eq!(hold(&budget, 800, 101), (true, false));
        assert_eq!(hold(&budget, 901, 100), (false, true));
        assert_eq!(budget.demand(0).unwrap().ceiling_bytes, None, "nor do the writers of other nodes wait");
    }

    #[test]
    fn a_follower_ends_only_its_own_hold() {
        let budget = Budget::new(Vec::new());
        for (follower, holds, is_held) in [(2, true, true), (3, false, true), (2, false, false)] {
            budget.hold_for_follower(NodeId(follower), holds);
            assert_eq!(budget.holds_writers(), is_held);
        }
    }

    #[test]
    fn a_snapshot_that_took_long_to_load_counts_once() {
        let budget = Budget::new(Vec::new());
        budget.note_memory(800, || (1000, POLICY));
        hold(&budget, 0, 700);
        budget.note_loaded();
        assert!(budget.demand(0).is_none() && !budget.holds_writers());
        budget.note_memory(800, || (1000, POLICY));
        assert_eq!([900, 901].map(|bytes| hold(&budget, 0, bytes).0), [false, true]);
    }

    #[test]
    fn a_peak_of_other_memory_evicts_nothing_and_no_overhead_more_than_half() {
        for (first_bytes, data_bytes) in [(100, 850), (1 << 30, 490)] {
            let budget = Budget::new(Vec::new());
            budget.note_memory(first_bytes, || (1000, POLICY));
            hold(&budget, 0, data_bytes);
            budget.note_memory(1 << 30, || (1000, POLICY));
            assert!(budget.demand(0).is_none() && !budget.is_full());
        }
    }

    #[test]
    fn without_eviction_only_data_and_lasting_memory_refuse_writes() {
        let budget = Budget::new(Vec::new());
        let is_full = |data_bytes, used_bytes| {
            hold(&budget, data_bytes, 0);
            budget.note_memory(used_bytes, || (1000, Some(Policy::NoEviction)));
            budget.is_full()
        };
        assert!(!is_full(0, 100) && !is_full(600, 1400) && !is_full(900, 1500));
        assert!(is_full(901, 1001), "data count at once");
        assert!(is_full(600, 1501), "at most half of the limit is left out");
    }

    #[test]
    fn writers_go_on_while_the_data_shrink_to_a_lower_limit() {
        let budget = Budget::new(Vec::new());
        hold(&budget, 0, 9000);
        budget.note_memory(9000, || (1000, POLICY));
        assert_eq!(hold(&budget, 0, 8000), (true, false));
        budget.note_freed(0, 1000);
        assert_eq!(hold(&budget, 0, 8500), (false, false));
        assert_eq!(hold(&budget, 0, 8501), (true, false));
    }
}
