//! The writes that a source's leader applies to slots while it copies them.
//!
//! The machine captures them below scripts and transactions, each with its time, its seed and its settings. So the target executes
//! them exactly as the source did. Nothing of this is replicated: a new leader begins the copy again.
//!
//! ```text
//! part = item*                                    the first is a context
//! item = 0 | entry                                a context: a log entry with a header and settings only
//!      | 1 | seed u64 | failed u8 | record        a command, a whole value or a removal, as in a log entry
//!      | 2 | db u16 | key | field                 a field has expired
//!      | 3 | db u16                                a database was flushed, or all of them (0xffff); since level 5
//! entry, record, key, field = length varint | bytes
//! ```

use std::collections::VecDeque;

use smallvec::SmallVec;

use crate::codec::push_sized;
use crate::command::{Access, CommandSpec, Databases, Flags, Shards, keys_of};
use crate::level::Level;
use crate::limits::{
    MIGRATION_PART_BYTES, MIGRATION_SLOT_TAIL_MAX_BYTES, MIGRATION_SMALL_PART_ARGS, MIGRATION_TAIL_MAX_BYTES,
};
use crate::shard::events::key_events::{ChangedKeys, changed_keys};
use crate::shard::log_entry::{Encoder, HEADER_BYTES, Header};
use crate::shard::queue::Settings;
use crate::storage::store::Store;
use crate::storage::{Address, StorageResult};
use crate::types::slot::slot_of;
use crate::types::{Db, SlotSet, UnixMs};

pub(super) const CONTEXT: u8 = 0;
pub(super) const RECORD: u8 = 1;
pub(super) const EXPIRED_FIELD: u8 = 2;
pub(super) const FLUSH: u8 = 3;
/// Stands for all databases in a flush.
pub(super) const ALL_DATABASES: u16 = u16::MAX;

/// The sizes at which a fragment is closed.
const FRAGMENT_ARGS: usize = MIGRATION_SMALL_PART_ARGS / 8;
const FRAGMENT_BYTES: usize = MIGRATION_PART_BYTES / 8;
/// An item that is no command counts with the arguments of a SET.
const ITEM_ARGS: usize = 3;

/// The reason why a copy cannot be completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyEnded {
    /// The captured writes have become too many.
    #[error("the slots are written faster than they are copied")]
    TooSlow,
    /// Something has happened to the slots that no captured write expresses.
    #[error("{0}")]
    Overtaken(&'static str),
}

/// A command that the machine has executed.
pub(in crate::shard) struct Write<'a> {
    pub(in crate::shard) spec: &'a CommandSpec,
    pub(in crate::shard) db: Db,
    pub(in crate::shard) args: &'a [&'a [u8]],
    pub(in crate::shard) seed: u64,
    /// It has answered an error.
    pub(in crate::shard) has_failed: bool,
    /// The slots that a command about all keys names.
    pub(in crate::shard) scope: Option<&'a SlotSet>,
}

/// Some items, of which the first is a context. Fragments are joined when a part is sent: only then its best size is known.
#[derive(Default)]
struct Fragment {
    data: Vec<u8>,
    args: usize,
}

/// The captured writes of one migration.
pub(in crate::shard) struct Capture {
    slots: SlotSet,
    fragments: VecDeque<Fragment>,
    bytes: usize,
    max_bytes: usize,
    /// The context of the entry that is being applied.
    context: Vec<u8>,
    /// The last fragment has that context.
    has_context: bool,
    /// The time of the last entry, or of the transaction that it commits.
    now: UnixMs,
    level: Level,
    databases: u16,
    /// The time of the entry that has given the slots.
    given_at: Option<UnixMs>,
    end: Option<CopyEnded>,
    scratch: Vec<u8>,
}

impl Capture {
    /// Captures the writes behind an entry of this time.
    pub(super) fn new(slots: SlotSet, now: UnixMs) -> Self {
        // A single slot cannot be divided for the next attempt.
        let max_bytes = if slots.len() == 1 { MIGRATION_SLOT_TAIL_MAX_BYTES } else { MIGRATION_TAIL_MAX_BYTES };
        let (fragments, context, scratch) = Default::default();
        Self {
            slots,
            fragments,
            bytes: 0,
            max_bytes,
            context,
            has_context: false,
            now,
            level: Level::FIRST,
            databases: 0,
            given_at: None,
            end: None,
            scratch,
        }
    }

    /// Notes the entry that is applied next. Returns whether its writes are wanted.
    pub(super) fn begin_entry(&mut self, header: &Header, settings: &Settings) -> bool {
        if header.now < self.now {
            // A key that has expired for clients would live again at the target.
            self.overtake("the shard's clock moved backwards");
        }
        self.set_context(header, settings);
        self.end.is_none() && self.given_at.is_none()
    }

