//! The rules by which the driver and settling leaders derive a transaction's outcome from the shards' votes.
//!
//! Except for plain pipelines, a transaction is committed exactly when all its shards have prepared it. A list of
//! answers has one item per shard asked: its latest answer, or `None` if it has not answered.

use super::state::Phase;
use super::step::{Answer, Basis, Step, TransactionId};
use crate::types::UnixMs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Send `Commit` with this time to all shards.
    Commit(UnixMs),
    /// Send `Abort` to all shards. Nothing was written, so the driver may retry with a new ID. A pipeline retries only
    /// the parts that are [certainly aborted](is_aborted).
    Retry,
    /// Send `Abort` to all shards and report an unknown outcome: they may have committed and forgotten the transaction.
    Unknown,
    /// Send `Settle` to the shards that have not answered.
    AskAgain,
}

/// Returns the driver's decision, given all shards' answers to `Prepare` or `Settle`.
///
/// A `Prepare` that is known not to have been executed counts as [`Answer::No`], and a deleted shard as
/// [`Answer::Forgotten`]. A `Settle` that was not executed counts as no answer.
pub(crate) fn decide(answers: impl IntoIterator<Item = Option<Answer>>) -> Decision {
    let (mut latest, mut is_complete, mut is_refused, mut is_forgotten) = (None, true, false, false);
    for answer in answers {
        match answer {
            Some(Answer::Committed { time }) => return Decision::Commit(time),
            Some(Answer::Prepared { time } | Answer::CommittedAlone { time }) => latest = latest.max(Some(time)),
            Some(Answer::No | Answer::Busy { .. } | Answer::NotOwned | Answer::Refused { .. }) => is_refused = true,
            Some(Answer::Forgotten) => is_forgotten = true,
            Some(Answer::Done | Answer::Locked { .. }) | None => is_complete = false,
        }
    }
    match latest {
        // One definite refusal proves that no shard has committed, except by a pipeline's `CommitAlone`.
        _ if is_refused => Decision::Retry,
        _ if is_forgotten => Decision::Unknown,
        Some(time) if is_complete => Decision::Commit(time),
        _ => Decision::AskAgain,
    }
}

/// Returns the steps that abort a pipeline's part and report whether the shard executed it. They must share one entry.
pub(crate) fn confirmed_abort(id: TransactionId, basis: Basis) -> [Step; 2] {
    [Step::Settle { id, basis }, Step::Abort { id }]
}

/// Given the first answer to [`confirmed_abort`], returns whether the part was not executed and never will be.
pub(crate) fn is_aborted(answer: Option<Answer>) -> bool {
    matches!(answer, Some(Answer::Prepared { .. } | Answer::No))
}

/// Given all answers to `Commit`, returns whether the driver may send `Forget`. If not, the leaders forget later.
pub(crate) fn may_forget(answers: impl IntoIterator<Item = Option<Answer>>) -> bool {
    answers
        .into_iter()
        .all(|answer| matches!(answer, Some(Answer::Done | Answer::Committed { .. } | Answer::CommittedAlone { .. })))
}

/// Returns the step that a leader proposes to its own shard for an overdue transaction, or `None` if it must query the
/// other shards again.
///
/// `phase` and `time` come from the leader's own record. `others` are all other shards' answers to `Settle`; a deleted
/// shard counts as [`Answer::Forgotten`]. The step is safe however late it is applied.
pub(crate) fn settle(
    id: TransactionId,
    phase: Phase,
    time: UnixMs,
    others: impl IntoIterator<Item = Option<Answer>>,
) -> Option<Step> {
    let is_finished = |answer: &Answer| {
        matches!(answer, Answer::Committed { .. } | Answer::CommittedAlone { .. } | Answer::No | Answer::Forgotten)
    };
    let is_vote = |answer: &Answer| is_finished(answer) || matches!(answer, Answer::Prepared { .. });
    let mut votes = others.into_iter().map(|answer| answer.filter(is_vote));
    match phase {
        // `Abort` would be unsafe, because a `Prepare` may precede this step in the log.
        Phase::Locked => Some(Step::Settle { id, basis: Basis { epoch: 0, is_locked: true } }),
        Phase::Prepared | Phase::Revocable | Phase::Promised => {
            match decide(votes.chain([Some(Answer::Prepared { time })])) {
                Decision::Commit(time) => Some(Step::Commit { id, time }),
                Decision::Retry | Decision::Unknown => Some(Step::Abort { id }),
                Decision::AskAgain => None,
            }
        }
        Phase::Committed | Phase::CommittedAlone => {
            votes.all(|vote| vote.as_ref().is_some_and(is_finished)).then_some(Step::Forget { id, is_by_leader: true })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TransactionId = TransactionId { origin: 1, number: 2 };

    fn prepared(time: i64) -> Option<Answer> {
        Some(Answer::Prepared { time: UnixMs(time) })
    }

    #[test]
    fn a_driver_retries_only_if_nothing_was_written() {
        let (forgotten, committed) = (Some(Answer::Forgotten), Some(Answer::Committed { time: UnixMs(9) }));
        assert_eq!(decide([prepared(7), prepared(5)]), Decision::Commit(UnixMs(7)));
        assert_eq!(decide([forgotten, None, committed]), Decision::Commit(UnixMs(9)));
        assert_eq!(decide([prepared(7), None]), Decision::AskAgain);
        assert_eq!(decide([prepared(7), forgotten]), Decision::Unknown);
        assert_eq!(decide([Some(Answer::NotOwned), None, forgotten]), Decision::Retry);
    }

    #[test]
    fn a_leader_counts_its_own_vote_and_takes_no_refusal_for_one() {
        let step = |others: &[Option<Answer>]| settle(ID, Phase::Prepared, UnixMs(8), others.iter().copied());
        assert_eq!(step(&[]), Some(Step::Commit { id: ID, time: UnixMs(8) }));
        assert_eq!(step(&[prepared(3)]), step(&[]));
        assert_eq!(step(&[prepared(3), Some(Answer::Refused { epoch: 0 })]), None);
        assert_eq!(step(&[None, Some(Answer::Forgotten)]), Some(Step::Abort { id: ID }));
    }
}
