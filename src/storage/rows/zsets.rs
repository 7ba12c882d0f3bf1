//! Sorted sets as rows.
//!
//! Each member has an element row with its score, which serves ZSCORE and gives ZSCAN its order. In addition, a counted
//! tree holds the members in sorted order, as items `score | member` with an order-preserving eight-byte score. A query
//! by rank, score or member follows one path through the tree, and a removal rewrites the nodes on such a path, so
//! neither scans tombstones.
//!
//! -0.0 and 0.0 sort as equal, so an item does not store the sign of a zero. A byte after the tree's head in the key's
//! row (1 or 0) says whether the set may contain -0.0, and only then are zero scores looked up in the element rows. As
//! in Redis, a set in the compact encoding converts -0.0 to 0.0.

use std::ops::Range;

use super::RowEngine;
use super::format::{Meta, NAME_MAX_BYTES, Shape, decode_element, element_row, element_value};
use super::known::Known;
use super::rewrite::TOMBSTONE_BYTES;
use super::zset_view::{Head, RowZset, corrupt, decode_score, item, score_in};
use crate::storage::zsets::{ScoreRule, ZaddOutcome};
use crate::storage::{Address, Kind, StorageResult, ZsetEngine, ZsetRead};
use crate::types::UnixMs;

/// When a set with more members than this is emptied at once, its rows are left to the garbage sweep.
const REMOVED_AT_ONCE_MAX: u64 = 64;
const FILL_MEMBERS: usize = 4096;

fn is_negative_zero(score: f64) -> bool {
    score == 0.0 && score.is_sign_negative()
}

impl RowEngine {
    /// Returns the key's attributes, and its sorted set unless the key has expired.
    fn zset_to_change(&mut self, at: Address<'_>, now: UnixMs) -> StorageResult<(Option<Known>, Option<Head>)> {
        let Some(known) = self.known(at)? else { return Ok((None, None)) };
        if !known.is_live(now) {
            return Ok((Some(known), None));
        }
        known.expect_kind(Kind::Zset)?;
        Ok((Some(known), self.read_key(&self.reads(), at, Head::of)?))
    }

    /// Writes the row of a sorted set's key, replacing `old`.
    fn put_head(
        &mut self,
        at: Address<'_>,
        old: Option<Known>,
        head: Head,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        let body = head.body();
        let meta = Meta { expires_at, big: head.big, ..Meta::new(Shape::Zset, at.key, &body) };
        self.replace(at, old, Some(&meta))
    }

    /// Estimates the size of a sorted set's tree; see `CountedBTree::sampled_bytes`.
    pub(super) fn sampled_order_bytes(&self, at: Address<'_>, samples: usize, now: UnixMs) -> StorageResult<usize> {
        match self.zset(at, now)? {
            Some(ZsetRead::Rows(zset)) => zset.head.tree.sampled_bytes(&zset.reads, samples),
            _ => Ok(0),
        }
    }

    /// Sets a member's score. `old` is its current score, if it exists.
    fn set_score(&mut self, head: &mut Head, member: &[u8], old: Option<f64>, score: f64) -> StorageResult<()> {
        let mut nodes = self.nodes_mut();
        if let Some(old) = old {
            let (rank, found) = head.tree.rank(&nodes, &item(old, member))?;
            if !found {
                return Err(corrupt("a member missing from the score index"));
            }
            head.tree.remove(&mut nodes, &[rank..rank + 1])?;
        }
        head.tree.insert(&mut nodes, &item(score, member))?;
        drop(nodes);
        head.big |= old.is_none() && !self.is_small(member, head.tree.len());
        self.put_score(head, member, score);
        Ok(())
    }

    /// Returns whether a set of `members` members that includes `member` fits the compact encoding.
    fn is_small(&self, member: &[u8], members: u64) -> bool {
        member.len() <= self.encoding.zset_max_listpack_value
            && members <= self.encoding.zset_max_listpack_entries as u64
    }

    fn put_score(&mut self, head: &mut Head, member: &[u8], score: f64) {
        // Adding zero turns -0.0 into 0.0.
        let score = if head.big { score } else { score + 0.0 };
        head.negative_zeros |= is_negative_zero(score);
        let row = element_row(head.tree.version(), member);
        self.overlay.put(row, element_value(member, &score.to_be_bytes()));
    }

    /// Removes the members in these sorted, disjoint ranges of ranks. `rows` are the keys of their element rows.
    fn remove_members(
        &mut self,
        at: Address<'_>,
        known: Known,
        mut head: Head,
        ranges: &[Range<u64>],
        rows: Vec<Vec<u8>>,
    ) -> StorageResult<()> {
        let removed = rows.len() as u64;
        if removed == 0 {
            return Ok(());
        }
        if removed == head.tree.len() && removed > REMOVED_AT_ONCE_MAX {
            return self.replace(at, Some(known), None);
        }
        head.tree.remove(&mut self.nodes_mut(), ranges)?;
        rows.into_iter().for_each(|row| self.overlay.remove(row));
        if head.tree.len() == 0 {
            // The rows are already deleted, so there is no garbage.
            let emptied = Known { collection: Some((head.tree.version(), 0)), ..known };
            return self.replace(at, Some(emptied), None);
        }
        self.put_head(at, Some(known), head, known.expires_at)
    }

