//! The records of a log entry, and how they are read.

use super::{
    ALL_OWNED, ENTRY, EVICT, FENCE, GUARD, KEYSPACES, LOCK_STEPS, REACHED, SCOPE, SETTING, STEP, TRANSFER, too_new,
};
use crate::codec::{DecodeError, Reader};
use crate::storage::{StorageError, StorageResult};
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, UnixMs};

/// The tag of a command record.
pub(super) const COMMAND: u8 = 1;

/// One record, its arguments left in the caller's vector.
#[derive(Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A client's command.
    Command {
        /// The database it runs in.
        db: Db,
    },
    /// Remove expired keys.
    Expire {
        /// Those that expire before this.
        until: UnixMs,
        /// Not more than so many.
        limit: u32,
    },
    /// Create or replace a key with a whole value.
    Put {
        /// Its database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// When it expires.
        expires_at: Option<UnixMs>,
        /// The encoded object.
        object: &'a [u8],
    },
    /// Remove a key.
    Remove {
        /// Its database.
        db: Db,
        /// The key.
        key: &'a [u8],
    },
    /// Remove a key from the hash engine to free memory.
    Evict {
        /// Its database.
        db: Db,
        /// The key stays if it has no time to live.
        only_volatile: bool,
        /// The key.
        key: &'a [u8],
    },
    /// A setting that holds for the entry.
    Setting {
        /// Its name.
        name: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// The entry counts only if it is in the log under this term.
    Fence {
        /// The term.
        term: u64,
    },
    /// Begin to carry out a list of keyspaces.
    Keyspaces {
        /// The encoded list.
        list: &'a [u8],
    },
    /// A value leaves one engine for another.
    Transfer {
        /// Its database.
        db: Db,
        /// The engine that has it, and the one that gets it, by their numbers.
        engines: (u8, u8),
        /// Its key.
        key: &'a [u8],
        /// When it expires.
        expires_at: Option<UnixMs>,
        /// The encoded object.
        object: &'a [u8],
    },
    /// A step of a migration of slots.
    Step {
        /// The encoded step.
        step: &'a [u8],
        /// What it brings.
        data: &'a [u8],
    },
    /// All keys below a position are where the list says.
    Reached {
        /// The position.
        position: u64,
    },
    /// Steps of a transaction across shards.
    LockSteps {
        /// The encoded steps.
        steps: &'a [u8],
    },
    /// The next commands are executed only if the shard serves some slots.
    Guard(Guard<'a>),
}

/// The condition of a batch; see `guard`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guard<'a> {
    /// Number of the command records behind it that belong to the batch.
    pub writes: u64,
    /// `None` for all.
    slots: Option<&'a [u8]>,
    /// They are an encoded scope.
    is_scope: bool,
    /// The scope has to be all that the shard owns or may own again.
    pub only_whole: bool,
    /// It needs the slots that the shard owns, whichever they are.
    pub is_of_owned: bool,
}

impl Guard<'_> {
    /// The slots that the commands behind it concern, if they are about all keys and name some. The shard must own them.
    ///
    /// # Errors
    /// When the bytes are not what [`Encoder`](super::Encoder) writes.
    #[inline]
    pub fn scope(&self) -> StorageResult<Option<SlotSet>> {
        let Some(bytes) = self.slots.filter(|_| self.is_scope) else { return Ok(None) };
        crate::codec::decode(bytes)
            .map(Some)
            .map_err(|error| StorageError::Corrupt { what: ENTRY, detail: error.to_string() })
    }

    /// The slots that the shard must own if there is no scope; `None` for all.
    #[inline]
    pub fn slots(&self) -> Option<impl Iterator<Item = Slot>> {
        Some(self.slots?.as_chunks().0.iter().map(|&bytes| Slot(u16::from_le_bytes(bytes) % SLOT_COUNT)))
    }
}

/// The records of an entry, in order.
#[derive(Clone)]
pub struct Records<'a> {
    reader: Reader<'a>,
}

impl<'a> Records<'a> {
    /// Records without a header.
    pub fn over(records: &'a [u8]) -> Self {
        Self { reader: Reader::new(records, ENTRY) }
    }

    /// Bytes that are not read yet.
    pub(in crate::shard) fn remaining_bytes(&self) -> usize {
        self.reader.remaining()
    }

    /// The next record; a command's arguments replace the contents of `args`.
    ///
    /// # Errors
    /// When the bytes are not what [`Encoder`](super::Encoder) writes.
    #[inline]
    pub fn next(&mut self, args: &mut Vec<&'a [u8]>) -> StorageResult<Option<Record<'a>>> {
        if self.is_at_command() {
            args.clear();
            Ok(Some(Record::Command { db: self.command(args)? }))
        } else {
            self.other()
        }
    }

    /// Whether the next record is a command.
    #[inline]
    pub(in crate::shard) fn is_at_command(&self) -> bool {
        self.reader.clone().take_rest().first() == Some(&COMMAND)
    }

    /// Appends the arguments of the next record, which is a command, and returns its database.
    #[inline(always)]
    pub(in crate::shard) fn command(&mut self, args: &mut Vec<&'a [u8]>) -> Result<Db, DecodeError> {
        let reader = &mut self.reader;
        let [_tag, db @ ..] = reader.array::<3>()?;
        for _ in 0..reader.varint()? {
            args.push(reader.sized()?);
        }
        Ok(Db(u16::from_le_bytes(db)))
    }

    /// The next record, which is no command.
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
                    slots: Some(reader.sized()?).filter(|_| all == 0),
                    is_scope: false,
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
