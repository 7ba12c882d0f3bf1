//! The drivers of the model.

use super::super::decision::{Decision, decide, is_aborted, may_forget};
use super::super::step::{Answer, Basis};
use super::search::Search;
use super::world::{COUNT, Client, Mistake, Plan, Request, Set, Stage, Violation, Way, World, members};

impl Client {
    fn shards(&self) -> Set {
        self.attempts[self.number].shards
    }

    fn answers(&self) -> impl Iterator<Item = Option<Answer>> {
        members(self.shards()).map(|shard| self.answers[shard])
    }

    fn shards_with(&self, wanted: impl Fn(Option<Answer>) -> bool) -> Set {
        members(self.shards()).filter(|shard| wanted(self.answers[*shard])).map(|shard| 1 << shard).sum()
    }

    fn send(&mut self, shards: Set, request: Request) {
        members(shards).for_each(|shard| (self.awaited[shard], self.answers[shard]) = (Some(request), None));
    }

    /// Sends a request to all shards without awaiting responses.
    fn post(&mut self, request: Request) {
        members(self.shards()).for_each(|shard| self.attempts[self.number].late[shard] |= request.bit());
    }

    /// Stops waiting for a response. The request may still be executed.
    fn abandon(&mut self, shard: usize) {
        self.attempts[self.number].late[shard] |= match self.awaited[shard].take() {
            Some(Request::Queue) => Request::Lock.bit(),
            // Only the `Abort` needs recording, because a `Settle` can arrive at any time anyway.
            Some(Request::ConfirmedAbort) => Request::Abort.bit(),
            Some(request) if Request::LATE.contains(&request) => request.bit(),
            _ => 0,
        };
    }

    fn enter(&mut self, stage: Stage) {
        (0..COUNT).for_each(|shard| self.abandon(shard));
        (self.stage, self.answers) = (stage, [None; COUNT]);
    }

    fn ask_all(&mut self, stage: Stage, request: Request) {
        self.enter(stage);
        self.send(self.shards(), request);
    }

    /// Aborts the attempt on the assumption that nothing was written, and retries if the plan allows.
    fn retry(&mut self, plan: Plan) {
        self.post(Request::Abort);
        let has_more = self.number + 1 < plan.attempts;
        self.enter(if has_more { Stage::Idle } else { Stage::Failed });
        self.number += usize::from(has_more);
    }
}

impl Search {
    /// Starts an attempt using the current slot owners and epochs, which may change before its requests arrive.
    pub(super) fn begin(&self, world: &World, client: &mut Client, plan: Plan) {
        let (attempt, is_direct) = (
            &mut client.attempts[client.number],
            matches!(plan.way, Way::Direct | Way::Pipeline) && !client.met_conflict,
        );
        for shard in 0..COUNT {
            let facts = self.facts(world, shard);
            attempt.slots[shard] = facts.owned & plan.slots & !client.unknown;
            if attempt.slots[shard] != 0 {
                attempt.shards |= 1 << shard;
                attempt.bases[shard] = is_direct.then_some(Basis { epoch: facts.epoch, is_locked: false });
            }
        }
        match plan.way {
            _ if is_direct => client.ask_all(Stage::Preparing, Request::Prepare),
            Way::ValidatedRead => client.ask_all(Stage::Reading, Request::Observe),
            _ => client.ask_all(Stage::Locking, Request::Lock),
        }
    }

    pub(super) fn time_out(&self, client: &mut Client, plan: Plan, shard: usize) {
        match client.stage {
            Stage::Preparing if plan.way == Way::Pipeline => {
                let votes = client.answers;
                client.ask_all(Stage::Withdrawing, Request::Withdraw);
                if self.has(Mistake::CountsWithdrawnVote) {
                    client.answers = votes;
                }
                return;
            }
            Stage::Withdrawing => {
                client.abandon(shard);
                return client.send(1 << shard, Request::Withdraw);
            }
            Stage::Aborting => {
                client.abandon(shard);
                return self.continue_aborting(client, plan, shard);
            }
            Stage::Preparing => {}
            _ => return client.retry(plan),
        }
        client.abandon(shard);
        client.send(1 << shard, if self.has(Mistake::PrepareIsRepeated) { Request::Prepare } else { Request::Settle });
    }

