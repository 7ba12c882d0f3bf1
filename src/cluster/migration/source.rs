//! The source side: a shard's leader migrates the slots that the ring assigns elsewhere, some at a time.
//!
//! No part is sent twice. A reply that is lost before `Give` aborts the attempt, and the next attempt starts over.
//! After `Give`, only the target's reply to `Settle`, or its retirement, can return the slots to the source, however
//! long that takes.

mod planted;

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tokio::time::Instant;

use super::durable;
use super::error::MigrationError;
use super::leader::{Leader, Rounds};
use super::measuring::Oversized;
use super::messages::{Message, Reply};
use super::pace::{Pace, Progress};
use super::reservation::{NoRoom, Reservation, Sizing};
use super::settling::{close_when_claimed, settle};
use super::target::send_to_leader;
use crate::bus::Class;
use crate::clock;
use crate::cluster::metadata::state::ClusterState;
use crate::fail_point::FailPoint;
use crate::limits::MIGRATION_MAX_BYTES;
use crate::runtime::block_in_place;
use crate::shard::slots::{Answer, CopyEnded, Migration, SlotCopy, Step};
use crate::types::{SLOT_COUNT, ShardId, SlotSet, UnixMs};

pub(super) async fn migrate_forever(leader: &Leader) {
    let (slots_max, oversized) = (usize::from(SLOT_COUNT), Oversized::default());
    let mut driver = Driver { leader, slots_max, oversized, error_factor: 1, last_target: ShardId(0) };
    let mut rounds = Rounds::new(leader, "slot migration");
    loop {
        let state = rounds.begin().await;
        let outcome = driver.work(&state).await;
        if let Err(why) = leader.withdraw_overdue().await {
            tracing::debug!(shard = leader.shard.id().0, %why, "cannot cancel a migration");
        }
        rounds.end(outcome).await;
    }
}

struct Driver<'a> {
    leader: &'a Leader,
    slots_max: usize,
    oversized: Oversized,
    /// The factor by which to multiply the slots' estimated size. The estimate can be too low, because compressed rows
    /// take more space in the target's log.
    error_factor: u64,
    /// Targets are served round-robin, so that an unreachable one does not block the others.
    last_target: ShardId,
}

