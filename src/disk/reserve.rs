//! Disk space that a node keeps allocated, so that it can still delete data when the disk is full.
//!
//! The reserve is a file of length zero with blocks allocated behind its end: backups copy nothing, and other programs cannot take
//! the space. The node is *low on disk* from the moment the free space runs out until the reserve is whole again with some
//! room to spare. Meanwhile it refuses ordinary writes, and spends the reserve in this order:
//!
//! | use | may take the reserve down to |
//! |---|---|
//! | compaction of shards that have keys | 3/8 |
//! | deletions by clients | 1/4 |
//! | any other write to the log: flushes, metadata, votes, replicated entries | 1/8 |
//! | compaction of empty shards, and what lets the log drop segments | 0 |
//!
//! So no number of deletions can keep a flush from being logged, or its space from coming back.
//!
//! Compactions of an LSM tree need far more room than the log, so the reserve can grow with the tree's files (`growth`). It lends that
//! room for as long as compactions ask for it.

mod growth;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tokio::sync::Notify;

use growth::Growth;

/// Before any growth, the reserve takes at most this fraction of the file system.
const DISK_FRACTION: u64 = 16;
/// The unit of its size: a multiple of all block sizes in use.
const UNIT_BYTES: u64 = 64 << 10;
/// Free space of this many times the reserve is plenty.
const PLENTY_FACTOR: u64 = 4;
/// With more free space than this, writes are not counted against it between two refreshes.
const AMPLE_BYTES: i64 = 1 << 30;

/// What space is taken from the reserve for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Snapshots and engine files of shards that have keys.
    Compaction,
    /// A write to the log.
    Log,
    /// Work that is sure to free more than it takes.
    Recovery,
}

impl Purpose {
    /// The eighths of the reserve that it leaves untouched.
    fn eighths_kept(self) -> u64 {
        match self {
            Purpose::Compaction => 3,
            Purpose::Log => 1,
            Purpose::Recovery => 0,
        }
    }
}

/// A node's reserve. All methods that are not marked otherwise are cheap.
pub struct Reserve {
    path: PathBuf,
    /// 0 once it is closed.
    max_bytes: AtomicU64,
    /// Kept open: a full disk may have no room for a new directory entry.
    file: Mutex<Option<File>>,
    /// The size that the file should have; 0 without a reserve.
    size_bytes: AtomicU64,
    /// The same without its growth.
    base_bytes: AtomicU64,
    held_bytes: AtomicU64,
    /// The most that it has held, up to its size. A process that starts on a full disk divides what it could get.
    peak_bytes: AtomicU64,
    /// Free space at the last refresh.
    free_bytes: AtomicU64,
    /// What ordinary writes may add until the next refresh.
    headroom_bytes: AtomicI64,
    /// The size of the write that found too little headroom.
    refused_bytes: AtomicU64,
    /// Free pages inside of engine files.
    reusable_bytes: AtomicU64,
    growth: Mutex<Option<Growth>>,
    /// See [`Reserve::set_compaction_bytes`].
    compaction_bytes: AtomicU64,
    is_low: AtomicBool,
    became_low: Notify,
}

impl Reserve {
    /// Allocates a reserve of at most `max_bytes` in a file, as far as there is room. Blocking.
    pub fn open(path: &Path, max_bytes: u64) -> Self {
        let reserve = Self {
            path: path.to_owned(),
            max_bytes: AtomicU64::new(max_bytes),
            file: Mutex::new(None),
            size_bytes: AtomicU64::new(0),
            base_bytes: AtomicU64::new(0),
            held_bytes: AtomicU64::new(0),
            peak_bytes: AtomicU64::new(0),
            free_bytes: AtomicU64::new(u64::MAX),
            headroom_bytes: AtomicI64::new(i64::MAX),
            refused_bytes: AtomicU64::new(0),
            reusable_bytes: AtomicU64::new(0),
            growth: Mutex::new(None),
            compaction_bytes: AtomicU64::new(0),
            is_low: AtomicBool::new(false),
            became_low: Notify::new(),
        };
        reserve.refresh();
        reserve
    }

    /// Whether ordinary writes have to wait for space.
    #[inline]
    pub fn is_low(&self) -> bool {
        self.is_low.load(Relaxed)
    }

    /// Waits until the node has become low on disk since the last call. For one caller only.
    pub async fn until_low(&self) {
        self.became_low.notified().await;
    }

