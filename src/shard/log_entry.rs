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
//!         | 14 | steps                                                     steps of a transaction, see `locks`; since level 5
//! all     = 0: the slots that follow | 1: all slots | 2: all that the shard owns; since level 5
//! steps   = length varint | a `Vec<locks::Step>` as `codec::encode` has it
//! scope   = length varint | a `SlotSet` as `codec::encode` has it
//! slots   = length varint | length / 2 × slot u16
//! key, object, name, value, list, step, data = length varint | bytes
//! ```
//! Integers are little-endian, varints LEB128. `level` is the feature level that was in force when the entry was proposed
//! (`crate::level`). Every replica and every replay executes its commands as they were at that level. `origin` and `sequence`
//! let the proposing process find the clients that wait for the entry. The highest bit of `sequence` is not part of the number:
//! it marks an entry that every replica syncs to disk, whatever `appendfsync` says.
//!
//! The settings are those that decide what commands do: `databases`, by which SWAPDB, MOVE and COPY refuse numbers, `proto-max-bulk-len`, which bounds the strings that they build, and
//! the thresholds of encodings. These show not only in OBJECT ENCODING: how a set is kept decides which member SPOP draws. An entry names those that are not the default and apply only
//! to this entry, so its result depends neither on the node's configuration nor on where a replay begins.
//!
//! An entry with a *fence* was written by the leader of that term, who had applied everything that is before the term in the
//! log: its time is not before theirs, and what was decided by the leader's state still holds. If the log has it under another
//! term, something may have come between: then nothing of it is executed, on any replica. Every entry of a shard that can have
//! several replicas has one. On a standalone server, only entries that were decided in this way do.

mod encoder;
mod labels;
mod markers;
mod records;
#[cfg(test)]
mod tests;

use crate::codec::{Reader, push_varint};
use crate::level::Level;
use crate::storage::{StorageError, StorageResult};
use crate::types::UnixMs;
pub use encoder::Encoder;
pub use labels::RequestId;
pub(super) use labels::{Label, Subject};
pub use markers::Marker;
pub use records::{Guard, Record, Records};

/// The setting that says how many databases there are.
pub const DATABASES: &[u8] = b"databases";
/// The setting that bounds the strings commands build.
pub const BULK_MAX_BYTES: &[u8] = b"proto-max-bulk-len";
/// Not a setting: the node whose row engines have what counts, in decimal. See `history`.
pub const ROWS_OF: &[u8] = b"rows-of";
/// Not a setting: commands on a key that are to panic, as `PlantedPanic` encodes it.
pub const PLANTED_PANIC: &[u8] = b"planted-panic";
/// Not a setting: the text of a script that this entry or a later one runs. See `script_texts`.
pub const SCRIPT_TEXT: &[u8] = b"script";
/// Not a setting: the keyspaces that the entry's scripts may not add to, since level 5. See [`FullKeyspaces`](crate::command::FullKeyspaces).
pub const FULL_KEYSPACES: &[u8] = b"full-keyspaces";
/// Not a setting: the blocked clients that the entry may serve, since level 5. See [`encode_waiters`].
pub const WAITERS: &[u8] = b"waiters";
/// Not a setting: the requests that may be undone, since level 5. See [`Marker`].
pub const UNDOABLE: &[u8] = b"undoable";
/// Not a setting: the IDs of the requests, since level 7. See `labels`.
pub const LABELS: &[u8] = b"ids";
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
    /// Seed of the entry's random numbers. Since level 6, its low 16 bits are also the microseconds from which scripts count.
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
        let header = Self { level, now, seed, origin: reader.u64()?, sequence: reader.u64()? & (u64::MAX >> 1) };
        Ok((header, Records::over(reader.take_rest())))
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
const LOCK_STEPS: u8 = 14;

/// The `all` of a guard that needs the slots that the shard owns.
const ALL_OWNED: u8 = 2;

/// The mark of an entry that must be synced, in the last byte of its header.
const SYNC_MARK: u8 = 0x80;

/// Marks an entry whose header is written as one that must be synced.
pub fn mark_for_sync(entry: &mut [u8]) {
    entry[HEADER_BYTES - 1] |= SYNC_MARK;
}

/// Whether an entry is [marked](mark_for_sync).
#[inline]
pub fn must_sync(entry: &[u8]) -> bool {
    entry.get(HEADER_BYTES - 1).is_some_and(|byte| byte & SYNC_MARK != 0)
}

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
    let (start, end) = (HEADER_BYTES + fence_of(entry).map_or(0, |term| 1 + size_of_val(&term)), entry.len());
    let mut settings = Vec::with_capacity(64);
    values.for_each(|value| Encoder(&mut settings).setting(name, value));
    entry.reserve_exact(settings.len());
    entry.resize(end + settings.len(), 0);
    entry.copy_within(start..end, start + settings.len());
    entry[start..][..settings.len()].copy_from_slice(&settings);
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
    Ok((points, Records::over(reader.take_rest())))
}

/// Takes the guards out of an entry that this process has encoded.
pub fn remove_guards(entry: &mut Vec<u8>) {
    let all = entry.split_off(HEADER_BYTES);
    let (mut records, mut args, mut start) = (Records::over(&all), Vec::new(), 0);
    while let Some(record) = records.next(&mut args).expect("it was encoded here") {
        let end = all.len() - records.remaining_bytes();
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

fn too_new(detail: String) -> StorageError {
    StorageError::TooNew { what: ENTRY, detail }
}
