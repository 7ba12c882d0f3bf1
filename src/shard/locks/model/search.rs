//! The search over all reachable states, and the invariants checked in each.

use super::super::state::Phase;
use super::shards::{Facts, Place, Shards, transaction_id};
use super::world::{
    Action, COUNT, Client, Event, Id, Migration, Mistake, Numbered, Request, Scenario, Stage, Violation, Way, World,
    members,
};

pub(super) struct Search {
    pub(super) scenario: Scenario,
    pub(super) mistake: Option<Mistake>,
    pub(super) shards: Shards,
    clients: Numbered<Client>,
}

impl Search {
    pub(super) fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    pub(super) fn facts(&self, world: &World, shard: usize) -> Facts {
        self.shards.facts[world.shards[shard] as usize]
    }

    fn client(&self, world: &World, index: usize) -> &Client {
        &self.clients.values[world.clients[index] as usize]
    }

    fn events(&self, world: &World) -> Vec<Event> {
        let (mut events, facts) = (Vec::new(), [0, 1, 2].map(|shard| self.facts(world, shard)));
        for (index, plan) in self.scenario.clients.iter().enumerate() {
            let client = self.client(world, index);
            if client.stage == Stage::Idle && world.migration != Migration::Given {
                events.push(Event::Begin(index));
            }
            for number in 0..=client.number {
                let id = Id { client: index, number };
                for shard in members(client.attempts[number].shards) {
                    let offer = |action| events.push(Event::At(shard, id, action));
                    self.actions(client, id, (shard, &facts[shard]), plan.has_faults, offer);
                }
            }
        }
        for shard in [0, 1] {
            let is_free = facts[shard].locked & 1 == 0 || self.has(Mistake::WriteIgnoresLocks);
            if world.writes < self.scenario.writes && facts[shard].owned & 1 != 0 && is_free {
                events.push(Event::Write(shard));
            }
        }
        let may_give =
            self.scenario.migrates && (!facts[0].is_first_slot_locked || self.has(Mistake::GiveIgnoresLocks));
        match world.migration {
            Migration::Planned if may_give => events.push(Event::Give),
            Migration::Given => events.extend([false, true].map(|is_taken| Event::Close { is_taken })),
            _ => {}
        }
        events
    }

    /// Returns whether a client's awaited step stays in the shard's line while its keys are locked.
    fn waits_for_holders(&self, client: &Client, index: usize, shard: usize, facts: &Facts) -> bool {
        let (attempt, own) = (&client.attempts[client.number], Id { client: index, number: client.number });
        let is_ranked = self.scenario.clients[index].locks_keys && attempt.bases[shard].is_some_and(|it| !it.is_locked);
        let outranks = members(attempt.slots[shard]).all(|key| facts.ranks[key] <= Some(transaction_id(own).rank()));
        match client.awaited[shard] {
            Some(Request::Prepare) => is_ranked && (outranks || self.has(Mistake::PrepareWaitsForAnyone)),
            other => other == Some(Request::Queue),
        }
    }

    fn actions(
        &self,
        client: &Client,
        id: Id,
        (shard, facts): (usize, &Facts),
        has_faults: bool,
        mut offer: impl FnMut(Action),
    ) {
        let (attempt, phase) = (&client.attempts[id.number], facts.phases[id.client][id.number]);
        if let Some(request) = client.awaited[shard].filter(|_| id.number == client.number) {
            let waits = request == Request::Observe && !self.has(Mistake::ReadIgnoresLocks)
                || self.waits_for_holders(client, id.client, shard, facts);
            if !waits || facts.locked & attempt.slots[shard] == 0 {
                offer(Action::Answer);
            }
            // Timeouts of other requests are not modelled, because those are retried or change nothing.
            if has_faults
                && matches!(
                    request,
                    Request::Lock
                        | Request::Queue
                        | Request::Release
                        | Request::Prepare
                        | Request::Withdraw
                        | Request::ConfirmedAbort
                )
            {
                offer(Action::TimeOut);
            }
        }
        if attempt.late[shard] != 0 {
            let late = Request::LATE.into_iter().filter(|request| attempt.late[shard] & request.bit() != 0);
            late.for_each(|request| offer(Action::Late(request)));
        }
        if !has_faults {
            return;
        }
        if attempt.bases[shard].is_some() {
            offer(Action::Late(Request::Settle));
        }
        if self.scenario.has_outage && phase.is_some_and(Phase::is_prepared) {
            offer(Action::CommitAlone);
        }
        let others = attempt.shards & !(1 << shard);
        match phase {
            None => {}
            Some(phase) if phase == Phase::Locked || others == 0 => {
                offer(Action::Settle { asks: None, is_late: false })
            }
            Some(_) => members(others).for_each(|other| {
                offer(Action::Settle { asks: Some(other), is_late: false });
                offer(Action::Settle { asks: Some(other), is_late: true });
            }),
        }
    }