    /// The size that the reserve should have.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Relaxed)
    }

    /// The size that it has.
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// The free space at the last refresh.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed)
    }

    /// Whether the last refresh found so much free space that the next one is not urgent.
    pub fn is_ample(&self) -> bool {
        self.headroom_bytes.load(Relaxed) >= AMPLE_BYTES && !self.is_low()
    }

    /// Whether the free space is down to twice the reserve without its growth, so that files kept for speed should go.
    pub fn is_tight(&self) -> bool {
        self.is_low() || self.free_bytes() < 2 * self.base_bytes.load(Relaxed)
    }

    /// Whether the space of deleted values can wait for the usual compactions.
    pub(crate) fn has_plenty(&self) -> bool {
        self.free_bytes() / PLENTY_FACTOR >= self.size_bytes()
    }

    /// Whether another file may grow by so many bytes, and still leave ordinary writes the size of the reserve. Blocking.
    pub fn can_spare(&self, bytes: usize) -> bool {
        self.space().is_none_or(|space| space.free_bytes >= bytes as u64 + self.size_bytes())
    }

    /// Whether enough is left to log deletions by clients.
    pub fn covers_deletions(&self) -> bool {
        !self.is_low() || self.held_bytes() >= self.peak_bytes.load(Relaxed) / 4
    }

    /// Counts an ordinary write against the free space; returns whether it fits. Refusing it here keeps a burst of large writes from
    /// using up the reserve before the next refresh.
    #[inline]
    pub fn admit(&self, bytes: usize) -> bool {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.headroom_bytes.load(Relaxed).saturating_sub(bytes) >= AMPLE_BYTES {
            return true;
        }
        if self.headroom_bytes.fetch_update(Relaxed, Relaxed, |left| (left >= bytes).then(|| left - bytes)).is_ok() {
            return true;
        }
        // One huge write, or a burst, is no reason to refuse all others while much space is left.
        if self.is_tight() {
            self.refused_bytes.store(bytes.unsigned_abs().min(self.size_bytes()), Relaxed);
            self.set_low(true);
        }
        false
    }

    /// Releases space after a write of so many bytes has found the disk full. Returns whether there was any to release. Blocking.
    pub fn draw(&self, bytes: u64, purpose: Purpose) -> bool {
        let mut file = self.file.lock();
        self.set_low(self.size_bytes() > 0);
        let (held, kept) = (self.held_bytes(), self.kept_bytes(purpose));
        if held <= kept {
            return false;
        }
        self.resize(&mut file, held.saturating_sub(bytes.max(self.size_bytes() / 32)).max(kept));
        self.held_bytes() < held
    }

    /// Releases all that a purpose may take, until the next refresh. Returns the free space. Blocking.
    pub fn lend(&self, purpose: Purpose) -> u64 {
        let mut file = self.file.lock();
        let kept = self.kept_bytes(purpose);
        if self.held_bytes() > kept {
            self.resize(&mut file, kept);
        }
        self.space().map_or(0, |space| space.free_bytes)
    }

    /// Notes how many bytes the engines can write without growing their files. Up to half of the reserve is then given to the
    /// log: a file that never shrinks must not keep a node read-only after its keys are deleted.
    pub fn set_reusable(&self, bytes: u64) {
        self.reusable_bytes.store(bytes, Relaxed);
    }

    /// Lets the reserve grow with the files of LSM trees, beginning with its size in the last run. Blocking.
    pub(crate) fn allow_growth(&self) {
        // Without preallocation, the reserve is made of written zeros.
        if fs::metadata(&self.path).is_ok_and(|file| file.len() == 0) {
            *self.growth.lock() = Some(Growth::open(self.path.with_extension("")));
            self.refresh();
        }
    }

    pub(crate) fn set_lsm_bytes(&self, bytes: u64) {
        self.growth.lock().iter_mut().for_each(|growth| growth.set_lsm_bytes(bytes));
    }

    /// Notes the free space that compactions need now. If less is free, the reserve makes up for it.
    /// `None` says that they fail: they get all that they may have, and the node is low on disk.
    pub(crate) fn set_compaction_bytes(&self, bytes: Option<u64>) {
        self.compaction_bytes.store(bytes.unwrap_or(u64::MAX), Relaxed);
    }

    /// Measures the free space, takes back what was released, and decides whether the node is low on disk. Blocking.
    pub fn refresh(&self) {
        let mut file = self.file.lock();
        let max_bytes = self.max_bytes.load(Relaxed);
        let Some(space) = self.space().filter(|_| max_bytes > 0) else { return };
        let base = max_bytes.min(space.total_bytes / DISK_FRACTION);
        let available = space.free_bytes.saturating_add(self.held_bytes());
        if available >= 2 * base {
            self.set_reusable(0);
        }
        let grown = self.growth.lock().as_mut().map_or(0, |it| it.update(base, available, space.total_bytes));
        let base = round_down(base - self.reusable_bytes.load(Relaxed).min(base) / 2);
        let size = base + grown;
        // Left free for small files, so that they need not know of the reserve.
        let margin = base / 16;
        let kept = self.kept_bytes(Purpose::Compaction);
        let compaction_bytes = self.compaction_bytes.load(Relaxed);
        let left_by_compactions = match compaction_bytes {
            0 => size,
            u64::MAX => kept,
            bytes => available.saturating_sub(bytes.min(size.saturating_sub(kept))).max(kept),
        };
        let wanted = round_down(available.saturating_sub(margin)).max(self.held_bytes());
        let wanted = round_down(wanted.min(size).min(left_by_compactions));
        if wanted != self.held_bytes() {
            self.resize(&mut file, wanted);
        }
        let held = self.held_bytes();
        self.size_bytes.store(size, Relaxed);
        self.base_bytes.store(base, Relaxed);
        self.peak_bytes.store(self.peak_bytes.load(Relaxed).max(held).min(size), Relaxed);
        self.free_bytes.store(available.saturating_sub(held), Relaxed);
        // Ordinary writes do not get what is lent.
        self.headroom_bytes.store(i64::try_from(available.saturating_sub(size + margin)).unwrap_or(i64::MAX), Relaxed);
        let needed = if self.is_low() { 4 * margin + self.refused_bytes.load(Relaxed) } else { margin };
        self.set_low(held < wanted || available < size + needed || compaction_bytes == u64::MAX);
    }

    /// Deletes the file. Blocking.
    pub fn close(&self) {
        let mut file = self.file.lock();
        self.max_bytes.store(0, Relaxed);
        if file.take().is_some() {
            // One that stays is deleted by the next start.
            drop(fs::remove_file(&self.path));
        }
        self.held_bytes.store(0, Relaxed);
    }

    fn space(&self) -> Option<super::Space> {
        super::space(self.path.parent()?).ok()
    }

    fn kept_bytes(&self, purpose: Purpose) -> u64 {
        round_down(self.peak_bytes.load(Relaxed) / 8 * purpose.eighths_kept())
    }

    fn set_low(&self, is_low: bool) {
        match (self.is_low.swap(is_low, Relaxed), is_low) {
            (false, true) => {
                self.became_low.notify_one();
                tracing::error!(
                    reserve = %self.path.display(),
                    "the disk is full; only writes that delete data are accepted until space is freed"
                );
            }
            (true, false) => {
                self.refused_bytes.store(0, Relaxed);
                tracing::warn!("the disk has free space again; all writes are accepted");
            }
            _ => {}
        }
    }

    fn resize(&self, slot: &mut Option<File>, bytes: u64) {
        if slot.is_none() {
            *slot = OpenOptions::new().append(true).create(true).open(&self.path).ok();
        }
        let Some(file) = slot else { return };
        let bytes = round_down(bytes);
        let held = match allocate(file, bytes, self.held_bytes()) {
            Ok(()) => bytes,
            // A quota, or another program was quicker. File systems differ in whether they keep a part.
            Err(_) => round_down(allocated_bytes(file).min(bytes)),
        };
        self.held_bytes.store(held, Relaxed);
    }
}

