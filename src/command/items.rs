//! Items of a collection as several commands treat them alike: the fields of hashes, the members of sets and sorted sets.

use crate::level::Level;
use crate::resp::{Protocol, Reply};
use crate::storage::{HashRead, ScanCursor, SetRead, StorageResult, ZsetRead};
use crate::types::rng::Rng;

/// What belongs to an item's name.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Companion<'c> {
    /// A member of a set is alone.
    None,
    /// The value of a field.
    Value(&'c [u8]),
    /// The score of a member.
    Score(f64),
    /// The score of a member of a small sorted set in a step of ZSCAN, which returns the text that Redis has in its listpack.
    Packed(f64),
}

/// Called with an item; returns whether to continue.
pub(super) type VisitItem<'v> = dyn FnMut(&[u8], Companion<'_>) -> bool + 'v;

/// A collection whose items have names, each another one.
pub(super) trait Items {
    /// Number of items.
    fn count(&self) -> StorageResult<u64>;
    /// Visits every item, in an order that depends only on the history of writes.
    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()>;
    /// Visits one item chosen uniformly at random (as nearly as the engine can); there must be one.
    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()>;
    /// Whether to draw one item costs as much as to walk over many.
    fn draws_slowly(&self) -> bool;
    /// One step of HSCAN and its like.
    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor>;
}

impl Items for HashRead<'_> {
    fn count(&self) -> StorageResult<u64> {
        self.live_len()
    }

    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.for_each(&mut |field, value| visit(field, Companion::Value(value)))
    }

    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.random(rng, &mut |field, value| visit(field, Companion::Value(value)))
    }

    fn draws_slowly(&self) -> bool {
        matches!(self, Self::Rows(_))
    }

    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor> {
        self.scan(cursor, count, &mut |field, value| visit(field, Companion::Value(value)))
    }
}

impl Items for SetRead<'_> {
    fn count(&self) -> StorageResult<u64> {
        Ok(self.len())
    }

    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.for_each(&mut |member| visit(member, Companion::None))
    }

    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.random(rng, &mut |member| {
            visit(member, Companion::None);
        })
    }

    fn draws_slowly(&self) -> bool {
        matches!(self, Self::Rows(_))
    }

    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor> {
        self.scan(cursor, count, &mut |member| visit(member, Companion::None))
    }
}

impl Items for ZsetRead<'_> {
    fn count(&self) -> StorageResult<u64> {
        Ok(self.len())
    }

    fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.walk(0..self.len(), false, &mut |member, score| visit(member, Companion::Score(score)))
    }

    fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
        self.random(rng, &mut |member, score| visit(member, Companion::Score(score)))
    }

    fn draws_slowly(&self) -> bool {
        matches!(self, Self::Rows(_))
    }

    fn step(&self, cursor: ScanCursor, count: usize, visit: &mut VisitItem<'_>) -> StorageResult<ScanCursor> {
        let compact = self.is_compact();
        self.scan(cursor, count, &mut |member, score| {
            visit(member, if compact { Companion::Packed(score) } else { Companion::Score(score) })
        })
    }
}

/// Replies with names, or with names and what belongs to them: in RESP3 pair by pair, in RESP2 flat.
pub(super) struct Pairs<'r, 'b> {
    pub(super) reply: &'r mut Reply<'b>,
    pub(super) with_companions: bool,
    pub(super) level: Level,
}

impl Pairs<'_, '_> {
    /// Announces so many items.
    pub(super) fn begin(&mut self, count: usize) {
        let flat = self.with_companions && self.reply.protocol() == Protocol::Resp2;
        self.reply.array(if flat { count * 2 } else { count });
    }

    /// The next item.
    pub(super) fn push(&mut self, name: &[u8], companion: Companion<'_>) {
        if self.with_companions && self.reply.protocol() == Protocol::Resp3 {
            self.reply.array(2);
        }
        self.reply.bulk(name);
        match companion {
            Companion::Value(value) if self.with_companions => self.reply.bulk(value),
            Companion::Score(score) if self.with_companions => self.reply.double_at(score, self.level),
            _ => {}
        }
    }
}
