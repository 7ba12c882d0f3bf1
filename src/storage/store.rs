//! The store of a shard, which routes each key to its engine.

mod expired_hashes;
mod fork;
mod observer;
mod placing;
mod portion;
mod prefetch;
mod savepoint;
mod slot_image;
mod slots;
mod space;
#[cfg(test)]
mod tests;
mod verify;
mod view;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::hash::HashEngine;
use super::null::NullEngine;
use super::rows::{FrozenRows, RowEngine, RowOptions};
use super::{Address, LookUp};
use super::{EncodingSettings, Engine, EngineKind, KeyspaceRules, Placement, StorageError, StorageResult};
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::types::compaction::{Compaction, Step};
use crate::types::{Db, UnixMs};

pub use fork::Fork;
pub(crate) use observer::Observer;
pub use placing::Transfer;
pub(crate) use portion::{Moving, Portion};
pub(crate) use slot_image::{SlotImage, WithStore};
pub use space::Footprint;

/// The keys that commands have accessed in a scratch store.
type AccessedKeys = BTreeSet<(Db, Vec<u8>)>;

/// The storage engines of one shard, and the `Placement` that says which engine holds each key.
pub struct Store {
    placement: Placement,
    /// The directory and options of the row engines.
    files: (PathBuf, RowOptions),
    hash: HashEngine,
    lsm: Option<RowEngine>,
    btree: Option<RowEngine>,
    null: NullEngine,
    /// An engine was closed to replace its files, and has not been reopened.
    lacks_engine: bool,
    /// For each engine, whether its files already include the entry being applied.
    ahead: [bool; 3],
    /// The highest log index in any engine's files when they were opened or restored; 0 once the log has passed it.
    ahead_until: u64,
    term: u64,
    /// Whether an engine was borrowed mutably since the current command began.
    is_changing: bool,
    /// The keys that have been accessed. Recorded only in a store created by `scratch`.
    asked: Option<Box<Mutex<AccessedKeys>>>,
    slots: slots::Visibility,
    observer: OnceLock<Arc<dyn Observer>>,
}

impl Store {
    /// Creates an in-memory store that records which keys are accessed, for running commands on copies of values.
    pub fn scratch(encoding: &EncodingSettings) -> Self {
        Self {
            placement: Placement::new(Arc::new(KeyspaceRules::new(EngineKind::Hash, Vec::new()))),
            files: Default::default(),
            hash: HashEngine::new(encoding.clone()),
            lsm: None,
            btree: None,
            null: NullEngine,
            ahead: [false; 3],
            ahead_until: 0,
            term: 0,
            is_changing: false,
            lacks_engine: false,
            asked: Some(Box::default()),
            slots: slots::Visibility::default(),
            observer: OnceLock::new(),
        }
    }

    pub(crate) fn take_asked(&mut self) -> AccessedKeys {
        self.asked.as_mut().map(|asked| std::mem::take(asked.get_mut())).unwrap_or_default()
    }

    #[cold]
    fn record_access(asked: &Mutex<AccessedKeys>, db: Db, key: &[u8]) {
        asked.lock().insert((db, key.to_vec()));
    }

    /// Opens the engines that the rules name, in the subdirectories `lsm` and `btree` of `dir`. `rules` is the shard's
    /// initial list; the snapshot and the log supply any later changes.
    pub fn open(
        dir: &Path,
        rules: Arc<KeyspaceRules>,
        encoding: &EncodingSettings,
        rows: &RowOptions,
    ) -> StorageResult<Self> {
        let mut store = Self {
            placement: Placement::new(rules),
            files: (dir.to_owned(), rows.clone()),
            hash: HashEngine::new(encoding.clone()),
            lsm: None,
            btree: None,
            null: NullEngine,
            ahead: [false; 3],
            ahead_until: 0,
            term: 0,
            is_changing: false,
            lacks_engine: false,
            asked: None,
            slots: slots::Visibility::default(),
            observer: OnceLock::new(),
        };
        store.open_placed()?;
        Ok(store)
    }

    pub fn encoding(&self) -> &EncodingSettings {
        self.hash.encoding_settings()
    }

