//! Models one mark, while two shards apply their logs and one of them may change its leader.
//!
//! A hold may end at any moment, even at once, so holds are not modelled. A deposed leader keeps its last position, and
//! may be asked at any later time.

use hashbrown::HashMap;

use super::super::agreement::{Positions, agree};
use super::story::{Counts, SHARDS, Story};
use super::{Explored, Mistake, Violation, explore};
use crate::backup::EntryId;
use crate::types::LogIndex;

/// A term and a number of entries.
type Position = (u8, u8);
type Answers = [Option<Position>; 2];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Idle,
    First(Answers),
    Second(Answers, Answers),
    Marked(Counts),
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) applied: Counts,
    /// The shard that has had an election, and the entries that its old leader had applied.
    deposed: Option<(u8, u8)>,
    stage: Stage,
    /// Bit `n` is set if `Story::written` has returned `n` at some moment since the mark was requested.
    existed: u16,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Apply(usize),
    Elect(usize),
    Begin,
    Answer(usize),
    OldLeaderAnswers(usize),
    /// With `is_reused`, the mark is requested only now, and the first round belongs to an earlier mark.
    SecondRound {
        is_reused: bool,
    },
    Finish,
}

const EVENTS: [Event; 12] = [
    Event::Apply(0),
    Event::Apply(1),
    Event::Elect(0),
    Event::Elect(1),
    Event::Begin,
    Event::Answer(0),
    Event::Answer(1),
    Event::OldLeaderAnswers(0),
    Event::OldLeaderAnswers(1),
    Event::SecondRound { is_reused: false },
    Event::SecondRound { is_reused: true },
    Event::Finish,
];

fn positions(answers: Answers) -> Positions {
    let id = |(term, index): Position| EntryId { term: term.into(), node: term.into(), index: LogIndex(index.into()) };
    SHARDS.into_iter().zip(answers).filter_map(|(shard, answer)| Some((shard, id(answer?)))).collect()
}

impl World {
    pub(super) fn mark(&self) -> Option<Counts> {
        if let Stage::Marked(mark) = self.stage { Some(mark) } else { None }
    }

    fn old_position(&self, side: usize) -> Option<Position> {
        self.deposed.filter(|(shard, _)| usize::from(*shard) == side).map(|(_, applied)| (0, applied))
    }

    fn answer(&mut self, side: usize, position: Position) -> Option<()> {
        let (Stage::First(answers) | Stage::Second(_, answers)) = &mut self.stage else { return None };
        answers[side].replace(position).is_none().then_some(())
    }

    fn after(mut self, event: Event, story: &Story, mistake: Option<Mistake>) -> Option<Self> {
        match (event, self.stage) {
            (_, Stage::Marked(_)) => return None,
            (Event::Apply(side), _) if story.may_apply(side, self.applied) => self.applied[side] += 1,
            (Event::Elect(side), _) if self.deposed.is_none() => self.deposed = Some((side as u8, self.applied[side])),
            (Event::Begin, Stage::Idle) => self.stage = Stage::First([None; 2]),
            (Event::Answer(side), _) => {
                self.answer(side, (self.old_position(side).is_some().into(), self.applied[side]))?;
            }
            // In correct code a deposed leader cannot respond, because its lease ended before the election.
            (Event::OldLeaderAnswers(side), _) if mistake == Some(Mistake::DeposedLeaderAnswers) => {
                self.answer(side, self.old_position(side)?)?;
            }
            (Event::SecondRound { is_reused }, Stage::First(first @ [Some(_), Some(_)])) => {
                let second = if mistake == Some(Mistake::NoSecondAnswer) { first } else { [None; 2] };
                self.stage = Stage::Second(first, second);
                if is_reused && mistake.is_none() {
                    self.existed = 0;
                }
            }
            (Event::Finish, Stage::Second(first, second)) => {
                let agreed = agree(&SHARDS, &positions(first), &positions(second)).ok()?;
                self.stage = Stage::Marked(SHARDS.map(|shard| agreed[&shard].index.0 as u8));
            }
            _ => return None,
        }
        if self.stage != Stage::Idle {
            self.existed |= 1 << story.written(self.applied);
        }
        Some(self)
    }
}

pub(super) fn search(story: &Story, mistake: Option<Mistake>) -> Explored<World> {
    let mut restores = HashMap::new();
    let check = |world: &World| {
        let Some(mark) = world.mark() else { return Ok(()) };
        let restored = (*restores.entry(mark).or_insert_with(|| story.restore(mark, mistake)))?;
        let existed = (0..16).any(|written| world.existed >> written & 1 == 1 && story.data(written) == restored);
        if existed { Ok(()) } else { Err(Violation::StateNeverExisted) }
    };
    explore(World::default(), &EVENTS, |world, event| world.after(event, story, mistake), check)
}
