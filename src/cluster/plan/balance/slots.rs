//! Plans slot migrations: busy slots away from an overloaded node, and quiet slots out of an oversized shard.
//!
//! Slots move in *pieces*, each of which becomes a virtual node of its target. A piece is a single busy slot, or a
//! block of adjacent slots. Blocks keep the ring short, and their loads are less noisy than those of single slots.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use super::layout::{Layout, RELIEF_MIN, SLACK_BYTES};
use super::model::{AIM, Action, Decision, HOT, SlotLoad, Why};
use crate::ordered::{ColdSort, VecMap};

/// The approximate number of blocks in a shard with the mean number of slots.
const BLOCKS_PER_SHARD: usize = 32;
/// A slot is a piece of its own if its load exceeds both this multiple of the mean slot load, and the fraction
/// `BUSY_PART_OF_NODE` of the most load that a node may be given.
const BUSY_AMONG_SLOTS: f64 = 3.0;
const BUSY_PART_OF_NODE: f64 = 0.001;
/// Added to each piece's size, to account for the fixed cost of a migration. Smaller pieces do not move for size.
const PIECE_OVERHEAD_BYTES: u64 = 1 << 20;
/// A piece whose load per byte is below this fraction of the cluster's is not worth migrating.
const DENSITY_MIN: f64 = 0.1;
/// The most shards that are tried as the target of a piece that moves for load.
const TARGETS: usize = 32;
/// A target may grow to this multiple of the mean shard size, or to `SLACK_BYTES` above the mean if that is more.
/// An oversized shard gives pieces away until it is within the same limit.
const GROWTH_MAX: f64 = 1.25;
/// A shard is oversized if it exceeds this multiple of the mean size, and the mean by twice `SLACK_BYTES`.
const OVERSIZE: f64 = 1.5;

#[derive(Clone)]
struct Piece {
    source: usize,
    slots: Range<usize>,
    load: SlotLoad,
    bytes: u64,
}

impl Piece {
    fn cost_bytes(&self) -> u64 {
        self.bytes + PIECE_OVERHEAD_BYTES
    }
}

