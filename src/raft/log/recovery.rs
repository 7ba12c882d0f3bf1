//! Opens a log: locks its directory, reads its segments and prepares the writer.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use parking_lot::{Condvar, Mutex, RwLock};

use super::damage;
use super::file::write_all;
use super::mount::Mount;
use super::queue::Batch;
use super::record::{self, BootId, Framer, Position};
use super::scan::{Scan, UNKNOWN_BOOT};
use super::segment::{self, HEADER_BYTES, Header};
use super::space::RESERVE_FILE;
use super::spares::Spares;
use super::writer::{self, Caller, Closed, LastEntries, Writer};
use super::{
    Counters, FsyncPolicy, LOG_SEGMENT_MAX_BYTES, LOG_SEGMENT_MIN_BYTES, LogError, LogOptions, Segment, Shared,
};
use crate::disk::{self, LockedFile, Reserve};
use crate::limits::LOG_TAIL_KEPT_BYTES;
use crate::types::{ShardId, is_damage};

/// Locked while a process uses the log. It contains a [`Note`], which reveals a corrupt or deleted end of the log. The
/// file is never synced, because any value that it has held remains true.
const LOCK_FILE: &str = "LOCK";

/// Opens a log without starting its threads.
pub(super) fn open(dir: &Path, mut options: LogOptions) -> Result<Shared, LogError> {
    let io_error = |error| LogError::io(dir, error);
    disk::create_dir_all(dir).map_err(io_error)?;
    let lock = lock(dir)?;
    let boot_id = boot_id();
    let mount = Mount::read(dir, &boot_id);
    options.machine_went_down |= mount.has_changed();
    let Found { mut scan, log_id, closed, tail, lost, next } =
        read_segments(dir, &options, &Note::read(&lock), &boot_id)?;
    scan.finish();
    if let Some(group) =
        scan.groups.values().filter(|group| group.inner.lock().doubt.is_any()).map(|group| group.id).min()
        && scan.holes.is_empty()
    {
        // A missing oldest segment leaves no gap in the numbers, so the scan has recorded no hole for this loss.
        scan.holes.push(LogError::Damaged { dir: dir.to_owned(), group });
    }
    if scan.has_losses && !options.has_copies {
        return Err(scan.holes.into_iter().next().expect("whatever takes something is a hole"));
    }
    let went_down = options.machine_went_down || boot_id == UNKNOWN_BOOT || scan.boot != boot_id;
    // Logs of older versions have no `early` record. Assume that they were written under the current policy.
    let is_early = scan.is_early.unwrap_or(options.policy() != FsyncPolicy::Always && !scan.is_closed);
    let may_lack = went_down && is_early && !scan.groups.is_empty();
    let log_id = match log_id {
        Some(log_id) => log_id,
        None => random_id().map_err(io_error)?,
    };
    let shared = Shared {
        dir: dir.to_owned(),
        open_dir: File::open(dir).map_err(io_error)?,
        log_id,
        boot_id,
        segment_bytes: options.segment_bytes.clamp(LOG_SEGMENT_MIN_BYTES, LOG_SEGMENT_MAX_BYTES),
        cache_bytes: options.cache_bytes as u64,
        policy: options.policy,
        files: options.files,
        groups: RwLock::new(scan.groups),
        segments: RwLock::new(BTreeMap::new()),
        queue: Mutex::new(Batch::default()),
        writer: Mutex::new(None),
        room: tokio::sync::Notify::new(),
        stall: AtomicU8::new(0),
        files_missing: false.into(),
        failed: OnceLock::new(),
        syncing: RwLock::new(()),
        has_unsynced_name: false.into(),
        collecting: Mutex::new(()),
        reserve: Reserve::open(&dir.join(RESERVE_FILE), options.reserve_bytes),
        stats: Counters::default(),
        orders: Mutex::default(),
        writer_wake: Condvar::new(),
        syncer_wake: Condvar::new(),
        overlap_wake: Condvar::new(),
        has_threads: options.has_threads,
        task_sync_max_us: options.task_sync_max_us,
        always_synced: options.always_synced.map(|shard| shard.0),
        last_appender: 0.into(),
        tail_bytes: AtomicU64::new(LOG_TAIL_KEPT_BYTES),
        disk_timer: Default::default(),
        speed: Default::default(),
        relief: Mutex::default(),
        lock: Mutex::new(Some(lock)),
    };
    if may_lack {
        distrust_groups(&shared, scan.is_early.is_some());
    }
    // The first write records the current boot ID. It is queued after the `untrusted` records, so whenever this process
    // dies, the next start finds either the old boot ID or those records.
    if tail.is_some() {
        record::put_opened(&mut shared.queue.lock().bytes, &shared.boot_id);
    }
    let mut writer = open_end(&shared, tail, closed, scan.tops, is_early, next, scan.synced)?;
    damage::report(&shared, &scan.holes);
    // Unreadable segments must stay in place while any group may lack their data, so that every start detects them.
    if shared.has_unrecovered_groups() {
        writer.lost = lost;
    } else {
        lost.into_iter().try_for_each(|number| damage::quarantine_segment(&shared, number)).map_err(io_error)?;
    }
    *shared.writer.lock() = Some(writer);
    if may_lack {
        shared.with_writer(|writer| writer.flush(&shared, Caller::Thread, usize::MAX));
    }
    if let Some(message) = shared.failed.get() {
        return Err(LogError::Failed(message.clone()));
    }
    if shared.stall.load(Relaxed) == 0
        && let Err(error) = mount.record()
    {
        tracing::warn!(%error, "cannot record the file system's mount ID; the next start may assume that the log has lost entries");
    }
    Ok(shared)
}

