//! The leader validates a call's steps, waits in line for their locks, and proposes them.
//!
//! Only `Lock` and `Prepare` can be rejected for lack of memory or disk space. Steps that finish a transaction never
//! are.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::call::{Response, Steps};
use super::command::{Command, INVALID};
use super::is_held_up;
use super::line::{EarlyRelease, Mode, Ticket};
use super::names::{LockName, LockNames};
use super::pending::PendingSteps;
use super::state::keys_or_slots;
use super::step::{Answer, Operation, Rank, Step, TransactionId, Work};
use super::waiting::wait_for_turn;
use crate::clock;
use crate::command::error::OUT_OF_MEMORY;
use crate::command::{Flags, find};
use crate::fail_point::FailPoint;
use crate::limits::{FLUSH_BY_KEY_MAX_KEYS, LOCK_STEPS_MAX_BYTES, PROPOSAL_QUEUE_MAX_BYTES};
use crate::runtime::block_in_place;
use crate::shard::events::blocked_clients::offers::Supplies;
use crate::shard::events::blocked_clients::yielding::Contested;
use crate::shard::events::key_events::KeySubscriber;
use crate::shard::moving::KEYS_ARE_MOVING;
use crate::shard::space::large_values;
use crate::shard::time::TICK;
use crate::shard::{Admission, Shard, Write};
use crate::stats::planted::Bug;
use crate::storage::Object;
use crate::types::{SLOT_COUNT, Slot, UnixMs};

/// Larger work is validated and encoded in `block_in_place`.
const QUICK_WORK_MAX_BYTES: usize = 64 * 1024;
const WAIT_MAX: Duration = Duration::from_secs(3600);
/// How long a `Lock` waits for eviction. It proceeds after the timeout, because the transaction might not add any data.
const LOCK_EVICTION_WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Demand {
    adds_data: bool,
    flushes: bool,
    refusal: Option<&'static str>,
}

impl Demand {
    fn add(&mut self, admission: Admission<'_>, write @ (spec, _, args): Write<'_>) {
        self.adds_data |= spec.judged_as(args).flags.has(Flags::DENYOOM);
        self.flushes |= spec.is_flush();
        self.refusal = self.refusal.or_else(|| admission.refusal(write));
    }
}

/// Steps that wait for capacity and for their locks before they are proposed.
struct StepAdmission<'a> {
    shard: &'a Arc<Shard>,
    /// Includes a final [`Step::Keys`], if there is one.
    steps: &'a [Step],
    /// Whether the work is exempt from `maxmemory`.
    is_admitted: bool,
}

/// Returns the earliest time allowed for an entry with these steps.
fn not_before(steps: &[Step]) -> UnixMs {
    let commits = steps.iter().any(|step| matches!(step, Step::Commit { .. }));
    let times = steps.iter().filter_map(|step| match *step {
        Step::Commit { time, .. } | Step::CommitAlone { time, .. } | Step::Release { time, .. } => Some(time),
        Step::Prepare { not_before, .. } if commits => Some(not_before),
        _ => None,
    });
    times.max().unwrap_or_default()
}

/// Returns the fail point that is reached after a step takes effect.
fn fail_point(step: &Step) -> Option<FailPoint> {
    match step {
        Step::Lock { .. } => Some(FailPoint::TransactionLocked),
        Step::Prepare { .. } => Some(FailPoint::TransactionPrepared),
        Step::Commit { .. } | Step::CommitAlone { .. } => Some(FailPoint::TransactionCommitted),
        Step::Settle { .. } | Step::Withdraw { .. } => Some(FailPoint::TransactionSettling),
        Step::Release { .. } | Step::Abort { .. } | Step::Forget { .. } => None,
        Step::MarkPipeline { .. } | Step::Keys { .. } => None,
    }
}

/// Makes a large flush on a disk engine abort incoming migrations first. During a migration a flush deletes keys one by
/// one, for which the engine would hold all of them in memory. Returns `Some(false)` if the flush must wait for a
/// hand-over to finish, and `None` if the replica is stuck.
async fn prepare_large_flush(shard: &Shard, steps: &mut [Step]) -> Option<bool> {
    let Some(Step::Prepare { work, slots, .. }) = steps.first_mut() else { return Some(true) };
    if !shard.keyspaces.has_row_engines() || !work.replaces_databases() {
        return Some(true);
    }
    let store = shard.wait_for_read().await?;
    if slots.iter().map(|&slot| store.slot_usage(slot).keys).sum::<u64>() <= FLUSH_BY_KEY_MAX_KEYS {
        return Some(true);
    }
    work.operations.insert(0, Operation::EndArrivals);
    Some(!store.has_given())
}

