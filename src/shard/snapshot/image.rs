//! A point-in-time image of a shard's values, read while the shard serves requests. SAVE, BGSAVE, live export
//! and restores from a backup use it.
//!
//! The hash engine's slots are serialised as for a snapshot, and each chunk is loaded into a temporary engine from
//! which the values are read. The row engines are read through a snapshot of their files.

use std::io;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

use crate::shard::Shard;
use crate::shard::events::feed::Feed;
use crate::storage::hash::{HashEngine, HashSnapshot, SlotCursor};
use crate::storage::rows::RowEngine;
use crate::storage::stored::Saved;
use crate::storage::{Address, EncodingSettings, Engine, ScanCursor, StorageResult};
use crate::types::{Db, SlotSet, UnixMs};

/// The number of keys scanned before their values are read.
const STEP_KEYS: usize = 256;

/// Called with the database, the key, its expiry and its value.
#[cfg(test)]
pub(crate) type VisitValue<'v> = dyn FnMut(Db, &[u8], Option<UnixMs>, &crate::storage::Object) -> io::Result<()> + 'v;

/// Like `VisitValue`, but the value may still be in its engine.
type VisitStored<'v> = dyn FnMut(Db, &[u8], Option<UnixMs>, Saved<'_>) -> io::Result<()> + 'v;
/// Called with a key and the engine that holds it.
type VisitKey<'v> = dyn FnMut(&dyn Engine, Address<'_>) -> io::Result<()> + 'v;

/// A point-in-time image of the values in the slots that a shard owns.
pub(crate) struct ShardImage {
    shard: Arc<Shard>,
    hash: HashSnapshot,
    rows: Vec<RowEngine>,
    encoding: EncodingSettings,
    databases: u16,
    now: UnixMs,
    slots: SlotSet,
}

impl ShardImage {
    /// Takes an image of the current values. `feed` receives all later changes. Fails if the shard has stopped.
    pub(crate) fn of(shard: &Arc<Shard>, feed: Option<&Arc<Feed>>) -> StorageResult<Self> {
        let databases = shard.shared().databases;
        let mut store = shard.store.write();
        if let Some(feed) = feed {
            shard.events.feeds().add(feed, store.owned());
        }
        if shard.lifecycle.is_stopped() {
            // The store may contain a partly applied entry.
            return Err(io::Error::other("the shard has stopped").into());
        }
        Ok(Self {
            shard: Arc::clone(shard),
            rows: store.pin_rows()?,
            encoding: store.encoding().clone(),
            hash: store.hash_engine_mut().begin_visible_snapshot(),
            slots: store.owned().clone(),
            databases,
            now: shard.time.applied(),
        })
    }

    pub(crate) fn encoding(&self) -> &EncodingSettings {
        &self.encoding
    }

    /// Excludes the slots that other images have already `covered`, and adds this image's slots to that set.
    pub(crate) fn cover(&mut self, covered: &mut SlotSet) {
        self.slots.remove_all(covered);
        covered.insert_all(&self.slots);
    }

    /// Also excludes the keys and fields that have expired by `now`.
    pub(crate) fn advance_to(&mut self, now: UnixMs) {
        self.now = self.now.max(now);
    }

    /// Like `for_each_stored`, with a copy of each value.
    #[cfg(test)]
    pub(crate) fn for_each(self, visit: &mut VisitValue<'_>) -> io::Result<()> {
        let now = self.now;
        self.for_each_key(&mut |engine, at| {
            let found = engine.object(at, now).map_err(io::Error::other)?;
            found.map_or(Ok(()), |(object, expires_at)| visit(at.db, at.key, expires_at, &object))
        })
    }

    /// Visits every value once. This is slow, and must not run on a thread that serves requests.
    pub(crate) fn for_each_stored(self, visit: &mut VisitStored<'_>) -> io::Result<()> {
        let now = self.now;
        self.for_each_key(&mut |engine, at| {
            let found = Saved::read(engine, at, now).map_err(io::Error::other)?;
            found.map_or(Ok(()), |(value, expires_at)| visit(at.db, at.key, expires_at, value))
        })
    }

    fn for_each_key(self, visit: &mut VisitKey<'_>) -> io::Result<()> {
        let Self { shard, hash, rows, encoding, databases, now, slots } = self;
        let visit: &mut VisitKey<'_> =
            &mut |engine, at| if slots.contains(at.slot) { visit(engine, at) } else { Ok(()) };
        let mut engine = HashEngine::new(encoding.clone());
        let mut loaded = |chunk: Vec<u8>| -> io::Result<()> {
            engine.load_chunk(&chunk).map_err(io::Error::other)?;
            if HashSnapshot::is_unfinished(&chunk) {
                return Ok(());
            }
            drop(chunk);
            for_each_of(&engine, databases, now, visit)?;
            engine = HashEngine::new(encoding.clone());
            Ok(())
        };
        let mut next = Some(SlotCursor::default());
        while let Some(cursor) = next {
            next = {
                let store = shard.store.read();
                hash.serialise_slot(store.hash_engine(), cursor)
            };
            hash.drain().try_for_each(&mut loaded)?;
        }
        hash.finish().try_for_each(&mut loaded)?;
        // Release each engine as soon as it is read, so that its files can shrink again.
        rows.into_iter().try_for_each(|engine| for_each_of(&engine, databases, now, visit))
    }
}

/// Visits every key of an engine. The engine must not be modified meanwhile.
fn for_each_of(engine: &dyn Engine, databases: u16, now: UnixMs, visit: &mut VisitKey<'_>) -> io::Result<()> {
    for db in (0..databases).map(Db).filter(|&db| engine.len(db) > 0) {
        // Prefer key order, because a B+ tree reads ahead only in that order.
        let mut visited = Ok(());
        let in_order = engine.range(db, Unbounded, Unbounded, false, now, &mut |key, _kind| {
            visited = visit(engine, Address::new(db, key));
            visited.is_ok()
        });
        visited?;
        if in_order.map_err(io::Error::other)?.is_some() {
            continue;
        }
        let mut cursor = ScanCursor::START;
        loop {
            let mut keys = Vec::new();
            let mut note = |key: &[u8], _kind| {
                keys.push(key.to_vec());
                true
            };
            cursor = engine.scan(db, cursor, STEP_KEYS, now, &mut note).map_err(io::Error::other)?;
            keys.iter().try_for_each(|key| visit(engine, Address::new(db, key)))?;
            if cursor == ScanCursor::START {
                break;
            }
        }
    }
    Ok(())
}
