//! Counts the votes of an election in which some voters may have lost entries.
//!
//! In raft a majority is enough, because it overlaps every majority that has acknowledged an entry, and the common
//! voter rejects any candidate that lacks the entry. That argument fails for a voter that has lost entries (`votes`).
//! So a candidate needs a majority and also one of these conditions:
//! - **At least half of all voters have granted their vote and lost nothing.** Every majority that has acknowledged an
//!   entry includes one of them. In a group of even size this is one less than a majority: with two voters, for
//!   example, each has every committed entry.
//! - **All voters have granted their vote**, and each has lost at most the tail of its log. Then no voter has an entry
//!   that the new leader lacks. This is the best possible result after a site-wide power loss.
//! - **An operator has accepted data loss** ([`super::Group::trust_log`]), and every reachable voter has granted its
//!   vote or has a damaged replica. The longest available log wins. A replica that is being opened, or is closed
//!   because of a transient error, counts as available and blocks the election.
//!
//! The candidate does the counting. openraft checks only for a majority, so granted votes are withheld from it until
//! one of the conditions holds.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::types::Vote;
use crate::ordered::IntoTree;

/// Whether a voter's log still has every entry that the voter has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Standing {
    Whole = 0,
    /// The unsynced tail may be missing after a machine crash, as the fsync policy allows.
    Cut = 1,
    /// More may be missing: the log was deleted or corrupt, or the replica was reset.
    Unknown = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    Granted {
        standing: Standing,
        /// An operator has accepted data loss on this voter.
        accepts_loss: bool,
    },
    /// The voter has denied its vote, or its replica is closed but may have every entry.
    Refused,
    Damaged,
}

#[derive(Default)]
pub(super) struct Tally {
    round: Mutex<Option<Round>>,
    changed: Notify,
}

struct Round {
    vote: Vote,
    /// Each voter's response to the latest request.
    words: BTreeMap<u64, Word>,
    /// The voters with a request in flight.
    awaited: BTreeSet<u64>,
    /// The warning that this election may lose entries has been logged.
    has_warned: bool,
}

pub(super) struct Election {
    pub(super) vote: Vote,
    /// One set of voters, or two in a joint configuration.
    pub(super) voters: Vec<BTreeSet<u64>>,
    /// The candidate's own vote.
    pub(super) own: Word,
}

impl Tally {
    /// Records that a request is about to be sent to `node`. A pre-vote may be repeated for the same vote, so the
    /// node's earlier response is discarded.
    pub(super) fn ask(&self, election: &Election, node: u64) {
        let mut round = self.round.lock();
        round.take_if(|round| round.vote != election.vote);
        let new = Round { vote: election.vote, words: BTreeMap::new(), awaited: BTreeSet::new(), has_warned: false };
        let round = round.get_or_insert(new);
        round.words.remove(&node);
        round.awaited.insert(node);
    }

    /// Records a voter's response, or `None` if the request failed. Ignored if another election has started since.
    pub(super) fn note(&self, election: &Election, node: u64, word: Option<Word>) {
        if let Some(round) = self.round.lock().as_mut().filter(|round| round.vote == election.vote) {
            round.words.extend(word.map(|word| (node, word)));
            round.awaited.remove(&node);
        }
        self.changed.notify_waiters();
    }

    /// Returns the responses so far, including the candidate's own vote.
    fn words(&self, election: &Election) -> BTreeMap<u64, Word> {
        let round = self.round.lock();
        let same = round.iter().filter(|round| round.vote == election.vote).flat_map(|round| &round.words);
        same.map(|(node, word)| (*node, *word)).chain([(election.vote.leader_id.node_id, election.own)]).into_map()
    }

    /// Returns whether this election may lose entries, because fewer than half of all voters have granted their vote
    /// and lost nothing. Returns true at most once per election.
    pub(super) fn may_lose(&self, election: &Election) -> bool {
        let may_lose = !has_half(&election.voters, &self.words(election));
        let mut round = self.round.lock();
        may_lose && round.as_mut().is_some_and(|round| !std::mem::replace(&mut round.has_warned, true))
    }

