//! Exchanges leaders or replicas between two nodes. Their numbers per node stay even, so no other planner undoes it.

use super::layout::{Layout, SLACK_BYTES};
use super::model::{Action, Decision, Why};
use crate::cluster::metadata::records::{Move, Reason};
use crate::cluster::plan::space::Purpose;
use crate::ordered::ColdSort;
use crate::types::ShardId;

/// An exchange is made only if it takes at least this fraction of the busy node's load away.
const RELIEF_MIN: f64 = 0.04;
/// How many of the least loaded nodes are tried as partners for a replica exchange.
const PARTNERS: usize = 8;
/// An exchange of replicas may copy up to this many times the bytes of an equivalent slot migration. It is preferred
/// because it leaves the ring unchanged.
const REPLICAS_PREFERENCE: u64 = 2;
/// The sizes of exchanged replicas must differ by less than the busy node's data divided by this, or than
/// `SLACK_BYTES`. The size planner might undo a larger difference.
const SIZE_DIVISOR: u64 = 20;

/// The busy node gives shard `there` to its partner, and gets shard `back` in return.
#[derive(Clone, Copy)]
struct Exchange {
    partner: usize,
    there: usize,
    back: Option<usize>,
    /// The net load that goes to the partner.
    load: f64,
}

impl Layout<'_> {
    /// Returns how much an exchange lowers the higher of its two nodes' loads.
    fn relief(&self, busy: usize, exchange: &Exchange) -> f64 {
        exchange.load.min(self.nodes[busy].load - self.nodes[exchange.partner].load - exchange.load)
    }

    fn best(&self, busy: usize, exchanges: impl Iterator<Item = Exchange>) -> Option<Exchange> {
        let worthwhile = exchanges.filter(|it| self.relief(busy, it) >= RELIEF_MIN * self.nodes[busy].load);
        worthwhile.max_by(|one, other| self.relief(busy, one).total_cmp(&self.relief(busy, other)))
    }

    /// Changes the leaders of shards for which `is_free` holds, at most once per shard.
    pub(super) fn exchange_leaders(&mut self, is_free: &dyn Fn(ShardId) -> bool) {
        let mut is_free: Vec<bool> = self.shards.iter().map(|shard| !shard.is_moving && is_free(shard.id)).collect();
        self.relieve_all(|layout, busy| {
            let Some(best) = layout.best(busy, layout.leader_exchanges(busy, &is_free).into_iter()) else {
                return false;
            };
            layout.add_load(busy, -best.load);
            layout.add_load(best.partner, best.load);
            for (shard, to) in [(best.there, best.partner)].into_iter().chain(best.back.map(|back| (back, busy))) {
                is_free[shard] = false;
                layout.shards[shard].replicas.cold_sort_by_key(|node| *node != to);
                let action = Action::Lead { shard: layout.shards[shard].id, to: layout.nodes[to].id };
                layout.decisions.push(Decision { action, why: Why::Load(layout.nodes[busy].id), bytes: 0 });
            }
            true
        });
    }

    fn leader_exchanges(&self, busy: usize, is_free: &[bool]) -> Vec<Exchange> {
        let of_leading = |shard: usize| self.shards[shard].load.leader - self.shards[shard].load.follower;
        let (mut exchanges, led) = (Vec::new(), self.led_by(busy).count());
        for there in self.led_by(busy).filter(|&shard| is_free[shard]) {
            for &partner in self.shards[there].replicas[1..].iter().filter(|&&node| self.nodes[node].view.may_lead) {
                let returns =
                    self.led_by(partner).filter(|&it| is_free[it] && self.shards[it].replicas.contains(&busy));
                let nothing = (self.led_by(partner).count() < led).then_some(None);
                exchanges.extend(returns.map(Some).chain(nothing).map(|back| Exchange {
                    partner,
                    there,
                    back,
                    load: of_leading(there) - back.map_or(0.0, of_leading),
                }));
            }
        }
        exchanges
    }

    /// Exchanges replicas of shards for which `is_free` holds, at most one pair per node.
    pub(super) fn exchange_replicas(
        &mut self,
        is_free: &dyn Fn(ShardId) -> bool,
        slot_is_free: &dyn Fn(usize) -> bool,
    ) {
        let mut is_open: Vec<bool> = self.nodes.iter().map(|node| node.view.takes_replicas).collect();
        self.relieve_all(|layout, busy| {
            let partners = layout.coolest_first().filter(|&node| is_open[busy] && is_open[node]).take(PARTNERS);
            let exchanges = partners.flat_map(|partner| layout.replica_exchanges(busy, partner, is_free));
            let Some(best) = layout.best(busy, exchanges) else { return false };
            let moves =
                [(best.there, busy, best.partner)].into_iter().chain(best.back.map(|it| (it, best.partner, busy)));
            let bytes: u64 = moves.clone().map(|(shard, ..)| layout.shards[shard].bytes).sum();
            let by_slots = layout.bytes_to_shed(busy, layout.relief(busy, &best), slot_is_free);
            if by_slots.is_some_and(|by_slots| bytes > REPLICAS_PREFERENCE * by_slots) {
                return false;
            }
            layout.add_load(busy, -best.load);
            layout.add_load(best.partner, best.load);
            (is_open[busy], is_open[best.partner]) = (false, false);
            moves.for_each(|(shard, from, to)| layout.move_replica(shard, (from, to), busy));
            false
        });
    }

    fn replica_exchanges(&self, busy: usize, partner: usize, is_free: &dyn Fn(ShardId) -> bool) -> Vec<Exchange> {
        let offers = |from: usize, to: usize| -> Vec<usize> {
            let held = self.nodes[from].held.iter().copied();
            held.filter(|&shard| is_free(self.shards[shard].id) && self.may_move(shard, from, to)).collect()
        };
        let load = |shard: usize, node| self.shards[shard].share(self.shards[shard].load, node);
        let bytes = |shard: usize| self.shards[shard].bytes;
        let size: u64 = self.nodes[busy].held.iter().copied().map(bytes).sum();
        let difference_max = SLACK_BYTES.max(size / SIZE_DIVISOR);
        let nothing = (self.nodes[partner].held.len() < self.nodes[busy].held.len()).then_some(None);
        let returns: Vec<Option<usize>> = offers(partner, busy).into_iter().map(Some).chain(nothing).collect();
        let pairs = offers(busy, partner).into_iter().flat_map(|there| returns.iter().map(move |back| (there, *back)));
        let alike = pairs.filter(|&(there, back)| bytes(there).abs_diff(back.map_or(0, bytes)) < difference_max);
        let moved = |there, back: Option<usize>| load(there, busy) - back.map_or(0.0, |back| load(back, partner));
        alike.map(|(there, back)| Exchange { partner, there, back, load: moved(there, back) }).collect()
    }

    /// Returns whether a replica may move. A leader's replica may move only if it is the shard's only one. Otherwise
    /// leadership would pass to one of the other replicas, not to the new one.
    fn may_move(&self, shard: usize, from: usize, to: usize) -> bool {
        let shard = &self.shards[shard];
        let crowd = |node: usize| {
            let zone = &self.nodes[node].view.zone;
            let others = shard.replicas.iter().filter(|&&other| other != from);
            others.filter(|&&other| !zone.is_empty() && self.nodes[other].view.zone == *zone).count()
        };
        !shard.is_moving
            && (!shard.is_led_by(from) || shard.replicas.len() == 1)
            && !shard.replicas.contains(&to)
            && shard.bytes <= self.nodes[to].budget_bytes
            && shard.needs.fits_in(self.nodes[to].view.room.spare(Purpose::Optional))
            && crowd(to) <= crowd(from)
    }

    fn move_replica(&mut self, position: usize, (from, to): (usize, usize), busy: usize) {
        let shard = &mut self.shards[position];
        shard.replicas.retain(|node| *node != from);
        shard.replicas.push(to);
        shard.is_moving = true;
        self.nodes[from].held.retain(|held| *held != position);
        self.nodes[to].held.push(position);
        self.nodes[to].budget_bytes -= shard.bytes;
        let (from, to) = (Some(self.nodes[from].id), Some(self.nodes[to].id));
        let action = Action::Move(Move { shard: shard.id, from, to, reason: Reason::Load });
        self.decisions.push(Decision { action, why: Why::Load(self.nodes[busy].id), bytes: shard.bytes });
    }
}
