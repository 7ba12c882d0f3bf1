//! Linux reports a failed write-back to one sync only. No other sync may be believed.

use std::sync::atomic::AtomicUsize;

use super::*;

/// A disk on which one sync is slow and fails, and all others succeed immediately.
#[derive(Clone, Default)]
struct FailsOnce(Arc<Syncs>);

#[derive(Default)]
struct Syncs {
    is_armed: AtomicBool,
    has_begun: AtomicBool,
    /// Syncs that began beside or after the failing one.
    later: AtomicUsize,
}

struct FailingFile(Arc<dyn LogFile>, Arc<Syncs>);

impl LogFile for FailingFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(bytes, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.truncate(length)
    }

    fn sync(&self) -> io::Result<()> {
        if self.1.is_armed.swap(false, SeqCst) {
            self.1.has_begun.store(true, SeqCst);
            std::thread::sleep(Duration::from_millis(300));
            return Err(io::Error::from_raw_os_error(5));
        }
        self.1.later.fetch_add(usize::from(self.1.has_begun.load(SeqCst)), SeqCst);
        Ok(())
    }
}

impl LogFiles for FailsOnce {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(FailingFile(OsFiles.create(path)?, Arc::clone(&self.0))))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(FailingFile(OsFiles.open(path)?, Arc::clone(&self.0))))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsFiles.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsFiles.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsFiles.sync_dir(dir)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_sync_beside_or_after_a_failed_one_counts() {
    for second in ["sync", "vote"] {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = FailsOnce::default();
        let log = open(dir.path(), LogOptions { files: Arc::new(disk.clone()), ..options(FsyncPolicy::No) });
        let mut group = owned(&log, GROUP);
        for index in 0..2 {
            append(&mut group, vec![entry(1, index, "unsynced")]).await.expect("appended");
        }
        let note = fs::read(dir.path().join("LOCK")).expect("the note");
        disk.0.is_armed.store(true, SeqCst);
        let first = std::thread::spawn({
            let log = Arc::clone(&log);
            move || log.sync()
        });
        eventually("the first sync has begun", || disk.0.has_begun.load(SeqCst)).await;
        let result = if second == "sync" {
            log.sync()
        } else {
            group.save_vote(&Vote { leader_id: id(2, 0).leader_id, committed: false }).await
        };
        assert!(result.is_err(), "the {second} was believed");
        assert!(first.join().expect("no panic").is_err() && log.close().is_err());
        assert_eq!(disk.0.later.load(SeqCst), 0);
        assert_eq!(fs::read(dir.path().join("LOCK")).expect("the note"), note);
    }
}
