//! Sorted sets: the large form, and the read view of both forms.

use std::ops::Range;

use smallvec::SmallVec;

use super::compact_zset;
use super::dense::{DenseTable, hash_of, prefetched, record_bytes};
use super::paged::Paged;
use super::ranking::{Items, Ranking};
use super::record::{self, Payload, Record};
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::storage::ScanCursor;
use crate::storage::zsets::{ScoreRule, VisitMember, ZaddOutcome, ZsetEdge, compare, partition_rank};
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::rng::Rng;

/// Average bytes per member for its score, including spare capacity.
const SCORE_BYTES: usize = 9;

/// A sorted set with its own table and rank tree, reported as `skiplist`.
///
/// Members are records with an empty payload, in table order. Scores are in a parallel vector, so that comparing scores
/// reads no record.
#[derive(Clone)]
pub(super) struct LargeZset {
    table: DenseTable,
    scores: Paged<f64>,
    ranking: Ranking,
    bytes: usize,
}

impl LargeZset {
    fn with_capacity(members: usize) -> Self {
        Self {
            table: DenseTable::with_capacity(members),
            scores: Paged::with_capacity(members),
            ranking: Ranking::new(),
            bytes: 0,
        }
    }

    /// Builds a set from distinct members in sort order.
    pub(super) fn from_ordered<'m>(members: impl ExactSizeIterator<Item = (f64, &'m [u8])>) -> Self {
        let mut zset = Self::with_capacity(members.len());
        for (score, member) in members {
            zset.push(hash_of(member), member, score);
        }
        let positions: Vec<u32> = (0..zset.scores.len() as u32).collect();
        zset.ranking = Ranking::from_ordered(&positions, zset.items());
        zset
    }

    /// Builds a set from members in any order, which becomes the table order for scans and random picks. Returns `None`
    /// on a duplicate.
    pub(super) fn from_unordered<'m>(members: impl ExactSizeIterator<Item = (f64, &'m [u8])>) -> Option<Self> {
        let mut zset = Self::with_capacity(members.len());
        for (score, member) in members {
            let hash = hash_of(member);
            if zset.table.find(hash, member).is_some() {
                return None;
            }
            zset.push(hash, member, score);
        }
        let items = zset.items();
        let mut positions: Vec<u32> = (0..zset.scores.len() as u32).collect();
        let key = |position: u32| (items.score(position), items.member(position));
        positions.sort_unstable_by(|&a, &b| compare(key(a), key(b)));
        zset.ranking = Ranking::from_ordered(&positions, items);
        Some(zset)
    }

    /// Builds a set of distinct members to replace `before`. Members that `before` also has keep their relative order,
    /// so that a running scan still visits them.
    pub(super) fn with_scan_order_of(before: &Self, members: Vec<(f64, &[u8])>) -> Self {
        let place = |member: &[u8]| before.table.find(hash_of(member), member).unwrap_or(usize::MAX);
        let mut placed: Vec<_> = members.into_iter().map(|(score, member)| (place(member), score, member)).collect();
        placed.sort_by_key(|(place, ..)| *place);
        let members = placed.into_iter().map(|(_, score, member)| (score, member));
        Self::from_unordered(members).expect("each member stands once")
    }

    pub(super) fn from_compact(bytes: &[u8]) -> Self {
        let members: Vec<(f64, &[u8])> = compact_zset::iter(bytes).collect();
        Self::from_ordered(members.into_iter())
    }

    pub(super) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + SCORE_BYTES * self.len() + Ranking::bytes(self.len())
    }

    pub(super) fn table(&self) -> &DenseTable {
        &self.table
    }

    /// Returns the scores, indexed by member position.
    pub(super) fn scores(&self) -> &Paged<f64> {
        &self.scores
    }

    pub(super) fn reserve(&mut self, members: usize) {
        self.table.reserve(members);
    }

    /// Adds a member. Returns `false`, changing nothing, if it exists.
    pub(super) fn load(&mut self, member: &[u8], score: f64) -> bool {
        let hash = hash_of(member);
        let is_new = self.table.find(hash, member).is_none();
        if is_new {
            let position = self.len() as u32;
            self.push(hash, member, score);
            self.ranking.insert(Items { table: &self.table, scores: &self.scores }, position);
        }
        is_new
    }

    /// Iterates over the scores and members in table order.
    pub(super) fn unordered(&self) -> impl Iterator<Item = (f64, &[u8])> {
        self.scores.iter().zip(prefetched(self.table.entries())).map(|(&score, blob)| (score, Record::of(blob).key()))
    }

    fn items(&self) -> Items<'_> {
        Items { table: &self.table, scores: &self.scores }
    }

    /// Appends a new member without adding it to `ranking`.
    fn push(&mut self, hash: u64, member: &[u8], score: f64) {
        let blob = record::create(member, None, Payload::Bytes { bytes: b"", edited: false }, 0);
        self.bytes += record_bytes(&blob);
        self.table.push(hash, blob);
        self.scores.push(score);
    }

    /// Adds or updates the members in order, as `rule` allows.
    pub(super) fn add(&mut self, members: &[(&[u8], f64)], rule: ScoreRule, outcome: &mut ZaddOutcome) {
        for &(member, given) in members {
            let hash = hash_of(member);
            let position = self.table.find(hash, member);
            let old = position.map(|position| self.scores[position]);
            let Some(score) = outcome.note(old, rule.decide(old, given)) else { continue };
            match position {
                Some(position) => {
                    self.ranking.remove(Items { table: &self.table, scores: &self.scores }, position as u32);
                    self.scores[position] = score;
                }
                None => self.push(hash, member, score),
            }
            let position = position.unwrap_or(self.scores.len() - 1) as u32;
            self.ranking.insert(Items { table: &self.table, scores: &self.scores }, position);
        }
    }

    /// Removes a member. Returns whether it existed.
    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        let hash = hash_of(member);
        let found = self.table.find(hash, member);
        if let Some(position) = found {
            self.remove_at(hash, position, None);
        }
        found.is_some()
    }

    /// Reinserts a removed member at its former position.
    pub(super) fn restore(&mut self, position: usize, member: &[u8], score: f64) {
        let last = self.len();
        if position != last {
            self.ranking.rename(Items { table: &self.table, scores: &self.scores }, position as u32, last as u32);
        }
        self.push(hash_of(member), member, score);
        self.table.swap_with_last(position);
        let displaced = std::mem::replace(&mut self.scores[position], score);
        self.scores[last] = displaced;
        self.ranking.insert(Items { table: &self.table, scores: &self.scores }, position as u32);
    }

    /// Restores the earlier score of the member at `position`.
    pub(super) fn restore_score(&mut self, position: usize, score: f64) {
        self.ranking.remove(Items { table: &self.table, scores: &self.scores }, position as u32);
        self.scores[position] = score;
        self.ranking.insert(Items { table: &self.table, scores: &self.scores }, position as u32);
    }

    pub(super) fn position_of_rank(&self, rank: usize) -> usize {
        self.ranking.nth(rank).expect("the rank is below the length") as usize
    }

    /// Prefetches for removing a range of ranks, if the set is too large for the CPU caches.
    pub(super) fn prefetch_removals(&self, ranks: Range<usize>) {
        if !self.scores.has_pages() {
            return;
        }
        let mut positions: SmallVec<[usize; LOOK_AHEAD_COMMANDS_MAX]> = SmallVec::new();
        self.ranking.walk(ranks, false, &mut |position| {
            self.scores.prefetch_for_write(position as usize);
            positions.push(position as usize);
            true
        });
        // The table's last members will move into the freed positions, which changes their leaves in `ranking`.
        (self.len() - positions.len()..self.len()).for_each(|last| self.ranking.prefetch_leaf(self.scores[last]));
        self.table.prefetch_removals(&positions);
    }

    /// Removes the member at `position`, whose rank is `rank`, and passes it to `visit`.
    pub(super) fn remove_position(&mut self, position: usize, rank: usize, visit: &mut dyn FnMut(&[u8], f64)) {
        let member = self.table.record(position).key();
        visit(member, self.scores[position]);
        self.remove_at(hash_of(member), position, Some(rank));
    }

    fn remove_at(&mut self, hash: u64, position: usize, rank: Option<usize>) {
        let last = self.scores.len() - 1;
        let items = Items { table: &self.table, scores: &self.scores };
        if rank.is_none() {
            // Prefetch the table's index while `ranking` is updated. Removals by rank use `prefetch_removals` instead.
            self.table.prefetch_positions(hash_of(items.member(last as u32)));
            self.table.entries()[last.saturating_sub(1)].prefetch();
        }
        self.ranking.remove_ranked(items, position as u32, rank);
        if position != last {
            self.ranking.rename(items, last as u32, position as u32);
        }
        self.bytes -= record_bytes(&self.table.swap_remove(hash, position));
        self.scores.swap_remove(position);
    }

    pub(super) fn compact(self: &mut Box<Self>, compaction: &mut Compaction) -> Step {
        let Self { table, scores, ranking, .. } = compaction.boxed(self, || Self::with_capacity(0));
        compaction.each(3, |compaction, part| match part {
            0 => table.compact(compaction, |_, _| DONE),
            1 => scores.compact(compaction, |_, _| DONE),
            _ => ranking.compact(compaction),
        })
    }
}

