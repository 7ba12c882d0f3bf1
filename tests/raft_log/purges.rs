//! Segments go only when what makes them superfluous is on disk.

use super::*;

/// Copies the log's directory whenever a segment is given up, as a kill of the process would leave it then.
#[derive(Clone)]
struct Watched {
    disk: Disk,
    dir: PathBuf,
    copies: Arc<Mutex<Vec<PathBuf>>>,
}

impl Watched {
    fn copy(&self) {
        let mut copies = self.copies.lock().expect("no panic");
        let copy = self.dir.with_extension(copies.len().to_string());
        copy_dir(&self.dir, &copy);
        copies.push(copy);
    }
}

impl LogFiles for Watched {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        self.disk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        self.disk.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsFiles.rename(from, to)?;
        if to.to_string_lossy().ends_with(".spare.tmp") {
            self.copy();
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsFiles.remove(path)?;
        if path.extension().is_some_and(|extension| extension == "log") {
            self.copy();
        }
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// Two groups purge at the same time, again and again. A purge that is in memory, and in no file yet, must not cost a
/// segment.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_purge_counts_before_it_is_written() {
    const COPIES: usize = 600;
    let dir = tempfile::tempdir().expect("a directory");
    let live = dir.path().join("log");
    // Syncs take no time.
    let disk = Disk::new(ENDLESS, QUICK);
    let files = Watched { disk: disk.clone(), dir: live.clone(), copies: Arc::default() };
    let log = open(&live, LogOptions { files: Arc::new(files.clone()), ..small_segments(FsyncPolicy::No) });
    let tasks = [1, 2].map(|shard| {
        let (mut group, copies) = (owned(&log, ShardId(shard)), Arc::clone(&files.copies));
        tokio::spawn(async move {
            for index in 0.. {
                append(&mut group, vec![entry(1, index, payload(index, 300))]).await.expect("appended");
                if index % 8 == 7 {
                    group.purge(id(1, index - 1)).await.expect("purged");
                }
                if copies.lock().expect("no panic").len() >= COPIES {
                    return;
                }
            }
        })
    });
    for task in tasks {
        task.await.expect("no panic");
    }
    drop(log);
    for copy in &*files.copies.lock().expect("no panic") {
        let log = open(copy, LogOptions { files: Arc::new(disk.clone()), ..small_segments(FsyncPolicy::No) });
        for shard in [1, 2] {
            let group = owned(&log, ShardId(shard));
            group.follow_snapshot(group.purged()).expect("the snapshot and the log have everything together");
        }
        drop(log);
        fs::remove_dir_all(copy).expect("removed");
    }
}

/// A later segment that goes before an earlier one would be missed at the next start.
#[tokio::test(flavor = "multi_thread")]
async fn segments_go_in_order_also_when_some_cannot_go() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::new(ENDLESS, QUICK);
    let options = || LogOptions { files: Arc::new(disk.clone()), ..small_segments(FsyncPolicy::No) };
    let log = open(dir.path(), options());
    let mut group = owned(&log, GROUP);
    let mut next = 0;
    for keeps_names in [true, false] {
        for _ in 0..80 {
            append(&mut group, vec![entry(1, next, payload(next, 400))]).await.expect("appended");
            next += 1;
        }
        let before = segments(dir.path());
        assert!(before.len() > 4, "{}", before.len());
        disk.keeps_names.store(keeps_names, SeqCst);
        group.purge(id(1, next - 40)).await.expect("purged");
        if keeps_names {
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(segments(dir.path()), before);
            disk.keeps_names.store(false, SeqCst);
        } else {
            eventually("the others go too", || segments(dir.path())[0] > before[4]).await;
        }
    }
    drop(group);
    log.close().expect("closes");
    drop(log);
    assert_eq!(all(&mut owned(&open(dir.path(), options()), GROUP)).await.len(), 39);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_that_was_purged_before_it_was_sealed_is_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), LogOptions { segment_bytes: 1 << 20, ..small_segments(FsyncPolicy::No) });
    let mut group = owned(&log, GROUP);
    append(&mut group, vec![entry(1, 0, payload(0, 100_000))]).await.expect("appended");
    group.purge(id(1, 0)).await.expect("purged");
    // The purge looks for segments to delete too, and should find none.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let sealed = segments(dir.path()).remove(0);
    log.seal_segment().expect("sealed");
    eventually("the sealed segment goes", || !sealed.exists()).await;
}

/// What one group lacks does not keep the others from being opened.
#[tokio::test(flavor = "multi_thread")]
async fn missing_entries_concern_one_group_and_a_snapshot_makes_up_for_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), small_segments(FsyncPolicy::EverySec));
    let (mut one, mut two) = (owned(&log, ShardId(1)), owned(&log, ShardId(2)));
    for index in 0..30 {
        append(&mut one, vec![entry(1, index, payload(index, 400))]).await.expect("appended");
    }
    append(&mut two, vec![entry(1, 0, "here")]).await.expect("appended");
    drop((one, two));
    log.close().expect("closes");
    fs::remove_file(&segments(dir.path())[0]).expect("removed");
    let snapshots = Arc::new(|_| Some(id(1, 20)));
    let log = open(dir.path(), LogOptions { snapshots, ..small_segments(FsyncPolicy::EverySec) });
    let (mut one, mut two) = (owned(&log, ShardId(1)), owned(&log, ShardId(2)));
    two.follow_snapshot(None).expect("it has everything");
    assert_eq!(indexes(&all(&mut two).await), [0]);
    let error = one.follow_snapshot(Some(id(1, 2))).expect_err("entries are missing");
    assert!(matches!(error, LogError::MissingEntries { group: 1, .. }), "{error}");
    one.follow_snapshot(Some(id(1, 20))).expect("the snapshot has them");
    assert_eq!(indexes(&all(&mut one).await), (21..30).collect::<Vec<_>>());
}