/// Marks the groups as untrusted after a machine crash that may have lost acknowledged entries. The always-synced group
/// is exempt, unless the log is from a version that had no such group.
fn distrust_groups(shared: &Shared, knows_synced_group: bool) {
    let is_safe = |id: u32| knows_synced_group && shared.always_synced == Some(id);
    for (_, group) in shared.groups.read().iter().filter(|(id, _)| !is_safe(**id)) {
        let mut inner = group.inner.lock();
        inner.forget_commit_index();
        group.is_untrusted.store(true, Relaxed);
        // Groups affected by a hole need no record, because every start detects the hole (see `damage`).
        if !inner.doubt.is_any() {
            record::put_untrusted(&mut shared.queue.lock().bytes, group.id, true);
        }
    }
    shared.queue.lock().must_sync = true;
}

struct Found {
    scan: Scan,
    log_id: Option<u64>,
    closed: VecDeque<(Header, Closed)>,
    tail: Option<Tail>,
    /// The segments that are completely unreadable.
    lost: Vec<u64>,
    /// The number for the next new segment.
    next: u64,
}

fn read_segments(dir: &Path, options: &LogOptions, note: &Note, boot_id: &BootId) -> Result<Found, LogError> {
    let numbers = segment::list(dir).map_err(|error| LogError::io(dir, error))?;
    let log_id = known_log_id(options, dir, &numbers).or(note.synced.map(|(_, log_id)| log_id));
    let mut scan = Scan::new(options.cache_bytes as u64, Arc::clone(&options.snapshots));
    scan.machine_went_down = options.machine_went_down;
    if let Some((synced, _)) = note.synced {
        scan.synced = synced;
    }
    let end = numbers.last().copied().max(note.newest);
    let next = end.map_or(1, |end| end + 1);
    let mut found = Found { scan, log_id, closed: VecDeque::new(), tail: None, lost: Vec::new(), next };
    let mut expected = numbers.first().copied().unwrap_or(1);
    let mut unreadable = None;
    for number in numbers {
        let path = segment::path(dir, number);
        let bytes = match damage::read(&*options.files, &path) {
            Ok((bytes, unreadable)) => {
                found.scan.unreadable = unreadable;
                bytes
            }
            Err(error) if is_damage(&error) => {
                unreadable.get_or_insert(LogError::io(&path, error));
                found.lost.push(number);
                continue;
            }
            Err(error) => return Err(LogError::io(&path, error)),
        };
        found.note_gap(dir, expected..number, unreadable.take());
        found.read(&path, number, &bytes, Some(number) == end, boot_id)?;
        expected = number + 1;
    }
    found.note_gap(dir, expected..next, unreadable);
    Ok(found)
}

impl Found {
    /// Records a hole if segments are missing or unreadable between the last one read and the next.
    fn note_gap(&mut self, dir: &Path, missing: std::ops::Range<u64>, why: Option<LogError>) {
        if missing.is_empty() && why.is_none() {
            return;
        }
        let error = why.unwrap_or_else(|| LogError::MissingSegment { segment: segment::path(dir, missing.start) });
        self.scan.note_hole(error, record::votes_in(LOG_SEGMENT_MAX_BYTES));
        if let Some((_, before)) = self.closed.back_mut() {
            before.precedes_gap = true;
        }
    }