fn round_down(bytes: u64) -> u64 {
    bytes - bytes % UNIT_BYTES
}

fn allocated_bytes(file: &File) -> u64 {
    file.metadata().map_or(0, |file| file.blocks() * 512)
}

/// Changes the space of a file from `held` bytes to `bytes`.
fn allocate(mut file: &File, bytes: u64, held: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    if bytes < held {
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if length == 0 && fallocate(file, hole, bytes, held - bytes).is_ok() && allocated_bytes(file) <= bytes {
            return Ok(());
        }
        // On ext4, blocks behind the end of a file can only be freed all together. Others may take them before the rest is allocated again.
        file.set_len(length.min(bytes))?;
    }
    if bytes <= length {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(Errno::OPNOTSUPP) => io::copy(&mut io::repeat(0).take(bytes - length), &mut file).map(drop),
        allocated => Ok(allocated?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE_BYTES: u64 = 4 << 20;

    #[test]
    fn the_log_leaves_the_last_eighth_for_recovery() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reserve");
        let allocated = || fs::metadata(&path).unwrap().blocks() * 512;
        let reserve = Reserve::open(&path, SIZE_BYTES);
        assert!(allocated() >= SIZE_BYTES && !reserve.is_low());

        reserve.lend(Purpose::Compaction);
        assert!(reserve.draw(1, Purpose::Log) && reserve.is_low() && reserve.covers_deletions());
        while reserve.draw(1, Purpose::Log) {}
        assert!(!reserve.covers_deletions());
        assert!((SIZE_BYTES / 8..SIZE_BYTES / 4).contains(&allocated()));
        assert!(reserve.draw(SIZE_BYTES, Purpose::Recovery));
        assert!(allocated() < UNIT_BYTES);

        reserve.refresh();
        assert!(allocated() >= SIZE_BYTES && !reserve.is_low());
    }

    #[test]
    fn failing_compactions_keep_their_share_until_they_succeed() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::open(&dir.path().join("reserve"), SIZE_BYTES);
        let state_with = |bytes| {
            reserve.set_compaction_bytes(bytes);
            reserve.refresh();
            (reserve.held_bytes(), reserve.is_low(), reserve.covers_deletions())
        };
        assert_eq!(state_with(Some(1 << 60)), (SIZE_BYTES, false, true), "more is free than the reserve could lend");
        assert_eq!(state_with(None), (SIZE_BYTES / 8 * 3, true, true));
        assert_eq!(state_with(None), (SIZE_BYTES / 8 * 3, true, true));
        assert_eq!(state_with(Some(0)), (SIZE_BYTES, false, true));
    }

    #[test]
    fn without_a_reserve_a_node_is_never_low() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::open(&dir.path().join("reserve"), 0);
        assert!(!reserve.draw(1, Purpose::Recovery) && !reserve.is_low() && reserve.admit(1 << 40));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
