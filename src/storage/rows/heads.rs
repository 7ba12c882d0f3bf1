//! Caches large heads of extension types (such as JSON documents) in decoded form, so that a small read or edit need
//! not process the whole value.
//!
//! A cached head takes precedence over its row. An edited head is encoded when the overlay is written, so the files
//! still hold the state at the end of an entry. No result depends on which heads are cached.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::storage::extension::NOTED_EDITS_MAX;
use crate::types::extension::{AnyHead, Head, Undo};

/// Minimum size of a cached head. Such a head never fits into its key's row, so editing it leaves that row unchanged.
const HEAD_MIN_BYTES: usize = 256 << 10;
const ALL_MAX_BYTES: usize = 256 << 20;
/// Cached heads count against `maxmemory`, and may use `maxmemory` divided by this.
const MAXMEMORY_DIVISOR: u64 = 16;
const IDLE_PERIODS_MAX: u32 = 30;

/// The size of the cached heads of all engines in the process.
static USED_BYTES: AtomicUsize = AtomicUsize::new(0);
static LIMIT_BYTES: AtomicUsize = AtomicUsize::new(ALL_MAX_BYTES);

/// Sets the cache's size limit to its share of `maxmemory`, capped at `ALL_MAX_BYTES`. Passing 0 selects the cap.
pub(crate) fn limit_decoded_heads(maxmemory: u64) {
    let share = if maxmemory == 0 { usize::MAX } else { (maxmemory / MAXMEMORY_DIVISOR) as usize };
    LIMIT_BYTES.store(share.min(ALL_MAX_BYTES), Relaxed);
}

struct Counted(usize);

impl Drop for Counted {
    fn drop(&mut self) {
        USED_BYTES.fetch_sub(self.0, Relaxed);
    }
}

struct CachedHead {
    head: Head,
    /// The head was edited or copied into a fork, so its row may be stale.
    is_unwritten: bool,
    idle_periods: u32,
    bytes: Counted,
}

impl CachedHead {
    fn new(head: Head, is_unwritten: bool) -> Self {
        USED_BYTES.fetch_add(head.bytes(), Relaxed);
        Self { bytes: Counted(head.bytes()), head, is_unwritten, idle_periods: 0 }
    }
}

fn is_worth_caching(head: &Head) -> bool {
    head.bytes() >= HEAD_MIN_BYTES && USED_BYTES.load(Relaxed) + head.bytes() <= LIMIT_BYTES.load(Relaxed)
}

#[derive(Default)]
struct HeadUndo {
    /// Whether the head's row was already stale at the savepoint. If not, a rollback just rereads the row.
    was_unwritten: bool,
    edits: Vec<Undo>,
    /// A copy of the head after `edits`, made when journaling stops or the head leaves the cache.
    copy: Option<Head>,
}

/// An engine's cached heads, by version. Only values without pages are cached.
#[derive(Default)]
pub(super) struct Heads {
    kept: Mutex<BTreeMap<u64, CachedHead>>,
    savepoint: Option<BTreeMap<u64, HeadUndo>>,
}

impl Heads {
    pub(super) fn get(&self, version: u64) -> Option<Head> {
        self.kept.lock().get_mut(&version).map(|kept| {
            kept.idle_periods = 0;
            kept.head.clone()
        })
    }

    pub(super) fn has(&self, version: u64) -> bool {
        self.kept.lock().contains_key(&version)
    }

    /// Returns the head if its row is stale.
    pub(super) fn unwritten(&self, version: u64) -> Option<Head> {
        self.kept.lock().get(&version).filter(|kept| kept.is_unwritten).map(|kept| kept.head.clone())
    }

    /// Caches a head that was decoded from its row, if it is large enough and the cache has room.
    pub(super) fn offer(&self, version: u64, head: &Head) {
        if is_worth_caching(head) {
            self.kept.lock().entry(version).or_insert_with(|| CachedHead::new(head.clone(), false));
        }
    }

    /// Copies the real engine's cached head of a value, if any, into a fork.
    pub(super) fn copy_from(&mut self, real: &Self, version: u64) {
        self.kept.get_mut().extend(real.get(version).map(|head| (version, CachedHead::new(head, true))));
    }

    /// Returns a copy with only the heads whose rows are stale.
    pub(super) fn copy_unwritten(&self) -> Self {
        let mut copy = Self::default();
        for (&version, kept) in self.kept.lock().iter().filter(|(_, kept)| kept.is_unwritten) {
            copy.kept.get_mut().insert(version, CachedHead::new(kept.head.clone(), true));
        }
        copy
    }

