//! A model checker that runs the migration protocol in all event orders, using the real [`Holdings`].
//!
//! There are two shards. Each has holdings, one number as the data of each slot, a queue and a driver. Each write adds
//! to the number, and so does each arriving part. So a lost or duplicated write, or keys that were not cleared, change
//! the sum.
//!
//! - The network keeps every request forever. It may deliver a request at any time, any number of times, or never, and
//!   may lose the response. The exception is `Expect`, whose duplicates are limited by the budget.
//! - A leader may crash or be deposed at any time, which loses its queue. A deposed driver keeps running, but cannot
//!   give slots.
//! - The driver sends `Take` together with the last part. This covers all event orders of a driver that waits between
//!   the two.
//!
//! The search is breadth-first, so each violation is reported with a shortest trace.

use std::hash::Hash;

use hashbrown::HashMap;

use super::{Answer, Claim, Holdings, Migration, MigrationId, Step};
use crate::types::{ShardId, Slot, SlotSet};

type Side = usize;
const SIDES: [Side; 2] = [0, 1];

fn shard_id(side: Side) -> ShardId {
    ShardId(side as u32 + 1)
}

/// How many events of each kind may still occur. This keeps the state space finite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Budget {
    attempts: u8,
    writes: u8,
    lost_leaders: u8,
    /// Duplicate deliveries of an `Expect`, each of which starts a migration, and spontaneous aborts by a target.
    upsets: u8,
}

/// An injected bug that the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    TakeBeforeGiveIsApplied,
    GiveAtTheFront,
    TakeBackAfterTimeout,
    TakeBackAfterNo,
    SuccessorDoesNotSettle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    TwoOwners,
    LostWrite,
    DoubledWrite,
    /// The metadata would prefer a shard other than the owner, or [`Step::Learn`] would change something although no
    /// log was lost.
    OldClaim,
    NoWayToAnOwner,
}

/// A [`Migration`] of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Attempt {
    slot: u8,
    id: u8,
    generation: u8,
}

/// A [`Step`] with its data. Its source or target is implied: it is the other of the two shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Record {
    Expect(Attempt),
    Part { attempt: Attempt, number: u8, sum: u8 },
    Give(Attempt),
    Take { attempt: Attempt, parts: u8 },
    Settle(Attempt),
    Close { attempt: Attempt, is_taken: bool },
    Cleared { slot: u8 },
    DeclineAll,
}

impl Record {
    fn apply(self, holdings: &mut Holdings, other: ShardId, place: u8) -> Answer {
        let only = |slot: u8| SlotSet::range(Slot(slot.into()), Slot(slot.into()));
        let id = |attempt: Attempt| MigrationId(1, attempt.id.into());
        let step = match self {
            Self::Expect(it) => Step::Expect { source: other, slots: only(it.slot), generation: it.generation.into() },
            Self::Part { attempt, number, .. } => Step::Part { source: other, id: id(attempt), number: number.into() },
            Self::Give(it) => {
                let migration = Migration { id: id(it), slots: only(it.slot), generation: it.generation.into() };
                Step::Give { target: other, migration }
            }
            Self::Take { attempt, parts } => Step::Take { source: other, id: id(attempt), parts: parts.into() },
            Self::Settle(attempt) => Step::Settle { source: other, id: id(attempt) },
            Self::Close { attempt, is_taken } => Step::Close { target: other, id: id(attempt), is_taken },
            Self::Cleared { slot } => Step::Cleared { slots: only(slot) },
            Self::DeclineAll => {
                holdings.decline_all();
                return Answer::Done;
            }
        };
        holdings.apply(&step, MigrationId(1, place.into()))
    }
}

/// A record in the network, with the shard to which it was sent.
type Request = (Side, Record);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Expecting,
    /// The latest part is not acknowledged yet.
    Sending {
        sum: u8,
    },
    /// All parts so far are acknowledged.
    Copying,
    /// `Give` is proposed.
    Giving,
    /// The driver's own state machine has applied `Give`.
    Given,
    Taking,
    Settling,
    Closing {
        is_taken: bool,
    },
}

/// A leader's in-memory state of its migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Driver {
    side: Side,
    phase: Phase,
    attempt: Attempt,
    parts: u8,
    /// The sum of the writes that are captured but not sent.
    captured: u8,
}

