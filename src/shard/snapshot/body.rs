//! Writes and restores a shard's snapshots. They are taken while the shard serves requests, without forking or copying
//! the data set.
//!
//! ```text
//! body    = version u8 = 3 | now_ms i64 | engines u8 | placement | chunk* | 0 u32
//!         | version u8 = 4 | now_ms i64 | engines u8 | placement | chunk* | 0 u32 | rows* | 255 u8
//!         | versions 5 and 6: like 3 and 4, plus `chunk | 0 u32` of the `script_texts` after the placement
//!         | versions 7 and 8: like 5 and 6, plus `chunk | 0 u32` of the holdings after those; since level 4
//!         | versions 9 and 10: like 7 and 8, plus `chunk | 0 u32` of the locks after those; since level 5
//!         | versions 11 and 12: like 9 and 10, plus `chunk | 0 u32` of the locks on keys after those; since level 8
//! engines = bit 1: the LSM engine can hold keys, bit 2: the B+ tree engine can
//! placement = length u32 | bytes        the assignment of keys to engines; see `storage::placement`
//! chunk   = length u32 | bytes          for the hash engine's chunks, see `storage::hash::chunk`
//!         | 2^32-1 u32 | length u64 | bytes
//! rows    = engine u8 | chunk* | 0 u32  all rows of a row engine, as copied by `storage::rows`
//! ```
//! The body contains the hash engine's data. The row engines keep their own files, which are fsynced at least up to the
//! snapshot's index before it becomes valid, so that the log before it can be purged. `engines` tells a restart which
//! engines must have such files. Another replica does not have these files, so it is sent a *whole* body (an even
//! version), which is created on demand and includes the rows. Versions 1 and 2 are like 3 and 4 without a placement:
//! their keys are in the engines with which the shard was created.
//!
//! With an in-memory log (`appendonly no`), a snapshot only allows the log to be purged. It contains no keys, and
//! nothing is fsynced.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::raft::SnapshotJob;
use crate::shard::Shard;
use crate::shard::locks::{KeyLocks, Locks, StoredLocks};
use crate::shard::scripts::script_texts::ScriptTexts;
use crate::storage::hash::{HashSnapshot, SlotCursor};
use crate::storage::rows::FrozenRows;
use crate::storage::store::Store;
use crate::storage::{Engine, EngineKind, Placement, StorageError, StorageResult, SyncJob};
use crate::types::LogIndex;

const BODY_VERSION: u8 = 3;
/// Includes the rows of the row engines.
const WHOLE_BODY_VERSION: u8 = 4;
/// Versions that add script sources. Not needed until the shard logs a script.
const SCRIPTED_BODY_VERSION: u8 = 5;
const SCRIPTED_WHOLE_BODY_VERSION: u8 = 6;
/// Versions that add holdings. Not needed until the shard's slots change.
const MIGRATED_BODY_VERSION: u8 = 7;
const MIGRATED_WHOLE_BODY_VERSION: u8 = 8;
/// Versions that add locks. Not needed while the shard has no transactions and is in its first lock epoch.
const LOCKED_BODY_VERSION: u8 = 9;
const LOCKED_WHOLE_BODY_VERSION: u8 = 10;
/// Versions that add locks on keys, while there are any.
const KEYED_BODY_VERSION: u8 = 11;
const KEYED_WHOLE_BODY_VERSION: u8 = 12;
const UNPLACED_BODY_VERSION: u8 = 1;
const UNPLACED_WHOLE_BODY_VERSION: u8 = 2;
/// Sanity limit on the size of a placement, far above that of any realistic configuration.
const PLACEMENT_MAX_BYTES: usize = 64 << 20;
/// Replaces an engine number to mark the end of the rows.
const END_OF_ROWS: u8 = 255;
/// The size of the version, time and engines fields.
const HEADER_BYTES: usize = 10;
/// Signals that a 64-bit length follows, because a single value may exceed 4 GiB.
const LONG_CHUNK: u32 = u32::MAX;
/// Polling interval while a snapshot waits for the B+ tree's commit.
const COMMIT_POLL: Duration = Duration::from_millis(2);

pub(in crate::shard) struct Job {
    shard: Arc<Shard>,
    /// `None` with an in-memory log, where only a whole body contains keys.
    snapshot: Option<HashSnapshot>,
    now_ms: i64,
    engines: u8,
    placement: Vec<u8>,
    texts: Option<Vec<u8>>,
    holdings: Option<Vec<u8>>,
    locks: [Option<Vec<u8>>; 2],
    sync: Vec<SyncJob>,
    /// The rows of each row engine with its number; `None` unless the body includes them.
    rows: Option<Vec<(u8, Box<dyn FrozenRows>)>>,
}

