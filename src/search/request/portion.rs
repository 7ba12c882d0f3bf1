//! Which of its rows a shard is asked for. The types cross the bus.

use roaring::RoaringBitmap;

use crate::codec::{Decode, Encode};
use crate::search::aggregate::groups::Groups;
use crate::search::index::Index;
use crate::search::query::scoring::Statistics;
use crate::search::value::Row;

#[derive(Encode, Decode)]
pub(crate) enum Portion {
    /// All that may be in the reply.
    Whole,
    /// One whose only value is the highest score.
    TopScore,
    /// Those up to the end of the page, with only the values that they are sorted by.
    Ranks,
    /// Those of these keys.
    Only(Vec<Vec<u8>>),
    /// The first few in the order of their keys, from this key on.
    Starting(Vec<u8>),
    /// Since level 8: one whose only value is an estimate of the bytes of `Whole`.
    Size,
    /// Since level 8: none, but all are counted.
    Count,
}

/// What scores need to know of all shards.
#[derive(Clone, Default, Encode, Decode)]
pub(crate) struct Scale {
    /// `None` if there is only one.
    pub(crate) statistics: Option<Statistics>,
    /// Scores are divided by it.
    pub(crate) top_score: Option<f64>,
}

/// The first matches in the order of their keys, from a key on.
pub(super) fn in_key_order(index: &Index, matches: &RoaringBitmap, least: &[u8], count: usize) -> Vec<u32> {
    // A longer walk would cost more than comparing the keys of all matches.
    let walk = index.starting(least).take(matches.len() as usize);
    let mut found = Vec::from_iter(walk.filter(|&document| matches.contains(document)).take(count));
    if found.len() < count {
        found = matches.iter().filter(|&document| index.key(document) >= least).collect();
        if found.len() > count {
            found.select_nth_unstable_by_key(count, |&document| index.key(document));
            found.truncate(count);
        }
        found.sort_unstable_by_key(|&document| index.key(document));
    }
    found
}

/// A shard's answer.
#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct Part {
    /// The number of rows, including those that cannot be on the page.
    pub(crate) total: u64,
    pub(super) rows: Vec<Row>,
    pub(super) groups: Groups,
}

impl Part {
    /// The rows and groups that it has.
    pub(crate) fn size(&self) -> usize {
        self.rows.len() + self.groups.len()
    }

    /// Asks for the same documents again.
    pub(crate) fn portion(&self) -> Portion {
        Portion::Only(self.rows.iter().map(|row| row.key.clone()).collect())
    }

    /// The answer to [`Portion::TopScore`] or [`Portion::Size`].
    pub(crate) fn figure(&self) -> Option<f64> {
        self.rows.first()?.values.first()?.number()
    }
}
