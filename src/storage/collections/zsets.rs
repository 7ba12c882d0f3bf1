//! The read view of a sorted set, and the sorted set operations that every engine implements.

use std::ops::Range;

use crate::storage::hash::SortedSet;
use crate::storage::rows::RowZset;
use crate::storage::zsets::{ScoreRule, VisitMember, ZaddOutcome, ZsetEdge};
use crate::storage::{Address, Object, ScanCursor, StorageResult};
use crate::types::UnixMs;
use crate::types::rng::Rng;

pub trait ZsetEngine {
    /// Returns a view of the sorted set at a key, or `WrongType` if it holds another type.
    fn zset(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<ZsetRead<'_>>>;
    fn zset_object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<Object>> {
        let Some(zset) = self.zset(at, now)? else { return Ok(None) };
        let mut members = Vec::with_capacity(zset.len() as usize);
        zset.walk(0..zset.len(), false, &mut |member, score| {
            members.push((member.to_vec(), score));
            true
        })?;
        Ok(Some(Object::Zset(members)))
    }
    /// Adds or updates the members in order, as `rule` allows, creating the key if needed. No score may be NaN.
    fn zset_add(
        &mut self,
        at: Address<'_>,
        members: &[(&[u8], f64)],
        rule: ScoreRule,
        now: UnixMs,
    ) -> StorageResult<ZaddOutcome>;
    /// Removes members, and the key if the set becomes empty. Returns how many existed.
    fn zset_remove(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<u64>;
    /// Removes a range of ranks, and the key if the set becomes empty. Passes each member to `removed`, in descending
    /// order if `reverse`.
    fn zset_remove_range(
        &mut self,
        at: Address<'_>,
        ranks: Range<u64>,
        reverse: bool,
        now: UnixMs,
        removed: &mut dyn FnMut(&[u8], f64),
    ) -> StorageResult<u64>;
    /// Creates or replaces a key with a whole sorted set. The members must be sorted and distinct, and no score may be
    /// NaN. If `members` is empty, the key is removed.
    fn put_zset(
        &mut self,
        at: Address<'_>,
        members: Vec<(Vec<u8>, f64)>,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()>;
}

pub enum ZsetRead<'a> {
    Native(SortedSet<'a>),
    Rows(RowZset<'a>),
}

impl ZsetRead<'_> {
    pub fn len(&self) -> u64 {
        match self {
            Self::Native(zset) => zset.len(),
            Self::Rows(zset) => zset.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the encoding is `listpack`.
    pub(crate) fn is_compact(&self) -> bool {
        match self {
            Self::Native(zset) => zset.is_compact(),
            Self::Rows(zset) => zset.is_compact(),
        }
    }

    pub fn score(&self, member: &[u8]) -> StorageResult<Option<f64>> {
        match self {
            Self::Native(zset) => Ok(zset.score(member)),
            Self::Rows(zset) => zset.score(member),
        }
    }

    pub fn rank(&self, member: &[u8]) -> StorageResult<Option<(u64, f64)>> {
        match self {
            Self::Native(zset) => Ok(zset.rank(member)),
            Self::Rows(zset) => zset.rank(member),
        }
    }

    /// Returns the number of members before `edge`, which is the rank of the first member after it.
    pub fn count_before(&self, edge: ZsetEdge<'_>) -> StorageResult<u64> {
        match self {
            Self::Native(zset) => Ok(zset.count_before(edge)),
            Self::Rows(zset) => zset.count_before(edge),
        }
    }

    /// Returns the ranks between two edges. The range is empty unless `to` is after `from`.
    pub fn ranks(&self, from: ZsetEdge<'_>, to: ZsetEdge<'_>) -> StorageResult<Range<u64>> {
        let end = self.count_before(to)?;
        Ok(self.count_before(from)?.min(end)..end)
    }

    /// Visits the members in a range of ranks, descending if `reverse`.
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

    /// One step of `ZSCAN`, with the guarantees of [`crate::storage::Engine::scan`]. A listpack is returned whole.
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