/// Freezes the state for a snapshot. Must be called between two entries.
pub(in crate::shard) fn begin(shard: &Arc<Shard>) -> StorageResult<Job> {
    let mut store = shard.lock_for_machine();
    store.check_open()?;
    let mut sync = Vec::new();
    let mut snapshot = None;
    if !shard.is_cache() {
        store.for_each_engine(|kind, engine| {
            sync.extend(if kind == EngineKind::BTree { Some(sync_btree(shard)) } else { engine.prepare_sync()? });
            Ok(())
        })?;
        snapshot = Some(store.hash_engine_mut().begin_snapshot());
    }
    let now_ms = shard.time.applied().0;
    let (engines, placement) = (store.row_engine_bits(), placement_of(&store));
    Ok(Job {
        shard: Arc::clone(shard),
        snapshot,
        now_ms,
        engines,
        placement,
        texts: shard.queue.texts().encode(),
        holdings: shard.slots.encode()?,
        locks: shard.locks.encode()?,
        sync,
        rows: None,
    })
}

/// Returns a job that makes the B+ tree durable up to the current applied index. The tree's own thread commits the
/// rows, so the store is not locked meanwhile.
fn sync_btree(shard: &Arc<Shard>) -> SyncJob {
    let (shard, index) = (Arc::clone(shard), shard.applied_index().0);
    Box::new(move || {
        loop {
            let job = match shard.store.write().row_engine_mut(EngineKind::BTree as u8) {
                Some(engine) => engine.sync_up_to(index)?,
                None => return Err(io::Error::other("the B+ tree was closed during the snapshot").into()),
            };
            match job {
                Some(job) => return job(),
                None => std::thread::sleep(COMMIT_POLL),
            }
        }
    })
}

fn placement_of(store: &Store) -> Vec<u8> {
    let mut placement = Vec::new();
    store.placement().encode(&mut placement);
    placement
}

/// Freezes the state including all rows, as for another replica or a backup. Must be called between two entries.
pub(in crate::shard) fn begin_whole(shard: &Arc<Shard>) -> StorageResult<Job> {
    let mut store = shard.lock_for_machine();
    store.check_open()?;
    let snapshot = Some(store.hash_engine_mut().begin_snapshot());
    let rows = Some(store.freeze_rows()?);
    let now_ms = shard.time.applied().0;
    let (engines, placement) = (store.row_engine_bits(), placement_of(&store));
    Ok(Job {
        shard: Arc::clone(shard),
        snapshot,
        now_ms,
        engines,
        placement,
        texts: shard.queue.texts().encode(),
        holdings: shard.slots.encode()?,
        locks: shard.locks.encode()?,
        sync: Vec::new(),
        rows,
    })
}

impl SnapshotJob for Job {
    fn write(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        let Self { shard, snapshot, now_ms, engines, placement, texts, holdings, locks: [locks, keys], sync, rows } =
            *self;
        for job in sync {
            job().map_err(io::Error::other)?;
        }
        let mut written = HEADER_BYTES as u64;
        out.write_all(&[match (&rows, &texts) {
            (None, _) if keys.is_some() => KEYED_BODY_VERSION,
            (Some(_), _) if keys.is_some() => KEYED_WHOLE_BODY_VERSION,
            (None, _) if locks.is_some() => LOCKED_BODY_VERSION,
            (Some(_), _) if locks.is_some() => LOCKED_WHOLE_BODY_VERSION,
            (None, _) if holdings.is_some() => MIGRATED_BODY_VERSION,
            (Some(_), _) if holdings.is_some() => MIGRATED_WHOLE_BODY_VERSION,
            (None, None) => BODY_VERSION,
            (Some(_), None) => WHOLE_BODY_VERSION,
            (None, Some(_)) => SCRIPTED_BODY_VERSION,
            (Some(_), Some(_)) => SCRIPTED_WHOLE_BODY_VERSION,
        }])?;
        out.write_all(&now_ms.to_le_bytes())?;
        out.write_all(&[engines])?;
        out.write_all(&u32::try_from(placement.len()).map_err(io::Error::other)?.to_le_bytes())?;
        out.write_all(&placement)?;
        // Each version includes the sections of earlier versions, which may be empty.
        let sections = [texts, holdings, locks, keys];
        let count = sections.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        for section in sections.into_iter().take(count) {
            written += section.map_or(Ok(0), |section| write_chunk(out, &section))?;
            out.write_all(&0u32.to_le_bytes())?;
        }
        if let Some(snapshot) = snapshot {
            written += write_engine(&shard, snapshot, out)?;
        }
        out.write_all(&0u32.to_le_bytes())?;
        let Some(rows) = rows else {
            shard.stats.set_snapshot_bytes(written);
            return Ok(());
        };
        for (engine, mut rows) in rows {
            out.write_all(&[engine])?;
            while let Some(chunk) = rows.next().map_err(io::Error::other)? {
                write_chunk(out, &chunk)?;
            }
            out.write_all(&0u32.to_le_bytes())?;
        }
        out.write_all(&[END_OF_ROWS])
    }
}