impl Driver<'_> {
    /// Closes open migrations and migrates some slots. Returns `true` if no work is left.
    async fn work(&mut self, state: &ClusterState) -> Result<bool, RoundError> {
        let Leader { node, shard, .. } = self.leader;
        let mut settled = Ok(());
        for (&target, migration) in shard.slots.holdings().given() {
            let outcome = match planted::mistake(self.leader) {
                None => settle(self.leader, target, migration).await,
                Some(mistake) => planted::settle(mistake, self.leader, target, migration).await,
            };
            if let Err(why) = &outcome {
                self.leader.note_failure(target, why);
            }
            settled = settled.and(outcome);
        }
        let holdings = shard.slots.holdings();
        self.leader.forget_failures(|target| {
            holdings.given().contains_key(&target)
                || (!is_halted(state) && !self.leader.wanted_at(state, target).is_empty())
        });
        let Some((target, _)) = self.choose(state) else { return Ok(settled.map(|()| true)?) };
        let Some(keyspaces) = shard.keyspaces.settled_list() else {
            self.last_target = target;
            self.leader.note_failure(target, &MigrationError::SourceChangesKeyspaces);
            return Ok(false);
        };
        // Use the current metadata: a stale ring would send slots back to where they came from.
        let state = node.current_state().await.map_err(MigrationError::from)?;
        let Some((target, slots)) = self.choose(&state) else { return Ok(false) };
        self.last_target = target;
        let outcome = match self.reserve(&state, target, slots).await {
            Ok((_, slots)) if slots.is_empty() => return Ok(false),
            Ok((reservation, slots)) => self.attempt(target, slots, keyspaces, reservation).await,
            // Waiting for other migrations does not count as a failure.
            Err(Failure::NoRoom(NoRoom::Busy)) => {
                self.leader.clear_failure(target);
                return Ok(false);
            }
            Err(failure) => Err(failure),
        };
        let stats = &node.factory.counters.migrations;
        match outcome {
            Ok(()) => {
                self.leader.clear_failure(target);
                stats.done.fetch_add(1, Relaxed);
                Ok(false)
            }
            Err(failure) => {
                self.leader.note_failure(target, &failure);
                stats.failed.fetch_add(1, Relaxed);
                Err(RoundError::Attempt { target, failure })
            }
        }
    }

    /// Reserves space for a prefix of `slots`, and returns that prefix. If it is empty, the next round asks again.
    async fn reserve(
        &mut self,
        state: &ClusterState,
        target: ShardId,
        slots: SlotSet,
    ) -> Result<(Reservation, SlotSet), Failure> {
        let shard = &self.leader.shard;
        let (slots, sizing) = match self.oversized.first_of(shard, &slots).await? {
            Some((slot, bytes)) => (SlotSet::range(slot, slot), Sizing::Measured(bytes)),
            None => (slots, Sizing::Estimated(self.error_factor)),
        };
        let (reservation, slots) = Reservation::make(self.leader, state, (target, slots), sizing).await?;
        let slots = self.oversized.fitting(shard, slots, &reservation).await?;
        Ok((reservation, slots))
    }

    /// Migrates slots, and adjusts the size of the next attempt based on the outcome.
    async fn attempt(
        &mut self,
        target: ShardId,
        slots: SlotSet,
        keyspaces: Vec<u8>,
        mut reservation: Reservation,
    ) -> Result<(), Failure> {
        let count = slots.len();
        let outcome = match planted::mistake(self.leader) {
            None => migrate(self.leader, target, slots, keyspaces, &mut reservation).await,
            Some(mistake) => planted::migrate(mistake, self.leader, target, slots, keyspaces, &mut reservation).await,
        };
        match &outcome {
            Ok(()) => {
                self.slots_max = usize::from(SLOT_COUNT).min(self.slots_max * 2);
                self.error_factor = self.error_factor.min(reservation.error_factor());
            }
            Err(Failure::Ended(CopyEnded::TooSlow)) => self.slots_max = count.div_ceil(2),
            Err(Failure::NoRoom(_)) => {
                self.slots_max = count.div_ceil(2);
                self.error_factor = 2 * reservation.error_factor();
            }
            Err(_) => {}
        }
        outcome
    }

    /// Returns the next target, and some of the slots that the ring assigns to it.
    fn choose(&self, state: &ClusterState) -> Option<(ShardId, SlotSet)> {
        let shard = &self.leader.shard;
        if is_halted(state) {
            return None;
        }
        let holdings = shard.slots.holdings();
        let wanted = || holdings.owned().iter().filter_map(|slot| Some((state.ring.owner(slot)?, slot)));
        let is_free = |target: &ShardId| *target != shard.id() && !holdings.given().contains_key(target);
        let targets = wanted().map(|(target, _)| target).filter(is_free);
        let target = targets.min_by_key(|target| (*target <= self.last_target, *target))?;
        let (store, mut bytes) = (shard.replica(), 0);
        let slots = wanted().filter(|(to, _)| *to == target).map(|(_, slot)| slot).take(self.slots_max);
        let slots = slots.take_while(|slot| {
            let is_first = bytes == 0;
            bytes += store.slot_usage(*slot).bytes;
            is_first || bytes <= MIGRATION_MAX_BYTES
        });
        Some((target, slots.collect()))
    }
}

