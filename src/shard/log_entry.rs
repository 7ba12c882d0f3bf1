//! The payload of a log entry: the commands of many batches.
//!
//! ```text
//! entry   = level u8 | now_ms i64 | seed u64 | origin u64 | sequence u64 | record*
//! record  = 1 | db u16 | argc varint | argc × (length varint | bytes)      a client's command
//!         | 2 | until_ms i64 | limit u32                                   expire what is due
//!         | 3 | db u16 | key | expires_at_ms i64 (i64::MIN: none) | object put a whole value
//!         | 4 | db u16 | key                                               remove a key
//!         | 5 | name | value                                               a setting; before all records but a fence
//!         | 6 | term u64                                                   a fence; the first record if there is one
//!         | 7 | list                                                       begin to carry out a list of keyspaces
//!         | 8 | db u16 | from u8 | to u8 | key | expires_at_ms i64 | object a value leaves one engine for another
//!         | 9 | position u64                                               all keys below it are where the list says
//!         | 10 | db u16 | only_volatile u8 | key                           evict a key from memory; since level 3
//!         | 11 | step | data                                               a step of a migration, see `slots`; since level 4
//!         | 12 | writes varint | all u8 | slots                            a guard of the next commands; since level 4
//!         | 13 | writes varint | only_whole u8 | scope                     the same, and they concern these slots only
//! scope   = length varint | a `SlotSet` as `codec::encode` has it
//! slots   = length varint | length / 2 × slot u16
//! key, object, name, value, list, step, data = length varint | bytes
//! ```
//! Integers are little-endian, varints LEB128. `level` is the feature level that was in force when the entry was proposed
//! (`crate::level`). Every replica and every replay executes its commands as they were at that level. `origin` and `sequence`
//! let the proposing process find the clients that wait for the entry.
//!
//! The settings are those that decide what commands do: `databases`, by which SWAPDB, MOVE and COPY refuse numbers,
//! `proto-max-bulk-len`, which bounds the strings that they build, and the thresholds of encodings. These show not only in OBJECT ENCODING: how a set is kept decides which member SPOP
//! draws. An entry names those that are not the default and hold for this entry alone, so that it does not matter how
//! the node is configured that executes it, nor with which entry a replay begins.
//!
//! An entry with a *fence* was written by the leader of that term, who had applied everything that is before the term in the
//! log: its time is not before theirs, and what was decided by the leader's state still holds. If the log has it under another
//! term, something may have come between: then nothing of it is executed, on any replica. Every entry of a shard that can have
//! several replicas has one; alone, only those that were decided so.

use crate::codec::{Reader, push_sized, push_varint};
use crate::level::Level;
use crate::storage::{StorageError, StorageResult};
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet, UnixMs};

/// The setting that says how many databases there are.
pub const DATABASES: &[u8] = b"databases";
/// The setting that bounds the strings commands build.
pub const BULK_MAX_BYTES: &[u8] = b"proto-max-bulk-len";
/// Not a setting: the node whose row engines have what counts, in decimal. See `history`.
pub const ROWS_OF: &[u8] = b"rows-of";
/// Not a setting: commands on a key that are to panic, as [`PlantedPanic`](crate::shard::PlantedPanic) has it.
pub const PLANTED_PANIC: &[u8] = b"planted-panic";
/// Not a setting: the text of a script that this entry or a later one runs. See `script_texts`.
pub const SCRIPT_TEXT: &[u8] = b"script";
/// Not a setting: the keyspaces that the entry's scripts may not add to, since level 5. See [`FullKeyspaces`](crate::command::FullKeyspaces).
pub const FULL_KEYSPACES: &[u8] = b"full-keyspaces";
/// Not a setting: the blocked clients that the entry may serve, since level 5. See [`encode_waiters`].
pub const WAITERS: &[u8] = b"waiters";
/// What errors call the bytes that are read here.
const ENTRY: &str = "log entry";
/// Bytes before the first record.
pub const HEADER_BYTES: usize = 33;

