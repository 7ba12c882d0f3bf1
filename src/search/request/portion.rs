//! The messages that request rows from a shard and return them. These types are sent over the bus.

use roaring::RoaringBitmap;

use crate::codec::{Decode, Encode};
use crate::search::aggregate::groups::Groups;
use crate::search::index::Index;
use crate::search::query::scoring::Statistics;
use crate::search::value::Row;

#[derive(Encode, Decode)]
pub(crate) enum Portion {
    /// All rows that may appear in the reply.
    Whole,
    /// A single row whose only value is the highest score.
    TopScore,
    /// The rows up to the end of the page, with only their sort values.
    Ranks,
    /// The rows of these keys.
    Only(Vec<Vec<u8>>),
    /// The next batch of rows in key order, starting at this key.
    Starting(Vec<u8>),
    /// A single row whose only value is the estimated size of `Whole`, in bytes.
    Size,
    /// No rows, only their number in `Part::total`.
    Count,
    /// Since feature level 9: the rows of the keys in each ranking of FT.HYBRID, if they still match its query.
    Ranked([Vec<Vec<u8>>; 2]),
}

/// The data from all shards that scoring needs.
#[derive(Clone, Default, Encode, Decode)]
pub(crate) struct Scale {
    /// With `None`, a shard that needs statistics computes them from its own documents.
    pub(crate) statistics: Option<Statistics>,
    /// The highest score of all matches, by which BM25STD.NORM divides the scores.
    pub(crate) top_score: Option<f64>,
}

/// Returns the first `count` matches in key order, starting at the key `least`.
pub(super) fn in_key_order(index: &Index, matches: &RoaringBitmap, least: &[u8], count: usize) -> Vec<u32> {
    // Walk the index in key order, but visit no more documents than there are matches. Beyond that, comparing the keys
    // of all matches is cheaper.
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

/// A shard's partial result.
#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct Part {
    /// The total number of rows, including those omitted because they cannot be on the page.
    pub(crate) total: u64,
    pub(super) rows: Vec<Row>,
    pub(super) groups: Groups,
}

impl Part {
    /// Returns the number of rows and groups.
    pub(crate) fn size(&self) -> usize {
        self.rows.len() + self.groups.len()
    }

    /// Returns a `Portion` that requests the same documents again.
    pub(crate) fn portion(&self) -> Portion {
        Portion::Only(self.rows.iter().map(|row| row.key.clone()).collect())
    }

    /// Returns the result of [`Portion::TopScore`] or [`Portion::Size`].
    pub(crate) fn figure(&self) -> Option<f64> {
        self.rows.first()?.values.first()?.number()
    }
}