/// Returns whether new migrations are blocked, by an operator or by an import, which freezes the time of all shards.
fn is_halted(state: &ClusterState) -> bool {
    state.is_paused || state.import.is_some()
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Ended(#[from] CopyEnded),
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    #[error(transparent)]
    Step(#[from] MigrationError),
}

#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error("to shard {}: {failure}", target.0)]
    Attempt { target: ShardId, failure: Failure },
    #[error(transparent)]
    Step(#[from] MigrationError),
}

async fn migrate(
    leader: &Leader,
    target: ShardId,
    slots: SlotSet,
    keyspaces: Vec<u8>,
    reservation: &mut Reservation,
) -> Result<(), Failure> {
    let migration = open(leader, target, slots, &keyspaces).await?;
    let attempt = async {
        let mut attempt = Attempt::begin(leader, target, &migration, keyspaces, reservation)?;
        attempt.send_image().await?;
        attempt.catch_up().await?;
        attempt.hand_over().await
    };
    match attempt.await {
        Ok(()) => Ok(finish(leader, target, &migration).await?),
        Err(failure) => {
            log_unsettled(leader, settle(leader, target, &migration).await);
            Err(failure)
        }
    }
}

/// Opens a migration by sending `Expect` to the target.
async fn open(leader: &Leader, target: ShardId, slots: SlotSet, keyspaces: &[u8]) -> Result<Migration, MigrationError> {
    let Leader { node, shard, .. } = leader;
    // Skip a generation. If an earlier source takes the slots back, it uses the skipped one, so its claim loses.
    let (source, generation) = (shard.id(), shard.slots.holdings().next_generation(&slots) + 1);
    let expect = Message::step(Step::Expect { source, slots: slots.clone(), generation });
    match send_to_leader(node, target, Class::Forward, &expect, Bytes::copy_from_slice(keyspaces)).await? {
        Reply::Answer(Answer::Expected(id)) => Ok(Migration { id, slots, generation }),
        _ => Err(MigrationError::TargetNotReady),
    }
}

async fn finish(leader: &Leader, target: ShardId, migration: &Migration) -> Result<(), MigrationError> {
    FailPoint::TakenKnown.reach();
    tracing::info!(
        shard = leader.shard.id().0,
        target = target.0,
        slots = migration.slots.len(),
        "slots were handed over"
    );
    close_when_claimed(leader, target, migration).await
}

fn log_unsettled(leader: &Leader, settled: Result<(), MigrationError>) {
    if let Err(why) = settled {
        tracing::debug!(shard = leader.shard.id().0, %why, "a failed migration is not cleaned up yet");
    }
}

/// A migration between `Expect` and `Take`.
struct Attempt<'a> {
    leader: &'a Leader,
    target: ShardId,
    migration: &'a Migration,
    reservation: &'a mut Reservation,
    copy: SlotCopy,
    /// The number of parts that the target has executed.
    parts: u64,
}

impl<'a> Attempt<'a> {
    /// Starts the copy. Fails if the shard's keyspaces differ from those sent to the target.
    fn begin(
        leader: &'a Leader,
        target: ShardId,
        migration: &'a Migration,
        keyspaces: Vec<u8>,
        reservation: &'a mut Reservation,
    ) -> Result<Self, MigrationError> {
        let copy = block_in_place(|| SlotCopy::begin(&leader.shard, &migration.slots))?;
        let copy = copy.filter(|_| leader.shard.keyspaces.settled_list() == Some(keyspaces));
        let copy = copy.ok_or(MigrationError::SourceChanged)?;
        FailPoint::ImageBegun.reach();
        Ok(Self { leader, target, migration, reservation, copy, parts: 0 })
    }

    async fn send_image(&mut self) -> Result<(), Failure> {
        while let Some(data) = block_in_place(|| self.copy.next_of_image()).map_err(MigrationError::from)? {
            self.copy.check()?;
            self.leader.node.bus.take_snapshot_turn(data.len() as u64).await;
            self.reservation.spend(data.len()).await?;
            self.send_parts(vec![data], Class::Bulk).await?;
            FailPoint::LoadSent.reach();
        }
        FailPoint::ImageSent.reach();
        Ok(())
    }

    /// Sends captured writes until the [`Pace`] allows the hand-over to start.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        // Sync now, so that the sync during the hand-over has little to write.
        durable::sync_majority(&self.leader.node, &self.leader.shard).await?;
        let mut pace = Pace::new(self.leader.shard.keyspaces.has_row_engines());
        loop {
            let (part, lag_bytes) = self.copy.next_of_captured(pace.part_args())?;
            let bytes = part.as_ref().map_or(0, Vec::len);
            let progress = pace.note_part(bytes, lag_bytes, Instant::now());
            self.reservation.spend(bytes).await?;
            self.send_parts(Vec::from_iter(part), Class::Bulk).await?;
            match progress {
                Progress::CaughtUp => return Ok(()),
                Progress::Behind => {}
                Progress::Abort => return Err(CopyEnded::TooSlow.into()),
            }
        }
    }

    /// Announces the hand-over, and sends the writes captured so far.
    async fn announce(&mut self) -> Result<(), Failure> {
        let shard = &self.leader.shard;
        let announce = Message::Announce { id: self.migration.id, now_ms: shard.time.of_entry(clock::now()).0 };
        if self.ask(&announce).await? != Reply::Answer(Answer::Done) {
            return Err(MigrationError::Declined.into());
        }
        self.send_parts(self.copy.take_captured()?, Class::Forward).await?;
        FailPoint::BeforeGive.reach();
        Ok(())
    }

    async fn give(&mut self) -> Result<Answer, MigrationError> {
        self.leader.take_step(Step::Give { target: self.target, migration: self.migration.clone() }).await
    }

    /// Gives up the slots and makes the target take them. No shard serves them in between.
    async fn hand_over(&mut self) -> Result<(), Failure> {
        let Leader { node, shard, .. } = self.leader;
        self.announce().await?;
        let answer = self.give().await?;
        let frozen = Instant::now();
        let given_at = self.copy.given_at().filter(|_| answer == Answer::Done).ok_or(MigrationError::NotGiven)?;
        FailPoint::GiveApplied.reach();
        let rest = self.copy.take_captured()?;
        let (sent, synced) = tokio::join!(self.send_parts(rest, Class::Forward), durable::sync_majority(node, shard));
        sent.and(synced)?;
        let stats = &node.factory.counters.migrations;
        if stats.compares_digests.load(Relaxed) {
            self.compare_digests(given_at).await?;
        }
        self.send_take(given_at).await?;
        stats.longest_freeze_us.fetch_max(frozen.elapsed().as_micros() as u64, Relaxed);
        Ok(())
    }

    async fn send_take(&mut self, given_at: UnixMs) -> Result<(), MigrationError> {
        let step = Step::Take { source: self.leader.shard.id(), id: self.migration.id, parts: self.parts };
        let take = Message::Step { step, not_before_ms: given_at.0 };
        let sent = async {
            tokio::task::yield_now().await;
            FailPoint::TakeSent.reach();
        };
        match tokio::join!(self.ask(&take), sent).0? {
            Reply::Answer(Answer::Taken) => Ok(()),
            _ => Err(MigrationError::Declined),
        }
    }

    async fn compare_digests(&mut self, now: UnixMs) -> Result<(), MigrationError> {
        let Leader { node, shard, .. } = self.leader;
        let (slots, stats) = (&self.migration.slots, &node.factory.counters.migrations);
        let theirs = self.ask(&Message::Digest { slots: slots.clone(), now_ms: now.0 }).await?;
        // Check that the migration is still open: a target that has declined it may have deleted keys.
        if self.ask(&Message::Announce { id: self.migration.id, now_ms: now.0 }).await? != Reply::Answer(Answer::Done) {
            return Err(MigrationError::Declined);
        }
        let ours = block_in_place(|| shard.digest_slots(slots, now))?;
        stats.digests_compared.fetch_add(1, Relaxed);
        if theirs == Reply::Digest(ours) {
            return Ok(());
        }
        stats.digests_differed.fetch_add(1, Relaxed);
        tracing::error!(
            shard = shard.id().0,
            target = self.target.0,
            %slots,
            "source and target digests differ at a slot hand-over"
        );
        Err(MigrationError::DigestsDiffer)
    }

    async fn send_parts(&mut self, parts: Vec<Vec<u8>>, class: Class) -> Result<(), MigrationError> {
        let Leader { node, shard, .. } = self.leader;
        for data in parts {
            node.factory.counters.migrations.bytes.fetch_add(data.len() as u64, Relaxed);
            let part = Message::step(Step::Part { source: shard.id(), id: self.migration.id, number: self.parts });
            if send_to_leader(node, self.target, class, &part, data.into()).await? != Reply::Answer(Answer::Done) {
                return Err(MigrationError::PartDeclined);
            }
            self.parts += 1;
        }
        Ok(())
    }

    async fn ask(&mut self, message: &Message) -> Result<Reply, MigrationError> {
        send_to_leader(&self.leader.node, self.target, Class::Forward, message, Bytes::new()).await
    }
}
