//! A disk that keeps what was synced, and any sectors of the rest. Like Linux, it drops the pages of a failed sync, and
//! reports that once to each open descriptor.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use super::super::file::{Access, LogFile, LogFiles, OsFiles, PAGE_BYTES};
use crate::types::rng::Rng;

const SECTOR_BYTES: usize = 512;

#[derive(Default)]
struct Content {
    durable: Vec<u8>,
    /// The number, offset and bytes of each unsynced write.
    pending: Vec<(u64, usize, Vec<u8>)>,
    errors: u64,
}

fn put(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    file.resize(file.len().max(offset + bytes.len()), 0);
    file[offset..][..bytes.len()].copy_from_slice(bytes);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DirectWrites {
    #[default]
    Work,
    RefusedOnOpen,
    RefusedOnWrite,
}

#[derive(Default)]
pub(super) struct State {
    contents: Vec<Content>,
    names: BTreeMap<PathBuf, usize>,
    writes: u64,
    pub(super) direct: DirectWrites,
    /// Includes the refused attempts.
    pub(super) direct_attempts: u64,
    /// The number of syncs of reopened descriptors that have begun.
    pub(super) overlapped_syncs: usize,
    /// While this is set, such a sync waits until its outcome is here, under its number.
    pub(super) outcomes: Option<BTreeMap<usize, bool>>,
    pub(super) fails_next_sync: bool,
}

#[derive(Clone, Default)]
pub(super) struct Disk(Arc<(Mutex<State>, Condvar)>);

impl Disk {
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.0.0.lock());
        self.0.1.notify_all();
        result
    }

    /// Writes to `dir` what a power loss could leave now.
    pub(super) fn lose_power(&self, dir: &Path, rng: &mut Rng) {
        let state = self.0.0.lock();
        for (path, &number) in &state.names {
            let content = &state.contents[number];
            let mut left = content.durable.clone();
            for (_, offset, bytes) in &content.pending {
                let (head, rest) = bytes.split_at(bytes.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
                let mut at = *offset;
                for sector in [head].into_iter().chain(rest.chunks(SECTOR_BYTES)) {
                    if rng.below(4) > 0 {
                        put(&mut left, at, sector);
                    }
                    at += sector.len();
                }
            }
            std::fs::write(dir.join(path.file_name().unwrap()), left).unwrap();
        }
    }
}

struct Descriptor {
    /// Stands for the page cache.
    cached: Arc<dyn LogFile>,
    disk: Disk,
    number: usize,
    /// `None` for the file's first descriptor.
    access: Option<Access>,
    errors_seen: Mutex<u64>,
}

impl LogFile for Descriptor {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut state = self.disk.0.0.lock();
        if self.access == Some(Access::Direct) {
            let parts = [offset, bytes.len() as u64, bytes.as_ptr().addr() as u64];
            assert!(parts.iter().all(|part| part.is_multiple_of(PAGE_BYTES)), "unaligned: {parts:?}");
            state.direct_attempts += 1;
            if state.direct == DirectWrites::RefusedOnWrite {
                return Err(rustix::io::Errno::INVAL.into());
            }
        }
        let count = self.cached.write_at(bytes, offset)?;
        state.writes += 1;
        let write = (state.writes, offset as usize, bytes[..count].to_vec());
        state.contents[self.number].pending.push(write);
        Ok(count)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.cached.read_at(buffer, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let content = &mut self.disk.0.0.lock().contents[self.number];
        content.durable.truncate(length as usize);
        content.pending.retain(|(_, offset, _)| *offset < length as usize);
        content.pending.iter_mut().for_each(|(_, offset, bytes)| bytes.truncate(length as usize - *offset));
        self.cached.truncate(length)
    }

    fn sync(&self) -> io::Result<()> {
        let (state, changed) = &*self.disk.0;
        let (upto, turn) = self.disk.with(|state| {
            state.overlapped_syncs += usize::from(self.access.is_some());
            (state.writes, state.overlapped_syncs)
        });
        std::thread::sleep(std::time::Duration::from_micros(upto * 97 % 300));
        let mut state = state.lock();
        let is_held = |state: &mut State| state.outcomes.as_ref().is_some_and(|all| !all.contains_key(&turn));
        changed.wait_while(&mut state, |state| self.access.is_some() && is_held(state));
        if self.access.is_some() && state.outcomes.as_ref().is_some_and(|all| !all[&turn]) {
            // A failed flush of the disk's cache is reported to its caller alone.
            return Err(rustix::io::Errno::IO.into());
        }
        let fails = std::mem::take(&mut state.fails_next_sync);
        let Content { durable, pending, errors } = &mut state.contents[self.number];
        let covered = pending.drain(..pending.partition_point(|(number, ..)| *number <= upto));
        covered.filter(|_| !fails).for_each(|(_, offset, bytes)| put(durable, offset, &bytes));
        *errors += u64::from(fails);
        let seen = std::mem::replace(&mut *self.errors_seen.lock(), *errors);
        if seen == *errors { Ok(()) } else { Err(rustix::io::Errno::IO.into()) }
    }

    fn reopen(&self, access: Access) -> io::Result<Arc<dyn LogFile>> {
        let mut state = self.disk.0.0.lock();
        if access == Access::Direct && state.direct == DirectWrites::RefusedOnOpen {
            state.direct_attempts += 1;
            return Err(rustix::io::Errno::INVAL.into());
        }
        let (cached, errors_seen) = (Arc::clone(&self.cached), state.contents[self.number].errors.into());
        Ok(Arc::new(Self { cached, disk: self.disk.clone(), number: self.number, access: Some(access), errors_seen }))
    }
}

/// Names are durable at once.
impl LogFiles for Disk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        let (cached, mut state) = (OsFiles.create(path)?, self.0.0.lock());
        let number = state.contents.len();
        state.contents.push(Content::default());
        state.names.insert(path.to_owned(), number);
        Ok(Arc::new(Descriptor { cached, disk: self.clone(), number, access: None, errors_seen: 0.into() }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        unreachable!("a log on this disk starts empty, but has {}", path.display())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.with(|state| state.names.remove(from).map(|number| state.names.insert(to.to_owned(), number)));
        OsFiles.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.with(|state| state.names.remove(path));
        OsFiles.remove(path)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}