/// The fixed part of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The feature level at which its commands are executed.
    pub level: Level,
    /// The time at which all commands of the entry happen.
    pub now: UnixMs,
    /// Seed of the entry's random numbers.
    pub seed: u64,
    /// Which process proposed the entry: a random number drawn at its start.
    pub origin: u64,
    /// Counts the proposals of that process.
    pub sequence: u64,
}

impl Header {
    /// Overwrites the first [`HEADER_BYTES`] of an entry.
    pub fn write(&self, entry: &mut [u8]) {
        entry[0] = self.level.0;
        entry[1..9].copy_from_slice(&self.now.0.to_le_bytes());
        entry[9..17].copy_from_slice(&self.seed.to_le_bytes());
        entry[17..25].copy_from_slice(&self.origin.to_le_bytes());
        entry[25..33].copy_from_slice(&self.sequence.to_le_bytes());
    }

    /// Reads the header and returns it with the records.
    ///
    /// # Errors
    /// When the entry is too short or of a level that this build does not know.
    pub fn read(entry: &[u8]) -> StorageResult<(Self, Records<'_>)> {
        let mut reader = Reader::new(entry, ENTRY);
        let level = Level(reader.u8()?).known().map_err(|error| too_new(format!("it {error}")))?;
        let (now, seed) = (UnixMs(reader.i64()?), reader.u64()?);
        let header = Self { level, now, seed, origin: reader.u64()?, sequence: reader.u64()? };
        Ok((header, Records { reader }))
    }
}

/// One record, its arguments left in the caller's vector.
#[derive(Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A client's command.
    Command {
        /// The database it runs in.
        db: Db,
    },
    /// Remove keys whose time has come.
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
    /// The next commands are executed only if the shard owns some slots.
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
}

impl Guard<'_> {
    /// The slots that the commands behind it concern, if they are about all keys and name some. The shard must own them.
    ///
    /// # Errors
    /// When the bytes are not what [`Encoder`] writes.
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

const SETTING: u8 = 5;
const FENCE: u8 = 6;
const KEYSPACES: u8 = 7;
const TRANSFER: u8 = 8;
const REACHED: u8 = 9;
const EVICT: u8 = 10;
const STEP: u8 = 11;
const GUARD: u8 = 12;
const SCOPE: u8 = 13;

/// The fence of an entry, if it has one.
pub fn fence_of(entry: &[u8]) -> Option<u64> {
    let (&tag, rest) = entry.get(HEADER_BYTES..)?.split_first()?;
    let term = rest.first_chunk::<8>().filter(|_| tag == FENCE)?;
    Some(u64::from_le_bytes(*term))
}

/// Changes the term of an entry's fence, if it has one.
pub fn set_fence(entry: &mut [u8], term: u64) {
    if fence_of(entry).is_some() {
        entry[HEADER_BYTES + 1..][..8].copy_from_slice(&term.to_le_bytes());
    }
}

/// Adds a setting to an entry, once for each value.
pub fn insert_settings<'t>(entry: &mut Vec<u8>, name: &[u8], values: impl Iterator<Item = &'t [u8]>) {
    let records = entry.split_off(HEADER_BYTES + fence_of(entry).map_or(0, |term| 1 + size_of_val(&term)));
    values.for_each(|value| Encoder(entry).setting(name, value));
    entry.extend(records);
}

/// The value of [`WAITERS`]. A point is the number of a command in the entry, from 1, behind which the clients are looked at.
/// Their commands follow in the order of their arrival.
///
/// ```text
/// waiters = count varint | count × point varint | command record*
/// ```
pub fn encode_waiters(points: &[u64], commands: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(2 * points.len() + commands.len() + 1);
    push_varint(&mut value, points.len() as u64);
    points.iter().for_each(|&point| push_varint(&mut value, point));
    value.extend_from_slice(commands);
    value
}

