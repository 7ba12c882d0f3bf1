//! A common interface to the items of a collection: hash fields, set members and sorted set members.

use crate::level::Level;
use crate::resp::{Protocol, Reply};
use crate::storage::{HashRead, ScanCursor, SetRead, StorageResult, ZsetRead};
use crate::types::rng::Rng;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ItemValue<'c> {
    /// A set member has no associated data.
    None,
    Value(&'c [u8]),
    Score(f64),
    /// A score that ZSCAN read from a small sorted set. ZSCAN formats it the way Redis stores it in a listpack.
    Packed(f64),
}

/// Callback for each item. Returns whether to continue.
pub(super) type VisitItem<'v> = dyn FnMut(&[u8], ItemValue<'_>) -> bool + 'v;

pub(super) trait Items {
    fn count(&self) -> StorageResult<u64>;
    /// Visits every item, in an order that depends only on the history of writes.
    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()>;
    /// Visits one item, chosen at random as uniformly as the engine allows. The collection must not be empty.
    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()>;
    /// Returns whether drawing one random item costs as much as iterating over many.
    fn draws_slowly(&self) -> bool;
    /// Runs one iteration of HSCAN, SSCAN or ZSCAN, and returns the next cursor.
    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor>;
}

impl Items for HashRead<'_> {
    fn count(&self) -> StorageResult<u64> {
        self.live_len()
    }

    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.for_each(&mut |field, value| visit(field, ItemValue::Value(value)))
    }

    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.random(rng, &mut |field, value| visit(field, ItemValue::Value(value)))
    }

    fn draws_slowly(&self) -> bool {
        matches!(self, Self::Rows(_))
    }

    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor> {
        self.scan(cursor, count, &mut |field, value| visit(field, ItemValue::Value(value)))
    }
}

impl Items for SetRead<'_> {
    fn count(&self) -> StorageResult<u64> {
        Ok(self.len())
    }

    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.for_each(&mut |member| visit(member, ItemValue::None))
    }

    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.random(rng, &mut |member| {
            visit(member, ItemValue::None);
        })
    }

    fn draws_slowly(&self) -> bool {
        matches!(self, Self::Rows(_))
    }

    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor> {
        self.scan(cursor, count, &mut |member| visit(member, ItemValue::None))
    }
}

impl Items for ZsetRead<'_> {
    fn count(&self) -> StorageResult<u64> {
        Ok(self.len())
    }

    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.walk(0..self.len(), false, &mut |member, score| visit(member, ItemValue::Score(score)))
    }

    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.random(rng, &mut |member, score| visit(member, ItemValue::Score(score)))
    }

    fn draws_slowly(&self) -> bool {
        matches!(self, Self::Rows(_))
    }

    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor> {
        let compact = self.is_compact();
        self.scan(cursor, count, &mut |member, score| {
            visit(member, if compact { ItemValue::Packed(score) } else { ItemValue::Score(score) })
        })
    }
}

/// Writes item names to a reply, optionally with their values or scores: as nested pairs in RESP3, flat in RESP2.
pub(super) struct Pairs<'r, 'b> {
    pub(super) reply: &'r mut Reply<'b>,
    pub(super) with_values: bool,
    pub(super) level: Level,
}

impl Pairs<'_, '_> {
    pub(super) fn begin(&mut self, count: usize) {
        let flat = self.with_values && self.reply.protocol() == Protocol::Resp2;
        self.reply.array(if flat { count * 2 } else { count });
    }

    pub(super) fn push(&mut self, name: &[u8], companion: ItemValue<'_>) {
        if self.with_values && self.reply.protocol() == Protocol::Resp3 {
            self.reply.array(2);
        }
        self.reply.bulk(name);
        match companion {
            ItemValue::Value(value) if self.with_values => self.reply.bulk(value),
            ItemValue::Score(score) if self.with_values => self.reply.double_at(score, self.level),
            _ => {}
        }
    }
}
