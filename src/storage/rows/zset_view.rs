//! The read view of a sorted set, and the encoding of its rows. See `zsets` for the design.

use std::ops::Range;

use super::counted_btree::{CountedBTree, HEAD_BYTES, Order};
use super::format::{Meta, Shape, decode_element, element_body, element_row, elements_from};
use super::overlay::Merged;
use crate::storage::zsets::{VisitMember, ZsetEdge, partition_rank};
use crate::storage::{ScanCursor, StorageError, StorageResult};
use crate::types::rng::Rng;

const SIGN_BIT: u64 = 1 << 63;

/// Maps a score to an integer with the same sort order.
fn score_key(score: f64) -> u64 {
    // Adding zero turns -0.0 into 0.0.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }
}

fn score_of_key(key: u64) -> f64 {
    f64::from_bits(if key & SIGN_BIT == 0 { !key } else { key & !SIGN_BIT })
}

pub(super) fn item(score: f64, member: &[u8]) -> Vec<u8> {
    let mut item = Vec::with_capacity(8 + member.len());
    item.extend_from_slice(&score_key(score).to_be_bytes());
    item.extend_from_slice(member);
    item
}

fn split_item(item: &[u8]) -> StorageResult<(f64, &[u8])> {
    let (key, member) = item.split_first_chunk().ok_or_else(|| corrupt("truncated item"))?;
    Ok((score_of_key(u64::from_be_bytes(*key)), member))
}

pub(super) fn decode_score(bytes: &[u8]) -> StorageResult<f64> {
    let bytes = bytes.try_into().map_err(|_| corrupt("a score that is not 8 bytes long"))?;
    Ok(f64::from_be_bytes(bytes))
}

pub(super) fn corrupt(detail: &str) -> StorageError {
    StorageError::Corrupt { what: "sorted set", detail: detail.to_owned() }
}

/// The decoded row of a sorted set's key.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub(super) tree: CountedBTree,
    /// The set has left the compact encoding.
    pub(super) big: bool,
    /// Whether any score may be -0.0.
    pub(super) negative_zeros: bool,
}

impl Head {
    pub(super) fn of(meta: &Meta<'_>) -> StorageResult<Self> {
        if meta.shape != Shape::Zset {
            return Err(StorageError::WrongType);
        }
        let collection = meta.collection()?;
        let tree = CountedBTree::decode(collection, &meta.body[16..], Order::Bytes)?;
        let negative_zeros = meta.body.get(16 + HEAD_BYTES) == Some(&1);
        Ok(Self { tree, big: meta.big, negative_zeros })
    }

    pub(super) fn new(version: u64) -> Self {
        Self { tree: CountedBTree::new(version, Order::Bytes), big: false, negative_zeros: false }
    }

    pub(super) fn body(&self) -> Vec<u8> {
        let mut body = self.tree.body();
        body.push(u8::from(self.negative_zeros));
        body
    }
}

pub(super) fn score_in(reads: &Merged<'_>, version: u64, member: &[u8]) -> StorageResult<Option<f64>> {
    reads.get_with(&element_row(version, member), |bytes| decode_score(element_body(member, bytes)?))
}

pub struct RowZset<'a> {
    pub(super) reads: Merged<'a>,
    pub(super) head: Head,
}

impl<'a> RowZset<'a> {
    pub(super) fn new(reads: Merged<'a>, head: Head) -> Self {
        Self { reads, head }
    }

    pub(crate) fn is_compact(&self) -> bool {
        !self.head.big
    }

    pub(crate) fn len(&self) -> u64 {
        self.head.tree.len()
    }

    pub(crate) fn score(&self, member: &[u8]) -> StorageResult<Option<f64>> {
        score_in(&self.reads, self.head.tree.version(), member)
    }

    pub(crate) fn rank(&self, member: &[u8]) -> StorageResult<Option<(u64, f64)>> {
        let Some(score) = self.score(member)? else { return Ok(None) };
        let (rank, found) = self.head.tree.rank(&self.reads, &item(score, member))?;
        if found { Ok(Some((rank, score))) } else { Err(corrupt("a member missing from the score index")) }
    }

    pub(crate) fn count_before(&self, edge: ZsetEdge<'_>) -> StorageResult<u64> {
        let bound = match edge {
            ZsetEdge::First => return Ok(0),
            ZsetEdge::Last => return Ok(self.len()),
            ZsetEdge::Score { score, after } => (score_key(score) + u64::from(after)).to_be_bytes().to_vec(),
            ZsetEdge::Lex { member, after } => {
                let lowest = self.score_of_rank(0)?;
                if lowest != self.score_of_rank(self.len() - 1)? {
                    return self.count_before_by_bisection(edge);
                }
                let mut bound = item(lowest, member);
                if after {
                    bound.push(0);
                }
                bound
            }
        };
        Ok(self.head.tree.rank(&self.reads, &bound)?.0)
    }

