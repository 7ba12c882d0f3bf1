//! Limits the data and work that a script's commands cause beyond their arguments, which are charged separately.
//!
//! `maxmemory` does not stop a script once it has written. A loop of SETRANGE or COPY would exhaust the memory of every
//! replica, and again after each restart. Sizes are measured on the values, not on an engine's memory, so all replicas
//! agree.
//!
//! A script may add as many bytes as it has steps in its budget. Below level 5, every stored copy counts in full, and
//! the interpreter charges a cost estimated from the arguments. Since level 5, only growth counts, and the measured
//! work has its own limit.

use std::collections::BTreeMap;

use crate::command::{Access, CommandOutcome, CommandSpec, Flags, Group, Growth, keys_of};
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::script::{Abort, Environment, Invocation};
use crate::shard::events::key_events::{ChangedKeys, changed_keys};
use crate::storage::store::Store;
use crate::storage::{Address, Kind, Object, StorageError, StorageResult};
use crate::types::Db;
use crate::types::extension::ExtensionId;

/// A command such as SETRANGE that can add at most this many bytes is not measured: its base cost covers them.
const FREE_BYTES: u64 = 256;
/// Growth of at least this size is refunded if the script deletes the key. Smaller amounts are not worth tracking.
const REFUND_MIN_BYTES: u64 = 4096;
/// The number of copied bytes that cost one step.
const BYTES_PER_STEP: u64 = 16;
const STEPS_PER_READ_ELEMENT: u64 = 4;
const STEPS_PER_STORED_ELEMENT: u64 = 16;
/// The cost of each key of a PFMERGE, which visits all registers however short the value is.
const STEPS_PER_HYPERLOGLOG: u64 = 2048;

type Command<'c> = (&'c CommandSpec, Db, &'c [&'c [u8]]);

#[derive(Clone, Copy, Default)]
struct Size {
    bytes: u64,
    elements: u64,
}

impl Size {
    fn steps(self) -> u64 {
        self.bytes / BYTES_PER_STEP + self.elements * STEPS_PER_STORED_ELEMENT
    }
}

pub(in crate::shard) struct ScriptGrowth<'s> {
    request: &'s [&'s [u8]],
    environment: &'s Environment<'s>,
    added_bytes: u64,
    work_steps: u64,
    /// The prior size of the current command's written keys; `None` unless they may grow by more than its arguments.
    before: Option<Size>,
    /// For each key, the part of `added_bytes` that deleting it refunds.
    refunds: BTreeMap<(Db, Vec<u8>), u64>,
}

fn copies(spec: &CommandSpec) -> bool {
    // PFMERGE counts as a copy, because it may expand a small sparse value to the dense encoding.
    matches!(spec.growth, Growth::Copy) || spec.flags.has(Flags::DESERIALIZES) || spec.name == "PFMERGE"
}

fn written_keys<'c>((spec, db, args): Command<'c>, databases: u16) -> impl Iterator<Item = (Db, &'c [u8])> {
    let keys = if let ChangedKeys::Keys(keys) = changed_keys(spec, db, databases, args) { Some(keys) } else { None };
    keys.into_iter().flatten()
}