impl Driver {
    fn new(side: Side, phase: Phase, attempt: Attempt) -> Self {
        Self { side, phase, attempt, parts: 0, captured: 0 }
    }

    /// Returns the request whose response the driver awaits.
    fn request(&self) -> Option<Request> {
        let attempt = self.attempt;
        let record = match self.phase {
            Phase::Expecting => Record::Expect(attempt),
            Phase::Sending { sum } => Record::Part { attempt, number: self.parts - 1, sum },
            Phase::Taking => Record::Take { attempt, parts: self.parts },
            Phase::Settling => Record::Settle(attempt),
            Phase::Copying | Phase::Giving | Phase::Given | Phase::Closing { .. } => return None,
        };
        Some((1 - self.side, record))
    }
}

/// A record that a leader has proposed but not committed. Ordinary writes need no queue position: their guards are
/// checked when they are applied, so the model lets them occur at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Proposal {
    /// The effects of a cross-engine command. They were decided while the slot was owned, and have no guard.
    Effects {
        slot: u8,
    },
    Give(Attempt),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Shard {
    holdings: u32,
    sums: [u8; 2],
    /// The number of incoming migrations so far, used as the next one's ID.
    arrivals: u8,
    /// Index 0 is the front.
    queue: [Option<Proposal>; 2],
}

/// The driver index of the most recently deposed leader. The two current leaders' drivers use their shards' indexes.
const DEPOSED: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct World {
    shards: [Shard; 2],
    drivers: [Option<Driver>; 3],
    network: u32,
    /// For each slot, the sum of the acknowledged writes.
    acknowledged: [u8; 2],
    budget: Budget,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Begin(Side, u8),
    Resume(Side),
    SendCaptured(usize),
    ProposeGive(Side),
    SendTake(usize),
    Close(usize),
    TimeOut(usize),
    Commit(Side),
    Clear(Side, u8),
    Deliver { request: Request, answered: Option<usize>, is_repeated: bool },
    Write(Side, u8),
    DecideEffects(Side, u8),
    DeclineAll(Side),
    LoseLeader { side: Side, goes_on: bool },
}

impl Event {
    /// Returns whether the event is guaranteed to be possible once faults have stopped.
    fn is_reliable(self) -> bool {
        match self {
            Self::Resume(_) | Self::ProposeGive(_) | Self::Commit(_) => true,
            Self::SendCaptured(who) | Self::SendTake(who) | Self::Close(who) | Self::TimeOut(who) => who != DEPOSED,
            Self::Deliver { answered, .. } => answered.is_some_and(|who| who != DEPOSED),
            _ => false,
        }
    }
}

struct Numbered<T> {
    values: Vec<T>,
    numbers: HashMap<T, u32>,
}

impl<T: Clone + Eq + Hash> Numbered<T> {
    fn new() -> Self {
        Self { values: Vec::new(), numbers: HashMap::new() }
    }

    fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            self.values.len() as u32 - 1
        })
    }
}

/// The properties of one slot in some holdings that the search inspects.
#[derive(Clone, Copy)]
struct Facts {
    is_owned: bool,
    is_leftover: bool,
    is_arriving: bool,
    given: Option<Attempt>,
    next_generation: u8,
    claim: Option<Claim>,
}

impl Facts {
    fn of(holdings: &Holdings, number: u8) -> Self {
        let slot = Slot(number.into());
        let given = holdings.given().values().find(|migration| migration.slots.contains(slot));
        Self {
            is_owned: holdings.owned().contains(slot),
            is_leftover: holdings.leftover().contains(slot),
            is_arriving: holdings.is_arriving(slot),
            given: given.map(|it| Attempt { slot: number, id: it.id.1 as u8, generation: it.generation as u8 }),
            next_generation: holdings.next_generation(&SlotSet::range(slot, slot)) as u8,
            claim: holdings.claim(slot),
        }
    }
}

/// The search state. Holdings are large and few, so they are interned, and each step on them is memoized.
struct Search {
    slots: u8,
    mistake: Option<Mistake>,
    holdings: Numbered<Holdings>,
    facts: Vec<[Facts; 2]>,
    steps: HashMap<(u32, Record, u8), (u32, Answer)>,
    /// Each list of requests is sorted.
    networks: Numbered<Vec<Request>>,
}

