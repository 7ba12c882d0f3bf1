//! Migration steps in the log: how a leader proposes them, and their effects beyond changing the holdings.
//!
//! ```text
//! step = the proposer's term and the `Step`, encoded by `codec`
//! data = the source's list of keyspaces     in an `Expect`
//!      | 0 | a chunk of the image           in a `Part`
//!      | 1 | captured writes                in a `Part`
//!      | 2 | access clocks                  in a `Part`
//! ```
//!
//! Invalid data from another shard does not stop this one. A part that fails still counts as received, because a replay
//! may not hit the same failure. Only its answer reports the failure, and the source then aborts the migration. If only
//! a follower failed, that replica stops when the slots are taken. The failure is remembered across a restart
//! (`failed_parts`).

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::holdings::{Answer, MigrationId, Step};
use super::redo::redo;
use crate::clock;
use crate::fail_point::FailPoint;
use crate::limits::LOCK_WAIT_MAX;
use crate::shard::Shard;
use crate::shard::apply::Execution;
use crate::shard::events::key_events::KeyEvent;
use crate::shard::locks::{LockName, Mode, Work};
use crate::shard::log_entry::Encoder;
use crate::shard::queue::completion;
use crate::storage::store::Store;
use crate::storage::{KeyspaceRules, StorageError, StorageResult};
use crate::types::{LogIndex, ShardId, SlotSet};

pub(super) const IMAGE: u8 = 0;
pub(super) const CAPTURED: u8 = 1;
/// Access clocks of the image's keys; since level 5.
pub(super) const CLOCKS: u8 = 2;

pub(crate) fn is_of_image(data: &[u8]) -> bool {
    data.first() == Some(&IMAGE)
}

impl Shard {
    /// Proposes a step as the leader of `term`, behind the queued entries. `None` means that its outcome is unknown.
    pub(crate) async fn take_step(&self, term: u64, step: &Step, data: &[u8]) -> Option<Answer> {
        let mut ticket = None;
        if let Step::Give { migration, .. } = step {
            let slots = LockName::of_slots(migration.slots.iter());
            ticket = self.wait_in_line(slots, Mode::Exclusive, clock::instant() + LOCK_WAIT_MAX).await;
            if ticket.is_none() {
                return Some(Answer::Refused);
            }
        }
        // Let prepared flushes and swaps commit before taking the slots. The source may already have executed them on
        // these slots, so they must not run on them again.
        if matches!(step, Step::Take { .. })
            && !(self.read_barrier().await && self.wait_for_prepared(Work::replaces_databases).await)
        {
            return None;
        }
        let step = crate::codec::encode(&(term, step)).ok()?;
        let (answer, answered) = tokio::sync::oneshot::channel();
        let (done, applied) = completion();
        let done = Box::new(move |is_applied| {
            drop(ticket);
            done(is_applied);
        });
        self.queue.submit_step(|encoder: &mut Encoder<'_>| encoder.step(&step, data), answer, done);
        if applied.await { answered.await.ok() } else { None }
    }

    /// Retires the shard, if this replica leads and the shard has no slots. Returns whether it is retired.
    pub(crate) async fn retire(&self) -> bool {
        let term = self.leadership().borrow().term;
        self.take_step(term, &Step::Retire, &[]).await == Some(Answer::Done)
    }
}

impl Execution<'_, '_> {
    /// Executes the step at log position `place`. `is_own` is whether this process proposed it.
    pub(in crate::shard) fn apply_step(
        &mut self,
        step: &[u8],
        data: &[u8],
        place: MigrationId,
        is_own: bool,
    ) -> StorageResult<Answer> {
        let shard = self.shard;
        let unknown = |error: std::io::Error| StorageError::TooNew { what: "log entry", detail: error.to_string() };
        let (term, step): (u64, Step) = crate::codec::decode(step).map_err(unknown)?;
        if term != place.0 || !keyspaces_allow(self.store, &step, data) || !self.locks_allow(&step) {
            return Ok(Answer::Refused);
        }
        if is_own && matches!(step, Step::Give { .. }) {
            FailPoint::GiveCommitted.reach();
        }
        let answer = shard.slots.holdings.write().apply(&step, place);
        match step {
            Step::Part { source, id, .. } if answer == Answer::Done => {
                return self.apply_part(source, id, place, data);
            }
            Step::Take { id, .. } if answer == Answer::Taken && shard.slots.spoilt.lock().contains(&id) => {
                let detail = "this replica failed to apply a migration chunk that its leader applied".to_owned();
                return Err(StorageError::Corrupt { what: "state", detail });
            }
            Step::Part { .. } => return Ok(answer),
            Step::Clear { limit } => {
                let leftover = shard.slots.holdings.read().leftover().clone();
                return self.store.clear_slots(&leftover, None, limit as usize).map(|_removed| answer);
            }
            // The leader saw no keys in these slots. A replica that still has some must not expose them later.
            Step::Cleared { ref slots } if answer == Answer::Done => {
                self.store.clear_slots(slots, None, usize::MAX)?;
            }
            _ => {}
        }
        let lost = self.store.owned().difference(shard.slots.holdings.read().owned());
        shard.slots.propagate_holdings(self.store);
        if let (Step::Expect { slots, .. }, Answer::Expected(_)) = (&step, &answer) {
            self.store.note_arrival(slots);
        }
        if !lost.is_empty() {
            shard.slots.with_capture(|capture| capture.note_loss(&lost, matches!(step, Step::Give { .. })));
            shard.events.tell(KeyEvent::Given(&lost));
        }
        Ok(answer)
    }