    /// Returns whether the search may rely on an event to free locks: a leader's timely `Settle`, or a healthy driver.
    fn is_reliable(&self, event: Event) -> bool {
        match event {
            Event::At(_, _, Action::Settle { is_late, .. }) => !is_late,
            Event::At(_, id, _) => !self.scenario.clients[id.client].has_faults,
            _ => false,
        }
    }

    fn after(&mut self, before: World, event: Event) -> Result<World, Violation> {
        let mut world = before;
        match event {
            Event::Begin(index) => {
                let mut client = *self.client(&world, index);
                self.begin(&world, &mut client, self.scenario.clients[index]);
                world.clients[index] = self.clients.number(client);
            }
            Event::At(shard, id, action) => {
                let mut client = *self.client(&world, id.client);
                self.act(&mut world, &mut client, (shard, id), action)?;
                self.drop_obsolete(&world, &mut client, id);
                if client != *self.client(&world, id.client) {
                    world.clients[id.client] = self.clients.number(client);
                }
            }
            Event::Write(shard) => {
                world.writes += 1;
                self.shards.write(&mut world, shard);
            }
            Event::Give => self.shards.migrate(&mut world, false),
            Event::Close { is_taken } => self.shards.migrate(&mut world, is_taken),
        }
        self.check_change(&before, &world)?;
        Ok(world)
    }

    fn act(
        &mut self,
        world: &mut World,
        client: &mut Client,
        (shard, id): (usize, Id),
        action: Action,
    ) -> Result<(), Violation> {
        let (plan, awaited) = (self.scenario.clients[id.client], client.awaited[shard]);
        let at = &mut Place { world, attempt: &mut client.attempts[id.number], id, shard };
        match action {
            Action::Answer => {
                let answer = self.execute(at, awaited.unwrap())?;
                self.hear(world, client, plan, (shard, answer))?;
            }
            Action::CommitAlone => self.commit_alone(at)?,
            Action::TimeOut => self.time_out(client, plan, shard),
            Action::Late(request) => {
                at.attempt.late[shard] &= !request.bit();
                self.execute(at, request)?;
            }
            Action::Settle { asks, is_late } => self.settle(at, asks, is_late)?,
        }
        Ok(())
    }

    /// Drops state that can no longer have an effect, so that otherwise equal worlds compare equal.
    fn drop_obsolete(&self, world: &World, client: &mut Client, id: Id) {
        let is_over = id.number < client.number || client.awaited == [None; COUNT];
        let attempt = &mut client.attempts[id.number];
        let mut may_prepare = false;
        for shard in members(attempt.shards) {
            let may_return = attempt.late[shard] & (Request::Lock.bit() | Request::Prepare.bit()) != 0
                || id.number == client.number && client.awaited[shard] == Some(Request::Prepare);
            match self.facts(world, shard).phases[id.client][id.number] {
                None if !may_return => (attempt.late[shard], attempt.heard[shard]) = (0, None),
                Some(Phase::Committed | Phase::CommittedAlone) => attempt.late[shard] &= !Request::Commit.bit(),
                _ => may_prepare = true,
            }
            if attempt.executed & 1 << shard != 0 && !may_return {
                attempt.said_no &= !(1 << shard);
            }
        }
        if is_over && !may_prepare {
            (attempt.reads, attempt.said_no) = ([None; COUNT], 0);
        }
    }

    /// Checks that a locked slot is changed only by its holder's `Commit`.
    fn check_change(&self, before: &World, after: &World) -> Result<(), Violation> {
        for shard in (0..COUNT).filter(|shard| before.shards[*shard] != after.shards[*shard]) {
            let (old, new) = (self.facts(before, shard), self.facts(after, shard));
            for slot in members(old.locked).filter(|slot| old.data[*slot] != new.data[*slot]) {
                if old.holders[slot]
                    .is_some_and(|id| !new.phases[id.client][id.number].is_some_and(Phase::is_committed))
                {
                    return Err(Violation::LockedSlotChanged);
                }
            }
        }
        Ok(())
    }