impl Search {
    fn number(&mut self, holdings: Holdings) -> u32 {
        let facts = [0, 1].map(|slot| Facts::of(&holdings, slot));
        let number = self.holdings.number(holdings);
        self.facts.resize(self.holdings.values.len(), facts);
        number
    }

    fn facts(&self, world: &World, side: Side, slot: u8) -> &Facts {
        &self.facts[world.shards[side].holdings as usize][slot as usize]
    }

    fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// Applies a record to a shard's holdings and data.
    fn apply(&mut self, world: &mut World, (side, record): Request) -> Answer {
        let shard = &mut world.shards[side];
        let key = (shard.holdings, record, shard.arrivals);
        let (next, answer) = self.steps.get(&key).copied().unwrap_or_else(|| {
            let mut holdings = self.holdings.values[shard.holdings as usize].clone();
            let answer = record.apply(&mut holdings, shard_id(1 - side), shard.arrivals);
            let next = self.number(holdings);
            self.steps.insert(key, (next, answer));
            (next, answer)
        });
        shard.holdings = next;
        match (record, answer) {
            (Record::Expect(_), Answer::Expected(_)) => shard.arrivals += 1,
            (Record::Part { attempt, sum, .. }, Answer::Done) => shard.sums[attempt.slot as usize] += sum,
            _ => {}
        }
        answer
    }

    fn change_network(&mut self, world: &mut World, change: impl FnOnce(&mut Vec<Request>)) {
        let mut requests = self.networks.values[world.network as usize].clone();
        change(&mut requests);
        requests.sort_unstable();
        requests.dedup();
        world.network = self.networks.number(requests);
    }

    /// Moves a driver to its next state, and sends that state's request.
    fn advance(&mut self, world: &mut World, who: usize, driver: Driver) {
        world.drivers[who] = Some(driver);
        if let Some(request) = driver.request() {
            self.change_network(world, |requests| requests.push(request));
        }
    }

    fn send_part(&mut self, world: &mut World, who: usize, driver: Driver) -> Driver {
        let phase = Phase::Sending { sum: driver.captured };
        let driver = Driver { phase, parts: driver.parts + 1, captured: 0, ..driver };
        self.advance(world, who, driver);
        driver
    }

    fn write(world: &mut World, side: Side, slot: u8) {
        // Choose an amount that no combination of earlier writes equals, even if each is applied twice.
        let amount = 2 * world.acknowledged[slot as usize] + 1;
        world.shards[side].sums[slot as usize] += amount;
        world.acknowledged[slot as usize] += amount;
        for driver in world.drivers.iter_mut().flatten().filter(|it| (it.side, it.attempt.slot) == (side, slot)) {
            if matches!(driver.phase, Phase::Sending { .. } | Phase::Copying | Phase::Giving) {
                driver.captured += amount;
            }
        }
    }

    fn handle_answer(&mut self, world: &mut World, who: usize, driver: Driver, answer: Answer) {
        let phase = match (driver.phase, answer) {
            (Phase::Expecting, Answer::Expected(id)) => {
                let attempt = Attempt { id: id.1 as u8, ..driver.attempt };
                let image = world.shards[driver.side].sums[attempt.slot as usize];
                self.send_part(world, who, Driver { attempt, captured: image, ..driver });
                return;
            }
            (Phase::Sending { .. }, Answer::Done) => {
                return self.advance(world, who, Driver { phase: Phase::Copying, ..driver });
            }
            (Phase::Taking | Phase::Settling, Answer::Taken) => Phase::Closing { is_taken: true },
            (Phase::Settling, Answer::NotTaken) => Phase::Closing { is_taken: false },
            (Phase::Taking, _) if self.has(Mistake::TakeBackAfterNo) => Phase::Closing { is_taken: false },
            (Phase::Taking, _) => Phase::Settling,
            _ => {
                world.drivers[who] = None;
                return;
            }
        };
        self.advance(world, who, Driver::new(driver.side, phase, driver.attempt));
    }

