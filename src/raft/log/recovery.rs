//! Opening a log: its files, and who may write to them.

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
use super::writer::{self, Caller, Closed, FSYNC_SLOW_US, Tops, Writer};
use super::{
    Counters, FsyncPolicy, LOG_SEGMENT_MAX_BYTES, LOG_SEGMENT_MIN_BYTES, LogError, LogOptions, Segment, Shared,
};
use crate::disk::{self, LockedFile, Reserve};
use crate::limits::LOG_TAIL_KEPT_BYTES;
use crate::types::{ShardId, is_damage};

/// Held while a process uses the log. It holds a [`Note`], so that a log whose end was damaged or deleted is told from one that
/// ends there. It is not synced: what it says was true at some time, and stays so.
const LOCK_FILE: &str = "LOCK";

/// Opens a log, without starting its threads.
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
        // An oldest segment leaves no hole.
        scan.holes.push(LogError::Damaged { dir: dir.to_owned(), group });
    }
    if scan.has_losses && !options.has_copies {
        return Err(scan.holes.into_iter().next().expect("whatever takes something is a hole"));
    }
    let went_down = options.machine_went_down || boot_id == UNKNOWN_BOOT || scan.boot != boot_id;
    // A log of before this was written down: the policy of today has to do for that of then.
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
        failed: OnceLock::new(),
        syncing: Mutex::new(()),
        has_unsynced_name: false.into(),
        collecting: Mutex::new(()),
        reserve: Reserve::open(&dir.join(RESERVE_FILE), options.reserve_bytes),
        stats: Counters::default(),
        orders: Mutex::default(),
        writer_wake: Condvar::new(),
        syncer_wake: Condvar::new(),
        has_threads: options.has_threads,
        task_sync_max_us: options.task_sync_max_us,
        always_synced: options.always_synced.map(|shard| shard.0),
        tail_bytes: AtomicU64::new(LOG_TAIL_KEPT_BYTES),
        disk_timer: Default::default(),
        usual_fsync_us: AtomicU64::new(FSYNC_SLOW_US),
        lock: Mutex::new(Some(lock)),
    };
    if may_lack {
        distrust_groups(&shared, scan.is_early.is_some());
    }
    // The first write of this run tells which boot it belongs to. Before it stands what the boot before has left:
    // however early this run ends, the next one finds one or the other.
    if tail.is_some() {
        record::put_opened(&mut shared.queue.lock().bytes, &shared.boot_id);
    }
    let mut writer = open_end(&shared, tail, closed, scan.tops, is_early, next, scan.synced)?;
    damage::report(&shared, &scan.holes);
    // As long as a group may lack something of them, each start has to find them.
    if shared.has_doubts() {
        writer.lost = lost;
    } else {
        lost.into_iter().try_for_each(|number| damage::put_aside(&shared, number)).map_err(io_error)?;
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

/// The machine went down before everything was on disk that counted as written: groups may lack entries, except for
/// one that is always synced. Earlier versions, which said nothing of this in the log, knew no such group.
fn distrust_groups(shared: &Shared, knows_synced_group: bool) {
    let is_safe = |id: u32| knows_synced_group && shared.always_synced == Some(id);
    for (_, group) in shared.groups.read().iter().filter(|(id, _)| !is_safe(**id)) {
        let mut inner = group.inner.lock();
        inner.doubt_committed();
        group.is_untrusted.store(true, Relaxed);
        // The others are found at each start, see `damage`.
        if !inner.doubt.is_any() {
            record::put_untrusted(&mut shared.queue.lock().bytes, group.id, true);
        }
    }
    shared.queue.lock().must_sync = true;
}

/// What the files hold.
struct Found {
    scan: Scan,
    log_id: Option<u64>,
    closed: VecDeque<(Header, Closed)>,
    tail: Option<Tail>,
    /// Segments of which nothing can be read.
    lost: Vec<u64>,
    /// The number of a segment that begins now.
    next: u64,
}

/// Reads all segments.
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
    /// Notes that segments are gone, if there are any between the last one read and the next.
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
                // No group lacks anything if the records can be read without it. If not, the first of them is a hole.
                scan.holes.push(corrupt(reason));
                guess.unwrap_or(Header::new(self.log_id.unwrap_or_default(), number))
            }
        };
        if bytes.len() <= HEADER_BYTES {
            // A segment never had its name without the state of all groups in it.
            scan.note_hole(corrupt("the segment is empty"), record::votes_in(LOG_SEGMENT_MAX_BYTES));
        }
        let end = scan.segment(path, &header, bytes, is_last, boot_id);
        let is_damaged = scan.holes.len() > holes + usize::from(scan.is_before_cut);
        if let Some((_, before)) = self.closed.back_mut() {
            before.precedes_gap |= scan.is_before_cut;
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

/// The random number that all segments of the log bear.
fn known_log_id(options: &LogOptions, dir: &Path, numbers: &[u64]) -> Option<u64> {
    numbers.iter().find_map(|&number| {
        let mut bytes = [0; HEADER_BYTES];
        let file = options.files.open(&segment::path(dir, number)).ok()?;
        file.read_at(&mut bytes, 0).ok()?;
        Header::decode(&bytes).ok().filter(|header| header.segment == number).map(|header| header.log_id)
    })
}

/// The last segment there is.
struct Tail {
    header: Header,
    /// Where its sound part ends.
    end: u64,
    /// Whether the file continues after that, with the torn tail of the log or with stale data.
    is_longer: bool,
    /// What of it was not known to be on disk.
    unsynced: Vec<u8>,
    /// Part of it cannot be read: nothing more is written to it.
    is_damaged: bool,
}

/// Opens the segments to read, and the last of them to write. If there is none, or if it is damaged, a new one begins, with the
/// state of all groups: the `next`. It tells up to where the log was on disk, `synced`, should the end of the damaged one be gone.
fn open_end(
    shared: &Shared,
    tail: Option<Tail>,
    closed: VecDeque<(Header, Closed)>,
    mut tops: Tops,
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
    // The process before may have ended between making a file and making its name durable.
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
    })
}