fn write_engine(shard: &Shard, snapshot: HashSnapshot, out: &mut dyn Write) -> io::Result<u64> {
    let mut written = 0;
    let mut next = Some(SlotCursor::default());
    while let Some(cursor) = next {
        next = {
            let store = shard.store.read();
            snapshot.serialise_slot(store.hash_engine(), cursor)
        };
        for chunk in snapshot.drain() {
            written += write_chunk(out, &chunk)?;
        }
    }
    for chunk in snapshot.finish() {
        written += write_chunk(out, &chunk)?;
    }
    Ok(written)
}

fn write_chunk(out: &mut dyn Write, chunk: &[u8]) -> io::Result<u64> {
    let head = write_length(out, chunk.len() as u64)?;
    out.write_all(chunk)?;
    Ok(head + chunk.len() as u64)
}

/// Writes a chunk's length prefix, and returns the prefix's size.
fn write_length(out: &mut dyn Write, length: u64) -> io::Result<u64> {
    match u32::try_from(length) {
        Ok(short) if short != LONG_CHUNK => {
            out.write_all(&short.to_le_bytes())?;
            Ok(4)
        }
        _ => {
            out.write_all(&LONG_CHUNK.to_le_bytes())?;
            out.write_all(&length.to_le_bytes())?;
            Ok(4 + 8)
        }
    }
}

fn read_length(input: &mut impl Read) -> io::Result<u64> {
    let mut short = [0u8; 4];
    input.read_exact(&mut short)?;
    match u32::from_le_bytes(short) {
        LONG_CHUNK => {
            let mut long = [0u8; 8];
            input.read_exact(&mut long)?;
            Ok(u64::from_le_bytes(long))
        }
        short => Ok(u64::from(short)),
    }
}

/// Returns whether a snapshot depends on the row engines' files, so that it is useless to another node.
pub(in crate::shard) fn depends_on_engine_files(body: &Path, body_offset: u64) -> io::Result<bool> {
    let mut header = [0u8; HEADER_BYTES];
    File::open(body)?.read_exact_at(&mut header, body_offset)?;
    Ok(!header[0].is_multiple_of(2) && header[9] != 0)
}

/// Restores the shard's state from a snapshot body. If the body includes rows, they replace those of the row engines
/// that do not have them yet. Otherwise the row engines must have reached its index.
pub(in crate::shard) fn restore(
    shard: &Shard,
    (index, term): (LogIndex, u64),
    body: &Path,
    body_offset: u64,
) -> io::Result<()> {
    let mut file = File::open(body)?;
    file.seek(SeekFrom::Start(body_offset))?;
    let mut input = BufReader::with_capacity(1 << 20, file);
    let mut header = [0u8; HEADER_BYTES];
    input.read_exact(&mut header)?;
    let (whole, is_placed) = match header[0] {
        version @ BODY_VERSION..=KEYED_WHOLE_BODY_VERSION => (version.is_multiple_of(2), true),
        UNPLACED_BODY_VERSION => (false, false),
        UNPLACED_WHOLE_BODY_VERSION => (true, false),
        other => {
            let detail = format!("version {other}; this build supports 1 to {KEYED_WHOLE_BODY_VERSION}");
            return Err(io::Error::other(StorageError::TooNew { what: "snapshot", detail }));
        }
    };
    let placement = if is_placed { Some(read_placement(&mut input)?) } else { None };
    let mut texts = ScriptTexts::default();
    if header[0] >= SCRIPTED_BODY_VERSION {
        read_chunks(&mut input, |chunk| Ok(ScriptTexts::decode(chunk).map(|read| texts = read)?))?;
    }
    let mut holdings = None;
    if header[0] >= MIGRATED_BODY_VERSION {
        read_chunks(&mut input, |chunk| Ok(crate::codec::decode(chunk).map(|read| holdings = Some(read))?))?;
    }
    let (mut stored, mut key_locks) = (StoredLocks::default(), KeyLocks::new());
    if header[0] >= LOCKED_BODY_VERSION {
        read_chunks(&mut input, |chunk| Ok(crate::codec::decode_large(chunk).map(|read| stored = read)?))?;
    }
    if header[0] >= KEYED_BODY_VERSION {
        read_chunks(&mut input, |chunk| Ok(crate::codec::decode_large(chunk).map(|read| key_locks = read)?))?;
    }
    let locks = Locks::restore(stored, key_locks).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
    *shard.queue.texts() = texts;
    let now_ms = i64::from_le_bytes(header[1..9].try_into().expect("eight bytes"));
    let mut store = shard.store.write();
    shard.locks.drop_trials();
    store.note_replacement(crate::types::Db(0));
    if let Some(placement) = placement {
        store.adopt_placement(placement).map_err(io::Error::other)?;
        shard.keyspaces.follow(store.placement());
    }
    if !whole {
        store.check_reaches(index.0, header[9]).map_err(io::Error::other)?;
    }
    let engine = store.hash_engine_mut();
    engine.clear();
    engine.set_clock(crate::types::UnixMs(now_ms));
    let mut bytes = HEADER_BYTES as u64;
    read_chunks(&mut input, |chunk| {
        bytes += 4 + chunk.len() as u64;
        store.hash_engine_mut().load_chunk(chunk)
    })?;
    let has_new_rows = whole && restore_rows(&mut store, &mut input, (index, term))?;
    // The rows may be ahead of the snapshot's index, if the sender's files were ahead of its log when it started.
    store.note_files();
    shard.slots.restore(&mut store, holdings, &shard.events);
    shard.restore_locks(&mut store, locks);
    // A replica whose data has all come from the leader is no longer diverged. Without row engines, that is so if the
    // shard is already open, because only the leader supplies snapshots then.
    let is_all_new = has_new_rows || (header[9] == 0 && shard.group.get().is_some());
    if is_all_new {
        shard.set_diverged(false);
    }
    shard.time.note_applied(crate::types::UnixMs(now_ms));
    shard.stats.set_snapshot_bytes(bytes);
    shard.space.report(&store);
    shard.counters.budget.note_loaded();
    Ok(())
}