    pub(super) fn hear(
        &self,
        world: &World,
        client: &mut Client,
        plan: Plan,
        (shard, answer): (usize, Answer),
    ) -> Result<(), Violation> {
        let request = client.awaited[shard].take();
        let answer = match answer {
            Answer::CommittedAlone { time } if self.has(Mistake::LoneCommitDecides) => Answer::Committed { time },
            other => other,
        };
        // Keep the answers to `Lock`, because the bases of `Prepare` are built from them.
        if request != Some(Request::Try) || answer != Answer::Done {
            client.answers[shard] = Some(answer);
        }
        let is_complete = client.awaited == [None; COUNT];
        let has_failed = client.answers().any(|answer| matches!(answer, Some(Answer::No | Answer::Refused { .. })));
        let is_moved = client.answers.contains(&Some(Answer::NotOwned));
        match client.stage {
            Stage::Aborting => self.continue_aborting(client, plan, shard),
            // A client without faults has no timers, so it waits for all responses. An `Abort` that overtakes a `Lock`
            // or `Prepare` is safe, but leaves locks that only a timer frees.
            _ if !is_complete && !plan.has_faults => {}
            Stage::Preparing | Stage::Withdrawing => return self.decide(client, plan),
            Stage::Reading | Stage::Confirming { .. } if has_failed => client.retry(plan),
            Stage::Locking if is_moved => client.retry(plan),
            _ if !is_complete => {}
            Stage::Locking => self.continue_locking(client),
            Stage::Reading => {
                let attempt = &mut client.attempts[client.number];
                let confirming = Stage::Confirming { is_serial: attempt.has_read(&world.serial) };
                match plan.way {
                    Way::ValidatedRead => client.ask_all(confirming, Request::Validate),
                    Way::LockedRead => client.ask_all(confirming, Request::Release),
                    Way::Direct | Way::Locked | Way::Pipeline => {
                        for shard in members(attempt.shards) {
                            let Some(Answer::Locked { time, epoch }) = client.answers[shard] else { unreachable!() };
                            attempt.bases[shard] = Some(Basis { epoch, is_locked: true });
                            attempt.time = attempt.time.max(Some(time));
                        }
                        client.ask_all(Stage::Preparing, Request::Prepare);
                    }
                }
            }
            Stage::Confirming { is_serial: false } => return Err(Violation::NotSerial),
            Stage::Confirming { is_serial: true } => client.enter(Stage::Succeeded),
            Stage::Committing => {
                if may_forget(client.answers()) {
                    client.post(Request::Forget);
                }
                client.enter(Stage::Succeeded);
            }
            Stage::Idle | Stage::Succeeded | Stage::Failed | Stage::Unknown => unreachable!("nothing is awaited"),
        }
        Ok(())
    }

    /// Handles a shard's response to the abort of its part, or its timeout.
    fn continue_aborting(&self, client: &mut Client, plan: Plan, shard: usize) {
        if !is_aborted(client.answers[shard].take()) && !self.has(Mistake::RepeatsUnconfirmedPart) {
            client.unknown |= client.attempts[client.number].slots[shard];
        }
        if client.unknown == plan.slots {
            client.enter(Stage::Unknown);
        } else if client.awaited == [None; COUNT] {
            client.retry(plan);
        }
    }

    /// To avoid deadlock, a driver waits at a shard only while all its locks are on lower-numbered shards.
    fn continue_locking(&self, client: &mut Client) {
        let held = client.shards_with(|answer| matches!(answer, Some(Answer::Locked { .. })));
        let busy = client.shards_with(|answer| matches!(answer, Some(Answer::Busy { .. })));
        match members(busy).next() {
            Some(lowest) if held >> lowest != 0 && !self.has(Mistake::WaitsWithHigherShard) => {
                client.send(held >> lowest << lowest, Request::Release);
            }
            Some(lowest) => {
                members(client.shards() & !held).for_each(|shard| client.answers[shard] = None);
                client.send(1 << lowest, Request::Queue);
            }
            None if held != client.shards() => client.send(client.shards() & !held, Request::Lock),
            None => {
                client.stage = Stage::Reading;
                members(held).for_each(|shard| client.awaited[shard] = Some(Request::Try));
            }
        }
    }

    fn decide(&self, client: &mut Client, plan: Plan) -> Result<(), Violation> {
        match decide(client.answers()) {
            Decision::Commit(time) => {
                client.attempts[client.number].commit_at(time)?;
                client.ask_all(Stage::Committing, Request::Commit);
            }
            Decision::Unknown if !self.has(Mistake::RetriesAfterForgotten) => {
                client.post(Request::Abort);
                client.enter(Stage::Unknown);
            }
            Decision::Retry | Decision::Unknown => {
                client.met_conflict |= client.shards_with(|answer| matches!(answer, Some(Answer::Busy { .. }))) != 0;
                let in_doubt = client.shards_with(|answer| decide([answer]) != Decision::Retry);
                if plan.way == Way::Pipeline && in_doubt != 0 {
                    client.enter(Stage::Aborting);
                    client.send(in_doubt, Request::ConfirmedAbort);
                } else {
                    client.retry(plan);
                }
            }
            Decision::AskAgain => {}
        }
        Ok(())
    }
}