/// Returns how many blocked clients of each key a commit among `steps` may serve.
fn supplies_of(shard: &Shard, steps: &[Step]) -> Supplies {
    if !shard.events.blocked().any() || shard.counters.planted.has(Bug::NoWakeAfterUnlock) {
        return Supplies::default();
    }
    match steps {
        [Step::Prepare { work, .. }, Step::Commit { .. }, ..] => Supplies::of_work(shard, work),
        [Step::Commit { id, .. } | Step::CommitAlone { id, .. }] => shard
            .locks
            .with_locks(|locks| locks.get(*id).map(|it| Supplies::of_work(shard, &it.work)))
            .unwrap_or_default(),
        _ => Supplies::default(),
    }
}

struct Due<'a>(&'a Shard);

impl Drop for Due<'_> {
    fn drop(&mut self) {
        self.0.queue.wake_proposer();
    }
}

/// Awaits the response to queued steps. They are proposed after `delay` at the latest, even if this future is dropped.
async fn propose_after<T>(shard: &Shard, delay: impl Future, mut response: impl Future<Output = T> + Unpin) -> T {
    let due = Due(shard);
    tokio::select! {
        biased;
        _ = delay => drop(due),
        response = &mut response => {
            // Waking the proposer now would cut short the delay of later steps.
            std::mem::forget(due);
            return response;
        }
    }
    response.await
}

/// Lets the next `Prepare` on a transaction's keys share an entry with the queued step that frees them. Does nothing if
/// there are claims or the work may push to blocked clients, because that `Prepare` could overtake those clients.
fn release_early(shard: &Shard, id: TransactionId) -> Option<EarlyRelease> {
    let (line, blocked) = (&shard.locks.line, shard.events.blocked());
    if line.is_empty() || blocked.has_claims() {
        return None;
    }
    shard.locks.with_locks(|locks| {
        let mut pushed = locks.get(id)?.work.operations.iter().flat_map(Operation::pushed_keys);
        let is_awaited = blocked.any() && pushed.any(|(db, key)| blocked.has(db, key));
        let keys = locks.names_of(id).iter().copied().filter(|name| name.is_key());
        (!is_awaited).then(|| line.release_early(keys.collect()))
    })
}

impl Steps {
    pub(super) async fn propose(self, shard: &Arc<Shard>, yields: bool) -> Response {
        let Steps { mut steps, wait_ms, client, events, is_admitted } = self;
        if !shard.is_leader() {
            return shard.not_leading();
        }
        let until = clock::instant() + Duration::from_millis(wait_ms).min(WAIT_MAX);
        match prepare_large_flush(shard, &mut steps).await {
            Some(true) => {}
            Some(false) => return Response::Moved(Vec::new()),
            None => return shard.not_leading(),
        }
        let admission = StepAdmission { shard, steps: &steps, is_admitted };
        let encoded = match admission.admit().await {
            Ok(encoded) => encoded,
            Err(refusal) => return refusal,
        };
        // A driver that holds other locks asks for a brief wait. It must free these instead of waiting for a long script.
        let is_brief = Duration::from_millis(wait_ms) <= shard.counters.cross_shard.brief_wait();
        let ticket = match admission.wait_for_slots(until, is_brief).await {
            Ok(ticket) => ticket,
            Err(refusal) => return refusal,
        };
        if yields && shard.events.blocked().has_claims() {
            let probes = admission.contested().probes(shard, false).await;
            if !probes.is_empty() {
                return Response::Claimed(probes);
            }
        }
        if steps.iter().any(|step| matches!(step, Step::Commit { .. })) {
            FailPoint::TransactionDecided.reach();
        }
        let must_sync = steps.iter().any(|step| match step {
            Step::Prepare { .. } => !shard.counters.planted.has(Bug::UnsyncedPrepare),
            other => matches!(
                other,
                Step::Commit { .. } | Step::CommitAlone { .. } | Step::Settle { .. } | Step::Withdraw { .. }
            ),
        });
        let points: Vec<Option<FailPoint>> = steps.iter().map(fail_point).collect();
        let (pending, response) = PendingSteps::new(client, events, supplies_of(shard, &steps), ticket);
        shard.queue.submit_lock_steps(&encoded, not_before(&steps), must_sync, pending);
        let may_wait = wait_ms > 0 && matches!(steps[..], [Step::Commit { .. }]);
        let _released = match steps[..] {
            [Step::Commit { id, .. } | Step::Abort { id }] => release_early(shard, id),
            _ => None,
        };
        drop((steps, encoded));
        let delay = async {
            let awaited = shard.locks.awaited.notified();
            if may_wait && shard.locks.line.is_empty() && !shard.events.blocked().any() {
                let _ = tokio::time::timeout_at(until.into(), awaited).await;
            }
        };
        let response = match shard.reads.unless_stuck(propose_after(shard, delay, response)).await {
            Some(Ok(Response::NotLeader(_))) => shard.not_leading(),
            Some(Ok(response)) => response,
            Some(Err(_)) | None => Response::Unknown,
        };
        if let Response::Stepped { answers, .. } = &response {
            let is_taken =
                |answer: &Answer| !matches!(answer, Answer::Busy { .. } | Answer::NotOwned | Answer::Refused { .. });
            let reached =
                points.into_iter().zip(answers).filter_map(|(point, answer)| point.filter(|_| is_taken(answer)));
            reached.for_each(FailPoint::reach);
        }
        response
    }
}