    /// Waits for the outcome, and returns whether the votes meet one of this module's conditions.
    ///
    /// Accepted data loss counts only from `not_before` on. The election is not lost before that time, or while a
    /// response is outstanding. `is_there` returns whether a node that has not responded is reachable.
    pub(super) async fn elects(
        &self,
        election: &Election,
        not_before: Instant,
        is_there: impl Fn(u64) -> bool,
    ) -> bool {
        loop {
            let changed = self.changed.notified();
            let is_awaited =
                self.round.lock().as_ref().is_some_and(|it| it.vote == election.vote && !it.awaited.is_empty());
            let (words, is_due) = (self.words(election), Instant::now() >= not_before);
            if is_enough(&election.voters, &words)
                || (is_due && is_enough_with_loss(&election.voters, &words, &is_there))
            {
                return true;
            }
            match (is_due, is_awaited) {
                (false, _) => drop(tokio::time::timeout_at(not_before, changed).await),
                (true, true) => changed.await,
                (true, false) => return false,
            }
        }
    }
}

fn standing(words: &BTreeMap<u64, Word>, node: u64) -> Option<Standing> {
    match words.get(&node) {
        Some(Word::Granted { standing, .. }) => Some(*standing),
        _ => None,
    }
}

/// Returns whether at least half of all voters have granted their vote and lost nothing.
fn has_half(voters: &[BTreeSet<u64>], words: &BTreeMap<u64, Word>) -> bool {
    let is_whole = |node: &&u64| standing(words, **node) == Some(Standing::Whole);
    voters.iter().all(|side| side.iter().filter(is_whole).count() * 2 >= side.len())
}

/// Returns whether a leader with these votes has every committed entry that still exists.
fn is_enough(voters: &[BTreeSet<u64>], words: &BTreeMap<u64, Word>) -> bool {
    let is_known = |node: &u64| matches!(standing(words, *node), Some(Standing::Whole | Standing::Cut));
    has_half(voters, words) || voters.iter().flatten().all(is_known)
}

