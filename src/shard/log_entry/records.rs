//! Decodes the records of a log entry.

use super::{
    ALL_OWNED, ENTRY, EVICT, FENCE, GUARD, KEYSPACES, LOCK_NAMES, LOCK_STEPS, REACHED, SCOPE, SETTING, STEP, TRANSFER,
    too_new,
};
use crate::codec::{DecodeError, Reader};
use crate::storage::{StorageError, StorageResult};
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, UnixMs};

pub(super) const COMMAND: u8 = 1;

/// One record. A command's arguments are decoded into a vector supplied by the caller.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Record<'a> {
    Command {
        db: Db,
    },
    Expire {
        /// Only keys and hash fields that expire before this time are removed.
        until: UnixMs,
        /// The maximum number of keys, and of hash fields, to remove per engine. The hash engine may use a higher one.
        limit: u32,
    },
    /// Creates or replaces a key with a whole value.
    Put {
        db: Db,
        key: &'a [u8],
        expires_at: Option<UnixMs>,
        object: &'a [u8],
    },
    Remove {
        db: Db,
        key: &'a [u8],
    },
    /// Removes a key from the hash engine to free memory.
    Evict {
        db: Db,
        /// If set, the key is kept unless it has a TTL.
        only_volatile: bool,
        key: &'a [u8],
    },
    /// A setting that applies to this entry only, or a pseudo-setting.
    Setting {
        name: &'a [u8],
        value: &'a [u8],
    },
    /// The entry is executed only if it was logged in this term.
    Fence {
        term: u64,
    },
    /// Begins a change to a new list of keyspaces.
    Keyspaces {
        list: &'a [u8],
    },
    /// Moves a value to another engine.
    Transfer {
        db: Db,
        /// The numbers of the source and target engines.
        engines: (u8, u8),
        key: &'a [u8],
        expires_at: Option<UnixMs>,
        object: &'a [u8],
    },
    Step {
        step: &'a [u8],
        data: &'a [u8],
    },
    /// All keys below this position are now in the engines that the new list of keyspaces assigns them to.
    Reached {
        position: u64,
    },
    LockSteps {
        steps: &'a [u8],
    },
    /// The following commands are executed only if the shard owns the guard's slots and no lock conflicts with them.
    Guard(Guard<'a>),
}

/// The precondition of a batch. See `apply/guard.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Guard<'a> {
    /// The number of following command records that belong to the batch.
    pub(crate) writes: u64,
    /// The encoded slots, scope or lock names; `None` means all slots, or with `is_of_owned` all that the shard owns.
    slots: Option<&'a [u8]>,
    /// Whether `slots` is an encoded scope.
    is_scope: bool,
    has_names: bool,
    /// Whether the scope must equal all slots that the shard owns, with no hand-over pending and nothing locked.
    pub(crate) only_whole: bool,
    /// Whether the batch needs whichever slots the shard owns.
    pub(crate) is_of_owned: bool,
}

impl Guard<'_> {
    /// Returns the slots, if any, to which guarded commands such as FLUSHALL are limited. The shard must own them.
    #[inline]
    pub(crate) fn scope(&self) -> StorageResult<Option<SlotSet>> {
        let Some(bytes) = self.slots.filter(|_| self.is_scope) else { return Ok(None) };
        crate::codec::decode(bytes)
            .map(Some)
            .map_err(|error| StorageError::Corrupt { what: ENTRY, detail: error.to_string() })
    }

    /// Returns the slots that the shard must own, or `None` for all (or all owned) slots. Meaningless with a scope.
    #[inline]
    pub(crate) fn slots(&self) -> Option<impl Iterator<Item = Slot>> {
        // The slot is the last two bytes of a little-endian lock name.
        let items = self.slots?.chunks_exact(if self.has_names { 8 } else { 2 });
        Some(items.filter_map(|item| Some(Slot(u16::from_le_bytes(*item.last_chunk()?) % SLOT_COUNT))))
    }

    /// Returns the names of the locks that the batch conflicts with, if the guard has them.
    pub(crate) fn lock_names(&self) -> Option<impl Iterator<Item = u64>> {
        Some(self.slots.filter(|_| self.has_names)?.as_chunks().0.iter().map(|&bytes| u64::from_le_bytes(bytes)))
    }
}

