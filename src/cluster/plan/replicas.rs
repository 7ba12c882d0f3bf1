//! Plans replica moves in four passes: required moves, zones, equal counts, then equal sizes.
//!
//! A later pass redirects a planned move instead of adding another, so no replica is planned to move twice.
//!
//! A move is planned only if it fits together with the others. The space that a move frees counts only once the node
//! reports it, because a node keeps its replica until the move is done.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::paths::{Shift, augmenting_path};
use super::space::{Purpose, Space};
use super::view::{NodeView, ShardView, View, purpose_of};
use crate::cluster::metadata::records::{Move, Reason};
use crate::ordered::{ColdSort, IntoTree, VecMap};
use crate::types::NodeId;

/// Sizes are rounded down to this unit, so that a few writes do not change a plan.
const UNIT_BYTES: u64 = 16 << 20;
/// An exchange of replicas must shrink the largest node by at least this many units.
const RELIEF_MIN: u64 = 16;
/// An exchange must also shrink the largest node by at least its size divided by this.
const RELIEF_DIVISOR: u64 = 10;

/// Returns the desired moves that fit, starting with the shards that have the fewest healthy replicas.
pub fn plan_moves(view: &View) -> Vec<Move> {
    let mut layout = Layout::of(view);
    let staying = view.staying();
    // The shards that are closest to losing their quorum get space first.
    let mut order: Vec<usize> = (0..layout.shards.len()).collect();
    order.cold_sort_by_key(|&shard| layout.shards[shard].healthy);
    for shard in order {
        layout.complete(shard, view.replication_factor, staying);
        layout.spread_over_zones(shard);
    }
    layout.redirect_planned();
    layout.even_counts();
    if layout.planned.iter().all(Vec::is_empty) && !layout.shards.iter().any(|shard| shard.is_moving) {
        layout.even_sizes();
    }
    let id = |node: Option<usize>| node.map(|node| layout.ids[node]);
    let mut moves = Vec::new();
    for (&shard, planned) in view.shards.keys().zip(&layout.planned) {
        let numbered =
            |one: &Planned| (one.number, Move { shard, from: id(one.from), to: id(one.to), reason: one.reason });
        moves.extend(planned.iter().map(numbered));
    }
    // Keep the planning order, so that executing the first moves leaves the rest of the plan unchanged.
    moves.cold_sort_by_key(|(number, planned)| (view.shards[&planned.shard].healthy, planned.reason, *number));
    moves.into_iter().map(|(_, planned)| planned).collect()
}

struct Planned {
    number: usize,
    from: Option<usize>,
    to: Option<usize>,
    reason: Reason,
    /// The space that the move needs on `to`.
    needed: Space,
}

/// The replica placement after all moves planned so far. Nodes and shards are positions in the view.
struct Layout<'a> {
    ids: Vec<NodeId>,
    nodes: Vec<&'a NodeView>,
    shards: Vec<&'a ShardView>,
    /// For each node, the first node of its zone, which serves as the zone's ID.
    zones: Vec<usize>,
    replicas: Vec<Vec<usize>>,
    held: Vec<BTreeSet<usize>>,
    /// For each node, the total size of its shards, in `UNIT_BYTES`.
    sizes: Vec<u64>,
    /// For each node, the space that the planned moves need.
    incoming: Vec<Space>,
    /// The nodes that accept replicas, emptiest first, as `(replica count, size, node)`.
    takers: BTreeSet<(usize, u64, usize)>,
    planned: Vec<Vec<Planned>>,
    /// The number of moves planned or redirected so far.
    steps: usize,
}

impl<'a> Layout<'a> {
    fn of(view: &'a View) -> Self {
        let nodes: Vec<&NodeView> = view.nodes.values().collect();
        let mut firsts = VecMap::new();
        let zone = |node: usize| match nodes[node].zone.as_str() {
            "" => node,
            name => *firsts.entry(name).or_insert(node),
        };
        let mut layout = Self {
            ids: view.nodes.keys().copied().collect(),
            shards: view.shards.values().collect(),
            zones: (0..nodes.len()).map(zone).collect(),
            replicas: vec![Vec::new(); view.shards.len()],
            held: vec![BTreeSet::new(); nodes.len()],
            sizes: vec![0; nodes.len()],
            incoming: vec![Space::default(); nodes.len()],
            takers: (0..nodes.len()).filter(|&node| nodes[node].takes_replicas).map(|node| (0, 0, node)).into_set(),
            planned: view.shards.keys().map(|_| Vec::new()).collect(),
            steps: 0,
            nodes,
        };
        for (shard, replicas) in view.positions().into_iter().enumerate() {
            replicas.into_iter().for_each(|node| layout.set(shard, node, true));
        }
        layout
    }