/// Reads what [`encode_waiters`] wrote.
///
/// # Errors
/// When the bytes are something else.
pub fn decode_waiters(value: &[u8]) -> StorageResult<(Vec<u64>, Records<'_>)> {
    let mut reader = Reader::new(value, ENTRY);
    let points = (0..reader.varint()?).map(|_| reader.varint()).collect::<Result<_, _>>()?;
    Ok((points, Records { reader }))
}

/// Takes the guards out of an entry that this process has encoded.
pub fn remove_guards(entry: &mut Vec<u8>) {
    let all = entry.split_off(HEADER_BYTES);
    let (mut records, mut args, mut start) = (Records::over(&all), Vec::new(), 0);
    while let Some(record) = records.next(&mut args).expect("it was encoded here") {
        let end = all.len() - records.reader.remaining();
        if !matches!(record, Record::Guard(_)) {
            entry.extend_from_slice(&all[start..end]);
        }
        start = end;
    }
}

/// Visits the settings of an entry, with their names.
///
/// # Errors
/// When the bytes are not what [`Encoder`] writes.
pub fn settings_of(entry: &[u8], mut visit: impl FnMut(&[u8], &[u8])) -> StorageResult<()> {
    let mut rest = entry.get(HEADER_BYTES..).unwrap_or_default();
    while let Some((&tag, behind)) = rest.split_first() {
        let mut reader = Reader::new(behind, ENTRY);
        match tag {
            FENCE => {
                reader.u64()?;
            }
            SETTING => visit(reader.sized()?, reader.sized()?),
            _ => break,
        }
        rest = reader.take_rest();
    }
    Ok(())
}

/// The records of an entry, in order.
pub struct Records<'a> {
    reader: Reader<'a>,
}

impl<'a> Records<'a> {
    /// Records that stand alone, without a header.
    pub fn over(records: &'a [u8]) -> Self {
        Self { reader: Reader::new(records, ENTRY) }
    }

    /// The next record; a command's arguments replace the contents of `args`.
    ///
    /// # Errors
    /// When the bytes are not what [`Encoder`] writes.
    #[inline]
    pub fn next(&mut self, args: &mut Vec<&'a [u8]>) -> StorageResult<Option<Record<'a>>> {
        let reader = &mut self.reader;
        if reader.remaining() == 0 {
            return Ok(None);
        }
        Ok(Some(match reader.u8()? {
            1 => {
                let db = Db(reader.u16()?);
                let count = reader.varint()?;
                args.clear();
                for _ in 0..count {
                    args.push(reader.sized()?);
                }
                Record::Command { db }
            }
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
                let (writes, is_all) = (reader.varint()?, reader.u8()? != 0);
                Record::Guard(Guard {
                    writes,
                    slots: Some(reader.sized()?).filter(|_| !is_all),
                    is_scope: false,
                    only_whole: false,
                })
            }
            SCOPE => {
                let (writes, only_whole) = (reader.varint()?, reader.u8()? != 0);
                Record::Guard(Guard { writes, slots: Some(reader.sized()?), is_scope: true, only_whole })
            }
            other => return Err(too_new(format!("a record with tag {other}"))),
        }))
    }
}

fn read_expiry(reader: &mut Reader<'_>) -> StorageResult<Option<UnixMs>> {
    Ok(Some(reader.i64()?).filter(|&at| at != i64::MIN).map(UnixMs))
}

/// Appends records to a buffer.
pub struct Encoder<'a>(pub &'a mut Vec<u8>);

