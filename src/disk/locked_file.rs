//! An exclusive advisory lock on a file.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Deref;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

#[derive(Debug)]
pub(crate) struct LockedFile(File);

impl LockedFile {
    /// Opens or creates a file for reading and writing. Returns `None` if another owner has the lock.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Self(file))),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl Deref for LockedFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Drop for LockedFile {
    /// Closing is not enough: between fork and exec, a child process shares the descriptor and its lock.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_ends_with_its_owner_although_the_descriptor_has_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let locked = LockedFile::open(&path).unwrap().unwrap();
        let _inherited = locked.try_clone().unwrap();
        assert!(LockedFile::open(&path).unwrap().is_none());
        drop(locked);
        assert!(LockedFile::open(&path).unwrap().is_some());
    }
}