#[derive(Clone)]
pub(crate) struct Records<'a> {
    reader: Reader<'a>,
}

impl<'a> Records<'a> {
    /// Creates a reader over encoded records that have no entry header.
    pub(crate) fn over(records: &'a [u8]) -> Self {
        Self { reader: Reader::new(records, ENTRY) }
    }

    pub(in crate::shard) fn remaining_bytes(&self) -> usize {
        self.reader.remaining()
    }

    /// Returns the next record. For a command, replaces the contents of `args` with its arguments.
    #[inline]
    pub(crate) fn next(&mut self, args: &mut Vec<&'a [u8]>) -> StorageResult<Option<Record<'a>>> {
        if self.is_at_command() {
            args.clear();
            Ok(Some(Record::Command { db: self.command(args)? }))
        } else {
            self.other()
        }
    }

    #[inline]
    pub(in crate::shard) fn is_at_command(&self) -> bool {
        self.reader.clone().take_rest().first() == Some(&COMMAND)
    }

    /// Decodes the next record, which must be a command. Appends its arguments to `args` and returns its database.
    #[inline(always)]
    pub(in crate::shard) fn command(&mut self, args: &mut Vec<&'a [u8]>) -> Result<Db, DecodeError> {
        let reader = &mut self.reader;
        let [_tag, db @ ..] = reader.array::<3>()?;
        for _ in 0..reader.varint()? {
            args.push(reader.sized()?);
        }
        Ok(Db(u16::from_le_bytes(db)))
    }

    /// Decodes the next record, which must not be a command.
    pub(in crate::shard) fn other(&mut self) -> StorageResult<Option<Record<'a>>> {
        let reader = &mut self.reader;
        if reader.remaining() == 0 {
            return Ok(None);
        }
        Ok(Some(match reader.u8()? {
            2 => Record::Expire { until: UnixMs(reader.i64()?), limit: reader.u32()? },
            3 => {
                let db = Db(reader.u16()?);
                let key = reader.sized()?;
                let expires_at = read_expiry(reader)?;
                Record::Put { db, key, expires_at, object: reader.sized()? }
            }
            4 => Record::Remove { db: Db(reader.u16()?), key: reader.sized()? },
            EVICT => Record::Evict { db: Db(reader.u16()?), only_volatile: reader.u8()? != 0, key: reader.sized()? },
            STEP => Record::Step { step: reader.sized()?, data: reader.sized()? },
            LOCK_STEPS => Record::LockSteps { steps: reader.sized()? },
            SETTING => Record::Setting { name: reader.sized()?, value: reader.sized()? },
            FENCE => Record::Fence { term: reader.u64()? },
            KEYSPACES => Record::Keyspaces { list: reader.sized()? },
            TRANSFER => {
                let db = Db(reader.u16()?);
                let engines = (reader.u8()?, reader.u8()?);
                let key = reader.sized()?;
                let expires_at = read_expiry(reader)?;
                Record::Transfer { db, engines, key, expires_at, object: reader.sized()? }
            }
            REACHED => Record::Reached { position: reader.u64()? },
            GUARD => {
                let (writes, all) = (reader.varint()?, reader.u8()?);
                Record::Guard(Guard {
                    writes,
                    slots: Some(reader.sized()?).filter(|_| all == 0 || all == LOCK_NAMES),
                    is_scope: false,
                    has_names: all == LOCK_NAMES,
                    only_whole: false,
                    is_of_owned: all == ALL_OWNED,
                })
            }
            SCOPE => {
                let (writes, only_whole) = (reader.varint()?, reader.u8()? != 0);
                Record::Guard(Guard {
                    writes,
                    slots: Some(reader.sized()?),
                    is_scope: true,
                    has_names: false,
                    only_whole,
                    is_of_owned: false,
                })
            }
            other => return Err(too_new(format!("a record with tag {other}"))),
        }))
    }
}

fn read_expiry(reader: &mut Reader<'_>) -> StorageResult<Option<UnixMs>> {
    Ok(Some(reader.i64()?).filter(|&at| at != i64::MIN).map(UnixMs))
}