/// Returns whether an operator has accepted data loss, and no reachable voter can have a longer log than the candidate.
fn is_enough_with_loss(voters: &[BTreeSet<u64>], words: &BTreeMap<u64, Word>, is_there: impl Fn(u64) -> bool) -> bool {
    let agrees = |node: &u64| match words.get(node) {
        Some(Word::Granted { .. } | Word::Damaged) => true,
        Some(Word::Refused) => false,
        None => !is_there(*node),
    };
    words.values().any(|word| matches!(word, Word::Granted { accepts_loss: true, .. }))
        && voters.iter().flatten().all(agrees)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::super::types::LeaderId;
    use super::*;

    const WHOLE: Word = granted(Standing::Whole);
    const CUT: Word = granted(Standing::Cut);
    const UNKNOWN: Word = granted(Standing::Unknown);

    const fn granted(standing: Standing) -> Word {
        Word::Granted { standing, accepts_loss: false }
    }

    /// Returns voters 1 to `count`, and `words` as the responses of the first voters.
    fn said(count: u64, words: &[Word]) -> (Vec<BTreeSet<u64>>, BTreeMap<u64, Word>) {
        (vec![(1..=count).collect()], (1..).zip(words.iter().copied()).collect())
    }

    fn elects(count: u64, words: &[Word]) -> bool {
        let (voters, words) = said(count, words);
        is_enough(&voters, &words)
    }

    #[test]
    fn half_of_the_voters_that_have_everything_or_all_voters_elect() {
        assert!(elects(3, &[WHOLE, WHOLE]));
        assert!(!elects(3, &[WHOLE, CUT]), "the third may have what both lack");
        assert!(elects(3, &[WHOLE, CUT, CUT]) && elects(3, &[CUT, CUT, CUT]));
        assert!(!elects(3, &[CUT, CUT, Word::Refused]), "the third has more");
        assert!(!elects(3, &[WHOLE, CUT, UNKNOWN]), "somebody may still have what was deleted");
        assert!(elects(3, &[WHOLE, WHOLE, UNKNOWN]));
        assert!(elects(2, &[WHOLE, CUT]) && elects(2, &[CUT, WHOLE]) && elects(2, &[WHOLE, UNKNOWN]));
        assert!(elects(4, &[WHOLE, WHOLE, CUT]) && !elects(4, &[WHOLE, CUT, CUT]));
        assert!(elects(5, &[WHOLE; 3]) && !elects(5, &[WHOLE, WHOLE, CUT, CUT]));
    }

    #[test]
    fn while_the_voters_change_both_sides_have_to_elect() {
        let (mut voters, words) = said(3, &[WHOLE, WHOLE]);
        voters.push([3, 4, 5].into());
        assert!(!is_enough(&voters, &words));
        voters[1] = [1, 2, 5].into();
        assert!(is_enough(&voters, &words));
    }

    #[test]
    fn who_accepts_a_loss_does_not_lose_what_somebody_has_who_is_there() {
        let accepts = Word::Granted { standing: Standing::Cut, accepts_loss: true };
        let elects = |words: &[Word], is_there: bool| {
            let (voters, words) = said(3, words);
            is_enough_with_loss(&voters, &words, |_| is_there)
        };
        assert!(elects(&[CUT, accepts], false));
        assert!(!elects(&[CUT, CUT], false), "nobody has accepted it");
        assert!(!elects(&[CUT, accepts], true), "the third is slow");
        assert!(!elects(&[CUT, accepts, Word::Refused], true), "the third has more");
        assert!(elects(&[CUT, accepts, Word::Damaged], true));
    }

    fn election(term: u64, own: Word) -> Election {
        let vote = Vote { leader_id: LeaderId { term, node_id: 1 }, committed: false };
        Election { vote, voters: vec![(1..=3).collect()], own }
    }

    #[tokio::test]
    async fn answers_of_another_round_do_not_count() {
        let tally = Tally::default();
        let elects = async |term| tally.elects(&election(term, WHOLE), Instant::now(), |_| true).await;
        let say = |term, node, word| {
            tally.ask(&election(term, WHOLE), node);
            tally.note(&election(term, WHOLE), node, Some(word));
        };
        say(4, 2, WHOLE);
        assert!(elects(4).await && !elects(5).await);
        tally.ask(&election(4, WHOLE), 2);
        assert!(elects(4).now_or_never().is_none_or(|elected| !elected), "it is asked again");
        say(5, 3, CUT);
        tally.note(&election(4, WHOLE), 2, Some(WHOLE));
        assert!(!elects(4).await && !elects(5).await);
        let (fifth, waits) = (election(5, WHOLE), Instant::now() + Duration::from_secs(60));
        let (elected, ()) = tokio::join!(tally.elects(&fifth, waits, |_| true), async {
            say(5, 2, CUT);
        });
        assert!(elected);
    }

    #[tokio::test(start_paused = true)]
    async fn an_early_vote_waits_for_the_slow_vote_that_completes_the_majority() {
        let (tally, election) = (Tally::default(), Election { voters: vec![(1..=5).collect()], ..election(4, WHOLE) });
        [2, 3].into_iter().for_each(|node| tally.ask(&election, node));
        tally.note(&election, 2, Some(WHOLE));
        let (elected, ()) = tokio::join!(tally.elects(&election, Instant::now(), |_| true), async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            tally.note(&election, 3, Some(WHOLE));
        });
        assert!(elected);
    }

    #[tokio::test]
    async fn an_answer_that_came_at_once_counts_at_the_deadline() {
        let (tally, election) =
            (Tally::default(), election(4, Word::Granted { standing: Standing::Cut, accepts_loss: true }));
        let deadline = Instant::now() + Duration::from_millis(20);
        for (node, word) in [(2, CUT), (3, Word::Damaged)] {
            tally.ask(&election, node);
            tally.note(&election, node, Some(word));
        }
        assert!(tally.elects(&election, deadline, |_| true).await);
    }
}
