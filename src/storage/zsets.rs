//! Sorted set types and rules shared by all engines.
//!
//! Members are ordered by score, then bytewise. The *rank* of a member is the number of members before it. Engines only
//! take ranges of ranks: a command with a score or lexicographical range first converts its bounds with
//! [`super::ZsetRead::count_before`].

use std::cmp::Ordering;

/// Called with a member and its score; returns whether to continue.
pub(crate) type VisitMember<'v> = dyn FnMut(&[u8], f64) -> bool + 'v;

/// Compares two members in sorted set order. -0.0 equals 0.0, and scores must not be NaN.
#[inline]
pub fn compare(a: (f64, &[u8]), b: (f64, &[u8])) -> Ordering {
    a.0.partial_cmp(&b.0).unwrap_or(Ordering::Equal).then_with(|| a.1.cmp(b.1))
}

/// A range boundary: a position between two members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ZsetEdge<'a> {
    /// Before all members.
    First,
    /// After all members.
    Last,
    /// Before all members with this score, or after them if `after` is set.
    Score { score: f64, after: bool },
    /// Before `member`, or after it if `after` is set. Meant for sets in which all scores are equal. If scores differ,
    /// the boundary is wherever the binary search of `partition_rank` ends.
    Lex {
        /// Need not be in the set.
        member: &'a [u8],
        after: bool,
    },
}

impl ZsetEdge<'_> {
    /// Returns whether the given member comes before this boundary.
    #[inline]
    pub(super) fn is_behind<'m>(self, score: f64, member: impl Fn() -> &'m [u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Score { score: edge, after } => score < edge || (after && score == edge),
            Self::Lex { member: edge, after } => {
                let order = member().cmp(edge);
                if after { order.is_le() } else { order.is_lt() }
            }
        }
    }
}

/// Binary-searches for the first rank at which `is_before` is false. If the predicate is not monotonic, the result
/// still depends only on its values at each rank, so replicas agree however they store the set.
pub(super) fn partition_rank(len: u64, mut is_before: impl FnMut(u64) -> bool) -> u64 {
    let (mut from, mut to) = (0, len);
    while from < to {
        let middle = from + (to - from) / 2;
        if is_before(middle) {
            from = middle + 1;
        } else {
            to = middle;
        }
    }
    from
}

/// The options of ZADD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScoreRule {
    /// `NX`: do not update existing members.
    pub only_new: bool,
    /// `XX`: do not add new members.
    pub only_present: bool,
    /// `GT`: update an existing score only to a greater one.
    pub only_greater: bool,
    /// `LT`: update an existing score only to a smaller one.
    pub only_less: bool,
    /// `INCR`: add to the existing score.
    pub increment: bool,
}

/// The effect of ZADD on one member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict {
    /// The options rule out adding or updating the member.
    Keep,
    /// The member gets this score, which may equal its current one.
    Set(f64),
    /// The incremented score would be NaN.
    NotANumber,
}

impl ScoreRule {
    /// Decides the effect of the score `given` on a member whose current score is `old` (`None` if it is absent).
    pub fn decide(self, old: Option<f64>, given: f64) -> Verdict {
        let Some(old) = old else {
            return if self.only_present { Verdict::Keep } else { Verdict::Set(given) };
        };
        if self.only_new {
            return Verdict::Keep;
        }
        let new = if self.increment { old + given } else { given };
        if new.is_nan() {
            Verdict::NotANumber
        } else if (self.only_less && new >= old) || (self.only_greater && new <= old) {
            Verdict::Keep
        } else {
            Verdict::Set(new)
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ZaddOutcome {
    /// Number of new members.
    pub added: u64,
    /// Number of existing members whose score changed.
    pub updated: u64,
    /// The resulting score of the last member, or `None` if its verdict was not `Set`.
    pub score: Option<f64>,
    /// An increment produced NaN, so the member was left unchanged.
    pub not_a_number: bool,
}

impl ZaddOutcome {
    /// Records the verdict for a member whose score is `old`. Returns the score to store, or `None` if unchanged.
    pub(super) fn note(&mut self, old: Option<f64>, verdict: Verdict) -> Option<f64> {
        self.score = None;
        match (verdict, old) {
            (Verdict::Keep, _) => None,
            (Verdict::NotANumber, _) => {
                self.not_a_number = true;
                None
            }
            (Verdict::Set(score), None) => {
                self.added += 1;
                self.score = Some(score);
                Some(score)
            }
            (Verdict::Set(score), Some(old)) => {
                self.score = Some(score);
                self.updated += u64::from(score != old);
                (score != old).then_some(score)
            }
        }
    }

    pub fn changed(&self) -> u64 {
        self.added + self.updated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_decide_as_redis_does() {
        let plain = ScoreRule::default();
        assert_eq!(plain.decide(None, 1.0), Verdict::Set(1.0));
        assert_eq!(plain.decide(Some(2.0), 1.0), Verdict::Set(1.0));
        let nx = ScoreRule { only_new: true, ..plain };
        assert_eq!(nx.decide(Some(2.0), 1.0), Verdict::Keep);
        let xx = ScoreRule { only_present: true, ..plain };
        assert_eq!(xx.decide(None, 1.0), Verdict::Keep);
        let gt = ScoreRule { only_greater: true, increment: true, ..plain };
        assert_eq!(gt.decide(Some(2.0), -1.0), Verdict::Keep);
        assert_eq!(gt.decide(Some(2.0), 1.0), Verdict::Set(3.0));
        assert_eq!(gt.decide(None, -1.0), Verdict::Set(-1.0));
        let incr = ScoreRule { increment: true, ..plain };
        assert_eq!(incr.decide(Some(f64::INFINITY), f64::NEG_INFINITY), Verdict::NotANumber);
        let lt = ScoreRule { only_less: true, ..plain };
        assert_eq!(lt.decide(Some(2.0), 2.0), Verdict::Keep);
    }

    #[test]
    fn outcomes_count() {
        let mut outcome = ZaddOutcome::default();
        assert_eq!(outcome.note(None, Verdict::Set(1.0)), Some(1.0));
        assert_eq!(outcome.note(Some(1.0), Verdict::Set(1.0)), None);
        assert_eq!((outcome.added, outcome.updated, outcome.score), (1, 0, Some(1.0)));
        assert_eq!(outcome.note(Some(1.0), Verdict::Set(2.0)), Some(2.0));
        assert_eq!(outcome.note(Some(1.0), Verdict::Keep), None);
        assert_eq!((outcome.changed(), outcome.score), (2, None));
    }
}
