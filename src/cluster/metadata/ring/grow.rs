//! Adds several shards at once, with few migrations.
//!
//! Each pair of a donor and a new shard costs a migration, however few slots it moves. So the donated slots are lined
//! up donor by donor, and each new shard takes one contiguous stretch. The number of pairs is then less than the number
//! of donors plus the number of new shards.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use super::{Member, Ring, RingError, Slots, slots_of};
use crate::ordered::ColdSort;
use crate::types::ShardId;

impl Ring {
    /// Adds shards of equal weight. They take slots from the shards that own the most for their weight, and no other
    /// slot moves. Fails if a shard is already a member, `weight` is 0, or not every new shard can get a slot.
    pub(crate) fn grow(&mut self, coming: &BTreeSet<ShardId>, weight: u32) -> Result<(), RingError> {
        if let Some(&shard) = coming.iter().find(|shard| self.members.contains_key(shard)) {
            return Err(RingError::AlreadyMember(shard));
        }
        if weight == 0 {
            return Err(RingError::NoWeight);
        }
        if coming.is_empty() {
            return Ok(());
        }
        let mut kept = self.slots_kept_after_growth(coming.len() as u64, weight);
        let mut given: Vec<usize> = Vec::new();
        for (slot, owner) in self.owners.iter().enumerate() {
            match kept.get_mut(owner) {
                Some(left @ 1..) => *left -= 1,
                _ => given.push(slot),
            }
        }
        if given.len() < coming.len() {
            return Err(RingError::Full);
        }
        given.cold_sort_by_key(|&slot| self.owners[slot]);
        let takers: Vec<ShardId> = coming.iter().copied().collect();
        let mut owners = self.owners.to_vec();
        for (position, &slot) in given.iter().enumerate() {
            owners[slot] = takers[position * takers.len() / given.len()];
        }
        self.members.extend(takers.into_iter().map(|shard| (shard, Member { weight, virtual_nodes: 1 })));
        *self = self.with_owners(owners.into_iter());
        Ok(())
    }

    /// Moves slots from the shards with more than the mean to those with less.
    pub(in crate::cluster) fn even_out(&mut self) {
        let mut counts = slots_of(&self.members, &self.tokens);
        let mean = (self.owners.len() / counts.len().max(1)) as u64;
        let takers: Vec<ShardId> =
            counts.iter().flat_map(|(&shard, &count)| (count..mean).map(move |_| shard)).collect();
        let mut takers = takers.into_iter();
        *self = self.with_owners(self.owners.iter().map(|&owner| match counts.get_mut(&owner) {
            Some(count) if *count > mean => {
                *count -= 1;
                takers.next().unwrap_or(owner)
            }
            _ => owner,
        }));
    }

    /// Returns how many slots each member keeps when `count` shards are added. The most loaded member donates one slot
    /// at a time, as long as that leaves it at least as loaded as the receiver.
    fn slots_kept_after_growth(&self, count: u64, weight: u32) -> Slots {
        let load = |slots: u64, weight: u32| (slots << u32::BITS) / u64::from(weight);
        let mut kept = slots_of(&self.members, &self.tokens);
        let after_giving = |shard: ShardId, slots: u64| (load(slots - 1, self.members[&shard].weight), Reverse(shard));
        let mut donors: BinaryHeap<_> = kept.iter().map(|(&shard, &slots)| after_giving(shard, slots)).collect();
        for given in 0u64.. {
            let Some((left, Reverse(donor))) = donors.pop() else { break };
            // Every member keeps at least one slot, and every new shard gets one whatever its weight.
            if left == 0 || (given >= count && left < load(given / count + 1, weight)) {
                break;
            }
            let slots = kept.get_mut(&donor).expect("a donor is a member");
            *slots -= 1;
            donors.push(after_giving(donor, *slots));
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::ring::{DEFAULT_WEIGHT, moves};
    use crate::types::SLOT_COUNT;

    fn shards(first: u32, last: u32) -> BTreeSet<ShardId> {
        (first..=last).map(ShardId).collect()
    }

    fn migrations(old: &Ring, new: &Ring) -> usize {
        moves(old, new).iter().map(|it| (it.from, it.to)).collect::<BTreeSet<_>>().len()
    }

    /// Returns a ring in which adjacent slots have different owners.
    fn scattered(count: u32) -> Ring {
        Ring::new().with_owners((0..u32::from(SLOT_COUNT)).map(|slot| ShardId(slot % count + 1)))
    }

    #[test]
    fn half_drained_shards_get_their_share_back() {
        let owners = [6438, 957, 2552, 6437].into_iter().zip(1..).flat_map(|(count, id)| vec![ShardId(id); count]);
        let before = Ring::new().with_owners(owners);
        let mut ring = before.clone();
        ring.even_out();
        assert_eq!(slots_of(&ring.members, &ring.tokens).into_values().collect::<Vec<_>>(), [4096; 4]);
        assert!(moves(&before, &ring).iter().all(|it| matches!(it.from, Some(ShardId(1 | 4)))));
    }

    #[test]
    fn doubling_takes_one_migration_for_each_new_shard() {
        let mut ring = Ring::even(&shards(1, 1));
        for count in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512] {
            let old = ring.clone();
            ring.grow(&shards(count + 1, 2 * count), DEFAULT_WEIGHT).unwrap();
            assert_eq!((migrations(&old, &ring), ring.ranges().len()), (count as usize, 2 * count as usize));
        }
    }

    #[test]
    fn shares_are_even_and_migrations_fewer_than_shards() {
        for (before, after) in [(1, 1000), (3, 4), (7, 12), (32, 33), (48, 100), (800, 801), (1000, 1024)] {
            for old in [Ring::even(&shards(1, before)), scattered(before)] {
                let (mut ring, coming) = (old.clone(), shards(before + 1, after));
                ring.grow(&coming, DEFAULT_WEIGHT).unwrap();
                let shares = ring.shares();
                assert!(shares.len() == after as usize && migrations(&old, &ring) < after as usize);
                assert!(shares.iter().all(|it| (f64::from(it.slots) - it.target).abs() < 1.0), "{before} to {after}");
                assert!(moves(&old, &ring).iter().all(|it| it.to.is_some_and(|to| coming.contains(&to))));
                assert!(ring.ranges().len() < old.ranges().len() + after as usize);
                assert_eq!(Ring::decode(&ring.encode()), Ok(ring));
            }
        }
    }

    #[test]
    fn removing_scattered_shards_takes_fewer_migrations_than_shards() {
        let (old, mut ring) = (scattered(64), scattered(64));
        ring.dissolve(&shards(33, 64));
        assert_eq!(migrations(&old, &ring), 32);
    }

    #[test]
    fn shares_follow_weights() {
        let mut ring = Ring::even(&shards(1, 2));
        ring.grow(&shards(3, 3), 2 * DEFAULT_WEIGHT).unwrap();
        assert_eq!(ring.shares().iter().map(|it| it.slots).collect::<Vec<_>>(), [4096, 4096, 8192]);
    }

    #[test]
    fn a_refused_growth_changes_nothing() {
        let old = Ring::even(&shards(1, 2));
        let mut ring = old.clone();
        assert_eq!(ring.grow(&shards(2, 3), 1), Err(RingError::AlreadyMember(ShardId(2))));
        assert_eq!(ring.grow(&shards(3, 3), 0), Err(RingError::NoWeight));
        assert_eq!(ring.grow(&shards(3, u32::from(SLOT_COUNT) + 1), 1), Err(RingError::Full));
        assert_eq!(ring, old);
    }
}