    fn events(&self, world: &World) -> Vec<Event> {
        let (mut events, budget) = (Vec::new(), world.budget);
        for side in SIDES {
            let shard = &world.shards[side];
            let is_open = (0..self.slots).any(|slot| self.facts(world, side, slot).given.is_some());
            let is_idle = world.drivers[side].is_none();
            let mut offer = |may: bool, event| events.extend(may.then_some(event));
            for slot in 0..self.slots {
                let facts = self.facts(world, side, slot);
                let may_write = facts.is_owned && budget.writes > 0;
                let has_no_effects = matches!(shard.queue, [None | Some(Proposal::Give(_)), None]);
                offer(facts.is_owned && is_idle && !is_open && budget.attempts > 0, Event::Begin(side, slot));
                offer(may_write, Event::Write(side, slot));
                offer(may_write && has_no_effects, Event::DecideEffects(side, slot));
                offer(facts.is_leftover, Event::Clear(side, slot));
                offer(facts.is_arriving && budget.upsets > 0, Event::DeclineAll(side));
            }
            offer(is_idle && is_open && !self.has(Mistake::SuccessorDoesNotSettle), Event::Resume(side));
            offer(shard.queue[0].is_some(), Event::Commit(side));
            // Losing an idle leader is not modelled, because it could lose only an unacknowledged write.
            for goes_on in [false, true] {
                offer(!is_idle && budget.lost_leaders > 0, Event::LoseLeader { side, goes_on });
            }
        }
        for (who, driver) in world.drivers.iter().enumerate() {
            let Some(driver) = driver else { continue };
            match driver.phase {
                Phase::Expecting | Phase::Sending { .. } | Phase::Taking => events.push(Event::TimeOut(who)),
                Phase::Copying => {
                    events.extend((driver.captured > 0).then_some(Event::SendCaptured(who)));
                    events.extend((who != DEPOSED).then_some(Event::ProposeGive(who)));
                }
                Phase::Giving => {
                    events.extend(self.has(Mistake::TakeBeforeGiveIsApplied).then_some(Event::SendTake(who)))
                }
                Phase::Given => events.push(Event::SendTake(who)),
                Phase::Settling => {}
                Phase::Closing { .. } => events.push(Event::Close(who)),
            }
        }
        let awaited = world.drivers.map(|driver| driver?.request());
        for &request in &self.networks.values[world.network as usize] {
            let may_repeat = matches!(request.1, Record::Expect(_)) && budget.upsets > 0;
            for answered in [None, Some(0), Some(1), Some(DEPOSED)] {
                if answered.is_none_or(|who| awaited[who] == Some(request)) {
                    events.push(Event::Deliver { request, answered, is_repeated: false });
                    events.extend(may_repeat.then_some(Event::Deliver { request, answered, is_repeated: true }));
                }
            }
        }
        events
    }