    /// Edits a cached head. If that evicts the head while its row is stale, returns it for the caller to write.
    pub(super) fn edit(&mut self, version: u64, edit: &mut dyn FnMut(&mut dyn AnyHead) -> bool) -> Option<Head> {
        let CachedHead { mut head, mut is_unwritten, .. } = self.kept.get_mut().remove(&version).expect("it is kept");
        let first = HeadUndo { was_unwritten: is_unwritten, ..HeadUndo::default() };
        let before = self.savepoint.as_mut().map(|all| all.entry(version).or_insert(first));
        let mut before = before.filter(|before| before.was_unwritten && before.copy.is_none());
        match &mut before {
            Some(before) => before.edits.push(head.edit_undoably(&mut |head| is_unwritten |= edit(head))),
            None => is_unwritten |= edit(&mut *head),
        }
        let stays = is_worth_caching(&head);
        if let Some(before) = before.filter(|before| !stays || before.edits.len() >= NOTED_EDITS_MAX) {
            before.copy = Some(head.clone());
        }
        if !stays {
            return is_unwritten.then_some(head);
        }
        self.kept.get_mut().insert(version, CachedHead::new(head, is_unwritten));
        None
    }

    pub(super) fn set_savepoint(&mut self, is_open: bool) {
        self.savepoint = is_open.then(BTreeMap::new);
    }

    pub(super) fn roll_back(&mut self) {
        let kept = self.kept.get_mut();
        // Clean heads may have been decoded from rows that are being rolled back.
        kept.retain(|_, kept| kept.is_unwritten);
        for (version, HeadUndo { was_unwritten, edits, copy }) in self.savepoint.take().unwrap_or_default() {
            let latest = kept.remove(&version).map(|kept| kept.head);
            if was_unwritten {
                let mut head = copy.or(latest).expect("a head that leaves is copied");
                edits.into_iter().rev().for_each(|undo| undo(&mut *head));
                kept.insert(version, CachedHead::new(head, true));
            }
        }
    }

    /// Passes the encoding of each edited head to `write`, and marks it as clean.
    pub(super) fn write(&mut self, mut write: impl FnMut(u64, Vec<u8>)) {
        for (&version, kept) in self.kept.get_mut() {
            if std::mem::take(&mut kept.is_unwritten) {
                write(version, kept.head.encoded());
            }
        }
    }

    /// Evicts the head of a value whose rows are being swept.
    pub(super) fn forget(&mut self, version: u64) {
        self.kept.get_mut().remove(&version);
    }

    /// Evicts the clean heads that have not been used for `IDLE_PERIODS_MAX` calls of this function.
    pub(super) fn start_period(&self) {
        self.kept.lock().retain(|_, kept| {
            kept.idle_periods += 1;
            kept.idle_periods < IDLE_PERIODS_MAX || kept.is_unwritten
        });
    }

    /// Returns whether a long-unused head stays cached only because its edits have not been written to its row yet.
    pub(super) fn awaits_write(&self) -> bool {
        self.kept.lock().values().any(|kept| kept.is_unwritten && kept.idle_periods >= IDLE_PERIODS_MAX)
    }

    pub(super) fn bytes(&self) -> usize {
        self.kept.lock().values().map(|kept| kept.bytes.0).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;

    use crate::storage::extension::{ExtensionEngine, ExtensionObject};
    use crate::storage::rows::tests::{NOW, at, sync};
    use crate::storage::rows::{RowEngine, RowOptions};
    use crate::storage::{Engine, Expiry};
    use crate::types::extension::Extension;
    use crate::types::json::{Document, Value};

    #[test]
    fn an_edit_writes_no_row_but_is_in_a_copy_of_the_files() {
        let (dir, id) = (tempfile::tempdir().unwrap(), Document::IDENTITY.id);
        let document = |value| Document::new(Value::Array(vec![value; 20_000].into())).unwrap();
        let mut engine = RowEngine::open_btree(&dir.path().join("rows")).unwrap();
        let object = ExtensionObject { head: Box::new(document(Value::Null)), pages: Default::default() };
        engine.put_extension(at(b"k"), object, Expiry::Clear, NOW).unwrap();
        engine.set_string(at(b"filler"), &vec![1; 32 << 20], Expiry::Clear, NOW).unwrap();
        engine.commit(1).unwrap();
        sync(&mut engine);
        let edited = engine.edit_extension(at(b"k"), id, NOW, &mut |head, _| {
            *(head as &mut dyn Any).downcast_mut().unwrap() = document(Value::Int(1));
            true
        });
        assert_eq!((edited.ok(), engine.overlay.len()), (Some(()), 0));
        engine.remove(at(b"filler"), NOW).unwrap();
        engine.commit(2).unwrap();
        assert!(engine.write_replacement(&RowOptions::default(), u64::MAX).unwrap());
        let copy = RowEngine::open_btree(&dir.path().join("rows.new")).unwrap();
        let found = copy.extension(at(b"k"), id, NOW).unwrap().unwrap();
        assert!((found.head() as &dyn Any).downcast_ref() == Some(&document(Value::Int(1))));
    }
}