    fn read(
        &mut self,
        path: &Path,
        number: u64,
        bytes: &[u8],
        is_last: bool,
        boot_id: &BootId,
    ) -> Result<(), LogError> {
        let corrupt =
            |reason: &str| LogError::Corrupt { segment: path.to_owned(), offset: 0, reason: reason.to_owned() };
        if is_last && Header::is_of_newer_version(bytes) {
            return Err(LogError::TooNew { segment: path.to_owned() });
        }
        let scan = &mut self.scan;
        let holes = scan.holes.len();
        let guess = self.log_id.and_then(|log_id| Header::guess(log_id, number, bytes));
        let is_right = |header: &Header| {
            header.segment == number
                && Some(header.log_id) == self.log_id
                && guess.is_none_or(|guess| guess.binds_records() == header.binds_records())
        };
        let header = match Header::decode(bytes) {
            Ok(header) if is_right(&header) => header,
            found => {
                let reason = found.err().unwrap_or("the header does not belong to the segment's records");
                // A bad header loses no data if the records are readable without it. Otherwise the first record is
                // reported as a hole.
                scan.holes.push(corrupt(reason));
                guess.unwrap_or(Header::new(self.log_id.unwrap_or_default(), number))
            }
        };
        if bytes.len() <= HEADER_BYTES {
            // A segment is renamed only after the state of all groups is written, so an empty one is corrupt.
            scan.note_hole(corrupt("the segment is empty"), record::votes_in(LOG_SEGMENT_MAX_BYTES));
        }
        let end = scan.segment(path, &header, bytes, is_last, boot_id);
        let is_damaged = scan.holes.len() > holes + usize::from(scan.is_previous_truncated);
        if let Some((_, before)) = self.closed.back_mut() {
            before.precedes_gap |= scan.is_previous_truncated;
        }
        if !is_last {
            let closed = Closed { is_damaged, ..Closed::new(number, end, std::mem::take(&mut scan.tops)) };
            self.closed.push_back((header, closed));
            return Ok(());
        }
        let rest = bytes.get(end as usize..).unwrap_or_default();
        if Framer::new(&header).record_length(rest).is_ok() {
            tracing::warn!(segment = %path.display(), offset = end, "truncated an incomplete write at the end of the raft log");
        }
        let durable = if scan.synced.segment == number { scan.synced.offset.min(end) } else { HEADER_BYTES as u64 };
        let unsynced = bytes.get(durable as usize..end as usize).unwrap_or_default().to_vec();
        self.tail = Some(Tail { header, end, is_longer: !rest.is_empty(), unsynced, is_damaged });
        Ok(())
    }
}

fn known_log_id(options: &LogOptions, dir: &Path, numbers: &[u64]) -> Option<u64> {
    numbers.iter().find_map(|&number| {
        let mut bytes = [0; HEADER_BYTES];
        let file = options.files.open(&segment::path(dir, number)).ok()?;
        file.read_at(&mut bytes, 0).ok()?;
        Header::decode(&bytes).ok().filter(|header| header.segment == number).map(|header| header.log_id)
    })
}

struct Tail {
    header: Header,
    /// The end of the valid records.
    end: u64,
    /// Whether the file continues after `end`, with a torn tail or stale data.
    is_longer: bool,
    /// The bytes before `end` that are not known to be on disk.
    unsynced: Vec<u8>,
    /// The segment is partly unreadable, so nothing more is written to it.
    is_damaged: bool,
}

/// Opens all segments for reading, and the last one for writing.
///
/// If there is no last segment, or it is corrupt, creates segment `next` with the state of all groups. The new segment
/// records `synced`, so that a lost end of the corrupt segment can still be detected.
fn open_end(
    shared: &Shared,
    tail: Option<Tail>,
    closed: VecDeque<(Header, Closed)>,
    mut tops: LastEntries,
    is_early: bool,
    next: u64,
    synced: Position,
) -> Result<Writer, LogError> {
    for (header, old) in &closed {
        let path = segment::path(&shared.dir, old.segment);
        let file = shared.files.open(&path).map_err(|error| LogError::io(&path, error))?;
        shared.segments.write().insert(old.segment, Segment { file, header: *header });
    }
    let mut closed: VecDeque<Closed> = closed.into_iter().map(|(_, old)| old).collect();
    // The previous process may have died before it made a file's name durable.
    let parent = shared.dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    for dir in [Some(&*shared.dir), parent].into_iter().flatten() {
        shared.files.sync_dir(dir).map_err(|error| LogError::io(dir, error))?;
    }
    let mut last = None;
    if let Some(tail) = tail {
        let segment = reopen(shared, &tail)?;
        if tail.is_damaged {
            let number = tail.header.segment;
            shared.segments.write().insert(number, segment);
            closed.push_back(Closed { is_damaged: true, ..Closed::new(number, tail.end, std::mem::take(&mut tops)) });
        } else {
            last = Some((segment, tail.end));
        }
    }
    let (last, offset) = match last {
        Some(last) => last,
        None => {
            let made = writer::create(shared, next, (synced, None), is_early, None);
            made.and_then(|made| shared.files.sync_dir(&shared.dir).map(|()| made))
                .map_err(|error| LogError::io(&shared.dir, error))?
        }
    };
    let segment = last.header.segment;
    shared.note_synced(Position { segment, offset });
    shared.segments.write().insert(segment, last.clone());
    let old_bytes: u64 = closed.iter().map(|old| old.bytes).sum();
    shared.stats.bytes.store(old_bytes + offset, Relaxed);
    shared.stats.current_bytes.store(offset, Relaxed);
    shared.stats.segments.store(closed.len() as u64 + 1, Relaxed);
    let end = Position { segment, offset };
    let unmarked = Position { segment, offset: 0 };
    Ok(Writer {
        lost: Vec::new(),
        framer: Framer::new(&last.header),
        file: last.file,
        segment,
        offset,
        allocated: offset,
        spares: Spares::default(),
        tops,
        closed,
        is_over: !last.header.takes_all_records(),
        is_early,
        is_closing: false,
        synced: end,
        marked: unmarked,
        has_warned: false,
        batch: Batch::default(),
        direct: Default::default(),
        overlap: Default::default(),
    })
}

