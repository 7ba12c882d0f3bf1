//! An index and its documents at one log entry.
//!
//! A query takes a *snapshot*: it takes the changed keys, and from then on the state machine keeps the old document of each key
//! that it changes. So the query can index those keys and load its results however fast writes come, without holding them up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{RwLockReadGuard, RwLockWriteGuard};

use super::indexed::{Backlog, Contents, Indexed, Snapshot};
use super::records::{self, Image};
use crate::clock;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::search::{Definition, Index, Result, SearchError, Source, Visit};
use crate::shard::Shard;
use crate::storage::store::Store;
use crate::types::{Db, SlotSet, UnixMs};

/// The store's lock is released after so much work.
const BATCH_TIME_MAX: Duration = Duration::from_micros(200);
const BATCH_MAX_BYTES: usize = 1 << 20;

/// Reads the documents of an index whose lock is held: at its snapshot if there is one, and otherwise as they are now.
pub(super) struct View<'v> {
    shard: &'v Shard,
    indexed: &'v Indexed,
    definition: Arc<Definition>,
    now: UnixMs,
    deadline: Option<Instant>,
    /// The last attempt of a query keeps the store locked, so that nothing can outdate it.
    store: Option<RwLockReadGuard<'v, Store>>,
}

impl<'v> View<'v> {
    /// It counts as a reader of the snapshot.
    pub(super) fn new(
        shard: &'v Shard,
        indexed: &'v Indexed,
        backlog: &mut Backlog,
        deadline: Option<Instant>,
    ) -> Self {
        backlog.snapshot.iter_mut().for_each(|snapshot| snapshot.readers += 1);
        let now = backlog.snapshot.as_ref().map_or(backlog.now, |snapshot| snapshot.now);
        Self { shard, indexed, definition: Arc::clone(&backlog.definition), now, deadline, store: None }
    }

    fn image(&self, key: &[u8]) -> Option<Image> {
        let backlog = self.indexed.backlog.lock();
        backlog.snapshot.as_ref()?.images.as_ref().map_or(Some(Image::Lost), |images| images.get(key).cloned())
    }
}

impl Drop for View<'_> {
    fn drop(&mut self) {
        let ended = self.indexed.backlog.lock().snapshot.take_if(|snapshot| {
            snapshot.readers -= 1;
            snapshot.readers == 0
        });
        drop(ended);
    }
}

impl Source for View<'_> {
    fn read(&self, keys: &[&[u8]], fields: Option<&[&[u8]]>, visit: &mut Visit<'_>) -> Result<()> {
        let mut next = 0;
        while next < keys.len() {
            let locked = match (&self.store, self.deadline) {
                (Some(_), _) => None,
                (None, Some(deadline)) => Some(self.shard.store.try_read_until(deadline).ok_or(SearchError::TimedOut)?),
                (None, None) => Some(self.shard.store.read()),
            };
            let store = locked.as_ref().or(self.store.as_ref()).filter(|_| !self.shard.lifecycle.is_out_of_service());
            let (store, begun) = (store.ok_or(SearchError::Outdated)?, clock::instant());
            if self.deadline.is_some_and(|deadline| begun >= deadline) {
                return Err(SearchError::TimedOut);
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while batch.is_empty() || (next < keys.len() && bytes < BATCH_MAX_BYTES && begun.elapsed() < BATCH_TIME_MAX)
            {
                if next.is_multiple_of(LOOK_AHEAD_COMMANDS_MAX) {
                    store.prefetch_all(Db(0), keys[next..].iter().copied().take(LOOK_AHEAD_COMMANDS_MAX));
                }
                let record = match self.image(keys[next]) {
                    Some(Image::Kept(record)) => record,
                    Some(Image::Lost) => return Err(SearchError::Outdated),
                    None => records::read(store, &self.definition, keys[next], fields, self.now)
                        .map_err(|error| SearchError::Unavailable(error.to_string()))?,
                };
                bytes += record.as_ref().map_or(0, |record| record.content.bytes());
                batch.push((next, record));
                next += 1;
            }
            drop(locked);
            batch.into_iter().try_for_each(|(at, record)| visit(at, record))?;
        }
        Ok(())
    }
}