    /// Sets the encoding thresholds of all engines, except those whose files already include the current entry.
    pub fn set_encoding(&mut self, encoding: &EncodingSettings) {
        let ahead = self.ahead;
        for kind in EngineKind::ALL.into_iter().filter(|&kind| !ahead[kind as usize]) {
            if let Some(engine) = self.engine_of_kind_mut(kind).filter(|engine| engine.encoding_settings() != encoding)
            {
                engine.set_encoding(encoding);
            }
        }
    }

    /// Marks the start of a log entry. During replay after a restart, an engine whose files already include the entry
    /// is *ahead*, and the store substitutes an empty engine for it. This is safe because no logged command reads one
    /// engine to change another.
    ///
    /// Returns whether an engine's files contradict the log: they end at this index with another term, or they include
    /// this index but end in an earlier term than `term`.
    pub fn begin_entry(&mut self, index: u64, term: u64) -> bool {
        self.term = term;
        if self.ahead_until == 0 {
            return false;
        }
        let contradicts = |engine: &RowEngine| {
            let (last, last_term) = (engine.applied().unwrap_or(0), engine.applied_term());
            last >= index && last_term != 0 && (term > last_term || (last == index && term != last_term))
        };
        let contradicts = self.lsm.iter().chain(&self.btree).any(contradicts);
        for (position, kind) in EngineKind::ALL.into_iter().enumerate() {
            let applied = self.engine_of_kind(kind).and_then(Engine::applied);
            self.ahead[position] = applied.is_some_and(|applied| applied >= index);
        }
        if index > self.ahead_until {
            self.ahead_until = 0;
        }
        contradicts
    }

    /// Returns whether the engine's files already include the entry being applied.
    pub(crate) fn is_ahead(&self, kind: EngineKind) -> bool {
        self.ahead[kind as usize]
    }

    /// Like `is_ahead`, for the engine that holds a key.
    pub(crate) fn is_ahead_for(&self, db: Db, key: &[u8]) -> bool {
        self.is_ahead(self.placement.engine_for(db, key))
    }

    /// Marks the start of a command; see [`Self::may_have_changed`].
    #[inline]
    pub(crate) fn begin_command(&mut self) {
        self.is_changing = false;
    }

    /// Returns whether an engine was borrowed for writing since `begin_command`, so that data may have changed.
    pub(crate) fn may_have_changed(&self) -> bool {
        self.is_changing
    }

    /// Marks the end of a log entry in all engines.
    ///
    /// # Errors
    /// If an engine's files cannot be written. On a full disk ([`StorageError::is_storage_full`]), the entry is still
    /// applied and its rows stay in memory; see [`Self::retry`].
    pub fn commit(&mut self, index: u64) -> StorageResult<()> {
        self.release_savepoint();
        // Between entries, no engine is replaced by the null engine.
        let ahead = std::mem::take(&mut self.ahead);
        let term = self.term;
        for (kind, engine) in [(EngineKind::Lsm, &mut self.lsm), (EngineKind::BTree, &mut self.btree)] {
            if let Some(engine) = engine.as_mut().filter(|_| !ahead[kind as usize]) {
                engine.set_term(term);
            }
        }
        let lsm = self.lsm.as_mut().filter(|_| !ahead[EngineKind::Lsm as usize]);
        let lsm = lsm.map_or(Ok(()), |engine| engine.commit(index));
        let btree = self.btree.as_mut().filter(|_| !ahead[EngineKind::BTree as usize]);
        let btree = btree.map_or(Ok(()), |engine| engine.commit(index));
        // Report a permanent error in preference to a transient one.
        match (lsm, btree) {
            (Err(lsm), Err(btree)) => Err(if lsm.is_storage_full() { btree } else { lsm }),
            (lsm, btree) => lsm.and(btree),
        }
    }

    /// Retries the writes that failed in [`Self::commit`].
    pub(crate) fn retry(&mut self) -> StorageResult<()> {
        self.row_engines().try_for_each(RowEngine::retry)
    }

    /// Returns the highest log index that an engine's files included when they were opened or restored from a snapshot,
    /// or 0 once a later entry has begun. After a power loss, this index can lie beyond the *end* of the log. The log
    /// must then be filled with empty entries up to this index before it takes an entry that has an effect.
    pub(crate) fn ahead_until(&self) -> u64 {
        self.ahead_until
    }

