//! Captures the writes that the source's leader applies to slots while it copies them.
//!
//! The state machine captures individual commands, including those inside scripts and transactions, each with its time,
//! seed and settings. So the target executes them exactly as the source did. The capture is not replicated: a new
//! leader restarts the copy.
//!
//! ```text
//! part = item*                                    the first is a context
//! item = 0 | entry                                a context: a log entry with only a header and settings
//!      | 1 | seed u64 | failed u8 | record        a command, a whole value or a removal, as in a log entry
//!      | 2 | db u16 | key | field                 a field has expired
//!      | 3 | db u16                                a database was flushed, or all of them (0xffff); since level 5
//! entry, record, key, field = length varint | bytes
//! ```

use std::collections::VecDeque;

use smallvec::SmallVec;

use super::narrowing::{Narrowed, narrow};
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
/// The argument count assumed for an item that is not a command, equal to that of a SET.
const ITEM_ARGS: usize = 3;
/// The number of elements from which the size of a collection is estimated.
const SIZE_SAMPLES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CopyEnded {
    /// The captured writes have exceeded their size limit.
    #[error("the slots are written faster than they are copied")]
    TooSlow,
    /// The slots changed in a way that captured writes cannot express.
    #[error("{0}")]
    Overtaken(&'static str),
}

pub(in crate::shard) struct Write<'a> {
    pub(in crate::shard) spec: &'a CommandSpec,
    pub(in crate::shard) db: Db,
    pub(in crate::shard) args: &'a [&'a [u8]],
    pub(in crate::shard) seed: u64,
    pub(in crate::shard) has_failed: bool,
    /// Whether the handler counted a change.
    pub(in crate::shard) is_dirty: bool,
    /// The one key that a multi-key command changed, if its handler reported that.
    pub(in crate::shard) only_changed: Option<&'a [u8]>,
    /// The slots to which a keyless command, such as FLUSHALL, is restricted.
    pub(in crate::shard) scope: Option<&'a SlotSet>,
}

/// A run of encoded items, the first of which is a context. Fragments are joined into a part only when it is sent,
/// because its best size is not known earlier.
#[derive(Default)]
struct Fragment {
    data: Vec<u8>,
    args: usize,
}

pub(in crate::shard) struct Capture {
    slots: SlotSet,
    fragments: VecDeque<Fragment>,
    bytes: usize,
    max_bytes: usize,
    /// The encoded context of the entry being applied.
    context: Vec<u8>,
    /// Whether the last fragment already contains `context`.
    has_context: bool,
    /// The time of the last entry, or of the transaction that it commits.
    now: UnixMs,
    level: Level,
    databases: u16,
    /// The time of the entry that gave the slots away.
    given_at: Option<UnixMs>,
    end: Option<CopyEnded>,
    scratch: Vec<u8>,
}