fn read_placement(input: &mut impl Read) -> io::Result<Placement> {
    let mut length = [0u8; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > PLACEMENT_MAX_BYTES {
        return Err(corrupt(format!("a placement of {length} bytes")));
    }
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes)?;
    Placement::decode(&bytes).map_err(io::Error::other)
}

/// Replaces the row engines' contents with another replica's rows. Returns false if they already had those rows.
fn restore_rows(store: &mut Store, input: &mut impl Read, (index, term): (LogIndex, u64)) -> io::Result<bool> {
    let mut is_new = false;
    loop {
        let mut number = [0u8];
        input.read_exact(&mut number)?;
        if number[0] == END_OF_ROWS {
            return Ok(is_new);
        }
        let engine = store.row_engine_mut(number[0]).ok_or_else(|| {
            corrupt(format!("it has rows of engine {}, which no keyspace of this node uses", number[0]))
        })?;
        let is_behind = engine.applied().is_none_or(|applied| applied < index.0);
        if !is_behind && (engine.applied_term() == 0 || engine.applied_term() >= term) {
            // This is a restart, and the rows were copied earlier.
            read_chunks(input, |_| Ok(()))?;
            continue;
        }
        is_new = true;
        engine.begin_copy().map_err(io::Error::other)?;
        read_chunks(input, |chunk| engine.copy(chunk))?;
        engine.end_copy().map_err(io::Error::other)?;
    }
}

/// Reads chunks up to the zero length that ends their list.
fn read_chunks(input: &mut impl Read, mut take: impl FnMut(&[u8]) -> StorageResult<()>) -> io::Result<()> {
    let mut chunk = Vec::new();
    loop {
        let length = read_length(input)?;
        if length == 0 {
            return Ok(());
        }
        chunk.clear();
        // Grow the buffer as bytes arrive, so that a corrupt length causes no large allocation.
        let read = input.by_ref().take(length).read_to_end(&mut chunk)?;
        if read as u64 != length {
            return Err(corrupt("it ends in the middle of a chunk".to_owned()));
        }
        take(&chunk).map_err(io::Error::other)?;
    }
}

fn corrupt(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, StorageError::Corrupt { what: "snapshot", detail })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_of_any_size_round_trip() {
        for (length, head) in [(1, 4), (0xffff_fffe, 4), (0xffff_ffff, 12), (0x1_0000_0000, 12), (u64::MAX, 12)] {
            let mut bytes = Vec::new();
            assert_eq!(write_length(&mut bytes, length).unwrap(), head);
            assert_eq!(bytes.len() as u64, head);
            assert_eq!(read_length(&mut bytes.as_slice()).unwrap(), length);
        }
    }

    #[test]
    fn a_long_chunk_is_read_and_one_that_ends_early_is_not() {
        let mut bytes = [&LONG_CHUNK.to_le_bytes()[..], &3u64.to_le_bytes(), b"abc", &0u32.to_le_bytes()].concat();
        let mut chunks = Vec::new();
        let mut take = |chunk: &[u8]| {
            chunks.push(chunk.to_vec());
            Ok(())
        };
        read_chunks(&mut bytes.as_slice(), &mut take).unwrap();
        bytes[4..12].copy_from_slice(&u64::MAX.to_le_bytes());
        assert!(read_chunks(&mut bytes.as_slice(), &mut take).is_err());
        assert_eq!(chunks, [b"abc"]);
    }
}
