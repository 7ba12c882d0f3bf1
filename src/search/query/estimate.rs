//! Estimates how many documents a clause matches, so that an intersection can start with its most selective clause.

use super::syntax::{Node, Term};
use crate::search::budget::Budget;
use crate::search::error::Result;
use crate::search::index::Index;
use crate::search::value::ordinal;
use crate::types::geo::{Functions, Point, Shape};
use crate::types::glob;

/// A pattern whose prefix matches more terms than this is assumed to match all documents.
const COUNTED_TERMS_MAX: usize = 64;

/// Returns the ranges of geohash ordinals that cover a circle.
pub(super) fn boxes(center: Point, radius: f64) -> impl Iterator<Item = (u64, u64)> {
    let scores = Shape::Circle(radius).boxes(center, Functions::Portable).into_iter().map(|it| it.scores());
    scores.map(|(min, end)| (ordinal(min), ordinal(end) - 1))
}

impl Node {
    pub(in crate::search) fn estimate(&self, index: &Index, budget: &Budget) -> Result<usize> {
        let all = index.live.len() as usize;
        let of_term = |field: usize, term: &Term| {
            let (terms, mut count) = (&index.columns[field].terms, 0);
            match term {
                Term::Exact(_) | Term::Stemmed(_) => {
                    term.expand((terms, None), terms.language, budget, &mut |_, term| {
                        count += terms.postings(term).len();
                        Ok(())
                    })?
                }
                Term::Pattern(text) => {
                    for (at, term) in
                        terms.with_prefix(&glob::literal_prefix(text)).take(COUNTED_TERMS_MAX + 1).enumerate()
                    {
                        budget.spend(1)?;
                        count = if at < COUNTED_TERMS_MAX { count + terms.postings(term).len() } else { all };
                    }
                }
                Term::Fuzzy(..) => count = all,
            }
            Ok(count)
        };
        budget.spend(1)?;
        match self {
            Self::Nothing => Ok(0),
            Self::Word(fields, word) => fields.iter().map(|&field| of_term(field, word)).sum(),
            Self::Tags(field, tags) => tags.iter().map(|tag| of_term(*field, tag)).sum(),
            Self::Range(field, min, max) => Ok(index.columns[*field].numbers.estimate((*min, *max))),
            Self::Circle(field, center, radius) => {
                Ok(boxes(*center, *radius).map(|range| index.columns[*field].numbers.estimate(range)).sum())
            }
            Self::Missing(field) => Ok(all - index.columns[*field].present.len() as usize),
            Self::And(nodes, _) => {
                nodes.iter().try_fold(all, |least, node| Ok(least.min(node.estimate(index, budget)?)))
            }
            Self::Or(nodes) => nodes.iter().map(|node| node.estimate(index, budget)).sum(),
            Self::Weighted(node, _) | Self::Counted(node) => node.estimate(index, budget),
            // An overestimate makes an intersection evaluate these clauses last, on the fewest candidates.
            Self::All | Self::Not(_) | Self::Optional(_) | Self::Within(_) => Ok(all + 1),
        }
    }
}
