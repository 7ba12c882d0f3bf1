//! Chooses the tokens of a new shard, each as the best of several candidates.
//!
//! The *donors* are the shards that own more than their weighted share once the new shard is counted. For each virtual
//! node of the new shard, the most loaded donor gives up one range. [`CANDIDATES`] of the donor's slots are drawn by
//! XXH3 from the shard, virtual node and candidate numbers, and the new token goes to the one that cuts off a range
//! closest to the desired size. That size is an equal part of what the new shard still lacks, limited so that the donor
//! does not fall much below its own share.
//!
//! Plain consistent hashing, with one hash per virtual node, leaves the largest of 8 shards with 64 virtual nodes at
//! about 1.2 times the mean. Choosing among candidates evens out the shares, and keeps the benefits of few moves and
//! short tables. This is the power of multiple choices (Byers, Considine, Mitzenmacher: "Simple load balancing for
//! distributed hash tables", 2003), with the donor chosen by load.
//!
//! Only integer arithmetic is used, so that every machine gets the same result.

use twox_hash::XxHash3_64;

use super::{Arc, Members, Slots, Token, arcs, narrow, slots_of, total_weight};
use crate::ordered::ColdSort;
use crate::types::{SLOT_COUNT, ShardId};

const CANDIDATES: u32 = 32;

/// A cut may aim to leave a donor below its share by up to that share divided by this. Without this slack, the new
/// shard would get too few slots when there are more donors than tokens.
const DONOR_SLACK_DIVISOR: i64 = 32;

/// Returns `tokens` plus new ones for `shard`, which must be a member without any. `None` if no slot can be spared.
pub(super) fn place(members: &Members, tokens: &[Token], shard: ShardId) -> Option<Vec<Token>> {
    let mut placing = Placing {
        members,
        total_weight: total_weight(members),
        slots: slots_of(members, tokens),
        tokens: tokens.to_vec(),
        shard,
    };
    if tokens.is_empty() {
        placing.found();
    } else {
        placing.join();
    }
    placing.tokens.iter().any(|token| token.shard == shard).then_some(placing.tokens)
}

/// Returns a deterministic pseudo-random number for a candidate.
fn draw(shard: ShardId, node: u32, candidate: u32) -> u64 {
    let mut bytes = [0; 12];
    bytes[..4].copy_from_slice(&shard.0.to_le_bytes());
    bytes[4..8].copy_from_slice(&node.to_le_bytes());
    bytes[8..].copy_from_slice(&candidate.to_le_bytes());
    XxHash3_64::oneshot(&bytes)
}

/// When weights differ, many tokens may be spent on small donors that give few slots each. A new shard that still lacks
/// over 1/32 of its share gets up to this multiple of its usual number of tokens.
const EXTRA_FACTOR: u32 = 3;
const EXTRA_LACK_DIVISOR: i64 = 32;

/// Candidates are ranked by their distance from the desired size, in steps of that size divided by this. On a tie, the
/// candidate in the longest arc wins, which keeps the arcs even.
const CLOSENESS: u64 = 8;

struct Placing<'a> {
    members: &'a Members,
    total_weight: u64,
    slots: Slots,
    tokens: Vec<Token>,
    shard: ShardId,
}