impl<'s> ScriptGrowth<'s> {
    pub(in crate::shard) fn new(request: &'s [&'s [u8]], environment: &'s Environment<'s>) -> Self {
        Self { request, environment, added_bytes: 0, work_steps: 0, before: None, refunds: BTreeMap::new() }
    }

    fn measures_work(&self) -> bool {
        self.environment.level >= Level::INTEGRITY
    }

    pub(in crate::shard) fn before(&mut self, store: &Store, command: Command<'_>) -> Result<(), Abort> {
        self.measure_before(store, command).map_err(Abort::Storage)
    }

    fn measure_before(&mut self, store: &Store, command @ (spec, db, args): Command<'_>) -> StorageResult<()> {
        self.before = None;
        if matches!(spec.growth, Growth::Offset(_) | Growth::Estimated(_)) && spec.growth.bytes(args) > FREE_BYTES {
            self.before = Some(self.written_size(store, command)?);
        } else if copies(spec) && self.measures_work() {
            let before = self.written_size(store, command)?;
            self.work_steps += before.steps() / 4 + self.source_steps(store, command)?;
            self.before = Some(before);
        } else if copies(spec) {
            self.before = Some(Size::default());
        } else if !self.refunds.is_empty() && spec.deletes_keys() {
            for &key in &args[1..] {
                if let Some(refund_bytes) = self.refunds.remove(&(db, key.to_vec())) {
                    // Cap the refund at the key's current size, because the value may have been renamed since.
                    self.added_bytes -= refund_bytes.min(self.size(store, db, key)?.bytes);
                }
            }
        }
        Ok(())
    }

    /// Measures the store after a command, and aborts the script if its added bytes or work exceed its step budget.
    pub(in crate::shard) fn after(
        &mut self,
        store: &Store,
        command: Command<'_>,
        outcome: &CommandOutcome,
    ) -> Result<(), Abort> {
        let Some(before) = self.before else { return Ok(()) };
        if outcome.error().is_none() || !copies(command.0) {
            let after = self.written_size(store, command).map_err(Abort::Storage)?;
            let added_bytes = after.bytes.saturating_sub(before.bytes);
            self.added_bytes += added_bytes;
            if self.measures_work() {
                self.work_steps += if copies(command.0) { after.steps() } else { added_bytes / BYTES_PER_STEP };
                if added_bytes >= REFUND_MIN_BYTES
                    && let Some((db, key)) = written_keys(command, self.environment.shared.databases).next()
                {
                    *self.refunds.entry((db, key.to_vec())).or_default() += added_bytes;
                }
            }
        }
        let (invocation, _) = Invocation::split(self.request).expect("it runs");
        if self.added_bytes.max(self.work_steps) > invocation.budget.steps { Err(Abort::Steps) } else { Ok(()) }
    }

    fn written_size(&self, store: &Store, command @ (spec, db, args): Command<'_>) -> StorageResult<Size> {
        if let Group::Extension(id) = spec.group {
            let keys = written_keys(command, self.environment.shared.databases).into_set();
            let each = keys.into_iter().map(|(db, key)| self.extension_bytes(store, Address::new(db, key), id));
            return Ok(Size { bytes: each.sum::<StorageResult<u64>>()?, elements: 0 });
        }
        if !copies(spec) {
            return Ok(Size { bytes: self.string_length(store, db, args[1])?, elements: 0 });
        }
        written_keys(command, self.environment.shared.databases).try_fold(Size::default(), |sum, (db, key)| {
            let size = self.size(store, db, key)?;
            Ok(Size { bytes: sum.bytes + size.bytes, elements: sum.elements + size.elements })
        })
    }

    fn extension_bytes(&self, store: &Store, at: Address<'_>, id: ExtensionId) -> StorageResult<u64> {
        match store.engine(at.db, at.key).extension(at, id, self.environment.now) {
            Err(StorageError::WrongType) => Ok(0),
            found => Ok(found?.map_or(0, |value| value.nominal_bytes())),
        }
    }

    fn string_length(&self, store: &Store, db: Db, key: &[u8]) -> StorageResult<u64> {
        match store.engine(db, key).read_string(Address::new(db, key), self.environment.now) {
            Err(StorageError::WrongType) => Ok(0),
            found => Ok(found?.map_or(0, |string| string.len() as u64)),
        }
    }

    fn size(&self, store: &Store, db: Db, key: &[u8]) -> StorageResult<Size> {
        // A string on disk may be too long to copy.
        if let len @ 1.. = self.string_length(store, db, key)? {
            return Ok(Size { bytes: Object::String(Vec::new()).nominal_bytes() as u64 + len, elements: 0 });
        }
        let Some((object, _)) = store.engine(db, key).object(Address::new(db, key), self.environment.now)? else {
            return Ok(Size::default());
        };
        let elements = match &object {
            Object::String(_) => 0,
            Object::Hash(pairs) => pairs.len(),
            Object::ExpiringHash(fields) => fields.len(),
            Object::List(strings) | Object::Set(strings) => strings.len(),
            Object::Zset(members) => members.len(),
            Object::Extension(object) => object.pages.len(),
            Object::Stream(stream) => {
                stream.len() as usize + stream.groups.iter().map(|it| it.pending.len()).sum::<usize>()
            }
        };
        Ok(Size { bytes: object.nominal_bytes() as u64, elements: elements as u64 })
    }

    /// Returns the cost of reading a command's source keys, which the size of its result does not reflect.
    fn source_steps(&self, store: &Store, (spec, db, args): Command<'_>) -> StorageResult<u64> {
        let sources = keys_of(spec, args).unwrap_or_default().into_iter().filter(|&(_, access)| access == Access::Read);
        let each = sources.map(|(at, _)| self.scan_steps(store, db, args[at]));
        let all = || each.collect::<StorageResult<Vec<u64>>>();
        Ok(match spec.name {
            "SUNIONSTORE" | "ZUNIONSTORE" | "SORT" | "BITOP" => all()?.iter().sum(),
            "PFMERGE" => (args.len() as u64 - 1) * STEPS_PER_HYPERLOGLOG,
            // These iterate over one source, and look up each element in the others.
            "SINTERSTORE" | "ZINTERSTORE" => all()?.into_iter().min().unwrap_or(0),
            "SDIFFSTORE" | "ZDIFFSTORE" => all()?.first().copied().unwrap_or(0),
            // Other commands read about as much as they store.
            _ => 0,
        })
    }

    fn scan_steps(&self, store: &Store, db: Db, key: &[u8]) -> StorageResult<u64> {
        let (engine, at, now) = (store.engine(db, key), Address::new(db, key), self.environment.now);
        let elements = match engine.meta(at, now)?.map(|meta| meta.kind) {
            Some(Kind::String) => return Ok(self.string_length(store, db, key)? / BYTES_PER_STEP),
            Some(Kind::Set) => engine.members(at, now)?.map(|set| set.len()),
            Some(Kind::Zset) => engine.zset(at, now)?.map(|zset| zset.len()),
            Some(Kind::List) => engine.list(at, now)?.map(|list| list.len()),
            Some(Kind::Hash | Kind::Stream | Kind::Extension(_)) | None => None,
        };
        Ok(elements.unwrap_or(0) * STEPS_PER_READ_ELEMENT)
    }
}