    /// Notes how the next writes are executed. A commit has an earlier time than its entry, which is no step back: nobody has
    /// seen its slots since then.
    pub(in crate::shard) fn set_context(&mut self, header: &Header, settings: &Settings) {
        (self.now, self.level, self.databases) = (header.now, header.level, settings.databases);
        self.context.clear();
        self.context.resize(HEADER_BYTES, 0);
        header.write(&mut self.context);
        settings.write(&mut Encoder(&mut self.context));
        self.has_context = false;
    }

    /// An empty capture for writes that may be undone. They count when it is [appended](Self::append).
    pub(in crate::shard) fn stage(&self) -> Self {
        let (slots, context) = (self.slots.clone(), self.context.clone());
        Self { slots, context, fragments: VecDeque::new(), bytes: 0, has_context: false, scratch: Vec::new(), ..*self }
    }

    /// Takes over what was [staged](Self::stage).
    pub(in crate::shard) fn append(&mut self, mut staged: Self) {
        if let Some(why) = staged.end {
            self.give_up(why);
        } else if staged.bytes > 0 && self.bytes > self.max_bytes {
            self.give_up(CopyEnded::TooSlow);
        } else if self.end.is_none() && self.given_at.is_none() {
            self.bytes += staged.bytes;
            self.fragments.append(&mut staged.fragments);
        }
    }

    /// Whether a command changes a key of the slots and depends on one outside of them, so that it cannot be captured as it is.
    pub(super) fn is_straddled_by(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let is_inside = |key: &[u8]| self.slots.contains(slot_of(key));
        let keys = keys_of(spec, args).unwrap_or_default();
        let mut changed = keys.iter().filter(|(_, access)| !matches!(access, Access::Read | Access::ReadMeta));
        self.end.is_none()
            && self.given_at.is_none()
            && !matches!(spec.shards, Shards::ByKey { .. })
            && keys.iter().any(|&(index, _)| !is_inside(args[index]))
            && changed.any(|&(index, _)| is_inside(args[index]))
    }

    /// Captures a command that may have changed something.
    pub(in crate::shard) fn write(&mut self, write: &Write<'_>, store: &Store) -> StorageResult<()> {
        let &Write { spec, db, args, .. } = write;
        if spec.is_flush() {
            self.flush(write);
            return Ok(());
        }
        let keys = keys_of(spec, args).unwrap_or_default();
        if spec.flags.has(Flags::READS_BY_PATTERN) {
            // The target lacks the keys of other slots that it may have read.
            let mut stored = keys.iter().filter(|(_, access)| !matches!(access, Access::Read | Access::ReadMeta));
            return stored.try_for_each(|&(index, _)| self.value(store, Address::new(db, args[index])));
        }
        let inside: SmallVec<[usize; 4]> =
            keys.iter().map(|&(index, _)| index).filter(|&index| self.slots.contains(slot_of(args[index]))).collect();
        match spec.shards {
            _ if keys.is_empty() => self.overtake("a command changed the whole dataset"),
            _ if inside.is_empty() => {}
            _ if inside.len() == keys.len() => self.command(write, args),
            Shards::ByKey { width, .. } => {
                let narrowed = inside.iter().flat_map(|&index| args[index..].iter().take(width));
                let narrowed: Vec<&[u8]> = args[..1].iter().chain(narrowed).copied().collect();
                self.command(write, &narrowed);
            }
            _ => match changed_keys(spec, db, self.databases, args) {
                ChangedKeys::Keys(changed) if self.level >= Level::TRANSACTIONS && !store.owns_all() => {
                    for (db, key) in changed {
                        self.value(store, Address::new(db, key))?;
                    }
                }
                _ => self.overtake("a command used keys both inside and outside these slots"),
            },
        }
        Ok(())
    }

    /// Captures FLUSHDB or FLUSHALL. Below level 5 they have ended the copy already.
    fn flush(&mut self, write: &Write<'_>) {
        let db = if matches!(write.spec.databases, Databases::All) { ALL_DATABASES } else { write.db.0 };
        match write.scope {
            Some(scope) if scope.is_disjoint(&self.slots) => {}
            Some(scope) if !self.slots.is_subset(scope) => self.overtake("a flush cleared some of the slots"),
            _ => self.push(ITEM_ARGS, |data| {
                data.push(FLUSH);
                data.extend_from_slice(&db.to_le_bytes());
            }),
        }
    }

    /// Captures a command with these arguments.
    fn command(&mut self, write: &Write<'_>, args: &[&[u8]]) {
        self.record(args.len(), (write.seed, write.has_failed), |encoder| encoder.command(write.db, args));
    }

