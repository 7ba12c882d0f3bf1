//! Whose votes make a leader, where voters may have lost entries.
//!
//! In raft a majority elects, because it shares a voter with every majority that has ever confirmed an entry, and this voter
//! votes for nobody who lacks the entry. One that has lost entries cannot be relied on for that (`votes`). So a majority
//! elects only if, besides, one of these holds:
//! - **At least half of all voters are among it that have lost nothing.** Every majority that has confirmed something has one of them.
//!   So an even group needs one voter less: of two, either has everything that was ever committed.
//! - **All voters are among it**, each with its log as it is, so nobody has an entry that the new leader lacks. That is the best that
//!   can be had where a whole site went down: what is missing then is nowhere.
//! - **An operator accepts that entries are lost** ([`super::Group::trust_log`]), and everybody who is there has voted for the
//!   candidate, or has a damaged replica: of the logs that there are the longest wins. A replica that is being opened, or is closed
//!   for a reason that may pass, is one that there is.
//!
//! The candidate counts. What speaks for it is kept from openraft, which counts majorities, until enough has come.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::types::Vote;
use crate::ordered::IntoTree;

/// Whether a voter's log has everything that the voter has ever confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Standing {
    /// It has.
    Whole = 0,
    /// Its end may be missing, as the policy for syncs allows when the machine goes down.
    Cut = 1,
    /// More may be missing: the log was deleted or damaged, or the replica was reset.
    Unknown = 2,
}

/// What a voter says to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    /// It votes for it.
    Granted {
        /// What its vote is worth.
        standing: Standing,
        /// An operator has told it that entries may be lost.
        accepts_loss: bool,
    },
    /// It does not, or not yet; or its replica is closed, and may have everything.
    Refused,
    /// Its replica is damaged and cannot be opened.
    Damaged,
}

/// What a candidate was told.
#[derive(Default)]
pub(super) struct Tally {
    round: Mutex<Option<Round>>,
    changed: Notify,
}

struct Round {
    vote: Vote,
    /// By voter: the answer to what it was asked last.
    words: BTreeMap<u64, Word>,
    /// The voters whose answer may still come.
    awaited: BTreeSet<u64>,
    /// A warning was given that this election may lose entries.
    is_told: bool,
}

/// An election of which a candidate waits for the outcome.
pub(super) struct Election {
    /// What it asks for.
    pub(super) vote: Vote,
    /// The voters; of both sides while they change.
    pub(super) voters: Vec<BTreeSet<u64>>,
    /// Its own vote.
    pub(super) own: Word,
}

impl Tally {
    /// A voter is about to be asked. Whether it would vote may be asked again for the same vote: what it has said before does
    /// not count any more.
    pub(super) fn ask(&self, election: &Election, node: u64) {
        let mut round = self.round.lock();
        round.take_if(|round| round.vote != election.vote);
        let new = Round { vote: election.vote, words: BTreeMap::new(), awaited: BTreeSet::new(), is_told: false };
        let round = round.get_or_insert(new);
        round.words.remove(&node);
        round.awaited.insert(node);
    }

    /// Notes a voter's answer, or that none will come, unless another election has begun meanwhile.
    pub(super) fn note(&self, election: &Election, node: u64, word: Option<Word>) {
        if let Some(round) = self.round.lock().as_mut().filter(|round| round.vote == election.vote) {
            round.words.extend(word.map(|word| (node, word)));
            round.awaited.remove(&node);
        }
        self.changed.notify_waiters();
    }

    /// What was said in an election so far.
    fn words(&self, election: &Election) -> BTreeMap<u64, Word> {
        let round = self.round.lock();
        let same = round.iter().filter(|round| round.vote == election.vote).flat_map(|round| &round.words);
        same.map(|(node, word)| (*node, *word)).chain([(election.vote.leader_id.node_id, election.own)]).into_map()
    }

    /// Whether entries may be lost with a leader who was elected so; answers so once.
    pub(super) fn may_lose(&self, election: &Election) -> bool {
        let may_lose = !has_half(&election.voters, &self.words(election));
        let mut round = self.round.lock();
        may_lose && round.as_mut().is_some_and(|round| !std::mem::replace(&mut round.is_told, true))
    }

    /// Whether the votes that the candidate gets make a leader. An accepted loss counts only from `not_before` on, and no refusal
    /// is final until then or while an answer may come. `is_there` returns whether a node that says nothing can be reached.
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

/// Whether half of the voters that are for a candidate have lost nothing.
fn has_half(voters: &[BTreeSet<u64>], words: &BTreeMap<u64, Word>) -> bool {
    let is_whole = |node: &&u64| standing(words, **node) == Some(Standing::Whole);
    voters.iter().all(|side| side.iter().filter(is_whole).count() * 2 >= side.len())
}

/// Whether a leader with these votes lacks nothing that can be had.
fn is_enough(voters: &[BTreeSet<u64>], words: &BTreeMap<u64, Word>) -> bool {
    let is_known = |node: &u64| matches!(standing(words, *node), Some(Standing::Whole | Standing::Cut));
    has_half(voters, words) || voters.iter().flatten().all(is_known)
}

/// Whether an operator accepts a loss, and nobody who is there may have more than the candidate.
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

    /// Voters 1 to `count`, and what the first of them have said.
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
