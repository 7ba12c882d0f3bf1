//! Preallocated disk space that lets a node delete data when the disk is full.
//!
//! The reserve is a zero-length file with blocks allocated beyond its end, so backups copy nothing. Without
//! `fallocate`, it is a file of zeros. A node is *low on disk* while compactions fail, and from when the free space
//! runs out until the reserve is fully restored, with some margin. During that time it rejects ordinary writes, and
//! spends the reserve by priority:
//!
//! | use | may reduce the reserve to |
//! |---|---|
//! | compaction, if any shard has keys | 3/8 |
//! | deletions by clients, expiry and eviction | 1/4 |
//! | any other write to the log: flushes, metadata, votes, replicated entries | 1/8 |
//! | compaction if all shards are empty, records that let the log drop segments, and the log's shutdown | 0 |
//!
//! So deletions can never use up the space needed to log a flush and reclaim its data.
//!
//! LSM compactions need far more space than the log, so the reserve can grow with the LSM files (`growth`). It lends
//! that space for as long as compactions need it.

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

/// Without growth, the reserve takes at most the file system's size divided by this.
const DISK_FRACTION: u64 = 16;
/// The reserve's size is a multiple of this, which is a multiple of all common block sizes.
const UNIT_BYTES: u64 = 64 << 10;
/// `has_plenty` is true if the free space is at least this many times the reserve's size.
const PLENTY_FACTOR: u64 = 4;
/// While `headroom_bytes` stays above this, `admit` does not deduct writes from it.
const AMPLE_BYTES: i64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Snapshots and engine files.
    Compaction,
    Log,
    /// Work that is certain to free more space than it uses, and the log's last writes at shutdown.
    Recovery,
}

impl Purpose {
    /// Returns how many eighths of the reserve this purpose must leave untouched.
    fn eighths_kept(self) -> u64 {
        match self {
            Purpose::Compaction => 3,
            Purpose::Log => 1,
            Purpose::Recovery => 0,
        }
    }
}

/// A node's disk reserve. Methods that are not marked as blocking are cheap.
pub(crate) struct Reserve {
    path: PathBuf,
    /// The limit on the size without growth. 0 after `close`.
    max_bytes: AtomicU64,
    /// The reserve's file. It is kept open, because a full disk may have no space for a new directory entry.
    file: Mutex<Option<File>>,
    /// The target size, or 0 without a reserve.
    size_bytes: AtomicU64,
    /// The target size without growth.
    base_bytes: AtomicU64,
    held_bytes: AtomicU64,
    /// The most that the reserve has held, up to its target size. The fractions in the module's table refer to this,
    /// because a process that starts on a full disk gets less than the target.
    peak_bytes: AtomicU64,
    /// Free space at the last refresh.
    free_bytes: AtomicU64,
    /// The bytes that ordinary writes may add before the next refresh.
    headroom_bytes: AtomicI64,
    /// The size of the last write that `admit` rejected while space was tight, capped at the target size.
    refused_bytes: AtomicU64,
    /// The size of the free pages inside engine files. 0 unless the disk is nearly full.
    reusable_bytes: AtomicU64,
    growth: Mutex<Option<Growth>>,
    compaction_bytes: AtomicU64,
    is_low: AtomicBool,
    became_low: Notify,
}