    fn check(&self, world: &World) -> Result<(), Violation> {
        let require = |holds: bool, violation| if holds { Ok(()) } else { Err(violation) };
        let facts = [0, 1, 2].map(|shard| self.facts(world, shard));
        let is_atomic = !self.scenario.has_outage;
        // For each client, the set of clients whose locks it waits for.
        let mut waits_for = [0u8; COUNT];
        let answered_from = if self.has(Mistake::AnswersBeforeTheVotes) { Stage::Preparing } else { Stage::Committing };
        for (index, plan) in self.scenario.clients.iter().enumerate() {
            let client = self.client(world, index);
            let [first, second] = client.attempts.map(|it| it.slots_on(it.executed));
            require(first & second == 0, Violation::DoubledWrite)?;
            let is_answered = |number| number == client.number && client.stage == answered_from;
            for (number, attempt) in client
                .attempts
                .iter()
                .enumerate()
                .filter(|&(at, it)| (it.executed != 0 && is_atomic) || is_answered(at))
            {
                for shard in members(attempt.shards & !attempt.executed) {
                    let holds = |slot: usize| facts[shard].holders[slot] == Some(Id { client: index, number });
                    let is_prepared = facts[shard].phases[index][number].is_some_and(Phase::is_prepared);
                    require(is_prepared && members(attempt.slots[shard]).all(holds), Violation::PartialCommit)?;
                }
            }
            let attempt = &client.attempts[client.number];
            let is_true = match client.stage {
                Stage::Succeeded if matches!(plan.way, Way::Direct | Way::Locked | Way::Pipeline) => {
                    attempt.executed == attempt.shards
                }
                Stage::Failed => attempt.slots_on(attempt.executed) & !client.unknown == 0,
                _ => true,
            };
            require(is_true, Violation::WrongReply)?;
            for shard in (0..COUNT).filter(|&shard| self.waits_for_holders(client, index, shard, &facts[shard])) {
                for holder in members(attempt.slots[shard]).filter_map(|slot| facts[shard].holders[slot]) {
                    let is_current = holder.number == self.client(world, holder.client).number;
                    waits_for[index] |= u8::from(is_current) << holder.client;
                }
                require(
                    members(waits_for[index]).all(|other| waits_for[other] >> index & 1 == 0),
                    Violation::Deadlock,
                )?;
            }
        }
        for (shard, facts) in facts.iter().enumerate() {
            for slot in members(facts.owned) {
                // A locked slot may lack only its holder's write, and only after another shard has committed it.
                let holder = facts.holders[slot];
                let pending = holder.filter(|id| {
                    let attempt = &self.client(world, id.client).attempts[id.number];
                    let is_written = attempt.slots[shard] & 1 << slot != 0;
                    is_atomic && is_written && attempt.executed != 0 && attempt.executed & 1 << shard == 0
                });
                let data = pending.map_or(facts.data[slot], |id| facts.data[slot].with(id.client));
                require(data == world.serial[slot], Violation::WrongData)?;
            }
        }
        Ok(())
    }
}

pub(super) struct Explored {
    pub(super) states: usize,
    /// Whether some state has every client succeeding on its last attempt.
    pub(super) all_succeed: bool,
}

/// Visits every reachable state. On a violation, returns it with the trace that leads to it.
pub(super) fn explore(scenario: Scenario, mistake: Option<Mistake>) -> Result<Explored, (Violation, Vec<Event>)> {
    let mut search = Search { scenario, mistake, shards: Shards::new(scenario.shares_slot), clients: Numbered::new() };
    let (mut worlds, idle) = (Numbered::new(), search.clients.number(Client::default()));
    worlds.number(World { shards: [0, 1, 2], clients: [idle; COUNT], ..World::default() });

    // For each state: the edge by which it was first reached, and its predecessors over reliable events.
    let (mut ways, mut reliable) = (vec![None], vec![Vec::<usize>::new()]);
    let way_to = |ways: &[Option<(usize, Event)>], number: usize, last: Option<Event>| {
        let back: Vec<_> = std::iter::successors(ways[number], |(before, _)| ways[*before]).collect();
        back.into_iter().rev().map(|(_, event)| event).chain(last).collect()
    };
    let mut number = 0;
    while let Some(&world) = worlds.values.get(number) {
        search.check(&world).map_err(|violation| (violation, way_to(&ways, number, None)))?;
        for event in search.events(&world) {
            let next =
                search.after(world, event).map_err(|violation| (violation, way_to(&ways, number, Some(event))))?;
            if next == world {
                continue;
            }
            let next = worlds.number(next) as usize;
            if next == ways.len() {
                ways.push(Some((number, event)));
                reliable.push(Vec::new());
            }
            if search.is_reliable(event) {
                reliable[next].push(number);
            }
        }
        number += 1;
    }

    let is_clean = |world| (0..COUNT).all(|shard| search.facts(world, shard).is_empty);
    let mut has_way: Vec<bool> = worlds.values.iter().map(is_clean).collect();
    let mut open: Vec<usize> = (0..number).filter(|&number| has_way[number]).collect();
    while let Some(number) = open.pop() {
        open.extend(reliable[number].iter().filter(|&&before| !std::mem::replace(&mut has_way[before], true)));
    }
    if let Some(number) = has_way.iter().position(|has_way| !has_way) {
        return Err((Violation::StuckLocks, way_to(&ways, number, None)));
    }
    let all_succeed = worlds.values.iter().any(|world| {
        scenario.clients.iter().enumerate().all(|(index, plan)| {
            let client = search.client(world, index);
            (client.stage, client.number + 1) == (Stage::Succeeded, plan.attempts)
        })
    });
    Ok(Explored { states: number, all_succeed })
}