impl Placing<'_> {
    /// Places the ring's first shard. Each token except the one at slot 0 goes to the candidate that best halves an
    /// arc, so that later shards find arcs of similar length.
    fn found(&mut self) {
        let nodes = self.node_count();
        self.tokens.push(Token { slot: 0, shard: self.shard });
        for node in 1..nodes {
            let drawn = (0..CANDIDATES).map(|candidate| draw(self.shard, node, candidate) % u64::from(SLOT_COUNT));
            let cut = |slot: u16| {
                let index = self.tokens.partition_point(|token| token.slot <= slot);
                let end = self.tokens.get(index).map_or(SLOT_COUNT, |token| token.slot);
                (u16::min(end - slot, slot - self.tokens[index - 1].slot), index, slot)
            };
            let (shorter, index, slot) =
                drawn.map(|slot| cut(narrow(slot))).max().expect("there is at least one candidate");
            if shorter > 0 {
                self.tokens.insert(index, Token { slot, shard: self.shard });
            }
        }
    }

    /// Places a shard in a ring that already has others.
    fn join(&mut self) {
        let target = self.target(self.shard).max(1);
        let nodes = self.node_count();
        let mut weights = self.members.values().map(|member| member.weight);
        let same_weight = weights.next().is_some_and(|first| weights.all(|weight| weight == first));
        let nodes_max = if same_weight { nodes } else { nodes * EXTRA_FACTOR };
        for node in 0..nodes_max {
            let lacking = target - self.slots[&self.shard].cast_signed();
            let enough = if node < nodes { 0 } else { target / EXTRA_LACK_DIVISOR };
            if lacking <= enough {
                break;
            }
            let nodes_left = i64::from(if node < nodes { nodes - node } else { nodes_max - node });
            let piece = ((lacking + nodes_left / 2) / nodes_left).max(1);
            // Stop if no shard has a slot to spare.
            if !self.donors().into_iter().any(|donor| self.take(donor, node, piece)) {
                break;
            }
        }
    }

    fn node_count(&self) -> u32 {
        let member = &self.members[&self.shard];
        let by_weight = u64::from(member.virtual_nodes) * u64::from(member.weight) * self.members.len() as u64;
        let wanted = by_weight.div_ceil(self.total_weight).max(u64::from(member.virtual_nodes));
        let at_most = u64::try_from(self.target(self.shard)).unwrap_or(0).max(1);
        u32::from(narrow(wanted.min(at_most)))
    }

    /// Returns a shard's weighted share of the slots, rounded to the nearest integer.
    fn target(&self, shard: ShardId) -> i64 {
        let weighted = u64::from(self.members[&shard].weight) * u64::from(SLOT_COUNT);
        ((weighted + self.total_weight / 2) / self.total_weight).cast_signed()
    }

    /// Returns how many slots a shard owns above its share, multiplied by the total weight.
    fn excess(&self, shard: ShardId) -> i64 {
        let weighted = u64::from(self.members[&shard].weight) * u64::from(SLOT_COUNT);
        (self.slots[&shard] * self.total_weight).cast_signed() - weighted.cast_signed()
    }

    /// Returns the other shards that have more than one slot, in the order in which they should donate. Shards with at
    /// least one excess slot come first, by descending load, then the rest by descending excess.
    fn donors(&self) -> Vec<ShardId> {
        let may_give = |&shard: &ShardId| shard != self.shard && self.slots[&shard] > 1;
        let mut donors: Vec<_> = self.members.keys().copied().filter(may_give).collect();
        let has_slot_too_much = |shard| self.excess(shard) >= self.total_weight.cast_signed();
        let weight = |shard: ShardId| u64::from(self.members[&shard].weight);
        donors.cold_sort_by(|&a, &b| {
            let clear = (has_slot_too_much(a), has_slot_too_much(b));
            let order = match clear {
                (true, true) => (self.slots[&b] * weight(a)).cmp(&(self.slots[&a] * weight(b))),
                (false, false) => self.excess(b).cmp(&self.excess(a)),
                (a_has, b_has) => b_has.cmp(&a_has),
            };
            order.then(a.cmp(&b))
        });
        donors
    }

    /// Gives the new shard a token that takes about `piece` slots from the donor. `false` if it can spare none.
    fn take(&mut self, donor: ShardId, node: u32, piece: i64) -> bool {
        let arcs: Vec<Arc> = arcs(&self.tokens).filter(|arc| arc.shard == donor).collect();
        // Allow taking a whole arc if the donor has more tokens than its share of slots, or no arc long enough to cut.
        let token_count = arcs.len() as u64;
        let too_many = token_count.cast_signed() > self.target(donor) || token_count == self.slots[&donor];
        let may_take_whole = token_count > 1 && too_many;
        // A cut shortens only one arc, so aim for at least the donor's excess divided by its number of arcs.
        let excess = self.excess(donor) / self.total_weight.cast_signed();
        let at_most = (excess + self.target(donor) / DONOR_SLACK_DIVISOR).max(1);
        let wanted = piece.max(excess / token_count.cast_signed()).min(at_most);
        let drawn = (0..CANDIDATES).map(|candidate| {
            let mut at = draw(self.shard, node, candidate) % self.slots[&donor];
            let holds = |arc: &&Arc| match at.checked_sub(u64::from(arc.len())) {
                Some(beyond) => {
                    at = beyond;
                    false
                }
                None => true,
            };
            let arc = *arcs.iter().find(holds).expect("the draw is below the sum of the arcs");
            (arc, arc.start + narrow(at))
        });
        let possible = drawn.filter(|(arc, slot)| may_take_whole || *slot > arc.start);
        let rank = |(arc, slot): &(Arc, u16)| {
            let distance = i64::from(arc.end - slot).abs_diff(wanted);
            let about = distance * CLOSENESS / wanted.cast_unsigned();
            (about, std::cmp::Reverse(arc.len()), distance, *slot)
        };
        let best = possible.min_by_key(rank).or_else(|| {
            let longest = *arcs.iter().max_by_key(|arc| arc.len())?;
            let at_most = if may_take_whole { longest.len() } else { longest.len() - 1 };
            let taken = u16::min(at_most, u16::try_from(wanted).unwrap_or(u16::MAX));
            (taken > 0).then_some((longest, longest.end - taken))
        });
        let Some((arc, slot)) = best else { return false };
        let token = Token { slot, shard: self.shard };
        if slot == arc.start {
            self.tokens[arc.index] = token;
        } else {
            self.tokens.insert(arc.index + 1, token);
        }
        let taken = u64::from(arc.end - slot);
        *self.slots.get_mut(&donor).expect("a donor is a member") -= taken;
        *self.slots.get_mut(&self.shard).expect("the new shard is a member") += taken;
        true
    }
}