/// Opens the last segment, truncates its torn tail, and syncs it.
fn reopen(shared: &Shared, tail: &Tail) -> Result<Segment, LogError> {
    let path = segment::path(&shared.dir, tail.header.segment);
    let open = || {
        let file = shared.files.open(&path)?;
        if tail.is_longer {
            // Whole records of this segment may be among it that belong to the torn tail.
            file.truncate(tail.end)?;
        }
        // openraft takes for durable what the log has when it is opened. If a sync failed before, the operating
        // system may have given up what it still shows, and only writes it when it is written again.
        if !tail.is_damaged {
            write_all(&*file, &tail.unsynced, tail.end - tail.unsynced.len() as u64)?;
        }
        file.sync()?;
        Ok(file)
    };
    let file = open().map_err(|error| LogError::io(&path, error))?;
    Ok(Segment { file, header: tail.header })
}

/// What the lock file tells of the log, whatever becomes of the segments.
#[derive(Default)]
struct Note {
    /// The newest segment there has been, if an earlier process noted it.
    newest: Option<u64>,
    /// Up to where the log was on disk, and its random number. Earlier versions did not note that.
    synced: Option<(Position, u64)>,
}

/// Bytes of a note before its check.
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
    /// Notes that the log was on disk up to here, and that there is no newer segment.
    pub(super) fn note_synced(&self, upto: Position) {
        if let Some(lock) = &*self.lock.lock()
            && self.failed.get().is_none()
        {
            // Without it the log is as good; only damage to its end could be taken for that.
            drop(lock.write_all_at(Note::encode(upto, self.log_id).as_bytes(), 0));
        }
    }
}

/// Which of these groups the log has nothing of. Changes nothing.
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

/// Identity of this run of the operating system; zeros if it tells none.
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