impl Layout<'_> {
    /// Divides the movable slots of a shard into pieces.
    fn pieces(&self, source: usize, is_free: &dyn Fn(usize) -> bool) -> Vec<Piece> {
        let shard = &self.shards[source];
        let block = (self.loads.len() / (self.shards.len() * BLOCKS_PER_SHARD)).next_power_of_two();
        let slot_mean = self.mean * self.nodes.len() as f64 / self.loads.len() as f64;
        let busy_load = (BUSY_AMONG_SLOTS * slot_mean).max(BUSY_PART_OF_NODE * self.ceiling());
        let is_busy = |slot: usize| self.loads[slot].leader > busy_load;
        // Every shard keeps one slot: its hot slot, or else its first.
        let hot = shard.busiest_slot.filter(|&slot| self.loads[slot].leader >= HOT * self.mean);
        let kept = hot.or(shard.slots.first().copied());
        let may_go = |slot: &usize| !shard.is_moving && Some(*slot) != kept && is_free(*slot);
        let mut pieces: Vec<Piece> = Vec::new();
        for slot in shard.slots.iter().copied().filter(may_go) {
            let (load, bytes) = (self.loads[slot], self.sizes[slot].bytes);
            match pieces.last_mut() {
                Some(last)
                    if last.slots.end == slot
                        && !slot.is_multiple_of(block)
                        && !is_busy(slot)
                        && !is_busy(slot - 1) =>
                {
                    (last.slots.end, last.load, last.bytes) = (slot + 1, last.load + load, last.bytes + bytes);
                }
                _ => pieces.push(Piece { source, slots: slot..slot + 1, load, bytes }),
            }
        }
        pieces
    }

    /// Returns the pieces worth taking from a node, by descending load per byte.
    fn densest_first(&self, node: usize, is_free: &dyn Fn(usize) -> bool) -> Vec<Piece> {
        let load = |piece: &Piece| self.shards[piece.source].share(piece.load, node);
        let bytes_per_node = self.mean_bytes as f64 * self.shards.len() as f64 / self.nodes.len() as f64;
        let is_worth =
            |piece: &Piece| load(piece) * bytes_per_node.max(1.0) > DENSITY_MIN * self.mean * piece.bytes as f64;
        let all = self.nodes[node].held.iter().flat_map(|&shard| self.pieces(shard, is_free));
        let mut pieces: Vec<Piece> = all.filter(is_worth).collect();
        let density = |piece: &Piece| load(piece) / piece.cost_bytes() as f64;
        pieces.cold_sort_by(|one, other| density(other).total_cmp(&density(one)));
        pieces
    }

    /// The bytes that migrations would copy to take `load` off a node, or `None` if its movable slots have less load.
    pub(super) fn bytes_to_shed(&self, node: usize, load: f64, is_free: &dyn Fn(usize) -> bool) -> Option<u64> {
        let (mut left, mut bytes) = (load, 0);
        self.densest_first(node, is_free).into_iter().find_map(|piece| {
            let source = &self.shards[piece.source];
            left -= source.share(piece.load, node);
            bytes += piece.cost_bytes() * source.replicas.len() as u64;
            (left <= 0.0).then_some(bytes)
        })
    }

    /// Returns the change in a node's load if a piece moves to `target`.
    fn change(&self, piece: &Piece, target: usize, node: usize) -> f64 {
        let share = |shard: usize| {
            let shard = &self.shards[shard];
            if shard.replicas.contains(&node) { shard.share(piece.load, node) } else { 0.0 }
        };
        share(target) - share(piece.source)
    }

    fn size_limit(&self, multiple: f64, slack_bytes: u64) -> u64 {
        ((self.mean_bytes as f64 * multiple) as u64).max(self.mean_bytes + slack_bytes)
    }

    /// Returns whether a shard can accept a piece. A shard without slots cannot, because it is being added or retired.
    fn has_room(&self, target: usize, piece: &Piece) -> bool {
        let shard = &self.shards[target];
        let takes =
            |&node: &usize| self.nodes[node].view.takes_replicas && self.nodes[node].budget_bytes >= piece.bytes;
        target != piece.source
            && !shard.is_moving
            && !shard.slots.is_empty()
            && shard.bytes + piece.bytes <= self.size_limit(GROWTH_MAX, SLACK_BYTES)
            && shard.replicas.iter().all(takes)
    }

    /// Returns whether moving a piece to `target` raises none of that shard's nodes above `ceiling`.
    fn stays_below(&self, target: usize, piece: &Piece, ceiling: f64) -> bool {
        self.shards[target].replicas.iter().all(|&node| {
            let change = self.change(piece, target, node);
            change <= 0.0 || self.nodes[node].load + change <= ceiling
        })
    }

    /// Moves a piece to a shard, or reverts that if `is_undone` is set.
    fn transfer(&mut self, piece: &Piece, target: usize, is_undone: bool) {
        let (from, to) = if is_undone { (target, piece.source) } else { (piece.source, target) };
        for (shard, load) in [(to, piece.load), (from, piece.load * -1.0)] {
            self.shards[shard].load = self.shards[shard].load + load;
            for node in self.shards[shard].replicas.clone() {
                self.add_load(node, self.shards[shard].share(load, node));
            }
        }
        self.shards[from].bytes -= piece.bytes;
        self.shards[to].bytes += piece.bytes;
        for &node in &self.shards[target].replicas {
            let budget = &mut self.nodes[node].budget_bytes;
            *budget = if is_undone { *budget + piece.bytes } else { *budget - piece.bytes };
        }
    }

    /// Moves pieces from the nodes above `AIM` to shards led by the least loaded nodes.
    pub(super) fn migrate_for_load(&mut self, is_free: &dyn Fn(usize) -> bool) {
        let mut gone = BTreeSet::new();
        self.relieve_all(|layout, busy| {
            let before = layout.nodes[busy].load;
            let mut pieces = layout.densest_first(busy, &|slot| is_free(slot) && !gone.contains(&slot));
            let mut placed = Vec::new();
            // Second pass: a piece that fits nowhere below `AIM` may still be better off on another node.
            for may_exceed_aim in [false, true] {
                pieces.retain(|piece| {
                    let Some(target) = layout.target_for_load(piece, busy, may_exceed_aim) else { return true };
                    layout.transfer(piece, target, false);
                    placed.push((piece.clone(), target));
                    false
                });
            }
            if layout.nodes[busy].load > (1.0 - RELIEF_MIN) * before {
                placed.iter().rev().for_each(|(piece, target)| layout.transfer(piece, *target, true));
            } else {
                gone.extend(placed.iter().flat_map(|(piece, _)| piece.slots.clone()));
                layout.decide(placed, Why::Load(layout.nodes[busy].id));
            }
            false
        });
    }

    fn target_for_load(&self, piece: &Piece, busy: usize, may_exceed_aim: bool) -> Option<usize> {
        if !self.is_above_aim(busy) {
            return None;
        }
        let load = self.nodes[busy].load;
        let ceiling = if may_exceed_aim {
            load - self.shards[piece.source].share(piece.load, busy)
        } else {
            (AIM * self.mean).min(load)
        };
        let leaders = self.coolest_first().take_while(|&node| self.nodes[node].load < ceiling);
        let targets = leaders.flat_map(|node| self.led_by(node)).filter(|&target| self.has_room(target, piece));
        targets
            .take(TARGETS)
            .find(|&target| self.change(piece, target, busy) < 0.0 && self.stays_below(target, piece, ceiling))
    }

    pub(super) fn has_oversized_shard(&self) -> bool {
        self.shards.iter().any(|shard| shard.bytes > self.size_limit(OVERSIZE, 2 * SLACK_BYTES))
    }

    /// Moves the quietest pieces of oversized shards to the smallest shards.
    pub(super) fn migrate_for_size(&mut self, is_free: &dyn Fn(usize) -> bool) {
        let (oversize, aim) = (self.size_limit(OVERSIZE, 2 * SLACK_BYTES), self.size_limit(GROWTH_MAX, SLACK_BYTES));
        for source in 0..self.shards.len() {
            if self.shards[source].bytes <= oversize {
                continue;
            }
            let mut pieces = self.pieces(source, is_free);
            pieces.retain(|piece| piece.bytes >= PIECE_OVERHEAD_BYTES);
            let density = |piece: &Piece| piece.load.leader / piece.bytes as f64;
            pieces.cold_sort_by(|one, other| density(one).total_cmp(&density(other)).then(other.bytes.cmp(&one.bytes)));
            let mut placed = Vec::new();
            for piece in pieces {
                let fits =
                    |&target: &usize| self.has_room(target, &piece) && self.stays_below(target, &piece, self.ceiling());
                let smallest = (0..self.shards.len()).filter(fits).min_by_key(|&target| self.shards[target].bytes);
                if let Some(target) = smallest.filter(|_| self.shards[source].bytes > aim) {
                    self.transfer(&piece, target, false);
                    placed.push((piece, target));
                }
            }
            self.decide(placed, Why::Size);
        }
    }

    /// Records one decision for each pair of source and target.
    fn decide(&mut self, mut placed: Vec<(Piece, usize)>, why: Why) {
        placed.cold_sort_by_key(|(piece, _)| piece.slots.start);
        let mut pairs = VecMap::<(usize, usize), (Vec<RangeInclusive<u16>>, u64)>::new();
        for (piece, target) in placed {
            let (ranges, bytes) = pairs.entry((piece.source, target)).or_default();
            let (first, last) = (piece.slots.start as u16, piece.slots.end as u16 - 1);
            let before = ranges.pop_if(|range| range.end() + 1 == first);
            ranges.push(before.map_or(first, |range| *range.start())..=last);
            *bytes += piece.bytes * self.shards[target].replicas.len() as u64;
        }
        self.decisions.extend(pairs.into_iter().map(|((source, target), (slots, bytes))| {
            let action = Action::Migrate { source: self.shards[source].id, target: self.shards[target].id, slots };
            Decision { action, why, bytes }
        }));
    }
}
