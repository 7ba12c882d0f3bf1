//! What the driver and the settling leaders conclude from the votes of a transaction's shards.
//!
//! A transaction is committed exactly when all its shards have prepared it. Each function takes one item for each shard in
//! question: its latest answer, or `None` if it has given none.

use super::state::Phase;
use super::step::{Answer, Basis, Step, TransactionId};
use crate::types::UnixMs;

/// What a driver does after it has sent `Prepare`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It sends `Commit` with this time to all shards.
    Commit(UnixMs),
    /// It sends `Abort` to all shards. Nothing was written, so it may begin again with a new id. A pipeline
    /// repeats only the parts that are [certainly aborted](is_aborted).
    Retry,
    /// It sends `Abort` to all shards and reports an unknown outcome: they may have committed and forgotten.
    Unknown,
    /// It sends `Settle` to the shards that have not answered.
    AskAgain,
}

/// The driver's decision from the answers of all shards to `Prepare` or `Settle`.
///
/// A `Prepare` that is known not to be executed counts as [`Answer::No`], and a deleted shard as [`Answer::Forgotten`]. A `Settle`
/// that was not executed is no answer.
pub fn decide(answers: impl IntoIterator<Item = Option<Answer>>) -> Decision {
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
        // One shard that has certainly not committed proves that none has.
        _ if is_refused => Decision::Retry,
        _ if is_forgotten => Decision::Unknown,
        Some(time) if is_complete => Decision::Commit(time),
        _ => Decision::AskAgain,
    }
}

/// The steps that abort a pipeline's part and tell whether the shard has executed it. They share an entry.
pub fn confirmed_abort(id: TransactionId, basis: Basis) -> [Step; 2] {
    [Step::Settle { id, basis }, Step::Abort { id }]
}

/// Whether a pipeline's part is not executed and never will be, from the first answer to [`confirmed_abort`].
pub fn is_aborted(answer: Option<Answer>) -> bool {
    matches!(answer, Some(Answer::Prepared { .. } | Answer::No))
}

/// Whether the driver may send `Forget`, from the answers of all shards to `Commit`. If not, it leaves that to the leaders.
pub fn may_forget(answers: impl IntoIterator<Item = Option<Answer>>) -> bool {
    answers
        .into_iter()
        .all(|answer| matches!(answer, Some(Answer::Done | Answer::Committed { .. } | Answer::CommittedAlone { .. })))
}

/// The step that a leader proposes to its own shard for an overdue transaction, or `None` if it has to ask again.
///
/// `phase` and `time` are from its own record. `others` are the answers of all other shards to `Settle`; a deleted shard counts as
/// [`Answer::Forgotten`]. The step is safe however late it is applied.
pub fn settle(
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
        // Not `Abort`: a `Prepare` may be ahead of this step in the log.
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
