//! Orders the snapshots of a compaction so that they fit on a nearly full disk.

use std::cmp::Reverse;

use crate::ordered::ColdSort;

#[derive(Clone, Copy)]
pub(crate) struct Cost {
    pub(super) new_bytes: u64,
    /// The size of the snapshot that the new one replaces.
    old_bytes: u64,
    /// The size of the part of the shared log that precedes the replica's first entry. Until this replica takes a
    /// snapshot, no more of the log than that can be deleted.
    pub(super) log_before_bytes: u64,
}

impl Cost {
    pub(crate) fn new(new_bytes: u64, old_bytes: u64) -> Self {
        Self { new_bytes, old_bytes, log_before_bytes: 0 }
    }

    pub(super) fn shrinkage(self) -> u64 {
        self.old_bytes.saturating_sub(self.new_bytes)
    }

    pub(super) fn growth(self) -> u64 {
        self.new_bytes.saturating_sub(self.old_bytes)
    }
}

/// Orders snapshots: first those smaller than their predecessors, then those of the replicas with the oldest log, while
/// they free more space than they take. The rest are sorted by growth, to preserve free space the longest.
pub(super) fn sort<T>(snapshots: &mut [(T, Cost)], mut room_bytes: u64) {
    snapshots.cold_sort_by_key(|(_, cost)| (Reverse(cost.shrinkage()), cost.log_before_bytes, cost.growth()));
    let deletable = |taken: usize| snapshots[taken..].iter().map(|(_, cost)| cost.log_before_bytes).min();
    let mut best = (room_bytes, 0);
    for (taken, (_, cost)) in snapshots.iter().enumerate() {
        let Some(left_bytes) = room_bytes.checked_sub(cost.new_bytes) else { break };
        let Some((before, after)) = deletable(taken).zip(deletable(taken + 1)) else { break };
        room_bytes = left_bytes.saturating_add(cost.old_bytes + (after - before));
        best = best.max((room_bytes, taken + 1));
    }
    snapshots[best.1..].cold_sort_by_key(|(_, cost)| (Reverse(cost.shrinkage()), cost.growth()));
}

/// Drops the planned snapshots that do not fit into `room_bytes`, then keeps the prefix that leaves the most free
/// space. A dropped snapshot's replica still pins the shared log, so the others may free less than they take.
pub(super) fn keep_gainful<T>(sorted: &mut Vec<(T, Cost)>, mut room_bytes: u64) {
    let deletable = |rest: &[(T, Cost)]| rest.iter().map(|(_, cost)| cost.log_before_bytes).min().unwrap_or(u64::MAX);
    let (mut best, mut taken, mut held_from) = ((room_bytes, 0), 0, u64::MAX);
    while let Some(&(_, cost)) = sorted.get(taken) {
        let Some(left_bytes) = room_bytes.checked_sub(cost.new_bytes) else {
            held_from = held_from.min(cost.log_before_bytes);
            sorted.remove(taken);
            continue;
        };
        let [before, after] = [taken, taken + 1].map(|from| deletable(&sorted[from..]).min(held_from));
        room_bytes = left_bytes.saturating_add(cost.old_bytes).saturating_add(after - before);
        taken += 1;
        best = best.max((room_bytes, taken));
    }
    sorted.truncate(best.1);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    fn snapshots(costs: &[[u64; 3]]) -> Vec<(usize, Cost)> {
        let cost =
            |&[new_bytes, old_bytes, log_before_bytes]: &[u64; 3]| Cost { new_bytes, old_bytes, log_before_bytes };
        costs.iter().map(cost).enumerate().collect()
    }

    fn order(costs: &[[u64; 3]], room_bytes: u64) -> Vec<usize> {
        let mut all = snapshots(costs);
        sort(&mut all, room_bytes);
        all.into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn the_oldest_log_goes_first_only_if_that_gains_room() {
        assert_eq!(order(&[[50, 10, 0], [50, 45, 60]], 60), [0, 1]);
        assert_eq!(order(&[[50, 10, 0], [50, 45, 5]], 60), [1, 0]);
        assert_eq!(order(&[[50, 10, 0], [50, 45, 5]], 85), [1, 0], "the other order fits only if nobody writes");
        assert_eq!(order(&[[20, 10, 60], [20, 0, 0], [20, 0, 1]], 45), [1, 2, 0], "two gain room together");
    }

    #[test]
    fn a_full_disk_gets_only_the_snapshots_that_gain_room() {
        let kept = |costs: &[[u64; 3]], room_bytes| {
            let mut all = snapshots(costs);
            sort(&mut all, room_bytes);
            keep_gainful(&mut all, room_bytes);
            Vec::from_iter(all.into_iter().map(|(number, _)| number))
        };
        let costs = [[50, 10, 0], [5, 60, 0], [20, 0, 0]];
        assert_eq!(kept(&costs, 15), [1, 2, 0]);
        assert_eq!(kept(&costs, 14), [1], "the third would take room and free no log");
        assert!(kept(&costs, 4).is_empty());
        assert_eq!(kept(&[[30, 90, 0], [5, 10, 0]], 10), [1], "one that does not fit stops no other");
        assert_eq!(kept(&[[50, 45, 60], [20, 0, 0]], 25), [1, 0], "the oldest log makes room");
    }

    #[test]
    fn what_fits_by_growth_without_a_purge_also_fits_in_this_order() {
        let needed = |all: &[(usize, Cost)], purges: bool| {
            let peak = |at: usize| {
                let oldest = |from: usize| all[from..].iter().map(|it| it.1.log_before_bytes).min().unwrap();
                let purged = if purges { oldest(at) - oldest(0) } else { 0 };
                let written: u64 = all[..=at].iter().map(|it| it.1.new_bytes).sum();
                written.saturating_sub(purged + all[..at].iter().map(|it| it.1.old_bytes).sum::<u64>())
            };
            (0..all.len()).map(peak).max().unwrap()
        };
        let mut rng = Rng::new(1);
        for _ in 0..10_000 {
            let costs = [(); 5].map(|()| [100, 60, 150].map(|bound| rng.below(bound)));
            let mut all = snapshots(&costs);
            all.sort_by_key(|(_, cost)| (Reverse(cost.shrinkage()), cost.growth(), cost.log_before_bytes));
            let room_bytes = needed(&all, false);
            sort(&mut all, room_bytes);
            assert!(needed(&all, true) <= room_bytes, "{costs:?}");
        }
    }
}