impl Encoder<'_> {
    /// A client's command.
    #[inline]
    pub fn command(&mut self, db: Db, args: &[&[u8]]) {
        self.0.push(1);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        push_varint(self.0, args.len() as u64);
        for arg in args {
            push_sized(self.0, arg);
        }
    }

    /// The guard of so many commands, which need these slots, or all.
    pub fn guard(&mut self, writes: usize, slots: Option<&[Slot]>) {
        self.0.push(GUARD);
        push_varint(self.0, writes as u64);
        self.0.push(slots.is_none().into());
        let slots = slots.unwrap_or_default();
        push_varint(self.0, 2 * slots.len() as u64);
        self.0.extend(slots.iter().flat_map(|slot| slot.0.to_le_bytes()));
    }

    /// The guard of so many commands about all keys, which concern these slots only.
    pub fn scope(&mut self, writes: usize, scope: &SlotSet, only_whole: bool) {
        self.0.push(SCOPE);
        push_varint(self.0, writes as u64);
        self.0.push(only_whole.into());
        push_sized(self.0, &crate::codec::encode(scope).expect("slots can be encoded"));
    }

    /// A sweep of expired keys.
    pub fn expire(&mut self, until: UnixMs, limit: u32) {
        self.0.push(2);
        self.0.extend_from_slice(&until.0.to_le_bytes());
        self.0.extend_from_slice(&limit.to_le_bytes());
    }

    /// A whole value.
    pub fn put(&mut self, db: Db, key: &[u8], expires_at: Option<UnixMs>, object: &[u8]) {
        self.0.push(3);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        push_sized(self.0, key);
        self.0.extend_from_slice(&expires_at.map_or(i64::MIN, |at| at.0).to_le_bytes());
        push_sized(self.0, object);
    }

    /// A removal.
    pub fn remove(&mut self, db: Db, key: &[u8]) {
        self.0.push(4);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        push_sized(self.0, key);
    }

    /// An eviction.
    pub fn evict(&mut self, db: Db, key: &[u8], only_volatile: bool) {
        self.0.push(EVICT);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        self.0.push(only_volatile.into());
        push_sized(self.0, key);
    }

    /// A step of a migration.
    pub fn step(&mut self, step: &[u8], data: &[u8]) {
        self.0.push(STEP);
        push_sized(self.0, step);
        push_sized(self.0, data);
    }

    /// A setting.
    pub fn setting(&mut self, name: &[u8], value: &[u8]) {
        self.0.push(SETTING);
        push_sized(self.0, name);
        push_sized(self.0, value);
    }

    /// A fence, before all other records.
    pub fn fence(&mut self, term: u64) {
        self.0.push(FENCE);
        self.0.extend_from_slice(&term.to_le_bytes());
    }

    /// The beginning of a change to another list of keyspaces.
    pub fn keyspaces(&mut self, list: &[u8]) {
        self.0.push(KEYSPACES);
        push_sized(self.0, list);
    }

    /// A value that leaves one engine for another.
    pub fn transfer(&mut self, db: Db, engines: (u8, u8), key: &[u8], expires_at: Option<UnixMs>, object: &[u8]) {
        self.0.push(TRANSFER);
        self.0.extend_from_slice(&db.0.to_le_bytes());
        self.0.extend_from_slice(&[engines.0, engines.1]);
        push_sized(self.0, key);
        self.0.extend_from_slice(&expires_at.map_or(i64::MIN, |at| at.0).to_le_bytes());
        push_sized(self.0, object);
    }

    /// All keys below a position have moved.
    pub fn reached(&mut self, position: u64) {
        self.0.push(REACHED);
        self.0.extend_from_slice(&position.to_le_bytes());
    }
}

