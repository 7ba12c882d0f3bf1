//! Buffers image chunks that were read but not yet sent, in an anonymous temporary file.
//!
//! While an image of a B+ tree is open, LMDB cannot reuse the pages that writes free. So its file grows, and LMDB never
//! shrinks it. An image can be read much faster than a target can load it, so spooling lets the image be closed sooner.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

pub(super) struct Spool {
    file: File,
    dir: PathBuf,
    /// The offset and size of each chunk in the file.
    chunks: VecDeque<(u64, usize)>,
    end: u64,
    /// The free disk space that the spool must leave: half of the amount at its creation.
    pub(super) reserved_bytes: u64,
    /// A chunk that could not be written to the file. It is always the last.
    unwritten: Option<Vec<u8>>,
}

impl Spool {
    pub(super) fn create_in(dir: &Path) -> io::Result<Self> {
        tempfile::tempfile_in(dir).map(|file| Self::over(file, dir))
    }

    fn over(file: File, dir: &Path) -> Self {
        Self {
            reserved_bytes: free_bytes(dir) / 2,
            file,
            dir: dir.to_owned(),
            chunks: VecDeque::new(),
            end: 0,
            unwritten: None,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.unwritten.is_none() && free_bytes(&self.dir) > self.reserved_bytes
    }

    /// Keeps the chunk in memory if the write fails: a full disk must not abort a migration that may free space.
    pub(super) fn push(&mut self, chunk: Vec<u8>) {
        debug_assert!(self.unwritten.is_none());
        if self.file.write_all_at(&chunk, self.end).is_ok() {
            self.chunks.push_back((self.end, chunk.len()));
            self.end += chunk.len() as u64;
        } else {
            self.unwritten = Some(chunk);
        }
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some((place, size)) = self.chunks.pop_front() else { return Ok(self.unwritten.take()) };
        let mut chunk = vec![0; size];
        self.file.read_exact_at(&mut chunk, place)?;
        // Without hole punching, the space is freed only when the file is closed. The hole starts at 0 to cover blocks
        // that chunks share.
        let _ = fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, place + size as u64);
        Ok(Some(chunk))
    }
}

fn free_bytes(dir: &Path) -> u64 {
    crate::disk::free_bytes(dir).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_that_is_taken_leaves_the_disk() {
        let mut spool = Spool::create_in(&std::env::temp_dir()).unwrap();
        let chunks = [vec![1; 1_000_000], vec![2; 1000]];
        chunks.iter().cloned().for_each(|chunk| spool.push(chunk));
        assert_eq!(spool.pop().unwrap().as_ref(), Some(&chunks[0]));
        assert!(512 * rustix::fs::fstat(&spool.file).unwrap().st_blocks < 500_000);
        assert_eq!(spool.pop().unwrap().as_ref(), Some(&chunks[1]));
    }

    #[test]
    fn a_chunk_that_cannot_be_written_keeps_its_place() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut spool = Spool::over(file.reopen().unwrap(), &std::env::temp_dir());
        spool.push(b"first".to_vec());
        spool.push(b"second".to_vec());
        // Swap in a read-only handle, so that the next write fails.
        spool.file = File::open(file.path()).unwrap();
        spool.push(b"third".to_vec());
        assert!(!spool.has_room());
        let chunks: Vec<_> = std::iter::from_fn(|| spool.pop().unwrap()).collect();
        assert_eq!(chunks, ["first", "second", "third"].map(str::as_bytes));
    }
}