#[derive(Clone, Copy)]
pub struct SortedSet<'a>(Form<'a>);

#[derive(Clone, Copy)]
enum Form<'a> {
    Compact(&'a [u8]),
    Large(&'a LargeZset),
}

impl<'a> SortedSet<'a> {
    pub(super) fn compact(bytes: &'a [u8]) -> Self {
        Self(Form::Compact(bytes))
    }

    pub(super) fn large(zset: &'a LargeZset) -> Self {
        Self(Form::Large(zset))
    }

    pub(crate) fn is_compact(&self) -> bool {
        matches!(self.0, Form::Compact(_))
    }

    pub(crate) fn len(&self) -> u64 {
        match self.0 {
            Form::Compact(bytes) => compact_zset::len(bytes) as u64,
            Form::Large(zset) => zset.len() as u64,
        }
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match self.0 {
            Form::Compact(bytes) => compact_zset::score(bytes, member),
            Form::Large(zset) => zset.table.find(hash_of(member), member).map(|position| zset.scores[position]),
        }
    }

    pub(crate) fn rank(&self, member: &[u8]) -> Option<(u64, f64)> {
        match self.0 {
            Form::Compact(bytes) => {
                let mut members = compact_zset::iter(bytes).enumerate();
                members.find(|(_, (_, other))| *other == member).map(|(rank, (score, _))| (rank as u64, score))
            }
            Form::Large(zset) => {
                let position = zset.table.find(hash_of(member), member)?;
                Some((zset.ranking.rank(zset.items(), position as u32) as u64, zset.scores[position]))
            }
        }
    }

    pub(crate) fn count_before(&self, edge: ZsetEdge<'_>) -> u64 {
        match self.0 {
            Form::Compact(bytes) => {
                let members: Vec<(f64, &[u8])> = compact_zset::iter(bytes).collect();
                partition_rank(members.len() as u64, |rank| {
                    let (score, member) = members[rank as usize];
                    edge.is_behind(score, || member)
                })
            }
            Form::Large(zset) => {
                let items = zset.items();
                let is_behind = |score, position| edge.is_behind(score, || items.member(position));
                let item = |rank: usize| zset.ranking.nth(rank).map_or((0.0, 0), |item| (items.score(item), item));
                let ordered = !matches!(edge, ZsetEdge::Lex { .. }) || item(0).0 == item(zset.len() - 1).0;
                if ordered {
                    zset.ranking.count_before(items, is_behind) as u64
                } else {
                    partition_rank(zset.len() as u64, |rank| {
                        let (score, position) = item(rank as usize);
                        is_behind(score, position)
                    })
                }
            }
        }
    }

    /// Visits the members in a range of ranks, descending if `reverse`.
    pub(crate) fn walk(&self, ranks: Range<u64>, reverse: bool, visit: &mut VisitMember<'_>) {
        let ranks = ranks.start as usize..ranks.end as usize;
        match self.0 {
            Form::Compact(bytes) => {
                let mut members = compact_zset::iter(bytes).take(ranks.end).skip(ranks.start);
                if reverse {
                    let members: Vec<(f64, &[u8])> = members.collect();
                    members.into_iter().rev().all(|(score, member)| visit(member, score));
                } else {
                    members.all(|(score, member)| visit(member, score));
                }
            }
            Form::Large(zset) => {
                let items = zset.items();
                zset.ranking.walk(ranks, reverse, &mut |position| visit(items.member(position), items.score(position)));
            }
        }
    }

    /// Runs one step of `ZSCAN`. A large set is scanned downwards in table order, and the cursor is the position below
    /// which to resume. A compact set is returned in a single step.
    pub(crate) fn scan(&self, cursor: ScanCursor, count: usize, visit: &mut VisitMember<'_>) -> ScanCursor {
        let Form::Large(zset) = self.0 else {
            self.walk(0..self.len(), false, visit);
            return ScanCursor::START;
        };
        let mut position = match cursor {
            ScanCursor::START => zset.len(),
            ScanCursor(below) => zset.len().min(usize::try_from(below).unwrap_or(usize::MAX)),
        };
        let mut left = count.max(1);
        while position > 0 && left > 0 {
            position -= 1;
            left -= 1;
            if !visit(zset.table.record(position).key(), zset.scores[position]) {
                break;
            }
        }
        ScanCursor(position as u64)
    }

    /// Visits one member chosen uniformly at random.
    pub(crate) fn random(&self, rng: &mut Rng, visit: &mut VisitMember<'_>) {
        let chosen = rng.below(self.len()) as usize;
        match self.0 {
            Form::Compact(bytes) => {
                if let Some((score, member)) = compact_zset::iter(bytes).nth(chosen) {
                    visit(member, score);
                }
            }
            Form::Large(zset) => {
                visit(zset.table.record(chosen).key(), zset.scores[chosen]);
            }
        }
    }
}
