//! The placement of a store's keys, and the engines that it needs.
//!
//! An engine that a change of keyspaces needs is opened empty by the record that begins the change. After a restart the
//! placement of the last snapshot says whose files count. An engine that could hold no keys then was opened by a later
//! record, if at all, and is rebuilt when the log is replayed: the log has everything since the snapshot.

use std::path::Path;
use std::sync::Arc;

use super::Store;
use crate::storage::hidden::Hidden;
use crate::storage::placement::Position;
use crate::storage::rows::{RowEngine, RowOptions};
use crate::storage::{Address, Engine, EngineKind, KeyspaceRules, Object, Placement, StorageResult};
use crate::types::UnixMs;

/// A value that leaves one engine for another.
pub struct Transfer<'a> {
    /// Its key.
    pub at: Address<'a>,
    /// Where it is.
    pub from: EngineKind,
    /// Where it goes.
    pub to: EngineKind,
    /// The encoded object.
    pub object: &'a [u8],
    /// When it expires.
    pub expires_at: Option<UnixMs>,
}

const ROW_ENGINES: [EngineKind; 2] = [EngineKind::Lsm, EngineKind::BTree];

impl Store {
    /// Which engine keeps which key.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Begins to carry out another list of keyspaces, and opens the engines that it needs.
    ///
    /// # Errors
    /// When an engine's files cannot be made.
    pub fn begin_change(&mut self, to: Arc<KeyspaceRules>) -> StorageResult<()> {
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

    /// Moves a value. Each engine does its part, unless its files have it already.
    ///
    /// # Errors
    /// When the value is damaged, or an engine cannot write its files.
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

    /// All keys below a position have moved; returns whether the change is complete.
    pub fn reach(&mut self, position: Position) -> bool {
        self.placement.reach(position)
    }

    /// Takes over the placement of a snapshot: opens the engines that it needs, and removes those that held no keys.
    ///
    /// # Errors
    /// When an engine's files cannot be opened or removed.
    pub fn adopt_placement(&mut self, placement: Placement) -> StorageResult<()> {
        self.placement = placement;
        for kind in ROW_ENGINES {
            if !self.placement.uses(kind) {
                *self.slot_of_engine(kind) = None;
                remove_directory(&self.files.0.join(kind.name()))?;
            }
        }
        self.open_placed()
    }

    /// Opens the engines that can hold keys.
    pub(super) fn open_placed(&mut self) -> StorageResult<()> {
        for kind in ROW_ENGINES {
            if self.placement.uses(kind) && self.engine_of_kind(kind).is_none() {
                self.open_engine(kind)?;
            }
        }
        self.note_files();
        Ok(())
    }

    /// Notes which entries the engines' files hold already. Must be called when they have others than before.
    pub fn note_files(&mut self) {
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
    // A replacement that was interrupted would bring the files back.
    RowEngine::finish_replacement(directory)?;
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
