//! Log files whose syncs are almost instant unless a test blocks them. A real sync can outlast an election timeout.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use super::super::log::{FsyncPolicy, LogFile, LogFiles, LogOptions, OsFiles};

#[derive(Clone, Default)]
pub(super) struct Disk(Arc<(Mutex<bool>, Condvar)>);

/// Syncs block until this is dropped.
pub(super) struct HeldSyncs(Disk);

impl Disk {
    /// Returns the options for a cluster node's log on this disk. Syncs do not run on raft's own task, which a held
    /// sync would block.
    pub(super) fn log_options(&self) -> LogOptions {
        LogOptions { files: Arc::new(self.clone()), task_sync_max_us: 0, ..LogOptions::new(FsyncPolicy::Always) }
    }

    pub(super) fn hold_syncs(&self) -> HeldSyncs {
        self.set_held(true);
        HeldSyncs(self.clone())
    }

    fn set_held(&self, is_held: bool) {
        *self.0.0.lock() = is_held;
        self.0.1.notify_all();
    }

    fn wrap(&self, file: Arc<dyn LogFile>) -> Arc<dyn LogFile> {
        Arc::new(File { file, disk: self.clone() })
    }
}

impl Drop for HeldSyncs {
    fn drop(&mut self) {
        self.0.set_held(false);
    }
}

struct File {
    file: Arc<dyn LogFile>,
    disk: Disk,
}

impl LogFile for File {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.file.write_at(bytes, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.truncate(length)
    }

    fn sync(&self) -> io::Result<()> {
        let (is_held, released) = &*self.disk.0;
        released.wait_while(&mut is_held.lock(), |is_held| *is_held);
        std::thread::sleep(std::time::Duration::from_micros(100));
        Ok(())
    }
}

impl LogFiles for Disk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        Ok(self.wrap(OsFiles.create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        Ok(self.wrap(OsFiles.open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsFiles.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsFiles.remove(path)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}