impl Capture {
    /// Starts a capture after the entry with time `now`.
    pub(super) fn new(slots: SlotSet, now: UnixMs) -> Self {
        // A single slot gets a higher limit, because a failed copy of it cannot be retried with fewer slots.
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

    /// Called before each entry is applied. Returns whether its writes must be captured.
    pub(super) fn begin_entry(&mut self, header: &Header, settings: &Settings) -> bool {
        if header.now < self.now {
            // A key that clients have seen expire would be live again at the target.
            self.abort_copy("the shard's clock moved backwards");
        }
        self.set_context(header, settings);
        self.end.is_none() && self.given_at.is_none()
    }

    /// Sets the time and settings of the following writes. A commit may have an earlier time than its entry. That is
    /// safe, because its keys have been locked since that time.
    pub(in crate::shard) fn set_context(&mut self, header: &Header, settings: &Settings) {
        (self.now, self.level, self.databases) = (header.now, header.level, settings.databases);
        self.context.clear();
        self.context.resize(HEADER_BYTES, 0);
        header.write(&mut self.context);
        settings.write(&mut Encoder(&mut self.context));
        self.has_context = false;
    }

    /// Returns an empty capture for writes that may be undone. They count only once it is [appended](Self::append).
    pub(in crate::shard) fn stage(&self) -> Self {
        let (slots, context) = (self.slots.clone(), self.context.clone());
        Self { slots, context, fragments: VecDeque::new(), bytes: 0, has_context: false, scratch: Vec::new(), ..*self }
    }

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

    /// Returns whether a command changes a key in the slots and depends on one outside, so the target cannot redo it.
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
            // Capture the stored value, because the target lacks any keys of other slots that the command read.
            let mut stored = keys.iter().filter(|(_, access)| !matches!(access, Access::Read | Access::ReadMeta));
            return stored.try_for_each(|&(index, _)| self.value(store, Address::new(db, args[index])));
        }
        let inside: SmallVec<[usize; 4]> =
            keys.iter().map(|&(index, _)| index).filter(|&index| self.slots.contains(slot_of(args[index]))).collect();
        match spec.shards {
            _ if keys.is_empty() => self.abort_copy("a command changed the whole dataset"),
            _ if inside.is_empty() => {}
            _ if inside.len() == keys.len() => self.command(write, args),
            Shards::ByKey { width, .. } => {
                let narrowed = inside.iter().flat_map(|&index| args[index..].iter().take(width));
                let narrowed: Vec<&[u8]> = args[..1].iter().chain(narrowed).copied().collect();
                self.command(write, &narrowed);
            }
            _ => match (narrow(write, &inside, store, self.now)?, changed_keys(spec, db, self.databases, args)) {
                (Narrowed::Nothing, _) => {}
                (Narrowed::Command(args), _) => self.command(write, &Vec::from_iter(args.iter().map(Vec::as_slice))),
                (Narrowed::Values, ChangedKeys::Keys(changed)) if self.level >= Level::TRANSACTIONS => {
                    for (db, key) in changed {
                        self.value(store, Address::new(db, key))?;
                    }
                }
                (Narrowed::Values, _) => self.abort_copy("a command used keys both inside and outside these slots"),
            },
        }
        Ok(())
    }

    /// Captures FLUSHDB or FLUSHALL. Below level 5, these have already aborted the copy.
    fn flush(&mut self, write: &Write<'_>) {
        let db = if matches!(write.spec.databases, Databases::All) { ALL_DATABASES } else { write.db.0 };
        match write.scope {
            Some(scope) if scope.is_disjoint(&self.slots) => {}
            Some(scope) if !self.slots.is_subset(scope) => self.abort_copy("a flush cleared some of the slots"),
            _ => self.push(ITEM_ARGS, |data| {
                data.push(FLUSH);
                data.extend_from_slice(&db.to_le_bytes());
            }),
        }
    }

    fn command(&mut self, write: &Write<'_>, args: &[&[u8]]) {
        self.record(args.len(), (write.seed, write.has_failed), |encoder| encoder.command(write.db, args));
    }

    /// Captures a key's current value, or its absence.
    fn value(&mut self, store: &Store, at: Address<'_>) -> StorageResult<()> {
        if !self.slots.contains(at.slot) {
            return Ok(());
        }
        let engine = store.engine(at.db, at.key);
        // A value on disk may be larger than the memory.
        if engine.memory_usage(at, SIZE_SAMPLES, self.now)?.is_some_and(|bytes| bytes > self.max_bytes) {
            self.give_up(CopyEnded::TooSlow);
            return Ok(());
        }
        match engine.object(at, self.now)? {
            Some((value, expires_at)) => {
                let mut object = Vec::new();
                value.encode(&mut object);
                self.put(at.db, at.key, expires_at, &object);
            }
            None => self.remove(at.db, at.key),
        }
        Ok(())
    }

    pub(in crate::shard) fn put(&mut self, db: Db, key: &[u8], expires_at: Option<UnixMs>, object: &[u8]) {
        if self.slots.contains(slot_of(key)) {
            self.record(ITEM_ARGS, (0, false), |encoder| encoder.put(db, key, expires_at, object));
        }
    }

    pub(in crate::shard) fn remove(&mut self, db: Db, key: &[u8]) {
        if self.slots.contains(slot_of(key)) {
            self.record(ITEM_ARGS, (0, false), |encoder| encoder.remove(db, key));
        }
    }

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

    /// Aborts the copy, unless the slots were already given, in which case it is complete.
    pub(super) fn abort_copy(&mut self, why: &'static str) {
        self.give_up(CopyEnded::Overtaken(why));
    }

    /// Records that the shard no longer owns `lost`, through `Give` (`is_given`) or otherwise.
    pub(super) fn note_loss(&mut self, lost: &SlotSet, is_given: bool) {
        if is_given && *lost == self.slots {
            self.given_at.get_or_insert(self.now);
        } else if !lost.is_disjoint(&self.slots) {
            self.abort_copy("the shard no longer owns the slots");
        }
    }

    /// Returns the time of the entry that gave the slots away. No read of them had a later time.
    pub(super) fn given_at(&self) -> Option<UnixMs> {
        self.given_at
    }

    /// Takes fragments until they reach `MIGRATION_PART_BYTES` or `args_max` arguments. Also returns the bytes left.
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