/// An index that is exact as of its snapshot.
pub(super) struct Exact<'e> {
    /// It is dropped first, so whoever gets the index's write lock finds no snapshot.
    pub(super) view: View<'e>,
    contents: RwLockReadGuard<'e, Contents>,
    pub(super) owned: SlotSet,
    pub(super) stamp: u64,
}

/// What a query needs of its snapshot.
#[derive(Clone, Copy)]
pub(super) struct Demand<'d> {
    pub(super) shard: &'d Shard,
    pub(super) indexed: &'d Indexed,
    /// It must have all that the replica had applied by then.
    pub(super) since: Instant,
    pub(super) deadline: Instant,
    pub(super) locks_store: bool,
}

impl Exact<'_> {
    pub(super) fn index(&self) -> &Index {
        &self.contents.index
    }
}

impl<'d> Demand<'d> {
    /// Fails with `Building` while the index awaits a walk.
    pub(super) fn meet(self) -> Result<Exact<'d>> {
        let Self { shard, indexed, deadline, .. } = self;
        let _entrance = indexed.entrance.try_lock_until(deadline).ok_or(SearchError::TimedOut)?;
        if !self.locks_store {
            let contents = indexed.contents.try_read_until(deadline).ok_or(SearchError::TimedOut)?;
            if let Some((view, owned, stamp)) = self.open(None)? {
                return Ok(Exact { view, contents, owned, stamp });
            }
        }
        let mut contents = indexed.contents.try_write_until(deadline).ok_or(SearchError::TimedOut)?;
        let (view, owned, stamp) = self.open(Some(&mut contents))?.ok_or(SearchError::Outdated)?;
        let mut stepped = Ok(());
        while stepped.is_ok() && !contents.pending.is_empty() {
            stepped = contents.step(&view);
        }
        indexed.publish(&contents, &shard.space);
        stepped?;
        Ok(Exact { view, contents: RwLockWriteGuard::downgrade(contents), owned, stamp })
    }

    /// Joins or takes a snapshot. `None` if the index lacks changes, and has no `writer` to take them on.
    fn open(self, writer: Option<&mut Contents>) -> Result<Option<(View<'d>, SlotSet, u64)>> {
        let Self { shard, indexed, .. } = self;
        let (store, watcher) =
            (shard.store.try_read_until(self.deadline).ok_or(SearchError::TimedOut)?, &shard.search.watcher);
        if shard.lifecycle.is_out_of_service() {
            return Err(SearchError::Outdated);
        }
        let (now, mut walks, mut backlog) =
            (shard.time.of_read(clock::now()), watcher.walks.lock(), indexed.backlog.lock());
        if !walks.has_finished(backlog.walk) {
            return Err(SearchError::Building);
        }
        // The time was set back, so documents that were left out as expired may be alive.
        if now.0 + clock::SKEW_MAX_MS < backlog.now.0 {
            backlog.note_slots(store.owned(), walks.request(store.owned()));
            backlog.now = now;
            return Err(SearchError::Building);
        }
        let (now, stamp) = (backlog.now.max(now), backlog.stamp);
        let is_recent = backlog.snapshot.as_ref().is_some_and(|it| it.taken > self.since && it.images.is_some());
        if writer.is_none() && !is_recent && !backlog.is_empty(now) {
            return Ok(None);
        }
        backlog.now = now;
        let fresh = || Snapshot {
            readers: 0,
            taken: clock::instant(),
            now,
            stamp,
            images: Some(Default::default()),
            image_bytes: 0,
        };
        let (stamp, owned) = (backlog.snapshot.get_or_insert_with(fresh).stamp, store.owned().clone());
        let changes = writer.map(|contents| (contents, std::mem::take(&mut backlog.dirty), backlog.stale.take()));
        let mut view = View::new(shard, indexed, &mut backlog, Some(self.deadline));
        drop((backlog, walks));
        view.store = Some(store).filter(|_| self.locks_store);
        if let Some((contents, dirty, stale)) = changes {
            contents.index.extend(&view.definition);
            contents.take_on(dirty, stale, now);
        }
        Ok(Some((view, owned, stamp)))
    }
}
