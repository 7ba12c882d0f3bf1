//! What every layer needs of a file system: its free space, durable directories, and the node's reserve.

mod locked_file;
pub mod own_files;
mod readers;
mod reserve;
#[allow(unsafe_code, reason = "a system call that rustix lacks; see the module")]
mod usage;

use std::fs::{self, File};
use std::io;
use std::path::Path;

pub(crate) use locked_file::LockedFile;
pub use readers::read_in_background;
pub use reserve::{Purpose, Reserve};
pub use usage::thread_has_read;
pub(crate) use usage::thread_reads;

/// The size of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes that an unprivileged process can still allocate. The node's reserve is allocated, so it is not among them.
    pub free_bytes: u64,
    /// Its capacity.
    pub total_bytes: u64,
}

/// Measures the file system that holds a path. Quotas are not taken into account.
///
/// # Errors
/// When the path does not exist, or the file system reports no capacity, as some FUSE file systems do.
pub fn space(path: &Path) -> io::Result<Space> {
    let stats = rustix::fs::statvfs(path)?;
    if stats.f_blocks == 0 {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "the file system does not report its size"));
    }
    Ok(Space {
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
    })
}

/// The free bytes of [`space`], or `None` if they are unknown.
pub fn free_bytes(path: &Path) -> Option<u64> {
    space(path).ok().map(|space| space.free_bytes)
}

/// Makes the names in a directory durable.
///
/// # Errors
/// When the directory cannot be opened or synced.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates a directory and its missing ancestors so that they survive a power loss.
///
/// The parent is synced even if the directory exists: an earlier process may have died between the two steps.
///
/// # Errors
/// When a directory cannot be created or synced.
pub fn create_dir_all(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    fs::create_dir_all(&dir)?;
    for parent in dir.ancestors().skip(1).take(missing.max(1)) {
        match sync_dir(parent) {
            // The parent of an existing directory may be unreadable, or on a read-only image that has no sync.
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