/// Opens the last segment, truncates its torn tail, and syncs it.
fn reopen(shared: &Shared, tail: &Tail) -> Result<Segment, LogError> {
    let path = segment::path(&shared.dir, tail.header.segment);
    let open = || {
        let file = shared.files.open(&path)?;
        if tail.is_longer {
            // The torn tail may contain complete, valid records, which must not reappear later.
            file.truncate(tail.end)?;
        }
        // openraft assumes that everything in a newly opened log is durable. After a failed sync, the page cache may
        // hold data that the kernel will not write back unless it is written again.
        if !tail.is_damaged {
            write_all(&*file, &tail.unsynced, tail.end - tail.unsynced.len() as u64)?;
        }
        file.sync()?;
        Ok(file)
    };
    let file = open().map_err(|error| LogError::io(&path, error))?;
    Ok(Segment { file, header: tail.header })
}

/// The content of the lock file, which survives the loss of segments.
#[derive(Default)]
struct Note {
    /// The newest segment number that an earlier process recorded.
    newest: Option<u64>,
    /// The synced position and the log's random ID. Earlier versions did not record these.
    synced: Option<(Position, u64)>,
}

const NOTE_BYTES: usize = 50;

impl Note {
    fn encode(synced: Position, log_id: u64) -> String {
        let text = format!("{:016x}\n{:016x} {log_id:016x}", synced.segment, synced.offset);
        let check = crc32fast::hash(text.as_bytes());
        format!("{text} {check:08x}\n")
    }

    fn read(lock: &File) -> Self {
        let mut bytes = [0; NOTE_BYTES + 9];
        let mut length = 0;
        while let Ok(count @ 1..) = lock.read_at(&mut bytes[length..], length as u64) {
            length += count;
        }
        let number = |range: std::ops::Range<usize>| {
            let digits = bytes[..length].get(range)?;
            u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
        };
        let synced = || {
            let is_sound = number(NOTE_BYTES + 1..NOTE_BYTES + 9)? == u64::from(crc32fast::hash(&bytes[..NOTE_BYTES]));
            let upto = Position { segment: number(0..16)?, offset: number(17..33)? };
            Some((upto, number(34..NOTE_BYTES)?)).filter(|_| is_sound)
        };
        Self { newest: number(0..16), synced: synced() }
    }
}

impl Shared {
    /// Records in the lock file that the log is on disk up to `upto`.
    pub(super) fn note_synced(&self, upto: Position) {
        if let Some(lock) = &*self.lock.lock()
            && self.failed.get().is_none()
        {
            // Errors are ignored. The only consequence is that corruption at the end could be mistaken for a torn tail.
            drop(lock.write_all_at(Note::encode(upto, self.log_id).as_bytes(), 0));
        }
    }
}

pub(super) fn without_log(dir: &Path, options: &LogOptions, groups: &[ShardId]) -> Result<Vec<ShardId>, LogError> {
    let lock = lock(dir)?;
    let Found { mut scan, .. } = read_segments(dir, options, &Note::read(&lock), &boot_id())?;
    scan.finish();
    let is_blank = |group: &&ShardId| scan.groups.get(&group.0).is_none_or(|state| state.inner.lock().last().is_none());
    Ok(groups.iter().filter(is_blank).copied().collect())
}

fn lock(dir: &Path) -> Result<LockedFile, LogError> {
    let path = dir.join(LOCK_FILE);
    let locked = LockedFile::open(&path).map_err(|error| LogError::io(&path, error))?;
    locked.ok_or_else(|| LogError::Locked { dir: dir.to_owned() })
}

/// Returns the operating system's boot ID, or `UNKNOWN_BOOT` if it is unavailable.
fn boot_id() -> BootId {
    let parse = |text: String| -> Option<BootId> {
        let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
        u128::from_str_radix(&digits, 16).ok().map(u128::to_be_bytes)
    };
    fs::read_to_string("/proc/sys/kernel/random/boot_id").ok().and_then(parse).unwrap_or(UNKNOWN_BOOT)
}

fn random_id() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