fn too_new(detail: String) -> StorageError {
    StorageError::TooNew { what: ENTRY, detail }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: Header = Header { level: Level::FIRST, now: UnixMs(-5), seed: 7, origin: u64::MAX, sequence: 300 };

    fn sample() -> Vec<u8> {
        let mut entry = vec![0; HEADER_BYTES];
        HEADER.write(&mut entry);
        let mut encoder = Encoder(&mut entry);
        let long = [b'x'; 200];
        encoder.command(Db(3), &[b"SET", b"key", &long]);
        encoder.expire(UnixMs(99), 1000);
        encoder.put(Db(1), b"k", None, b"object");
        encoder.put(Db(1), b"k", Some(UnixMs(0)), b"");
        encoder.remove(Db(0), b"");
        encoder.setting(b"name", b"value");
        encoder.keyspaces(b"list");
        encoder.transfer(Db(2), (1, 0), b"k", Some(UnixMs(1)), b"o");
        encoder.reached(258);
        entry
    }

    /// The format is on disks: a change of these bytes is a new level, and the old one stays readable.
    #[test]
    fn the_bytes_are_those_of_level_1() {
        let expected: &[&[u8]] = &[
            b"\x01\xfb\xff\xff\xff\xff\xff\xff\xff\x07\0\0\0\0\0\0\0",
            b"\xff\xff\xff\xff\xff\xff\xff\xff\x2c\x01\0\0\0\0\0\0",
            b"\x01\x03\0\x03\x03SET\x03key\xc8\x01",
            &[b'x'; 200],
            b"\x02\x63\0\0\0\0\0\0\0\xe8\x03\0\0",
            b"\x03\x01\0\x01k\0\0\0\0\0\0\0\x80\x06object",
            b"\x03\x01\0\x01k\0\0\0\0\0\0\0\0\0",
            b"\x04\0\0\0",
            b"\x05\x04name\x05value",
            b"\x07\x04list",
            b"\x08\x02\0\x01\0\x01k\x01\0\0\0\0\0\0\0\x01o",
            b"\x09\x02\x01\0\0\0\0\0\0",
        ];
        assert_eq!(sample().escape_ascii().to_string(), expected.concat().escape_ascii().to_string());
    }

    #[test]
    fn records_come_back_as_they_went_in() {
        let entry = sample();
        let (header, mut records) = Header::read(&entry).unwrap();
        assert_eq!(header, HEADER);
        let mut args = Vec::new();
        assert_eq!(records.next(&mut args).unwrap(), Some(Record::Command { db: Db(3) }));
        assert_eq!(args, [b"SET".as_slice(), b"key", &[b'x'; 200]]);
        assert_eq!(records.next(&mut args).unwrap(), Some(Record::Expire { until: UnixMs(99), limit: 1000 }));
        let put = Record::Put { db: Db(1), key: b"k", expires_at: None, object: b"object" };
        assert_eq!(records.next(&mut args).unwrap(), Some(put));
        let put = Record::Put { db: Db(1), key: b"k", expires_at: Some(UnixMs(0)), object: b"" };
        assert_eq!(records.next(&mut args).unwrap(), Some(put));
        assert_eq!(records.next(&mut args).unwrap(), Some(Record::Remove { db: Db(0), key: b"" }));
        assert_eq!(records.next(&mut args).unwrap(), Some(Record::Setting { name: b"name", value: b"value" }));
        assert_eq!(records.next(&mut args).unwrap(), Some(Record::Keyspaces { list: b"list" }));
        let (engines, expires_at) = ((1, 0), Some(UnixMs(1)));
        let transfer = Record::Transfer { db: Db(2), engines, key: b"k", expires_at, object: b"o" };
        assert_eq!(records.next(&mut args).unwrap(), Some(transfer));
        assert_eq!(records.next(&mut args).unwrap(), Some(Record::Reached { position: 258 }));
        assert_eq!(records.next(&mut args).unwrap(), None);
    }

    #[test]
    fn an_eviction_has_the_bytes_of_level_3() {
        let mut bytes = Vec::new();
        Encoder(&mut bytes).evict(Db(2), b"k", true);
        assert_eq!(bytes, b"\x0a\x02\0\x01\x01k");
        let record = Records::over(&bytes).next(&mut Vec::new()).unwrap();
        assert_eq!(record, Some(Record::Evict { db: Db(2), only_volatile: true, key: b"k" }));
    }

    #[test]
    fn a_guard_has_the_bytes_of_level_4_and_can_be_taken_out() {
        let mut entry = sample();
        let start = entry.len();
        Encoder(&mut entry).guard(3, Some(&[Slot(258), Slot(1)]));
        Encoder(&mut entry).guard(1, None);
        assert_eq!(entry[start..], *b"\x0c\x03\0\x04\x02\x01\x01\0\x0c\x01\x01\0");
        let mut records = Records::over(&entry[start..]);
        for expected in [(3, Some(vec![Slot(258), Slot(1)])), (1, None)] {
            let Some(Record::Guard(guard)) = records.next(&mut Vec::new()).unwrap() else { panic!("a guard") };
            assert_eq!((guard.writes, guard.slots().map(Vec::from_iter)), expected);
        }
        let mut expected = sample();
        [&mut entry, &mut expected].into_iter().for_each(|entry| Encoder(entry).remove(Db(0), b"k"));
        remove_guards(&mut entry);
        assert_eq!(entry, expected);
    }

    #[test]
    fn a_scope_has_the_bytes_of_level_4() {
        let (mut bytes, scope) = (Vec::new(), [1, 2, 3, 9].map(Slot).into_iter().collect::<SlotSet>());
        Encoder(&mut bytes).scope(1, &scope, true);
        assert_eq!(bytes, b"\x0d\x01\x01\x06\x01\x02\x01\x03\x09\x09");
        let Some(Record::Guard(guard)) = Records::over(&bytes).next(&mut Vec::new()).unwrap() else {
            panic!("a guard")
        };
        assert_eq!((guard.writes, guard.only_whole, guard.scope().unwrap()), (1, true, Some(scope)));
    }

    #[test]
    fn a_cut_entry_is_an_error_or_a_shorter_batch_never_a_panic() {
        let entry = sample();
        for length in 0..entry.len() {
            if let Ok((_, mut records)) = Header::read(&entry[..length]) {
                let mut args = Vec::new();
                while let Ok(Some(_)) = records.next(&mut args) {}
            } else {
                assert!(length < HEADER_BYTES);
            }
        }
    }

    #[test]
    fn a_fence_is_found_only_at_the_beginning() {
        let mut entry = vec![0; HEADER_BYTES];
        HEADER.write(&mut entry);
        assert_eq!(fence_of(&entry), None);
        Encoder(&mut entry).fence(258);
        assert_eq!(entry[HEADER_BYTES..], *b"\x06\x02\x01\0\0\0\0\0\0");
        Encoder(&mut entry).remove(Db(0), b"k");
        assert_eq!(fence_of(&entry), Some(258));
        let (_, mut records) = Header::read(&entry).unwrap();
        assert_eq!(records.next(&mut Vec::new()).unwrap(), Some(Record::Fence { term: 258 }));
        assert_eq!(fence_of(&sample()), None);
    }

    #[test]
    fn settings_stand_at_the_beginning() {
        let mut entry = vec![0; HEADER_BYTES];
        let mut encoder = Encoder(&mut entry);
        encoder.fence(1);
        encoder.setting(b"a", b"1");
        encoder.setting(b"b", b"");
        encoder.remove(Db(0), b"k");
        encoder.setting(b"c", b"3");
        let mut found = Vec::new();
        settings_of(&entry, |name, value| found.push((name.to_vec(), value.to_vec()))).unwrap();
        assert_eq!(found, [(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), Vec::new())]);
        settings_of(&entry[..HEADER_BYTES], |_, _| panic!("there are none")).unwrap();
        assert!(settings_of(&entry[..HEADER_BYTES + 11], |_, _| ()).is_err());
    }

    #[test]
    fn an_entry_of_a_newer_build_is_no_damage() {
        let mut entry = sample();
        entry[0] = Level::newest().0;
        assert_eq!(Header::read(&entry).unwrap().0.level, Level::newest());
        entry[0] += 1;
        let error = Header::read(&entry).err().unwrap();
        assert!(!error.is_damage() && error.to_string().contains("needs feature level"), "{error}");
    }
}
