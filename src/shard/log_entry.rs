//! The format of a log entry's payload, which holds the commands of many batches.
//!
//! ```text
//! entry   = level u8 | now_ms i64 | seed u64 | origin u64 | sequence u64 | record*
//! record  = 1 | db u16 | argc varint | argc × (length varint | bytes)      a client's command
//!         | 2 | until_ms i64 | limit u32                                   sweep expired keys
//!         | 3 | db u16 | key | expires_at_ms i64 (i64::MIN: none) | object put a whole value
//!         | 4 | db u16 | key                                               remove a key
//!         | 5 | name | value                                               a setting; before all records but a fence
//!         | 6 | term u64                                                   a fence; the first record if there is one
//!         | 7 | list                                                       begin a change to this list of keyspaces
//!         | 8 | db u16 | from u8 | to u8 | key | expires_at_ms i64 | object move a value to another engine
//!         | 9 | position u64                                               all keys below this position have moved
//!         | 10 | db u16 | only_volatile u8 | key                           evict a key from memory; since level 3
//!         | 11 | step | data                                               a migration step (`slots`); since level 4
//!         | 12 | writes varint | all u8 | slots                            guard the next commands; since level 4
//!         | 13 | writes varint | only_whole u8 | scope                     a guard that also limits them to `scope`
//!         | 14 | steps                                                     transaction steps (`locks`); since level 5
//! all     = 0: the slots that follow | 1: all slots | 2: all that the shard owns; since level 5
//!         | 3: `slots` holds names of locks instead, each a u64, see `locks/names.rs`; since level 8
//! steps   = length varint | a `Vec<locks::Step>` encoded with `codec::encode`
//! scope   = length varint | a `SlotSet` encoded with `codec::encode`
//! slots   = length varint | length / 2 × slot u16
//! key, object, name, value, list, step, data = length varint | bytes
//! ```
//! Integers are little-endian, and varints are LEB128. `level` is the feature level in force when the entry was
//! proposed (`crate::level`). Every replica and every replay executes the commands with the semantics of that level.
//! `origin` and `sequence` let the proposing process find the clients that wait for the entry. The highest bit of
//! `sequence` is a flag: every replica fsyncs such an entry, regardless of `appendfsync`.
//!
//! An entry includes the settings that affect the results of commands: `databases`, which SWAPDB, MOVE and COPY check
//! database numbers against; `proto-max-bulk-len`, which limits the strings that commands build; and the encoding
//! thresholds. The thresholds affect more than OBJECT ENCODING: a set's encoding determines which member SPOP picks. A
//! *pseudo-setting* uses the same record to carry other data. Only non-default settings are written, and they apply to
//! that entry alone. So the result depends neither on the node's configuration nor on where a replay begins.
//!
//! A *fence* is the term of the leader that wrote the entry. That leader had applied all entries of earlier terms, so
//! the entry's time is not earlier than theirs, and decisions based on the leader's state are valid. If the entry ends
//! up in the log under a different term, other entries may have come in between, and all replicas skip it. In a cluster
//! every entry has a fence. On a standalone server, only entries that depend on the leader's state have one. The
//! proposer cancels an entry by giving it a fence that matches no term: 0 or `u64::MAX`.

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
pub(crate) use encoder::Encoder;
pub(crate) use labels::RequestId;
pub(super) use labels::{Label, Subject};
pub(crate) use markers::Marker;
pub(crate) use records::Record;
pub(crate) use records::{Guard, Records};

pub(crate) const DATABASES: &[u8] = b"databases";
/// Name of the setting that limits the length of strings built by commands.
pub(crate) const BULK_MAX_BYTES: &[u8] = b"proto-max-bulk-len";
/// Pseudo-setting: the decimal ID of the node whose state is authoritative. See `recovery/history.rs`.
pub(crate) const ROWS_OF: &[u8] = b"rows-of";
/// Pseudo-setting: a panic that a test has injected, as an encoded `PlantedPanic`.
pub(crate) const PLANTED_PANIC: &[u8] = b"planted-panic";
/// Pseudo-setting: the source of a script that this entry or a later one runs. See `scripts/script_texts.rs`.
pub(crate) const SCRIPT_TEXT: &[u8] = b"script";
/// Pseudo-setting since level 5: the keyspaces to which the entry's scripts may not add data. See
/// [`FullKeyspaces`](crate::command::FullKeyspaces).
pub(crate) const FULL_KEYSPACES: &[u8] = b"full-keyspaces";
/// Pseudo-setting since level 5: the blocked clients that the entry may serve. See [`encode_waiters`].
pub(crate) const WAITERS: &[u8] = b"waiters";
/// Pseudo-setting since level 5: the requests that may be undone. See [`Marker`].
pub(crate) const UNDOABLE: &[u8] = b"undoable";
/// Pseudo-setting since level 7: the IDs of the requests. See `log_entry/labels.rs`.
pub(crate) const LABELS: &[u8] = b"ids";
/// Pseudo-setting since level 9: the decimal [`ClockStep`](crate::types::ClockStep) that converts the absolute times of
/// the entry's commands.
pub(crate) const CLOCK_STEP: &[u8] = b"clock-step";
const ENTRY: &str = "log entry";
pub(crate) const HEADER_BYTES: usize = 33;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// The feature level at which the entry's commands are executed.
    pub(crate) level: Level,
    /// The time at which the entry's commands execute. A transaction across shards commits at its own time instead.
    pub(crate) now: UnixMs,
    /// The random seed. Since level 6, its low 16 bits are also the initial microseconds for TIME in scripts.
    pub(crate) seed: u64,
    /// Identifies the proposing process: a random number chosen when it opened the shard.
    pub(crate) origin: u64,
    /// Sequence number among the proposals of that process.
    pub(crate) sequence: u64,
}