    /// Returns a copy of the set without the members in `ranks`, or `None` if deleting them in place is better or the
    /// disk is too full. At least one member must remain.
    fn rewrite_without(&mut self, head: Head, ranks: &Range<u64>) -> StorageResult<Option<Head>> {
        let tombstone_bytes = |bytes: u64| TOMBSTONE_BYTES + 3 * bytes.min(NAME_MAX_BYTES as u64);
        if !self.is_worth_rewriting(&head.tree, ranks.end.saturating_sub(ranks.start), tombstone_bytes)? {
            return Ok(None);
        }
        let item_at = |rank| head.tree.get(&self.reads(), rank, <[u8]>::to_vec).map(Option::unwrap_or_default);
        let removed = item_at(ranks.start)?..=item_at(ranks.end - 1)?;
        let stays = |row: &[u8], value: &[u8]| {
            let (_, member, score) = decode_element(row, value)?;
            Ok(!removed.contains(&item(decode_score(score)?, member)))
        };
        Ok(self.rewrite(&head.tree, std::slice::from_ref(ranks), Some(&stays))?.map(|tree| Head { tree, ..head }))
    }

    fn remove_if_present(&mut self, at: Address<'_>, old: Option<Known>) -> StorageResult<()> {
        match old {
            Some(_) => self.replace(at, old, None),
            None => Ok(()),
        }
    }
}

/// Merges ranks into sorted, disjoint ranges.
fn ranges_of(mut ranks: Vec<u64>) -> Vec<Range<u64>> {
    ranks.sort_unstable();
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for rank in ranks {
        match ranges.last_mut() {
            Some(last) if last.end == rank => last.end += 1,
            _ => ranges.push(rank..rank + 1),
        }
    }
    ranges
}

impl ZsetEngine for RowEngine {
    fn zset(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<ZsetRead<'_>>> {
        let reads = self.reads();
        let head = self.read_collection(&reads, at, now, Head::of)?;
        Ok(head.map(|head| ZsetRead::Rows(RowZset::new(reads, head))))
    }

    fn zset_add(
        &mut self,
        at: Address<'_>,
        members: &[(&[u8], f64)],
        rule: ScoreRule,
        now: UnixMs,
    ) -> StorageResult<ZaddOutcome> {
        let (old, live) = self.zset_to_change(at, now)?;
        let mut outcome = ZaddOutcome::default();
        if live.is_none() && rule.only_present {
            self.remove_if_present(at, old)?;
            return Ok(outcome);
        }
        let mut head = match live {
            Some(head) => head,
            None => Head::new(self.new_version()),
        };
        for &(member, given) in members {
            let score = score_in(&self.reads(), head.tree.version(), member)?;
            if let Some(new) = outcome.note(score, rule.decide(score, given)) {
                self.set_score(&mut head, member, score, new)?;
            }
        }
        if outcome.changed() > 0 {
            let expires_at = live.and(old).and_then(|known| known.expires_at);
            self.put_head(at, old, head, expires_at)?;
        }
        Ok(outcome)
    }

    fn zset_remove(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<u64> {
        let (old, live) = self.zset_to_change(at, now)?;
        let (Some(known), Some(head)) = (old, live) else {
            self.remove_if_present(at, old)?;
            return Ok(0);
        };
        let mut members = members.to_vec();
        members.sort_unstable();
        members.dedup();
        let (mut ranks, mut rows) = (Vec::new(), Vec::new());
        let zset = RowZset::new(self.reads(), head);
        for member in members {
            if let Some((rank, _)) = zset.rank(member)? {
                ranks.push(rank);
                rows.push(element_row(head.tree.version(), member));
            }
        }
        drop(zset);
        let removed = rows.len() as u64;
        self.remove_members(at, known, head, &ranges_of(ranks), rows)?;
        Ok(removed)
    }

    fn zset_remove_range(
        &mut self,
        at: Address<'_>,
        ranks: Range<u64>,
        reverse: bool,
        now: UnixMs,
        removed: &mut dyn FnMut(&[u8], f64),
    ) -> StorageResult<u64> {
        let (old, live) = self.zset_to_change(at, now)?;
        let (Some(known), Some(head)) = (old, live) else {
            self.remove_if_present(at, old)?;
            return Ok(0);
        };
        let ranks = ranks.start..ranks.end.min(head.tree.len());
        let count = ranks.end.saturating_sub(ranks.start);
        let is_all = count == head.tree.len() && count > REMOVED_AT_ONCE_MAX;
        let rest = if is_all { None } else { self.rewrite_without(head, &ranks)? };
        let mut rows = Vec::new();
        RowZset::new(self.reads(), head).walk(ranks.clone(), reverse, &mut |member, score| {
            removed(member, score);
            rows.extend((!is_all && rest.is_none()).then(|| element_row(head.tree.version(), member)));
            true
        })?;
        match rest {
            Some(rest) => self.put_head(at, Some(known), rest, known.expires_at)?,
            None if is_all => self.replace(at, Some(known), None)?,
            None => self.remove_members(at, known, head, &[ranks], rows)?,
        }
        Ok(count)
    }

    fn put_zset(
        &mut self,
        at: Address<'_>,
        members: Vec<(Vec<u8>, f64)>,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        let old = self.known(at)?;
        if members.is_empty() {
            return self.remove_if_present(at, old);
        }
        let mut head = Head::new(self.new_version());
        head.big = !members.iter().all(|(member, _)| self.is_small(member, members.len() as u64));
        for part in members.chunks(FILL_MEMBERS) {
            let items: Vec<Vec<u8>> = part.iter().map(|(member, score)| item(*score, member)).collect();
            head.tree.fill(&mut self.nodes_mut(), items.iter().map(Vec::as_slice))?;
            for (member, score) in part {
                self.put_score(&mut head, member, *score);
            }
        }
        self.put_head(at, old, head, expires_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_become_ranges() {
        assert_eq!(ranges_of(vec![7, 1, 2, 4, 3]), [1..5, 7..8]);
        assert_eq!(ranges_of(Vec::new()), []);
    }
}
