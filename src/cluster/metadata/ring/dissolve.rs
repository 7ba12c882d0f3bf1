//! Removes several shards at once, and uses their slots to even out the remaining shards.
//!
//! Giving the slots to neighbouring shards would not work: in a ring with few tokens, such as a new cluster's, one
//! neighbour would get them all.

use std::collections::BTreeSet;

use super::{Members, Ring, slots_of, total_weight};
use crate::ordered::{ColdSort, IntoTree};
use crate::types::{SLOT_COUNT, ShardId};

impl Ring {
    /// Removes shards. Their slots go to the shards that own less than their share, and no other slot moves.
    pub(crate) fn dissolve(&mut self, going: &BTreeSet<ShardId>) {
        let members: Members =
            self.members.iter().filter(|(id, _)| !going.contains(id)).map(|(id, it)| (*id, *it)).into_map();
        if members.len() == self.members.len() {
            return;
        }
        let (slots, total_weight) = (slots_of(&self.members, &self.tokens), total_weight(&members));
        // Shares are rounded up, so every slot finds a new owner.
        let takers = members.iter().flat_map(|(&shard, member)| {
            let share = (u64::from(SLOT_COUNT) * u64::from(member.weight)).div_ceil(total_weight);
            (slots[&shard]..share).map(move |_| shard)
        });
        // Sort the slots by old owner, so that each owner gives to few shards. Each such pair costs a migration.
        let mut given: Vec<usize> = (0..self.owners.len()).filter(|&slot| going.contains(&self.owners[slot])).collect();
        given.cold_sort_by_key(|&slot| self.owners[slot]);
        let mut owners = self.owners.to_vec();
        given.into_iter().zip(takers).for_each(|(slot, taker)| owners[slot] = taker);
        *self = if members.is_empty() { Self::new() } else { self.with_owners(owners.into_iter()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::ring::moves;

    #[test]
    fn the_slots_of_removed_shards_fill_the_others_evenly() {
        let before = Ring::even(&(1..=16).map(ShardId).collect());
        for first_going in [2, 4, 16] {
            let (mut ring, going) = (before.clone(), (first_going..=16).map(ShardId).collect::<BTreeSet<_>>());
            ring.dissolve(&going);
            assert!(ring.shards().eq((1..first_going).map(ShardId)) && ring.max_load() < 1.01, "{:?}", ring.shares());
            assert!(moves(&before, &ring).iter().all(|it| it.from.is_some_and(|from| going.contains(&from))));
            assert_eq!(Ring::decode(&ring.encode()), Ok(ring));
        }
    }
}