    fn score_of_rank(&self, rank: u64) -> StorageResult<f64> {
        let score = self.head.tree.get(&self.reads, rank, |item| split_item(item).map(|(score, _)| score))?;
        Ok(score.transpose()?.unwrap_or(0.0))
    }

    /// Finds a lexicographical boundary by binary search over ranks, for a set whose scores are not all equal.
    fn count_before_by_bisection(&self, edge: ZsetEdge<'_>) -> StorageResult<u64> {
        let mut failure = None;
        let before = partition_rank(self.len(), |rank| {
            let read = |item: &[u8]| split_item(item).map(|(score, member)| edge.is_behind(score, || member));
            match self.head.tree.get(&self.reads, rank, read) {
                Ok(Some(Ok(before))) => before,
                Ok(None) => false,
                Ok(Some(Err(error))) | Err(error) => {
                    failure = Some(error);
                    false
                }
            }
        });
        failure.map_or(Ok(before), Err)
    }

    /// Visits the members in a range of ranks, in descending order if `reverse` is set.
    pub(crate) fn walk(&self, ranks: Range<u64>, reverse: bool, visit: &mut VisitMember<'_>) -> StorageResult<()> {
        let mut left = ranks.end.min(self.len()).saturating_sub(ranks.start);
        if left == 0 {
            return Ok(());
        }
        let from = if reverse { ranks.start + left - 1 } else { ranks.start };
        self.head.tree.walk(&self.reads, from, reverse, &mut |item| {
            let (score, member) = split_item(item)?;
            left -= 1;
            Ok(visit(member, self.with_sign(score, member)?) && left > 0)
        })
    }

    /// Restores the sign of a zero score, which tree items do not store.
    fn with_sign(&self, score: f64, member: &[u8]) -> StorageResult<f64> {
        if score == 0.0 && self.head.negative_zeros { Ok(self.score(member)?.unwrap_or(score)) } else { Ok(score) }
    }

    /// Runs one step of `ZSCAN`. The cursor is the name hash to resume at, plus 1. Members with the same name hash are
    /// visited in the same step. A compact set is visited whole, whatever the cursor.
    pub(crate) fn scan(
        &self,
        cursor: ScanCursor,
        count: usize,
        visit: &mut VisitMember<'_>,
    ) -> StorageResult<ScanCursor> {
        if !self.head.big {
            self.walk(0..self.len(), false, visit)?;
            return Ok(ScanCursor::START);
        }
        let Ok(from) = u32::try_from(cursor.0.saturating_sub(1)) else { return Ok(ScanCursor::START) };
        let mut next = ScanCursor::START;
        let (mut visited, mut last, mut stopped) = (0, None, false);
        self.reads.walk(&elements_from(self.head.tree.version(), from), &mut |row, bytes| {
            let (hash, member, score) = decode_element(row, bytes)?;
            if stopped || (visited >= count.max(1) && last != Some(hash)) {
                next = ScanCursor(u64::from(hash) + 1);
                return Ok(false);
            }
            visited += 1;
            last = Some(hash);
            stopped = !visit(member, decode_score(score)?);
            Ok(true)
        })?;
        Ok(next)
    }

    /// Visits one member chosen uniformly at random.
    pub(crate) fn random(&self, rng: &mut Rng, visit: &mut VisitMember<'_>) -> StorageResult<()> {
        let rank = rng.below(self.len());
        self.walk(rank..rank + 1, false, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_sort_as_bytes() {
        let scores = [
            f64::NEG_INFINITY,
            f64::MIN,
            -1.5,
            -f64::MIN_POSITIVE,
            0.0,
            f64::MIN_POSITIVE,
            1.0,
            1.0 + f64::EPSILON,
            f64::MAX,
            f64::INFINITY,
        ];
        assert!(scores.windows(2).all(|pair| item(pair[0], b"z") < item(pair[1], b"a")));
        assert!(scores.iter().all(|&score| score_of_key(score_key(score)) == score));
        assert_eq!(score_key(-0.0), score_key(0.0));
        assert_eq!(split_item(&item(2.5, b"member")).unwrap(), (2.5, &b"member"[..]));
        assert!(score_key(f64::INFINITY) < u64::MAX, "the place behind it has a number");
    }
}
