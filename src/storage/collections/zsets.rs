//! The read view of a sorted set, and the operations of every engine on sorted sets.

use std::ops::Range;

use crate::storage::hash::SortedSet;
use crate::storage::rows::RowZset;
use crate::storage::zsets::{ScoreRule, VisitMember, ZaddOutcome, ZsetEdge};
use crate::storage::{Address, Object, ScanCursor, StorageResult};
use crate::types::UnixMs;
use crate::types::rng::Rng;

/// The operations of sorted sets; part of [`crate::storage::Engine`].
pub trait ZsetEngine {
    /// A read view of the sorted set at a key; `WrongType` when it holds another kind.
    fn zset(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<ZsetRead<'_>>>;
    /// The whole value of a key that is known to hold this kind.
    fn zset_object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<Object>> {
        let Some(zset) = self.zset(at, now)? else { return Ok(None) };
        let mut members = Vec::with_capacity(zset.len() as usize);
        zset.walk(0..zset.len(), false, &mut |member, score| {
            members.push((member.to_vec(), score));
            true
        })?;
        Ok(Some(Object::Zset(members)))
    }
    /// Adds members in turn, or changes their scores, as the rule says; creates the set with its first member.
    /// No score is a NaN.
    fn zset_add(
        &mut self,
        at: Address<'_>,
        members: &[(&[u8], f64)],
        rule: ScoreRule,
        now: UnixMs,
    ) -> StorageResult<ZaddOutcome>;
    /// Removes members, and the key with the last one; returns how many were there.
    fn zset_remove(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<u64>;
    /// Removes the members with the ranks of a range, and the key with the last one. Reports each, upwards or, when
    /// `reverse`, downwards.
    fn zset_remove_range(
        &mut self,
        at: Address<'_>,
        ranks: Range<u64>,
        reverse: bool,
        now: UnixMs,
        removed: &mut dyn FnMut(&[u8], f64),
    ) -> StorageResult<u64>;
    /// Creates or replaces a key with the whole value: members in order, none twice, no score a NaN. No members
    /// are no key.
    fn put_zset(
        &mut self,
        at: Address<'_>,
        members: Vec<(Vec<u8>, f64)>,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()>;
}

/// A read view of one sorted set.
pub enum ZsetRead<'a> {
    /// In the hash engine.
    Native(SortedSet<'a>),
    /// As rows.
    Rows(RowZset<'a>),
}

impl ZsetRead<'_> {
    /// Number of members.
    pub fn len(&self) -> u64 {
        match self {
            Self::Native(zset) => zset.len(),
            Self::Rows(zset) => zset.len(),
        }
    }

    /// Never true: empty sorted sets do not exist.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether it is kept compactly: as a listpack, in Redis's words.
    pub fn is_compact(&self) -> bool {
        match self {
            Self::Native(zset) => zset.is_compact(),
            Self::Rows(zset) => zset.is_compact(),
        }
    }

    /// The score of a member.
    pub fn score(&self, member: &[u8]) -> StorageResult<Option<f64>> {
        match self {
            Self::Native(zset) => Ok(zset.score(member)),
            Self::Rows(zset) => zset.score(member),
        }
    }

    /// Rank and score of a member.
    pub fn rank(&self, member: &[u8]) -> StorageResult<Option<(u64, f64)>> {
        match self {
            Self::Native(zset) => Ok(zset.rank(member)),
            Self::Rows(zset) => zset.rank(member),
        }
    }

    /// Number of members before a place: the rank of the first one behind it.
    pub fn count_before(&self, edge: ZsetEdge<'_>) -> StorageResult<u64> {
        match self {
            Self::Native(zset) => Ok(zset.count_before(edge)),
            Self::Rows(zset) => zset.count_before(edge),
        }
    }

    /// The ranks between two places; empty when the second is not behind the first.
    pub fn ranks(&self, from: ZsetEdge<'_>, to: ZsetEdge<'_>) -> StorageResult<Range<u64>> {
        let end = self.count_before(to)?;
        Ok(self.count_before(from)?.min(end)..end)
    }

    /// Visits the members with the ranks of a range, upwards or, when `reverse`, downwards.
    pub fn walk(&self, ranks: Range<u64>, reverse: bool, visit: &mut VisitMember<'_>) -> StorageResult<()> {
        let ranks = ranks.start..ranks.end.min(self.len());
        if ranks.is_empty() {
            return Ok(());
        }
        match self {
            Self::Native(zset) => {
                zset.walk(ranks, reverse, visit);
                Ok(())
            }
            Self::Rows(zset) => zset.walk(ranks, reverse, visit),
        }
    }

    /// One step of `ZSCAN`, with the guarantees of [`crate::storage::Engine::scan`]. A compact set is visited whole in
    /// one step.
    pub fn scan(&self, cursor: ScanCursor, count: usize, visit: &mut VisitMember<'_>) -> StorageResult<ScanCursor> {
        match self {
            Self::Native(zset) => Ok(zset.scan(cursor, count, visit)),
            Self::Rows(zset) => zset.scan(cursor, count, visit),
        }
    }

    /// Visits one member chosen uniformly at random.
    pub fn random(&self, rng: &mut Rng, visit: &mut VisitMember<'_>) -> StorageResult<()> {
        match self {
            Self::Native(zset) => {
                zset.random(rng, visit);
                Ok(())
            }
            Self::Rows(zset) => zset.random(rng, visit),
        }
    }
}