    /// Returns whether no transaction blocks a step. Locked slots must stay: a transaction's list of shards is fixed.
    fn locks_allow(&self, step: &Step) -> bool {
        match step {
            Step::Give { migration, .. } => !self.store.has_locks() || migration.slots.is_subset(self.store.served()),
            Step::Retire => !self.shard.locks.has_transactions(),
            _ => true,
        }
    }

    fn apply_part(
        &mut self,
        source: ShardId,
        id: MigrationId,
        place: MigrationId,
        data: &[u8],
    ) -> StorageResult<Answer> {
        let (shard, store) = (self.shard, &mut *self.store);
        let slots: SlotSet = {
            let holdings = shard.slots.holdings.read();
            let arrival = holdings.arrivals().find(|(from, ..)| *from == source);
            arrival.expect("a part was accepted for it").1.slots.clone()
        };
        let encoding = store.encoding().clone();
        let executed = catch_unwind(AssertUnwindSafe(|| match data.split_first() {
            Some((&IMAGE, chunk)) => store.load_slots(&slots, chunk),
            Some((&CLOCKS, chunk)) => store.hash_engine().load_clocks(&slots, chunk),
            Some((&CAPTURED, part)) => redo(store, &slots, part),
            _ => Err(StorageError::Corrupt { what: "migration", detail: "unknown chunk type".to_owned() }),
        }));
        store.set_encoding(&encoding);
        let why = match executed {
            Ok(Ok(())) if shard.slots.failed_parts.lock().contains(source, place) => "it has failed before".to_owned(),
            Ok(Ok(())) => return Ok(Answer::Done),
            Ok(Err(error @ (StorageError::Corrupt { .. } | StorageError::TooNew { .. }))) => error.to_string(),
            Ok(Err(error)) if error.is_deterministic() => error.to_string(),
            Ok(Err(error)) => return Err(error),
            Err(_) => "it panicked; this is a bug in kvorum".to_owned(),
        };
        tracing::error!(shard = shard.id.0, source = source.0, %why, "cannot apply a migration chunk");
        let mut spoilt = shard.slots.spoilt.lock();
        if !spoilt.contains(&id) {
            shard.recovery.note_departure(LogIndex(place.1), "a chunk of a migration could not be applied");
            // Only row engines need the durable record, because the hash engine is never ahead of the log.
            if store.row_engine_bits() != 0 {
                shard.slots.failed_parts.lock().note(source, place)?;
            }
            spoilt.push(id);
        }
        Ok(Answer::Refused)
    }
}

/// Returns whether the keyspace configuration allows a step: it must not be changing, and both shards must assign keys
/// to the same engines.
fn keyspaces_allow(store: &Store, step: &Step, data: &[u8]) -> bool {
    let placement = store.placement();
    match step {
        Step::Expect { .. } => {
            placement.change().is_none()
                && KeyspaceRules::decode(data).is_ok_and(|theirs| placement.lists().all(|own| own.places_as(&theirs)))
        }
        // A keyspace change would not move the given slots' keys, and the shard may own those slots again later.
        Step::Give { .. } => placement.change().is_none(),
        _ => true,
    }
}
