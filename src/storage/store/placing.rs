//! Applies placement changes to a store, opening and removing engines as needed.
//!
//! The record that starts a change of keyspaces opens any new engine empty. After a restart, the last snapshot's
//! placement decides which engines' files are valid. An engine that this placement does not use was either emptied by
//! an earlier change or filled by later records. Its files are deleted, and replaying the log since the snapshot
//! rebuilds them if they are needed.

use std::path::Path;
use std::sync::Arc;

use super::Store;
use crate::storage::hidden::Hidden;
use crate::storage::placement::Position;
use crate::storage::rows::{RowEngine, RowOptions};
use crate::storage::{Address, Engine, EngineKind, KeyspaceRules, Object, Placement, StorageResult};
use crate::types::UnixMs;

pub struct Transfer<'a> {
    pub at: Address<'a>,
    pub from: EngineKind,
    pub to: EngineKind,
    /// The value, as encoded by `Object::encode`.
    pub object: &'a [u8],
    pub expires_at: Option<UnixMs>,
}

const ROW_ENGINES: [EngineKind; 2] = [EngineKind::Lsm, EngineKind::BTree];

impl Store {
    pub(crate) fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Starts a change to another list of keyspaces, and opens the engines that it needs. Does nothing if a change is
    /// already in progress.
    pub(crate) fn begin_change(&mut self, to: Arc<KeyspaceRules>) -> StorageResult<()> {
        if self.placement.change().is_some() {
            return Ok(());
        }
        for kind in ROW_ENGINES.into_iter().filter(|&kind| to.uses(kind)) {
            if self.engine_of_kind(kind).is_none() {
                remove_directory(&self.files.0.join(kind.name()))?;
                self.open_engine(kind)?;
            }
        }
        self.placement.begin(to);
        Ok(())
    }

    /// Moves a value between engines, skipping an engine whose files already include this entry.
    pub fn transfer(&mut self, value: &Transfer<'_>) -> StorageResult<()> {
        let Transfer { at, from, to, object, expires_at } = *value;
        self.note_write(at.db, at.key);
        if !self.ahead[from as usize]
            && let Some(engine) = self.engine_of_kind_mut(from)
        {
            engine.remove(at, UnixMs(i64::MIN))?;
        }
        if !self.ahead[to as usize]
            && let Some(engine) = self.engine_of_kind_mut(to)
        {
            engine.put_object(at, Object::decode(object)?, expires_at)?;
        }
        Ok(())
    }

    /// Records that all keys below `position` are in their new engines. Returns whether the change is complete.
    pub fn reach(&mut self, position: Position) -> bool {
        self.placement.reach(position)
    }

    /// Adopts a snapshot's placement: opens the engines that it uses, and deletes the files of the others.
    pub(crate) fn adopt_placement(&mut self, placement: Placement) -> StorageResult<()> {
        self.placement = placement;
        for kind in ROW_ENGINES {
            if !self.placement.uses(kind) {
                *self.slot_of_engine(kind) = None;
                remove_directory(&self.files.0.join(kind.name()))?;
            }
        }
        self.open_placed()
    }

    pub(super) fn open_placed(&mut self) -> StorageResult<()> {
        for kind in ROW_ENGINES {
            if self.placement.uses(kind) && self.engine_of_kind(kind).is_none() {
                self.open_engine(kind)?;
            }
        }
        self.note_files();
        Ok(())
    }

    /// Recomputes `ahead_until`. Must be called after opening or installing files that may be ahead of the log.
    pub(crate) fn note_files(&mut self) {
        self.ahead_until = self.engines().filter_map(|(_, engine)| engine.applied()).max().unwrap_or(0);
    }

    pub(super) fn open_engine(&mut self, kind: EngineKind) -> StorageResult<()> {
        let (directory, options) = (self.files.0.join(kind.name()), &self.files.1);
        RowEngine::finish_replacement(&directory)?;
        if options.rebuild {
            RowEngine::discard_untrusted(&directory)?;
        }
        let open: fn(&Path, &RowOptions) -> StorageResult<RowEngine> = match kind {
            EngineKind::BTree => RowEngine::open_btree_with,
            EngineKind::Hash | EngineKind::Lsm => RowEngine::open_lsm_with,
        };
        let mut engine = open(&directory, options)?;
        engine.set_encoding(self.encoding());
        engine.hide(&Hidden::new(self.hidden().clone()));
        *self.slot_of_engine(kind) = Some(engine);
        Ok(())
    }

    pub(super) fn slot_of_engine(&mut self, kind: EngineKind) -> &mut Option<RowEngine> {
        match kind {
            EngineKind::BTree => &mut self.btree,
            EngineKind::Hash | EngineKind::Lsm => &mut self.lsm,
        }
    }
}

fn remove_directory(directory: &Path) -> std::io::Result<()> {
    // Resolve any interrupted replacement first, or it would bring the files back later.
    RowEngine::finish_replacement(directory)?;
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
