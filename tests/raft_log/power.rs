//! Power loss, on a disk that keeps only what was synced.

use super::*;

type Writes = Vec<(u64, Vec<u8>)>;

/// What the disk has of a file, and what only the operating system has.
#[derive(Default)]
struct Content {
    durable: Vec<u8>,
    pending: Writes,
}

impl Content {
    fn write(durable: &mut Vec<u8>, writes: Writes) {
        for (offset, bytes) in writes {
            let (start, end) = (offset as usize, offset as usize + bytes.len());
            durable.resize(durable.len().max(end), 0);
            durable[start..end].copy_from_slice(&bytes);
        }
    }
}

/// Files whose names are durable immediately, and whose content is when it is synced.
#[derive(Clone, Default)]
struct Platter {
    files: Arc<Mutex<BTreeMap<PathBuf, Arc<Mutex<Content>>>>>,
    /// The next sync says that there is no room, and the operating system forgets what it could not write.
    fails: Arc<AtomicBool>,
}

struct PlatterFile(Arc<dyn LogFile>, Arc<Mutex<Content>>, Platter);

impl LogFile for PlatterFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut content = self.1.lock().expect("no panic");
        let count = self.0.write_at(bytes, offset)?;
        content.pending.push((offset, bytes[..count].to_vec()));
        Ok(count)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let mut content = self.1.lock().expect("no panic");
        self.0.truncate(length)?;
        content.durable.truncate(length as usize);
        for (offset, bytes) in &mut content.pending {
            bytes.truncate(length.saturating_sub(*offset) as usize);
        }
        content.pending.retain(|(_, bytes)| !bytes.is_empty());
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut content = self.1.lock().expect("no panic");
        let pending = std::mem::take(&mut content.pending);
        if self.2.fails.swap(false, SeqCst) {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        Content::write(&mut content.durable, pending);
        Ok(())
    }
}

impl LogFiles for Platter {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        let content = Arc::<Mutex<Content>>::default();
        self.files.lock().expect("no panic").insert(path.to_owned(), Arc::clone(&content));
        Ok(Arc::new(PlatterFile(OsFiles.create(path)?, content, self.clone())))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        let durable = fs::read(path)?;
        let mut files = self.files.lock().expect("no panic");
        let found = || Arc::new(Mutex::new(Content { durable, pending: Vec::new() }));
        let content = Arc::clone(files.entry(path.to_owned()).or_insert_with(found));
        Ok(Arc::new(PlatterFile(OsFiles.open(path)?, content, self.clone())))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsFiles.rename(from, to)?;
        let mut files = self.files.lock().expect("no panic");
        let content = files.remove(from).expect("it was made here");
        files.insert(to.to_owned(), content);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.lock().expect("no panic").remove(path);
        OsFiles.remove(path)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
}

impl Platter {
    /// What a directory would contain after a power loss at this point.
    fn leave(&self, dir: &Path) {
        drop(fs::remove_dir_all(dir));
        fs::create_dir_all(dir).expect("a directory");
        for (path, content) in &*self.files.lock().expect("no panic") {
            let name = path.file_name().expect("a name");
            fs::write(dir.join(name), &content.lock().expect("no panic").durable).expect("written");
        }
    }
}

/// A log of a machine that is up again.
fn open_after(dir: &Path, policy: FsyncPolicy) -> Arc<SharedLog> {
    open(dir, LogOptions { machine_went_down: true, ..small_segments(policy) })
}

fn is_untrusted(log: &Arc<SharedLog>) -> bool {
    log.view(GROUP).is_untrusted()
}

/// What counts is how entries were written, not how the log is opened again.
#[tokio::test(flavor = "multi_thread")]
async fn entries_may_be_missing_if_they_counted_before_they_were_on_disk() {
    use FsyncPolicy::{Always, EverySec, No};
    for (at_start, changed_to, may_lack) in [
        (Always, None, false),
        (EverySec, None, true),
        (No, None, true),
        (Always, Some(EverySec), true),
        (EverySec, Some(Always), false),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let (live, left) = (dir.path().join("live"), dir.path().join("left"));
        let platter = Platter::default();
        let log = open(&live, LogOptions { files: Arc::new(platter.clone()), ..options(at_start) });
        let mut group = owned(&log, GROUP);
        group.save_vote(&Vote { leader_id: LeaderId { term: 1, node_id: 1 }, committed: true }).await.expect("saved");
        append(&mut group, vec![entry(1, 0, "first")]).await.expect("appended");
        if let Some(policy) = changed_to {
            log.set_policy(policy);
        }
        for index in 1..20 {
            group.save_committed(Some(id(1, 0))).await.expect("saved");
            append(&mut group, vec![entry(1, index, payload(index, 50))]).await.expect("appended");
        }
        for today in [Always, EverySec] {
            platter.leave(&left);
            let what = format!("{at_start:?}, then {changed_to:?}, opened with {today:?}");
            // A start that ends early, then another that is unaware of the power loss.
            let log = open_after(&left, today);
            let found = indexes(&all(&mut owned(&log, GROUP)).await);
            assert!(may_lack || found.len() == 20, "{what}: {found:?}");
            assert_eq!(is_untrusted(&log), may_lack, "{what}");
            drop(log);
            let log = open(&left, options(today));
            assert_eq!(is_untrusted(&log), may_lack, "{what}, again");
            // Peers may have lost more, and resume from an earlier entry.
            let committed = owned(&log, GROUP).read_committed().await.expect("readable");
            assert_eq!(committed, (!may_lack).then_some(id(1, 0)), "{what}");
            log.view(GROUP).trust().expect("trusts");
            log.close().expect("closes");
            drop(log);
            assert!(!is_untrusted(&open_after(&left, today)), "{what}: it was closed, so nothing is missing");
        }
    }
}

