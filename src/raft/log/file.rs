//! The few file operations the log needs, behind a trait so that tests can make a disk fail.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;

/// An open segment.
pub trait LogFile: Send + Sync {
    /// Writes at an offset; may write less than all.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;
    /// The same for several slices, of which the first is not empty.
    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.write_at(&slices[0], offset)
    }
    /// Reads from an offset; may read less than asked, 0 at the end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Cuts the file. Needs no room.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Makes the content durable.
    fn sync(&self) -> io::Result<()>;
}

/// Where segments live.
pub trait LogFiles: Send + Sync {
    /// Makes a new, empty file, replacing one of this name.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>>;
    /// Opens a file to read and write.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>>;
    /// Gives a file its final name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Deletes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes names of files in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// The same for a directory that is open already, so that it cannot fail for lack of a file descriptor.
    fn sync_open_dir(&self, dir: &Path, _open: &File) -> io::Result<()> {
        self.sync_dir(dir)
    }
}

/// Unit in which the operating system keeps files in memory; where its pages are larger, some may be read.
pub(super) const PAGE_BYTES: u64 = 4096;

/// The operating system's files.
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

/// Writes all bytes at an offset.
pub(super) fn write_all(file: &dyn LogFile, bytes: &[u8], offset: u64) -> io::Result<()> {
    write_slices(file, &mut [IoSlice::new(bytes)], offset)
}

/// Writes all slices at an offset.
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

/// Why nothing can be written for the time being.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum StallReason {
    /// The file system has no room.
    DiskFull = 1,
    /// The user's quota is used up.
    QuotaExceeded = 2,
    /// The process, or the machine, has no file descriptor left for a new segment.
    TooManyFiles = 3,
}

impl StallReason {
    /// Recognises the errors that end when disk space is freed.
    pub(super) fn of(error: &io::Error) -> Option<Self> {
        match (error.kind(), Errno::from_io_error(error)) {
            (io::ErrorKind::StorageFull, _) => Some(StallReason::DiskFull),
            (io::ErrorKind::QuotaExceeded, _) => Some(StallReason::QuotaExceeded),
            (_, Some(Errno::MFILE | Errno::NFILE)) => Some(StallReason::TooManyFiles),
            _ => None,
        }
    }

    /// Whether deleting files helps.
    pub(super) fn is_about_room(self) -> bool {
        self != StallReason::TooManyFiles
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(StallReason::DiskFull),
            2 => Some(StallReason::QuotaExceeded),
            3 => Some(StallReason::TooManyFiles),
            _ => None,
        }
    }
}