impl Header {
    /// Overwrites the first [`HEADER_BYTES`] of an entry.
    pub(crate) fn write(&self, entry: &mut [u8]) {
        entry[0] = self.level.0;
        entry[1..9].copy_from_slice(&self.now.0.to_le_bytes());
        entry[9..17].copy_from_slice(&self.seed.to_le_bytes());
        entry[17..25].copy_from_slice(&self.origin.to_le_bytes());
        entry[25..33].copy_from_slice(&self.sequence.to_le_bytes());
    }

    /// Returns the header and the records. Fails if the header is truncated or its level is not supported.
    pub(crate) fn read(entry: &[u8]) -> StorageResult<(Self, Records<'_>)> {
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

/// The value of `all` in a guard that requires all slots that the shard owns.
const ALL_OWNED: u8 = 2;
/// The value of `all` in a guard that lists names of locks.
const LOCK_NAMES: u8 = 3;

/// The bit in the header's last byte that marks an entry for fsync.
const SYNC_MARK: u8 = 0x80;

/// Marks an entry for fsync. The header must already be written.
pub(crate) fn mark_for_sync(entry: &mut [u8]) {
    entry[HEADER_BYTES - 1] |= SYNC_MARK;
}

#[inline]
pub(crate) fn must_sync(entry: &[u8]) -> bool {
    entry.get(HEADER_BYTES - 1).is_some_and(|byte| byte & SYNC_MARK != 0)
}

pub(crate) fn fence_of(entry: &[u8]) -> Option<u64> {
    let (&tag, rest) = entry.get(HEADER_BYTES..)?.split_first()?;
    let term = rest.first_chunk::<8>().filter(|_| tag == FENCE)?;
    Some(u64::from_le_bytes(*term))
}

pub(crate) fn set_fence(entry: &mut [u8], term: u64) {
    if fence_of(entry).is_some() {
        entry[HEADER_BYTES + 1..][..8].copy_from_slice(&term.to_le_bytes());
    }
}

/// Inserts one setting record for each value, after the entry's header and fence.
pub(crate) fn insert_settings<'t>(entry: &mut Vec<u8>, name: &[u8], values: impl Iterator<Item = &'t [u8]>) {
    let (start, end) = (HEADER_BYTES + fence_of(entry).map_or(0, |term| 1 + size_of_val(&term)), entry.len());
    let mut settings = Vec::with_capacity(64);
    values.for_each(|value| Encoder(&mut settings).setting(name, value));
    entry.reserve_exact(settings.len());
    entry.resize(end + settings.len(), 0);
    entry.copy_within(start..end, start + settings.len());
    entry[start..][..settings.len()].copy_from_slice(&settings);
}

/// Encodes the value of [`WAITERS`]. A point is the 1-based number of a command in the entry after which blocked
/// clients are checked. The clients' commands follow in arrival order.
///
/// ```text
/// waiters = count varint | count × point varint | command record*
/// ```
pub(crate) fn encode_waiters(points: &[u64], commands: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(2 * points.len() + commands.len() + 1);
    push_varint(&mut value, points.len() as u64);
    points.iter().for_each(|&point| push_varint(&mut value, point));
    value.extend_from_slice(commands);
    value
}

/// Decodes the output of [`encode_waiters`].
pub(crate) fn decode_waiters(value: &[u8]) -> StorageResult<(Vec<u64>, Records<'_>)> {
    let mut reader = Reader::new(value, ENTRY);
    let points = (0..reader.varint()?).map(|_| reader.varint()).collect::<Result<_, _>>()?;
    Ok((points, Records::over(reader.take_rest())))
}

pub(crate) fn settings_of(entry: &[u8], mut visit: impl FnMut(&[u8], &[u8])) -> StorageResult<()> {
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