/// One group may be synced whatever the policy; it is not in doubt then, and what was committed of it stays so.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_always_synced_lacks_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (live, left) = (dir.path().join("live"), dir.path().join("left"));
    let platter = Platter::default();
    let always_synced = Some(ShardId(0));
    let files = Arc::new(platter.clone());
    let log = open(&live, LogOptions { files, always_synced, ..options(FsyncPolicy::EverySec) });
    let (mut safe, mut other) = (owned(&log, ShardId(0)), owned(&log, GROUP));
    for index in 0..10 {
        append(&mut other, vec![entry(1, index, "other")]).await.expect("appended");
        append(&mut safe, vec![entry(1, index, "safe")]).await.expect("appended");
    }
    append(&mut other, vec![entry(1, 10, "lost")]).await.expect("appended");
    platter.leave(&left);
    let machine_went_down = true;
    let log = open(&left, LogOptions { machine_went_down, always_synced, ..options(FsyncPolicy::EverySec) });
    assert_eq!(all(&mut owned(&log, ShardId(0))).await.len(), 10);
    assert!(is_untrusted(&log) && !log.view(ShardId(0)).is_untrusted());
}

/// A log that holds nothing of a group has lost nothing of it.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_doubts_only_the_groups_that_it_holds() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(open(dir.path(), options(FsyncPolicy::EverySec)));
    let log = open_after(dir.path(), FsyncPolicy::EverySec);
    assert!(!is_untrusted(&log));
}

/// After a sync that failed, the next one may say that all is well although the operating system has given up what was written
/// before.
#[tokio::test(flavor = "multi_thread")]
async fn a_sync_that_fails_for_want_of_room_is_final() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::EverySec] {
        let dir = tempfile::tempdir().expect("a directory");
        let (live, left) = (dir.path().join("live"), dir.path().join("left"));
        let platter = Platter::default();
        let log = open(&live, LogOptions { files: Arc::new(platter.clone()), ..small_segments(policy) });
        let mut group = owned(&log, GROUP);
        group.save_vote(&Vote { leader_id: LeaderId { term: 1, node_id: 1 }, committed: true }).await.expect("saved");
        let mut acknowledged = 0;
        for index in 0..100 {
            if index >= 5 {
                platter.fails.store(true, SeqCst);
            }
            if append(&mut group, vec![entry(1, index, payload(index, 300))]).await.is_err() {
                break;
            }
            acknowledged += 1;
        }
        assert!(acknowledged < 100 && log.failure().is_some(), "{policy:?}: {acknowledged}");
        assert!(append(&mut group, vec![entry(1, acknowledged, "too late")]).await.is_err());
        platter.leave(&left);
        let log = open_after(&left, policy);
        let found = all(&mut owned(&log, GROUP)).await.len() as u64;
        assert!(found == acknowledged || is_untrusted(&log), "{policy:?}: {found} of {acknowledged}");
    }
}

/// What a sync gave up is still in memory when the process starts again, and must be written once more.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_does_not_rely_on_what_only_memory_has() {
    let dir = tempfile::tempdir().expect("a directory");
    let (live, left) = (dir.path().join("live"), dir.path().join("left"));
    let platter = Platter::default();
    let files = || LogOptions { files: Arc::new(platter.clone()), ..options(FsyncPolicy::EverySec) };
    let log = open(&live, files());
    let mut group = owned(&log, GROUP);
    for index in 0..20 {
        append(&mut group, vec![entry(1, index, payload(index, 300))]).await.expect("appended");
    }
    platter.fails.store(true, SeqCst);
    eventually("the sync of the second fails", || log.failure().is_some()).await;
    drop((group, log));
    drop(open(&live, files()));
    platter.leave(&left);
    assert_eq!(all(&mut owned(&open_after(&left, FsyncPolicy::EverySec), GROUP)).await.len(), 20);
}