    fn size(&self, shard: usize) -> u64 {
        self.shards[shard].bytes / UNIT_BYTES
    }

    fn rank(&self, node: usize) -> (usize, u64, usize) {
        (self.held[node].len(), self.sizes[node], node)
    }

    fn emptiest_first(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.takers.iter().map(|&(.., node)| node)
    }

    fn set(&mut self, shard: usize, node: usize, is_held: bool) {
        let takes = self.takers.remove(&self.rank(node));
        if is_held {
            self.replicas[shard].push(node);
            self.held[node].insert(shard);
            self.sizes[node] += self.size(shard);
        } else {
            self.replicas[shard].retain(|other| *other != node);
            self.held[node].remove(&shard);
            self.sizes[node] -= self.size(shard);
        }
        if takes {
            self.takers.insert(self.rank(node));
        }
    }

    /// Plans a move, or redirects the planned move that would bring the replica to `from`.
    fn plan(&mut self, shard: usize, from: Option<usize>, to: Option<usize>, reason: Reason) {
        self.steps += 1;
        from.into_iter().for_each(|node| self.set(shard, node, false));
        to.into_iter().for_each(|node| self.set(shard, node, true));
        let needed = self.shards[shard].needs(purpose_of(reason));
        to.into_iter().for_each(|node| self.incoming[node] = self.incoming[node] + needed);
        match self.planned[shard].iter_mut().find(|earlier| from.is_some() && earlier.to == from) {
            Some(earlier) => {
                from.into_iter().for_each(|node| self.incoming[node] = self.incoming[node] - earlier.needed);
                (earlier.to, earlier.needed) = (to, needed);
            }
            None => self.planned[shard].push(Planned { number: self.steps, from, to, reason, needed }),
        }
    }

    /// Returns whether a node has space for a replica in addition to those already planned for it.
    fn fits(&self, shard: usize, node: usize, purpose: Purpose) -> bool {
        let needed = self.incoming[node] + self.shards[shard].needs(purpose);
        let spare = self.nodes[node].room.spare(purpose);
        let has_memory = needed.memory_bytes <= spare.memory_bytes
            || (purpose == Purpose::Required && self.matches_a_peer(shard, node));
        has_memory && needed.disk_bytes <= spare.disk_bytes
    }

    /// Returns whether a required replica fits on a node that can evict keys to make space.
    fn fits_by_evicting(&self, shard: usize, node: usize) -> bool {
        let needed = self.incoming[node] + self.shards[shard].needs(Purpose::Required);
        needed.fits_in(self.nodes[node].room.spare_by_evicting(Purpose::Required))
    }

    /// Whether `node` would keep at least as much free memory as one of the shard's nodes has now, and either is the
    /// successor of one of them or holds no shard that this peer lacks. It then needs no memory margin. Otherwise a
    /// nearly full node could never be replaced by one of its size.
    fn matches_a_peer(&self, shard: usize, node: usize) -> bool {
        let peers = || self.replicas[shard].iter().copied();
        let is_successor = peers().any(|peer| self.nodes[peer].successor == Some(self.ids[node]));
        let taken_bytes = self.incoming[node].memory_bytes + self.shards[shard].data.hash_bytes;
        let Some(left_bytes) = self.nodes[node].room.free.memory_bytes.checked_sub(taken_bytes) else { return false };
        peers().filter(|&peer| is_successor || self.held[node].is_subset(&self.held[peer])).any(|peer| {
            let NodeView { is_full, room, .. } = self.nodes[peer];
            !is_full && room.free.memory_bytes <= left_bytes
        })
    }

    fn is_planned_for(&self, shard: usize, node: usize) -> bool {
        self.planned[shard].iter().any(|planned| planned.to == Some(node))
    }

    /// Returns whether a node has no replica of a shard, neither now nor in the plan.
    fn is_free(&self, shard: usize, node: usize) -> bool {
        !self.replicas[shard].contains(&node) && !self.planned[shard].iter().any(|planned| planned.from == Some(node))
    }

