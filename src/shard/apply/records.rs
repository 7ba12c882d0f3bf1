//! Executes the log records that are not client commands: expiry sweeps, evictions, puts and removals of whole keys,
//! steps of slot migrations and locks, and moves between engines.

use std::sync::atomic::Ordering;

use super::Execution;
use crate::clock;
use crate::command::events::{EventClass, Notification};
use crate::level::Level;
use crate::limits::EXPIRE_SWEEP_MAX_KEYS;
use crate::shard::events::key_events::KeyEvent;
use crate::shard::log_entry::Record;
use crate::shard::recovery::panics::Part;
use crate::shard::slots::{Capture, MigrationId};
use crate::storage::{Address, EngineKind, Object, StorageError, StorageResult};
use crate::types::UnixMs;

impl Execution<'_, '_> {
    pub(super) fn internal(&mut self, record: Record<'_>) -> StorageResult<()> {
        let may_read = !matches!(record, Record::Setting { .. } | Record::Fence { .. } | Record::LockSteps { .. });
        if may_read && self.pacing.is_some() && self.store.has_files() {
            return self.aside(|this| this.internal(record));
        }
        match record {
            Record::Command { .. } => unreachable!("commands are executed where their arguments are"),
            Record::Guard(_) => {
                Err(StorageError::Corrupt { what: "log entry", detail: "a guard record inside a batch".to_owned() })
            }
            Record::Expire { until, limit } => {
                self.sweeps += 1;
                let part = Part::Sweep(self.sweeps);
                if self.shard.recovery.panics().leave_out(self.index, part) {
                    self.shard.note_skipped_part(self.index);
                    return Ok(());
                }
                self.part = part;
                let begun = clock::instant();
                let swept = self.expire(self.store.sweep_limit(until), limit as usize);
                self.shard.counters.slowlog.monitor("expire-cycle", begun.elapsed().as_nanos() as u64);
                self.part = Part::Other;
                swept
            }
            Record::Put { db, key, expires_at, object } => {
                let at = Address::new(db, key);
                self.shard.events.notify_if_expired(self.shared.events, self.store, at, self.header.now);
                self.shard.events.tell(KeyEvent::Changed(db, key));
                self.store.engine_mut(db, key).put_object(at, Object::decode(object)?, expires_at)?;
                self.capture(|capture| capture.put(db, key, expires_at, object));
                self.propagate_value(at)
            }
            Record::Remove { db, key } => {
                let at = Address::new(db, key);
                self.shard.events.notify_if_expired(self.shared.events, self.store, at, self.header.now);
                self.shard.events.tell(KeyEvent::Changed(db, key));
                self.store.engine_mut(db, key).remove(at, UnixMs(i64::MIN))?;
                self.capture(|capture| capture.remove(db, key));
                self.propagate_value(at)
            }
            Record::Evict { db, only_volatile, key } => {
                let at = Address::new(db, key);
                if !self.evict(at, only_volatile, self.header.now)? {
                    return Ok(());
                }
                self.capture(|capture| capture.remove(db, key));
                self.propagate_value(at)
            }
            Record::Step { step, data } => {
                let (place, is_own) = (MigrationId(self.term, self.index.0), self.shard.queue.is_own(&self.header));
                self.answer = Some(self.aside(|this| this.apply_step(step, data, place, is_own))?);
                Ok(())
            }
            Record::LockSteps { steps } => self.lock_steps(steps),
            Record::Keyspaces { list } => self.begin_change(list),
            Record::Transfer { db, engines, key, expires_at, object } => {
                self.shard.events.invalidations().note_expired(self.store, self.header.now, db, key);
                self.transfer(Address::new(db, key), engines, expires_at, object)
            }
            Record::Reached { position } => {
                self.reach(position);
                Ok(())
            }
            // Settings and fences were processed before the entry started.
            Record::Setting { .. } | Record::Fence { .. } => Ok(()),
        }
    }

    fn expire(&mut self, until: UnixMs, limit: usize) -> StorageResult<()> {
        let (mut expired, mut expired_fields) = (0, 0);
        let (shard, planted) = (self.shard, self.planted.as_ref());
        let (level, filter, is_captured) = (self.header.level, self.shared.events, self.is_captured);
        let mut propagate = |db, args: &[&[u8]]| {
            if let Some(effects) = &mut self.effects {
                effects.push(db, args);
                shard.events.feeds().send(shard.id, effects, None);
            }
        };
        self.store.for_each_engine(|kind, engine| {
            // The leader may have reduced the limit for a slow disk engine. In-memory keys get the full limit.
            let is_memory = kind == EngineKind::Hash && level >= Level::VALUE_CONDITIONS;
            let limit = if is_memory && limit > 0 { limit.max(EXPIRE_SWEEP_MAX_KEYS as usize) } else { limit };
            let begun = (kind != EngineKind::Hash).then(clock::instant);
            let keys = engine.expire_due(until, limit, &mut |db, key| {
                if let Some(planted) = planted {
                    planted.panic_if_expiry_is_targeted(key);
                }
                shard.events.tell(KeyEvent::Expired(db, key));
                propagate(db, &[b"DEL", key]);
                if is_captured {
                    shard.slots.with_capture(|capture| capture.remove(db, key));
                }
                shard.events.notify(filter, EventClass::Expired, "expired", db, key);
            })?;
            let mut hashes = Vec::new();
            let fields = engine.expire_fields_due(until, limit, &mut |db, key, field| {
                propagate(db, &[b"HDEL", key, field]);
                if is_captured {
                    shard.slots.with_capture(|capture| capture.remove_field(db, key, field));
                }
                shard.events.tell(KeyEvent::Changed(db, key));
                if filter.is_on() {
                    Notification::add_field(&mut hashes, filter, ("hexpired", db, key), field);
                }
            })?;
            shard.events.notify_expired_fields(filter, engine, &hashes);
            if let Some(begun) = begun {
                shard.queue.note_sweep(keys.max(fields), begun.elapsed());
            }
            expired += keys;
            expired_fields += fields;
            Ok(())
        })?;
        // Only the leader counts, so that the sum over the nodes has each key once.
        if expired + expired_fields > 0 && self.shard.is_leader() {
            self.shard.counters.expired.fetch_add(expired as u64, Ordering::Relaxed);
            self.shard.counters.expired_fields.fetch_add(expired_fields as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Reports a change to the migration's capture, if slots are being copied.
    #[inline]
    fn capture(&self, tell: impl FnOnce(&mut Capture)) {
        if self.is_captured {
            self.shard.slots.with_capture(tell);
        }
    }

    /// Records the effect for Redis replicas after a record has replaced or removed a key.
    fn propagate_value(&mut self, at: Address<'_>) -> StorageResult<()> {
        self.effects
            .as_mut()
            .map_or(Ok(()), |effects| effects.push_value(self.store, at, self.header.now, self.shared.clock_step))
    }
}