    fn after(&mut self, before: &World, event: Event) -> World {
        let mut next = *before;
        let (world, driver) = (&mut next, |who: usize| before.drivers[who].unwrap());
        match event {
            Event::Begin(side, slot) => {
                world.budget.attempts -= 1;
                let attempt = Attempt { slot, id: 0, generation: self.facts(world, side, slot).next_generation };
                self.advance(world, side, Driver::new(side, Phase::Expecting, attempt));
            }
            Event::Resume(side) => {
                let attempt = (0..self.slots).find_map(|slot| self.facts(world, side, slot).given).unwrap();
                self.advance(world, side, Driver::new(side, Phase::Settling, attempt));
            }
            Event::SendCaptured(who) => _ = self.send_part(world, who, driver(who)),
            Event::ProposeGive(side) => {
                let (queue, give) = (&mut world.shards[side].queue, Some(Proposal::Give(driver(side).attempt)));
                let is_first = queue[0].is_none() || self.has(Mistake::GiveAtTheFront);
                *queue = if is_first { [give, queue[0]] } else { [queue[0], give] };
                self.advance(world, side, Driver { phase: Phase::Giving, ..driver(side) });
            }
            Event::SendTake(who) => {
                let sent = if driver(who).captured > 0 { self.send_part(world, who, driver(who)) } else { driver(who) };
                self.advance(world, who, Driver { phase: Phase::Taking, ..sent });
            }
            Event::Close(who) => {
                let Driver { side, attempt, phase, .. } = driver(who);
                self.apply(
                    world,
                    (side, Record::Close { attempt, is_taken: phase == Phase::Closing { is_taken: true } }),
                );
                world.drivers[who] = None;
            }
            Event::TimeOut(who) => match driver(who) {
                Driver { side, attempt, phase: Phase::Taking, .. } => {
                    let takes_back = self.has(Mistake::TakeBackAfterTimeout);
                    let phase = if takes_back { Phase::Closing { is_taken: false } } else { Phase::Settling };
                    self.advance(world, who, Driver::new(side, phase, attempt));
                }
                _ => world.drivers[who] = None,
            },
            Event::Commit(side) => self.commit(world, side),
            Event::Clear(side, slot) => match &mut world.shards[side].sums[slot as usize] {
                0 => _ = self.apply(world, (side, Record::Cleared { slot })),
                sum => *sum = 0,
            },
            Event::Deliver { request, answered, is_repeated } => {
                if is_repeated {
                    world.budget.upsets -= 1;
                } else if matches!(request.1, Record::Expect(_)) {
                    self.change_network(world, |requests| requests.retain(|other| *other != request));
                }
                let answer = self.apply(world, request);
                if let Some(who) = answered {
                    self.handle_answer(world, who, driver(who), answer);
                }
            }
            Event::Write(side, slot) => {
                world.budget.writes -= 1;
                Self::write(world, side, slot);
            }
            Event::DecideEffects(side, slot) => {
                world.budget.writes -= 1;
                world.shards[side].queue = [Some(Proposal::Effects { slot }), world.shards[side].queue[0]];
            }
            Event::DeclineAll(side) => {
                world.budget.upsets -= 1;
                self.apply(world, (side, Record::DeclineAll));
            }
            Event::LoseLeader { side, goes_on } => {
                world.budget.lost_leaders -= 1;
                world.shards[side].queue = [None; 2];
                world.drivers[side] = None;
                world.drivers[DEPOSED] = if goes_on { before.drivers[side] } else { before.drivers[DEPOSED] };
            }
        }
        next
    }

    fn commit(&mut self, world: &mut World, side: Side) {
        let [first, second] = world.shards[side].queue;
        world.shards[side].queue = [second, None];
        match first.unwrap() {
            Proposal::Effects { slot } => Self::write(world, side, slot),
            Proposal::Give(attempt) => {
                let is_given = self.apply(world, (side, Record::Give(attempt))) == Answer::Done;
                if let Some(driver @ Driver { phase: Phase::Giving, .. }) = world.drivers[side] {
                    world.drivers[side] = is_given.then_some(Driver { phase: Phase::Given, ..driver });
                }
            }
        }
    }

    fn owner(&self, world: &World, slot: u8) -> Option<Side> {
        SIDES.into_iter().find(|&side| self.facts(world, side, slot).is_owned)
    }

    fn violation(&self, world: &World, slot: u8) -> Option<Violation> {
        let acknowledged = world.acknowledged[slot as usize];
        let Some(side) = self.owner(world, slot) else {
            let keeps = |side: Side| world.shards[side].sums[slot as usize] == acknowledged;
            let is_kept = SIDES.into_iter().any(|side| self.facts(world, side, slot).given.is_some() && keeps(side));
            return (!is_kept).then_some(Violation::LostWrite);
        };
        let (sum, own, other) =
            (world.shards[side].sums[slot as usize], self.facts(world, side, slot), self.facts(world, 1 - side, slot));
        let others = &self.holdings.values[world.shards[1 - side].holdings as usize];
        let is_news = |claim| others.is_news(Slot(slot.into()), claim);
        if other.is_owned {
            Some(Violation::TwoOwners)
        } else if sum != acknowledged {
            Some(if sum < acknowledged { Violation::LostWrite } else { Violation::DoubledWrite })
        } else {
            let is_newest = own.claim.is_some_and(|claim| claim.owner == shard_id(side) && !is_news(claim));
            (!is_newest || own.claim < other.claim).then_some(Violation::OldClaim)
        }
    }
}

#[derive(Debug)]
struct Explored {
    states: usize,
    /// Whether the first slot migrated away and back in some trace.
    came_back: bool,
}