    /// Returns the number of a shard's replicas in a node's zone, not counting `without`.
    fn in_zone(&self, shard: usize, node: usize, without: Option<usize>) -> usize {
        let others = self.replicas[shard].iter().filter(|&&other| Some(other) != without);
        others.filter(|&&other| self.zones[other] == self.zones[node]).count()
    }

    /// Returns whether a shift fits and does not worsen the shard's spread over zones.
    fn allows(&self, &Shift { shard, from, to }: &Shift) -> bool {
        self.is_free(shard, to)
            && self.fits(shard, to, Purpose::Optional)
            && self.in_zone(shard, to, Some(from)) <= self.in_zone(shard, from, Some(from))
    }

    /// Picks the node for a required replica: one with space, or else one that can evict keys for it.
    fn best_target(&self, shard: usize, from: Option<usize>) -> Option<usize> {
        let with_room = self.best_among(shard, from, &|node| self.fits(shard, node, Purpose::Required));
        with_room.or_else(|| self.best_among(shard, from, &|node| self.fits_by_evicting(shard, node)))
    }

    /// Picks the emptiest eligible node in the zones that have the fewest replicas of a shard.
    fn best_among(&self, shard: usize, from: Option<usize>, is_eligible: &dyn Fn(usize) -> bool) -> Option<usize> {
        let free = || self.emptiest_first().filter(|&node| self.is_free(shard, node) && is_eligible(node));
        let crowd = |node: &usize| self.in_zone(shard, *node, from);
        free().find(|node| crowd(node) == 0).or_else(|| free().min_by_key(crowd))
    }

    /// Returns why a replica must leave its node, if it must.
    fn reason_to_leave(&self, shard: usize, node: usize) -> Option<Reason> {
        let is_broken = self.shards[shard].broken.contains(&self.ids[node]);
        self.nodes[node].evacuated.or(is_broken.then_some(Reason::Broken))
    }

    /// Gives a shard the right number of replicas, all on nodes where they can stay.
    fn complete(&mut self, shard: usize, wanted: usize, staying: usize) {
        while self.replicas[shard].len() > wanted {
            let worst = self.replicas[shard].iter().copied().max_by_key(|&node| {
                (self.reason_to_leave(shard, node).is_some(), !self.nodes[node].takes_replicas, self.rank(node))
            });
            self.plan(shard, worst, None, Reason::TooMany);
        }
        let going = self.replicas[shard].iter().filter_map(|&node| Some((self.reason_to_leave(shard, node)?, node)));
        for (reason, node) in going.into_set() {
            let successor = self.nodes[node].successor.and_then(|id| self.ids.binary_search(&id).ok());
            let has_room = |next| self.fits(shard, next, Purpose::Required) || self.fits_by_evicting(shard, next);
            let to = match successor.filter(|&next| self.is_free(shard, next) && self.nodes[next].evacuated.is_none()) {
                Some(next) if self.nodes[next].takes_replicas && has_room(next) => Some(next),
                // The successor cannot take the replica yet. Wait for it, unless the old node is declared lost.
                Some(_) if !self.nodes[node].is_lost => None,
                _ => self.best_target(shard, Some(node)),
            };
            // A replica with nowhere to go stays, unless an operator has forced a removal that leaves too few nodes.
            if to.is_some() || (reason == Reason::Leaving && self.replicas[shard].len() > staying.max(1)) {
                self.plan(shard, Some(node), to, reason);
            }
        }
        while self.replicas[shard].len() < wanted
            && let Some(to) = self.best_target(shard, None)
        {
            self.plan(shard, None, Some(to), Reason::TooFew);
        }
    }

    fn spread_over_zones(&mut self, shard: usize) {
        loop {
            let crowds =
                self.replicas[shard].iter().map(|&node| (self.in_zone(shard, node, Some(node)), self.rank(node)));
            let Some((crowd @ 1.., (.., from))) = crowds.max() else { return };
            let to = self.best_among(shard, Some(from), &|node| self.fits(shard, node, Purpose::Required));
            let to = to.filter(|&to| self.in_zone(shard, to, Some(from)) < crowd);
            if to.is_none() {
                return;
            }
            self.plan(shard, Some(from), to, Reason::Zone);
        }
    }