    /// Captures a key as it is now.
    fn value(&mut self, store: &Store, at: Address<'_>) -> StorageResult<()> {
        if !self.slots.contains(at.slot) {
            return Ok(());
        }
        match store.engine(at.db, at.key).object(at, self.now)? {
            Some((value, expires_at)) => {
                let mut object = Vec::new();
                value.encode(&mut object);
                self.put(at.db, at.key, expires_at, &object);
            }
            None => self.remove(at.db, at.key),
        }
        Ok(())
    }

    /// Captures a whole value.
    pub(in crate::shard) fn put(&mut self, db: Db, key: &[u8], expires_at: Option<UnixMs>, object: &[u8]) {
        if self.slots.contains(slot_of(key)) {
            self.record(ITEM_ARGS, (0, false), |encoder| encoder.put(db, key, expires_at, object));
        }
    }

    /// Captures the removal of a key.
    pub(in crate::shard) fn remove(&mut self, db: Db, key: &[u8]) {
        if self.slots.contains(slot_of(key)) {
            self.record(ITEM_ARGS, (0, false), |encoder| encoder.remove(db, key));
        }
    }

    /// Captures the removal of an expired field.
    pub(in crate::shard) fn remove_field(&mut self, db: Db, key: &[u8], field: &[u8]) {
        if self.slots.contains(slot_of(key)) {
            self.push(ITEM_ARGS, |data| {
                data.push(EXPIRED_FIELD);
                data.extend_from_slice(&db.0.to_le_bytes());
                push_sized(data, key);
                push_sized(data, field);
            });
        }
    }

    /// Ends the copy, unless its slots are given: then it is complete.
    pub(super) fn overtake(&mut self, why: &'static str) {
        self.give_up(CopyEnded::Overtaken(why));
    }

    /// Notes that the shard has ceased to own some slots, by giving them or otherwise.
    pub(super) fn note_loss(&mut self, lost: &SlotSet, is_given: bool) {
        if is_given && *lost == self.slots {
            self.given_at.get_or_insert(self.now);
        } else if !lost.is_disjoint(&self.slots) {
            self.overtake("the shard no longer owns the slots");
        }
    }

    /// The time of the entry that has given the slots. No read of them was later.
    pub(super) fn given_at(&self) -> Option<UnixMs> {
        self.given_at
    }

    /// Takes the fragments of the next part, which is closed at so many arguments. Also answers the bytes that are left.
    pub(super) fn take(&mut self, args_max: usize) -> Result<(Vec<Vec<u8>>, usize), CopyEnded> {
        self.check()?;
        let (mut fragments, mut bytes, mut args) = (Vec::new(), 0, 0);
        while bytes < MIGRATION_PART_BYTES
            && args < args_max
            && let Some(fragment) = self.fragments.pop_front()
        {
            (bytes, args) = (bytes + fragment.data.len(), args + fragment.args);
            fragments.push(fragment.data);
        }
        self.bytes -= bytes;
        Ok((fragments, self.bytes))
    }

    /// Tells whether the copy can still be completed.
    pub(super) fn check(&self) -> Result<(), CopyEnded> {
        self.end.map_or(Ok(()), Err)
    }

    fn give_up(&mut self, why: CopyEnded) {
        if self.given_at.is_none() {
            self.end.get_or_insert(why);
            self.fragments.clear();
        }
    }

    fn record(&mut self, args: usize, (seed, has_failed): (u64, bool), encode: impl FnOnce(&mut Encoder<'_>)) {
        let mut record = std::mem::take(&mut self.scratch);
        record.clear();
        encode(&mut Encoder(&mut record));
        self.push(args, |data| {
            data.push(RECORD);
            data.extend_from_slice(&seed.to_le_bytes());
            data.push(has_failed.into());
            push_sized(data, &record);
        });
        self.scratch = record;
    }

    fn push(&mut self, args: usize, item: impl FnOnce(&mut Vec<u8>)) {
        if self.bytes > self.max_bytes {
            self.give_up(CopyEnded::TooSlow);
        }
        if self.end.is_some() || self.given_at.is_some() {
            return;
        }
        if self
            .fragments
            .back()
            .is_none_or(|fragment| fragment.data.len() >= FRAGMENT_BYTES || fragment.args >= FRAGMENT_ARGS)
        {
            self.fragments.push_back(Fragment::default());
            self.has_context = false;
        }
        let fragment = self.fragments.back_mut().expect("there is a fragment, made above if need be");
        fragment.args += args;
        let data = &mut fragment.data;
        let before = data.len();
        if !std::mem::replace(&mut self.has_context, true) {
            data.push(CONTEXT);
            push_sized(data, &self.context);
        }
        item(data);
        self.bytes += data.len() - before;
    }
}
