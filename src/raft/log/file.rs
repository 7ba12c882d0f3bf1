//! The file operations that the log uses, behind traits so that tests can inject disk faults.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

pub trait LogFile: Send + Sync {
    /// Writes at an offset. May write fewer bytes than given.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;
    /// Like `write_at`, for several slices. The first slice must not be empty.
    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.write_at(&slices[0], offset)
    }
    /// Reads at an offset. May read fewer bytes than requested, and returns 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    fn truncate(&self, length: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    /// Opens another descriptor of this file for writing, whatever its name is by now. The log works without.
    fn reopen(&self, _access: Access) -> io::Result<Arc<dyn LogFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Cached,
    /// `O_DIRECT`: the address, offset and length of a write must be multiples of the page size.
    Direct,
}

pub trait LogFiles: Send + Sync {
    /// Creates an empty file, replacing any file with the same name.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>>;
    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the directory's entries durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Like `sync_dir`, but uses an open handle, so that it cannot fail for lack of file descriptors.
    fn sync_open_dir(&self, dir: &Path, _open: &File) -> io::Result<()> {
        self.sync_dir(dir)
    }
}

/// The assumed size of a page in the page cache. With larger pages, a padded write may still cause a read.
pub(super) const PAGE_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, Default)]
pub struct OsFiles;

impl LogFile for File {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        FileExt::write_at(self, bytes, offset)
    }

    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        match slices {
            [only] => FileExt::write_at(self, only, offset),
            _ => Ok(rustix::io::pwritev(self, slices, offset)?),
        }
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn reopen(&self, access: Access) -> io::Result<Arc<dyn LogFile>> {
        let flags = if access == Access::Direct { OFlags::DIRECT } else { OFlags::empty() };
        // Unlike `dup`, this gives the descriptor its own flags and its own record of reported errors.
        let path = format!("/proc/self/fd/{}", self.as_raw_fd());
        Ok(Arc::new(File::from(rustix::fs::open(path, flags | OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?)))
    }
}

impl LogFiles for OsFiles {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn sync_open_dir(&self, _: &Path, open: &File) -> io::Result<()> {
        open.sync_all()
    }
}

/// Reads until `buffer` is full or the file ends.
pub(super) fn read_full(file: &dyn LogFile, mut buffer: &mut [u8], mut offset: u64) -> io::Result<usize> {
    let mut total = 0;
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => break,
            Ok(read) => {
                total += read;
                offset += read as u64;
                buffer = &mut buffer[read..];
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(total)
}

pub(super) fn write_all(file: &dyn LogFile, bytes: &[u8], offset: u64) -> io::Result<()> {
    write_slices(file, &mut [IoSlice::new(bytes)], offset)
}

pub(super) fn write_slices(file: &dyn LogFile, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    // This drops empty slices at the front.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        match file.write_vectored_at(slices, offset) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::WriteZero)),
            Ok(written) => {
                IoSlice::advance_slices(&mut slices, written);
                offset += written as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// A transient condition that prevents the log from writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum StallReason {
    DiskFull = 1,
    QuotaExceeded = 2,
    /// The process or the system has no file descriptor left for a new segment.
    TooManyFiles = 3,
    /// A restart would not find what is written now; see [`SharedLog::set_files_missing`](super::SharedLog).
    FilesMissing = 4,
}

impl StallReason {
    /// Classifies an I/O error. Returns `None` if it is not one of the transient conditions.
    pub(super) fn of(error: &io::Error) -> Option<Self> {
        match (error.kind(), Errno::from_io_error(error)) {
            (io::ErrorKind::StorageFull, _) => Some(StallReason::DiskFull),
            (io::ErrorKind::QuotaExceeded, _) => Some(StallReason::QuotaExceeded),
            (_, Some(Errno::MFILE | Errno::NFILE)) => Some(StallReason::TooManyFiles),
            _ => None,
        }
    }

    pub(super) fn is_out_of_space(self) -> bool {
        matches!(self, StallReason::DiskFull | StallReason::QuotaExceeded)
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(StallReason::DiskFull),
            2 => Some(StallReason::QuotaExceeded),
            3 => Some(StallReason::TooManyFiles),
            4 => Some(StallReason::FilesMissing),
            _ => None,
        }
    }
}