    /// Evens out the replica counts by redirecting replicas that have to move anyway.
    fn redirect_planned(&mut self) {
        loop {
            let count = |node: usize| self.nodes[node].takes_replicas.then(|| self.held[node].len());
            let counts: Vec<_> = (0..self.nodes.len()).map(count).collect();
            let shifts_from = |from: usize| {
                let shards = self.held[from].iter().filter(|&&shard| self.is_planned_for(shard, from));
                let shifts = shards.flat_map(|&shard| self.emptiest_first().map(move |to| Shift { shard, from, to }));
                shifts.filter(|shift| self.allows(shift)).collect()
            };
            let Some(path) = augmenting_path(&counts, shifts_from) else { return };
            for Shift { shard, from, to } in path {
                self.plan(shard, Some(from), Some(to), Reason::Count);
            }
        }
    }

    fn even_counts(&mut self) {
        let mut is_stuck = vec![false; self.nodes.len()];
        let full: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].is_full).collect();
        loop {
            let fullest_taker = self.emptiest_first().rev().find(|&node| !is_stuck[node]);
            let givers = full.iter().copied().filter(|&node| !is_stuck[node]).chain(fullest_taker);
            let Some(from) = givers.max_by_key(|&node| (self.held[node].len(), self.nodes[node].is_full)) else {
                return;
            };
            let is_emptier = |to: &usize| self.held[*to].len() + 2 <= self.held[from].len();
            let shift = self.emptiest_first().take_while(is_emptier).find_map(|to| self.best_shift(from, to));
            match shift {
                Some(Shift { shard, from, to }) => self.plan(shard, Some(from), Some(to), Reason::Count),
                None => is_stuck[from] = true,
            }
        }
    }

    fn shifts(&self, from: usize, to: usize) -> impl Iterator<Item = Shift> {
        self.held[from].iter().map(move |&shard| Shift { shard, from, to }).filter(|shift| self.allows(shift))
    }

    /// Returns the shifts that move a follower or a shard's only replica. Leaders stay where the balancer put them.
    fn followers(&self, from: usize, to: usize) -> impl Iterator<Item = Shift> {
        self.shifts(from, to)
            .filter(move |shift| !matches!(self.replicas[shift.shard][..], [first, _, ..] if first == from))
    }

    /// Picks the replica to move to a node that has fewer. Prefers one that has to move anyway, then the size that best
    /// evens the two out.
    fn best_shift(&self, from: usize, to: usize) -> Option<Shift> {
        let ideal =
            self.sizes[from].saturating_sub(self.sizes[to]) / (self.held[from].len() - self.held[to].len()) as u64;
        // Prefer little overlap, because nodes that hold the same shards cannot take over each other's replicas.
        let mut shared = vec![0usize; self.nodes.len()];
        self.held[to].iter().flat_map(|&shard| &self.replicas[shard]).for_each(|&node| shared[node] += 1);
        self.shifts(from, to).min_by_key(|&Shift { shard, .. }| {
            let overlap: usize = self.replicas[shard].iter().map(|&node| shared[node]).sum();
            (!self.is_planned_for(shard, from), self.size(shard).abs_diff(ideal), overlap)
        })
    }

    /// Makes the largest node exchange a replica for a smaller one, or give one to a node that has fewer.
    fn even_sizes(&mut self) {
        let mut nodes: Vec<usize> = self.emptiest_first().collect();
        nodes.cold_sort_by_key(|&node| self.sizes[node]);
        let Some(large) = nodes.pop() else { return };
        let relief_min = RELIEF_MIN.max(self.sizes[large] / RELIEF_DIVISOR);
        for small in nodes {
            let gap = self.sizes[large] - self.sizes[small];
            if gap < 2 * relief_min {
                return;
            }
            let nothing = (self.held[small].len() < self.held[large].len()).then_some(None);
            let returns: Vec<Option<Shift>> =
                nothing.into_iter().chain(self.followers(small, large).map(Some)).collect();
            let relief = |(there, back): &(Shift, Option<Shift>)| {
                let moved = self.size(there.shard).saturating_sub(back.map_or(0, |back| self.size(back.shard)));
                moved.min(gap.saturating_sub(moved))
            };
            let pairs = self.followers(large, small).flat_map(|there| returns.iter().map(move |back| (there, *back)));
            let best = pairs.min_by_key(|pair| Reverse(relief(pair))).filter(|pair| relief(pair) >= relief_min);
            if let Some((there, back)) = best {
                for Shift { shard, from, to } in [there].into_iter().chain(back) {
                    self.plan(shard, Some(from), Some(to), Reason::Size);
                }
                return;
            }
        }
    }
}