    /// Returns a bitmask of the row engines that can hold keys, with bits numbered like [`EngineKind::ALL`].
    pub(crate) fn row_engine_bits(&self) -> u8 {
        let bit = |kind| u8::from(self.placement.uses(kind)) << kind as u8;
        bit(EngineKind::Lsm) | bit(EngineKind::BTree)
    }

    /// Checks that the row engines' files include all entries up to `index`, the last entry of a snapshot. `bits` is
    /// the value of `row_engine_bits` when the snapshot was taken.
    ///
    /// # Errors
    /// If an engine's files lack entries that the log no longer has.
    pub(crate) fn check_reaches(&self, index: u64, bits: u8) -> StorageResult<()> {
        for (kind, engine) in self.engines() {
            let applied = engine.applied().unwrap_or(index);
            if bits & 1 << kind as u8 != 0 && applied < index {
                let detail = format!(
                    "its files end with log entry {applied}, and the log before entry {index} is gone: they were \
                     deleted or replaced. Restore the shard's '{kind}' directory, or start with an empty data \
                     directory"
                );
                return Err(StorageError::Corrupt { what: "row engine", detail });
            }
        }
        Ok(())
    }

    /// Returns whether a sweep at `now` has an expired key or field to remove.
    pub(crate) fn has_due(&self, now: UnixMs) -> bool {
        let now = self.sweep_limit(now);
        self.engines().any(|(_, engine)| engine.has_due(now))
    }

    pub fn has_garbage(&self) -> bool {
        self.lsm.iter().chain(&self.btree).any(RowEngine::has_garbage)
    }

    /// Removes about `limit` rows of already deleted data from each row engine. Must be called between log entries.
    pub(crate) fn sweep(&mut self, limit: usize) -> StorageResult<()> {
        self.row_engines().try_for_each(|engine| engine.sweep(limit).map(|_removed| ()))
    }

    /// Takes a snapshot of each row engine in use, for copying to another replica, and returns it with the engine's
    /// index in [`EngineKind::ALL`]. Must be called between log entries.
    pub(crate) fn freeze_rows(&mut self) -> StorageResult<Vec<(u8, Box<dyn FrozenRows>)>> {
        let mut frozen = Vec::new();
        for (kind, engine) in [(EngineKind::Lsm, &mut self.lsm), (EngineKind::BTree, &mut self.btree)] {
            if let Some(engine) = engine.as_mut().filter(|_| self.placement.uses(kind)) {
                frozen.push((kind as u8, engine.freeze()?));
            }
        }
        Ok(frozen)
    }

    /// Returns read-only views of the row engines as of the last entry. Must be called between log entries.
    pub(crate) fn pin_rows(&mut self) -> StorageResult<Vec<RowEngine>> {
        self.row_engines().map(RowEngine::pin).collect()
    }

    /// Returns the row engine at index `number` of [`EngineKind::ALL`], if it is open.
    pub(crate) fn row_engine_mut(&mut self, number: u8) -> Option<&mut RowEngine> {
        match EngineKind::ALL.get(usize::from(number))? {
            EngineKind::Hash => None,
            EngineKind::Lsm => self.lsm.as_mut(),
            EngineKind::BTree => self.btree.as_mut(),
        }
    }

    fn row_engines(&mut self) -> impl Iterator<Item = &mut RowEngine> {
        self.lsm.iter_mut().chain(self.btree.iter_mut())
    }

    pub(crate) fn in_one_engine(&self, one: Address<'_>, other: Address<'_>) -> bool {
        self.placement.engine_for(one.db, one.key) == self.placement.engine_for(other.db, other.key)
    }

    pub(crate) fn is_in_memory(&self, db: Db, key: &[u8]) -> bool {
        self.placement.engine_for(db, key) == EngineKind::Hash
    }

    /// Returns the engine for a key, or an empty substitute if that engine's files already include the current entry.
    #[inline]
    pub fn engine(&self, db: Db, key: &[u8]) -> &dyn Engine {
        if let Some(asked) = &self.asked {
            Self::record_access(asked, db, key);
        }
        let kind = self.placement.engine_for(db, key);
        if self.ahead[kind as usize] {
            return &self.null;
        }
        self.engine_of_kind(kind).expect("rules name only open engines")
    }