/// Visits every reachable state. Initially, side `n` owns slot `n`.
fn explore(slots: u8, budget: Budget, mistake: Option<Mistake>) -> Result<Explored, (Violation, Vec<Event>)> {
    let (holdings, facts, steps, networks) = (Numbered::new(), Vec::new(), HashMap::new(), Numbered::new());
    let mut search = Search { slots, mistake, holdings, facts, steps, networks };
    let shards = SIDES.map(|side| {
        let owned = SlotSet::range(Slot(side as u16), Slot(side as u16));
        let sums = SIDES.map(|slot| u8::from(slot == side));
        Shard { holdings: search.number(Holdings::new(shard_id(side), owned)), sums, ..Shard::default() }
    });
    let (mut worlds, network) = (Numbered::new(), search.networks.number(Vec::new()));
    worlds.number(World { shards, drivers: [None; 3], network, acknowledged: [1; 2], budget });

    // For each state: the edge by which it was first reached, and its predecessors over reliable events.
    let (mut ways, mut reliable) = (vec![None], vec![Vec::<usize>::new()]);
    let way_to = |ways: &[Option<(usize, Event)>], number: usize| {
        let back: Vec<_> = std::iter::successors(ways[number], |(before, _)| ways[*before]).collect();
        back.into_iter().rev().map(|(_, event)| event).collect()
    };
    let mut number = 0;
    while let Some(&world) = worlds.values.get(number) {
        if let Some(violation) = (0..slots).find_map(|slot| search.violation(&world, slot)) {
            return Err((violation, way_to(&ways, number)));
        }
        for event in search.events(&world) {
            let next = search.after(&world, event);
            // Most requests in the network are old and change nothing.
            if next == world {
                continue;
            }
            let next = worlds.number(next) as usize;
            ways.resize(worlds.values.len(), Some((number, event)));
            reliable.resize(worlds.values.len(), Vec::new());
            reliable[next].extend(event.is_reliable().then_some(number));
        }
        number += 1;
    }

    let all_are_owned = |world| (0..slots).all(|slot| search.owner(world, slot).is_some());
    let mut has_way: Vec<bool> = worlds.values.iter().map(all_are_owned).collect();
    let mut open: Vec<usize> = (0..number).filter(|&number| has_way[number]).collect();
    while let Some(number) = open.pop() {
        open.extend(reliable[number].iter().filter(|&&before| !std::mem::replace(&mut has_way[before], true)));
    }
    if let Some(number) = has_way.iter().position(|has_way| !has_way) {
        return Err((Violation::NoWayToAnOwner, way_to(&ways, number)));
    }
    // The second shard learns that the first owns slot 0 only by handing that slot back.
    let came_back = worlds
        .values
        .iter()
        .any(|world| search.facts(world, 1, 0).claim.is_some_and(|claim| claim.owner == shard_id(0)));
    Ok(Explored { states: number, came_back })
}

fn assert_holds(slots: u8, budget: Budget) {
    let explored =
        explore(slots, budget, None).unwrap_or_else(|(violation, way)| panic!("{violation:?} after {way:#?}"));
    println!("{} states with {slots} slots and {budget:?}", explored.states);
    assert!(explored.came_back, "the budget lets a slot migrate there and back");
}

#[test]
fn a_slot_migrates_while_both_leaders_are_lost() {
    assert_holds(1, Budget { attempts: 2, writes: 2, lost_leaders: 2, upsets: 1 });
}

#[test]
fn a_slot_migrates_there_and_back_and_there_again() {
    assert_holds(1, Budget { attempts: 3, writes: 1, lost_leaders: 1, upsets: 1 });
}

#[test]
fn two_slots_migrate_past_each_other() {
    assert_holds(2, Budget { attempts: 2, writes: 1, lost_leaders: 1, upsets: 0 });
}

#[test]
fn planted_mistakes_are_found() {
    for (mistake, expected) in [
        (Mistake::TakeBeforeGiveIsApplied, Violation::TwoOwners),
        (Mistake::GiveAtTheFront, Violation::LostWrite),
        (Mistake::TakeBackAfterTimeout, Violation::TwoOwners),
        (Mistake::TakeBackAfterNo, Violation::TwoOwners),
        (Mistake::SuccessorDoesNotSettle, Violation::NoWayToAnOwner),
    ] {
        let budget = Budget { attempts: 1, writes: 1, lost_leaders: 1, upsets: 0 };
        let (violation, way) = explore(1, budget, Some(mistake)).unwrap_err();
        println!("{mistake:?}: {violation:?} after {way:?}");
        assert_eq!(violation, expected, "{mistake:?}");
    }
}