impl Reserve {
    /// Allocates a reserve at `path`, as far as space allows. `max_bytes` limits its size without growth. Blocking.
    pub(crate) fn open(path: &Path, max_bytes: u64) -> Self {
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

    /// Returns whether the node is low on disk, so that ordinary writes are rejected.
    #[inline]
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Relaxed)
    }

    /// Waits until the node has become low on disk since the last call. Supports only one waiter.
    pub(crate) async fn until_low(&self) {
        self.became_low.notified().await;
    }

    /// Returns the target size, which may exceed the size currently held.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Relaxed)
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed)
    }

    /// Returns whether the last refresh found so much free space that the next one is not urgent.
    pub(crate) fn is_ample(&self) -> bool {
        self.headroom_bytes.load(Relaxed) >= AMPLE_BYTES && !self.is_low()
    }

    /// Returns whether the node is low on disk, or the free space is below twice the reserve's base size. Files that
    /// are kept only for speed should then be deleted.
    pub(crate) fn is_tight(&self) -> bool {
        self.is_low() || self.free_bytes() < 2 * self.base_bytes.load(Relaxed)
    }

    /// Returns whether so much space is free that no compaction needs to be forced to reclaim deleted values.
    pub(crate) fn has_plenty(&self) -> bool {
        self.free_bytes() / PLENTY_FACTOR >= self.size_bytes()
    }

    /// Returns whether a file may grow by `bytes` and still leave as much free space as the reserve's size. Blocking.
    pub(crate) fn can_spare(&self, bytes: usize) -> bool {
        self.space().is_none_or(|space| space.free_bytes >= bytes as u64 + self.size_bytes())
    }

    /// Returns whether enough of the reserve is left to log deletions by clients, expiry and eviction.
    pub(crate) fn covers_deletions(&self) -> bool {
        !self.is_low() || self.held_bytes() >= self.peak_bytes.load(Relaxed) / 4
    }

    /// Deducts an ordinary write from the free space, and returns whether it fits. This keeps a burst of large writes
    /// from using up the reserve before the next refresh.
    #[inline]
    pub(crate) fn admit(&self, bytes: usize) -> bool {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.headroom_bytes.load(Relaxed).saturating_sub(bytes) >= AMPLE_BYTES {
            return true;
        }
        if self.headroom_bytes.fetch_update(Relaxed, Relaxed, |left| (left >= bytes).then(|| left - bytes)).is_ok() {
            return true;
        }
        // While much space is left, one huge write or a burst must not cause all other writes to be rejected.
        if self.is_tight() {
            self.refused_bytes.store(bytes.unsigned_abs().min(self.size_bytes()), Relaxed);
            self.set_low(true);
        }
        false
    }

    /// Releases space after a write of `bytes` has failed on a full disk, and marks the node as low on disk if it has a
    /// reserve. Returns whether any space was released. Blocking.
    pub(crate) fn draw(&self, bytes: u64, purpose: Purpose) -> bool {
        let mut file = self.file.lock();
        self.set_low(self.size_bytes() > 0);
        let (held, kept) = (self.held_bytes(), self.kept_bytes(purpose));
        if held <= kept {
            return false;
        }
        self.resize(&mut file, held.saturating_sub(bytes.max(self.size_bytes() / 32)).max(kept));
        self.held_bytes() < held
    }

    /// Releases all space that `purpose` may use, until the next refresh. Returns the resulting free space. Blocking.
    pub(crate) fn lend(&self, purpose: Purpose) -> u64 {
        let mut file = self.file.lock();
        let kept = self.kept_bytes(purpose);
        if self.held_bytes() > kept {
            self.resize(&mut file, kept);
        }
        self.space().map_or(0, |space| space.free_bytes)
    }

    /// Records how many bytes the engines can write without growing their files. On a nearly full disk, this shrinks
    /// the reserve by up to half. Otherwise a file that never shrinks would keep the node read-only after its keys are
    /// deleted.
    pub(crate) fn set_reusable(&self, bytes: u64) {
        self.reusable_bytes.store(bytes, Relaxed);
    }

    /// Lets the reserve grow with the LSM files, starting from its size in the previous run. Blocking.
    pub(crate) fn allow_growth(&self) {
        // A non-empty file means that the file system lacks preallocation, and the reserve consists of written zeros.
        if fs::metadata(&self.path).is_ok_and(|file| file.len() == 0) {
            *self.growth.lock() = Some(Growth::open(self.path.with_extension("")));
            self.refresh();
        }
    }

    pub(crate) fn set_lsm_bytes(&self, bytes: u64) {
        self.growth.lock().iter_mut().for_each(|growth| growth.set_lsm_bytes(bytes));
    }

    /// Records how much free space compactions need now. The reserve lends the shortfall, up to their share. `None`
    /// means that compactions are failing: they then get their full share, and the node is low on disk.
    pub(crate) fn set_compaction_bytes(&self, bytes: Option<u64>) {
        self.compaction_bytes.store(bytes.unwrap_or(u64::MAX), Relaxed);
    }

    /// Measures the free space, reallocates released space, and decides whether the node is low on disk. Blocking.
    pub(crate) fn refresh(&self) {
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
        // The margin is left free for small files, so that their writers need not draw on the reserve.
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
        // Space that is lent to compactions is not available to ordinary writes.
        self.headroom_bytes.store(i64::try_from(available.saturating_sub(size + margin)).unwrap_or(i64::MAX), Relaxed);
        let needed = if self.is_low() { 4 * margin + self.refused_bytes.load(Relaxed) } else { margin };
        self.set_low(held < wanted || available < size + needed || compaction_bytes == u64::MAX);
    }

    /// Deletes the file. Blocking.
    pub(crate) fn close(&self) {
        let mut file = self.file.lock();
        self.max_bytes.store(0, Relaxed);
        if file.take().is_some() {
            // If this fails, the next start deletes the file.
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
            // A quota was hit, or another program took the space first. The file may keep a partial allocation.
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

/// Changes the space allocated to a file from `held` to `bytes`.
fn allocate(mut file: &File, bytes: u64, held: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    if bytes < held {
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if length == 0 && fallocate(file, hole, bytes, held - bytes).is_ok() && allocated_bytes(file) <= bytes {
            return Ok(());
        }
        // On ext4, blocks beyond the end of a file can only be freed all at once. Another process may take them before
        // the remainder is allocated again.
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
