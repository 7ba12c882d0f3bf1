//! Read-ahead for a script's SCAN loop. The stored keys cannot change, because the run has locked all slots.

use crate::command::slot_walk::step_start;
use crate::level::Level;
use crate::storage::placement::{Position, position};
use crate::types::Db;

/// Each read-ahead of a SCAN loop visits this many times as many keys as the previous one, up to the limits below.
const GROWTH: usize = 4;
const COUNT_MAX: usize = 16 * 1024;
const GROWING_MAX_BYTES: usize = 1 << 20;

/// The keys of a step, and the position at which the scan continues.
pub(super) type Walked = (Vec<Vec<u8>>, Option<Position>);
/// The database, and the values of MATCH and TYPE.
pub(super) type Filter = (Db, [Option<Vec<u8>>; 2]);

/// All stored keys between two positions that pass a filter.
pub(super) struct ReadAhead {
    pub(super) filter: Filter,
    from: Position,
    stop: Option<Position>,
    /// In ascending order.
    keys: Vec<(Position, Vec<u8>)>,
    next_count: usize,
}

impl ReadAhead {
    /// Creates the cache from a step in which each shard has visited `count` keys.
    pub(super) fn new(filter: Filter, from: Position, count: usize, (keys, stop): Walked) -> Self {
        let may_grow = keys.iter().map(Vec::len).sum::<usize>() < GROWING_MAX_BYTES;
        let mut keys = Vec::from_iter(keys.into_iter().map(|key| (position(&key), key)));
        keys.retain(|(at, _)| stop.is_none_or(|stop| *at < stop));
        keys.sort_unstable();
        let next_count = if may_grow { count.saturating_mul(GROWTH).min(COUNT_MAX) } else { count };
        Self { filter, from, stop, keys, next_count }
    }

    pub(super) fn covers(&self, from: Position) -> bool {
        self.from <= from && self.stop.is_none_or(|stop| from < stop)
    }

    /// Returns how many keys the shards should visit for a step that the cache does not cover.
    pub(super) fn count_for(&self, from: Position, count: usize) -> usize {
        if self.stop == Some(from) { self.next_count.max(count) } else { count }
    }

    /// Returns about `count` keys, starting at a position that the cache covers.
    pub(super) fn step(&self, from: Position, count: usize) -> Walked {
        let rest = &self.keys[self.keys.partition_point(|(at, _)| *at < from)..];
        let start_of = |index: usize| step_start(rest[index].0, Level::in_force());
        let end = (count.max(1)..rest.len()).find(|&index| start_of(index) != start_of(index - 1));
        let keys = rest[..end.unwrap_or(rest.len())].iter().map(|(_, key)| key.clone()).collect();
        (keys, end.map(start_of).or(self.stop))
    }
}
