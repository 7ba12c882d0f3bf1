//! File system helpers that every layer may use.
//!
//! The functions here measure free space, and create and sync directories so that they survive a power loss.
//!
//! Deleting keys takes disk space at first, because the deletion must be logged and the data compacted. So each node
//! keeps a preallocated `Reserve`. When the disk is full, ordinary writes are rejected, and the reserve lets the node
//! still log deletions and compact its files. See "A full disk" in `docs/internals/log.md`.
//!
//! A read from an engine's files may block on the disk. `read_in_background` runs prefetches on a separate thread pool,
//! so that they do not block the threads that serve clients. `thread_has_read` tells whether a thread's reads have
//! missed the page cache. A `DirectFile` is read without a thread and without that cache.
//!
//! A data directory may contain other people's files. `own_files` recognises the names that kvorum creates, and only
//! those are deleted.

#[allow(unsafe_code, reason = "Linux's asynchronous I/O has no safe interface; see the module")]
mod direct;
mod locked_file;
pub(crate) mod own_files;
#[allow(unsafe_code, reason = "system calls that rustix lacks")]
mod page_cache;
mod readers;
mod reserve;
pub(crate) mod text;
#[allow(unsafe_code, reason = "a system call that rustix lacks; see the module")]
mod usage;

use std::fs::{self, File};
use std::io;
use std::path::Path;

pub(crate) use direct::{DirectFile, serve_direct_reads};
pub(crate) use locked_file::LockedFile;
pub(crate) use page_cache::{read_if_cached, start_writeback};
pub(crate) use readers::read_in_background;
pub(crate) use reserve::{Purpose, Reserve};
pub(crate) use usage::thread_has_read;
pub(crate) use usage::thread_reads;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    /// Bytes that an unprivileged process can still allocate. Excludes the node's reserve, which is already allocated.
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// Returns the space of the file system that contains `path`. Ignores quotas. Fails if the path does not exist, or the
/// file system reports no capacity, as some FUSE file systems do.
pub(crate) fn space(path: &Path) -> io::Result<Space> {
    let stats = rustix::fs::statvfs(path)?;
    if stats.f_blocks == 0 {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "the file system does not report its size"));
    }
    Ok(Space {
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
    })
}

pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    space(path).ok().map(|space| space.free_bytes)
}

/// Returns whether an error means that a disk is full, or that a quota is used up.
pub(crate) fn is_full(error: io::ErrorKind) -> bool {
    matches!(error, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates a directory and its missing ancestors so that they survive a power loss.
///
/// The parent is synced even if the directory exists, because an earlier process may have died before the sync.
pub(crate) fn create_dir_all(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    fs::create_dir_all(&dir)?;
    for parent in dir.ancestors().skip(1).take(missing.max(1)) {
        match sync_dir(parent) {
            // An existing directory's parent may be unreadable, or on a read-only image that cannot be synced.
            Err(error)
                if missing == 0
                    && matches!(
                        error.kind(),
                        io::ErrorKind::PermissionDenied
                            | io::ErrorKind::InvalidInput
                            | io::ErrorKind::ReadOnlyFilesystem
                    ) => {}
            synced => synced?,
        }
    }
    Ok(())
}