impl StepAdmission<'_> {
    /// Validates the steps and waits until there is capacity for them. Returns them encoded.
    async fn admit(&self) -> Result<Vec<u8>, Response> {
        let Self { shard, steps, is_admitted } = *self;
        let work_bytes = |step: &Step| if let Step::Prepare { work, .. } = step { work.bytes() } else { 0 };
        let work_bytes: usize = steps.iter().map(work_bytes).sum();
        let check = || Some((self.check()?, crate::codec::encode(&steps).ok()?));
        let checked = if work_bytes > QUICK_WORK_MAX_BYTES { block_in_place(check) } else { check() };
        let (demand, encoded) = checked.ok_or_else(|| Response::refused(INVALID))?;
        if encoded.len() > LOCK_STEPS_MAX_BYTES {
            return Err(Response::TooLarge);
        }
        if !steps.iter().any(|step| matches!(step, Step::Lock { .. } | Step::Prepare { .. })) {
            return Ok(encoded);
        }
        let (budget, adds_data) = (&shard.counters.budget, demand.adds_data && !is_admitted);
        if let Some(refusal) = demand.refusal {
            return Err(Response::refused(refusal));
        }
        if let Some(Step::Prepare { work, .. }) = steps.first().filter(|_| shard.keyspaces.has_row_engines()) {
            let commands = work.operations.iter().filter_map(|operation| match operation {
                Operation::Command { db, args } => Some((*db, &args[..])),
                _ => None,
            });
            let commands = Vec::from_iter(commands);
            if let Some(refusal) = large_values::refusal_of_commands(shard, &commands).await {
                return Err(Response::refused(refusal));
            }
        }
        if budget.holds_writers() && !shard.space.is_full() {
            // Locked keys cannot be evicted, so a transaction waits for eviction before it takes its locks.
            let is_direct = steps.iter().any(|step| matches!(step, Step::Prepare { basis, .. } if !basis.is_locked));
            if steps.iter().any(|step| matches!(step, Step::Lock { .. })) {
                let _ = tokio::time::timeout(LOCK_EVICTION_WAIT_MAX, budget.room()).await;
            } else if adds_data && is_direct && !budget.room().await {
                return Err(Response::refused(OUT_OF_MEMORY));
            }
        }
        if let Some(Step::Prepare { work, .. }) = steps.first().filter(|_| shard.search.is_behind()) {
            shard.search.delay_work(work).await;
        }
        while work_bytes > 0 && shard.waiting_bytes() > PROPOSAL_QUEUE_MAX_BYTES {
            shard.room().await;
        }
        let has_room = shard.space.admit_steps_to_disk(encoded.len(), demand.adds_data)
            || (demand.flushes && !demand.adds_data && shard.space.admits_flush(encoded.len()));
        if has_room { Ok(encoded) } else { Err(Response::refused(shard.space.refusal())) }
    }

    /// Returns `None` if a step is invalid. Such a step must not be logged: replicas cannot reject prepared work later.
    fn check(&self) -> Option<Demand> {
        let mut demand = Demand::default();
        for step in self.steps {
            let (Step::Lock { slots, .. } | Step::Prepare { slots, .. }) = step else { continue };
            let names = keys_or_slots(self.keys(), slots);
            if names.iter().any(|name| name.slot().0 >= SLOT_COUNT) {
                return None;
            }
            if let Step::Prepare { work, .. } = step {
                self.check_work(work, &LockNames::of(&names), &mut demand)?;
            }
        }
        Some(demand)
    }

    fn keys(&self) -> &[LockName] {
        if let Some(Step::Keys { names, .. }) = self.steps.last() { names } else { &[] }
    }

    fn check_work(&self, work: &Work, locked: &LockNames, demand: &mut Demand) -> Option<()> {
        let Self { shard, is_admitted, .. } = *self;
        let admission = Admission { budget: (!is_admitted).then_some(&shard.counters.budget), shard: Some(shard) };
        let databases = shard.shared().databases;
        for operation in &work.operations {
            let is_valid = match operation {
                Operation::Command { db, args } => {
                    let command = Command::parse(*db, args)?;
                    let keys = command.keys(databases);
                    demand.add(admission, (command.spec, *db, &command.args));
                    if command.spans_engines(shard, &keys) {
                        demand.refusal = Some(KEYS_ARE_MOVING);
                    }
                    (work.answers || command.is_write())
                        && (!command.spec.is_about_all_keys() || command.is_write())
                        && keys.iter().all(|(_, key)| locked.conflicts_with(LockName::of_key(key)))
                }
                Operation::EndArrivals => true,
                Operation::EndRequest | Operation::KeepReplies { .. } => work.answers,
                Operation::Put { db, key, object, .. } => {
                    demand.add(admission, (find(b"SET")?, *db, &[b"SET", key, object]));
                    locked.conflicts_with(LockName::of_key(key)) && Object::decode(object).is_ok()
                }
            };
            if !is_valid {
                return None;
            }
        }
        Some(())
    }

    fn contested(&self) -> Contested {
        let mut contested = Contested::default();
        let Some(Step::Prepare { work, .. }) = self.steps.first() else { return contested };
        for operation in &work.operations {
            match operation {
                Operation::Command { db, args } => {
                    if let Some(command) = Command::parse(*db, args) {
                        contested.add(self.shard, (command.spec, *db, &command.args), true);
                    }
                }
                Operation::Put { db, key, .. } => contested.add_key(self.shard, *db, key),
                Operation::EndArrivals | Operation::EndRequest | Operation::KeepReplies { .. } => {}
            }
        }
        contested
    }

    /// Waits in line for the locks that the steps would newly take. Returns no ticket if there are none.
    async fn wait_for_slots(&self, until: Instant, is_brief: bool) -> Result<Option<Ticket>, Response> {
        let (shard, wanted) = (self.shard, self.wanted_names());
        if wanted.is_empty() {
            return Ok(None);
        }
        let mode = self.mode();
        let lacking = || Vec::<Slot>::from_iter(wanted.iter().map(|it| it.slot()).filter(|&it| !shard.slots.owns(it)));
        let arriving = lacking();
        if !arriving.is_empty() && !shard.slots.wait_for_take(&arriving).await {
            return Err(shard.moved_slots(arriving));
        }
        // The shard's time is ahead of the clock and can be set back only while nothing is locked, so wait for that.
        while shard.time.is_ahead_of(clock::now()) {
            if clock::instant() >= until || !shard.is_leader() {
                return Err(self.busy(false));
            }
            tokio::time::sleep(TICK).await;
        }
        let turn = if let Mode::Ranked(rank) = mode { shard.locks.arrivals.turn(rank).await } else { None };
        let ticket = shard.locks.take_ticket(wanted.clone(), mode);
        drop(turn);
        if matches!(mode, Mode::Ranked(own) if ticket.awaited > own && !ticket.is_granted()) {
            let awaited = ticket.awaited;
            return Err(if awaited == Rank::UNRANKED { self.occupied() } else { Response::Outranked(awaited.number) });
        }
        let ticket = wait_for_turn(shard, ticket, mode, until, is_brief).await.ok_or_else(|| self.occupied())?;
        // A slot's hand-over may have been ahead in the line, so check ownership again.
        let given = lacking();
        if given.is_empty() { Ok(Some(ticket)) } else { Err(shard.moved_slots(given)) }
    }

    fn mode(&self) -> Mode {
        match self.steps {
            [Step::Prepare { id, shards, .. }, .., Step::Keys { .. }] if shards.len() > 1 => Mode::Ranked(id.rank()),
            _ => Mode::Exclusive,
        }
    }

    /// Returns the locks that the steps would take, except those that their transactions already hold.
    fn wanted_names(&self) -> Vec<LockName> {
        let (known, mut wanted) = (self.shard.locks.known.read(), Vec::new());
        for step in self.steps {
            let slots = match step {
                Step::Lock { slots, .. } => slots,
                Step::Prepare { slots, basis, .. } if !basis.is_locked => slots,
                _ => continue,
            };
            let is_new = |name: &LockName| !known.locks.holds(step.id(), &[*name]);
            wanted.extend(keys_or_slots(self.keys(), slots).into_iter().filter(is_new));
        }
        wanted
    }

    /// Returns the response to steps that others keep from their locks. It extends the driver's deadline, unless a lock
    /// is stuck or the shard cannot apply the steps that are ahead.
    fn occupied(&self) -> Response {
        let locks = &self.shard.locks;
        self.busy(!locks.has_stuck_lock() && (locks.has_recent_commit() || !is_held_up(self.shard)))
    }

    fn busy(&self, is_making_progress: bool) -> Response {
        if !self.shard.is_leader() {
            return self.shard.not_leading();
        }
        if is_making_progress {
            return Response::Occupied;
        }
        let answers = vec![Answer::Busy { epoch: self.shard.locks.epoch() }; self.steps.len()];
        Response::Stepped { answers, index: self.shard.applied_index(), replies: Vec::new() }
    }
}