    /// Like `engine`, but for writing. Also notifies the observer.
    #[inline]
    pub fn engine_mut(&mut self, db: Db, key: &[u8]) -> &mut dyn Engine {
        self.is_changing = true;
        self.note_write(db, key);
        if let Some(asked) = &self.asked {
            Self::record_access(asked, db, key);
        }
        let kind = self.placement.engine_for(db, key);
        if self.ahead[kind as usize] {
            return &mut self.null;
        }
        self.engine_of_kind_mut(kind).expect("rules name only open engines")
    }

    /// Loads the data for these lookups into the CPU caches. Only a hint.
    #[inline]
    pub(crate) fn prefetch(&self, look_ups: &[LookUp<'_>]) {
        if let Some(lsm) = &self.lsm {
            lsm.prefetch(look_ups);
        }
        if self.placement.uses(EngineKind::Hash) {
            self.hash.prefetch(look_ups);
        }
    }

    /// Prefetches the first [`LOOK_AHEAD_COMMANDS_MAX`] keys. Does nothing for a single key.
    pub(crate) fn prefetch_all<'k>(&self, db: Db, keys: impl Iterator<Item = &'k [u8]>) {
        let look_ups: SmallVec<[LookUp<'_>; LOOK_AHEAD_COMMANDS_MAX]> =
            keys.take(LOOK_AHEAD_COMMANDS_MAX).map(|key| LookUp { at: Address::new(db, key), member: None }).collect();
        if look_ups.len() > 1 {
            self.prefetch(&look_ups);
        }
    }

    /// Returns `None` if the engine is not open.
    pub(crate) fn engine_of_kind(&self, kind: EngineKind) -> Option<&dyn Engine> {
        match kind {
            EngineKind::Hash => Some(&self.hash),
            EngineKind::Lsm => self.lsm.as_ref().map(|engine| engine as &dyn Engine),
            EngineKind::BTree => self.btree.as_ref().map(|engine| engine as &dyn Engine),
        }
    }

    pub(crate) fn engine_of_kind_mut(&mut self, kind: EngineKind) -> Option<&mut dyn Engine> {
        self.is_changing = true;
        match kind {
            EngineKind::Hash => Some(&mut self.hash),
            EngineKind::Lsm => self.lsm.as_mut().map(|engine| engine as &mut dyn Engine),
            EngineKind::BTree => self.btree.as_mut().map(|engine| engine as &mut dyn Engine),
        }
    }

    pub(crate) fn engines_of(&self, db: Db) -> impl Iterator<Item = (EngineKind, &dyn Engine)> {
        self.placement.engines_of(db).filter_map(|kind| Some((kind, self.engine_of_kind(kind)?)))
    }

    /// Returns the number of visible keys in a database, and how many of them have an expiry.
    pub(crate) fn key_counts(&self, db: Db) -> (u64, u64) {
        let keys = self.engines_of(db).map(|(_, engine)| (engine.len(db), engine.expires(db)));
        keys.fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }

    pub fn engines(&self) -> impl Iterator<Item = (EngineKind, &dyn Engine)> {
        EngineKind::ALL.into_iter().filter_map(|kind| Some((kind, self.engine_of_kind(kind)?)))
    }

    /// Calls `act` on every open engine, except those whose files already include the current entry.
    pub(crate) fn for_each_engine(
        &mut self,
        mut act: impl FnMut(EngineKind, &mut dyn Engine) -> StorageResult<()>,
    ) -> StorageResult<()> {
        self.is_changing = true;
        for kind in EngineKind::ALL {
            if self.ahead[kind as usize] {
                continue;
            }
            if let Some(engine) = self.engine_of_kind_mut(kind) {
                act(kind, engine)?;
            }
        }
        Ok(())
    }

    pub(crate) fn hash_engine(&self) -> &HashEngine {
        &self.hash
    }

    /// Runs one step of a [compaction](crate::types::compaction) of the hash engine.
    pub(crate) fn compact_memory(&mut self, compaction: &mut Compaction) -> Step {
        self.hash.compact(compaction)
    }

    pub(crate) fn hash_engine_mut(&mut self) -> &mut HashEngine {
        self.is_changing = true;
        &mut self.hash
    }

    /// Returns the number of visible keys in a database, across all engines.
    pub fn len(&self, db: Db) -> u64 {
        self.engines_of(db).map(|(_, engine)| engine.len(db)).sum()
    }
}
