//! Direct writes and overlapping syncs. The tests set the disk's speed, so that the machine's does not matter.

mod disk;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use openraft::alias::OneshotReceiverOf;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;

use super::super::types::{Entry, EntryPayload, Flushed, LeaderId, LogId, Payload, TypeConfig};
use super::file::PAGE_BYTES;
use super::syncs::Sample;
use super::{FsyncPolicy, GroupLog, LogOptions, SharedLog};
use crate::level::Level;
use crate::types::ShardId;
use crate::types::rng::Rng;
use disk::{DirectWrites, Disk};

const GROUP: ShardId = ShardId(1);
const QUICK_US: u64 = 50;
const SLOW_US: u64 = 1_000_000;

type Flush = OneshotReceiverOf<TypeConfig, io::Result<()>>;

fn entry(index: u64) -> Entry {
    let mut rng = Rng::new(index + 1);
    let length = if rng.below(8) == 0 { rng.below(3 * PAGE_BYTES) } else { rng.below(300) };
    let payload = Payload(Vec::from_iter((0..length).map(|_| rng.below(256) as u8)).into());
    Entry { log_id: LogId::new(LeaderId { term: 1, node_id: 1 }, index), payload: EntryPayload::Normal(payload) }
}

fn options() -> LogOptions {
    Level::PADDED_LOG.enforce();
    LogOptions { segment_bytes: 64 << 10, cache_bytes: 1000, ..LogOptions::new(FsyncPolicy::Always) }
}

struct Appender {
    log: Arc<SharedLog>,
    group: GroupLog,
    next: u64,
}

impl Appender {
    fn open(dir: &Path, options: LogOptions) -> Self {
        let log = SharedLog::open(dir, options).unwrap();
        Self { group: log.group(GROUP).unwrap(), log, next: 0 }
    }

    /// Queues the next entry for a disk whose syncs seem to take `sync_us`.
    async fn send(&mut self, sync_us: u64) -> io::Result<Flush> {
        let sample = Sample { took: Duration::from_micros(sync_us), is_overlapped: false, is_contended: true };
        (0..100).for_each(|_| self.log.shared.speed.note(sample));
        let (sender, flush) = TypeConfig::oneshot();
        self.group.append([entry(self.next)], Flushed::signal(sender)).await?;
        self.next += 1;
        Ok(flush)
    }

    async fn append(&mut self, sync_us: u64) {
        self.send(sync_us).await.unwrap().await.unwrap().unwrap();
    }

    /// Returns the number of entries, after checking each.
    async fn read(&mut self) -> u64 {
        let entries = self.group.try_get_log_entries(..).await.unwrap();
        assert!(entries.iter().zip(0..).all(|(found, index)| *found == entry(index)));
        entries.len() as u64
    }
}

async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(60), "{what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_acknowledged_only_after_all_earlier_ones() {
    for is_first_synced in [true, false] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        let files = Arc::new(disk.clone());
        let mut appender = Appender::open(dir.path(), LogOptions { files, segment_bytes: 1 << 30, ..options() });
        while disk.with(|disk| disk.overlapped_syncs) == 0 {
            appender.append(SLOW_US).await;
        }
        let shared = Arc::clone(&appender.log.shared);
        eventually("the threads are idle", || shared.orders.lock().overlapping == 0).await;
        let first = disk.with(|disk| {
            disk.outcomes = Some([].into());
            disk.overlapped_syncs + 1
        });
        let mut flushes = Vec::new();
        for number in first..first + 3 {
            flushes.push(appender.send(SLOW_US).await.unwrap());
            eventually("the sync has begun", || disk.with(|disk| disk.overlapped_syncs) == number).await;
            assert!(appender.log.stats().current_bytes.is_multiple_of(PAGE_BYTES), "the batch is padded");
        }
        let note = std::fs::read(dir.path().join("LOCK")).unwrap();
        disk.with(|disk| disk.outcomes = Some([(first + 1, true), (first + 2, true)].into()));
        eventually("the later syncs have ended", || shared.orders.lock().overlapping == 1).await;
        assert!(flushes.iter_mut().all(|flush| flush.now_or_never().is_none()));
        disk.with(|disk| disk.outcomes = Some([(first, is_first_synced)].into()));
        for flush in flushes {
            assert_eq!(flush.await.unwrap().is_ok(), is_first_synced);
        }
        assert_eq!(std::fs::read(dir.path().join("LOCK")).unwrap() != note, is_first_synced);
        assert_eq!(appender.log.close().is_ok(), is_first_synced);
    }
}

/// Each round changes the disk's speed several times, and loses power after each phase, with batches in flight.
#[tokio::test(flavor = "multi_thread")]
async fn a_power_loss_or_a_failed_sync_loses_no_acknowledged_entry() {
    for seed in 0..20 {
        let (mut rng, dir, disk) = (Rng::new(seed), tempfile::tempdir().unwrap(), Disk::default());
        let mut appender = Appender::open(dir.path(), LogOptions { files: Arc::new(disk.clone()), ..options() });
        let (mut flushes, mut acknowledged) = (std::collections::VecDeque::<Flush>::new(), 0);
        for phase in 0..6 {
            let sync_us = if (seed + phase) % 2 == 0 { QUICK_US } else { SLOW_US };
            let special = || {
                disk.with(|disk| if sync_us == QUICK_US { disk.direct_attempts } else { disk.overlapped_syncs as u64 })
            };
            let is_failing = phase == 5;
            let (enough, begun) = (special() + 1 + rng.below(12), Instant::now());
            while special() < enough || is_failing {
                assert!(begun.elapsed() < Duration::from_secs(60), "seed {seed}, phase {phase} does not end");
                if is_failing && special() >= enough {
                    disk.with(|disk| disk.fails_next_sync = true);
                }
                let Ok(flush) = appender.send(sync_us).await else { break };
                flushes.push_back(flush);
                while flushes.len() > rng.below(8) as usize {
                    let index = appender.next - flushes.len() as u64;
                    if flushes.pop_front().unwrap().await.unwrap().is_ok() {
                        acknowledged = index + 1;
                    }
                }
            }
            let left = tempfile::tempdir().unwrap();
            std::fs::write(left.path().join("LOCK"), std::fs::read(dir.path().join("LOCK")).unwrap()).unwrap();
            disk.lose_power(left.path(), &mut rng);
            let found = Appender::open(left.path(), LogOptions { machine_went_down: true, ..options() }).read().await;
            assert!(found >= acknowledged, "seed {seed}, phase {phase}: {found} of {acknowledged}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_works_where_direct_writes_are_refused() {
    for direct in [DirectWrites::RefusedOnOpen, DirectWrites::RefusedOnWrite] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        disk.with(|disk| disk.direct = direct);
        let mut appender = Appender::open(dir.path(), LogOptions { files: Arc::new(disk.clone()), ..options() });
        while disk.with(|disk| disk.direct_attempts) < 2 {
            appender.append(QUICK_US).await;
        }
        let left = tempfile::tempdir().unwrap();
        disk.lose_power(left.path(), &mut Rng::new(1));
        let found = Appender::open(left.path(), LogOptions { machine_went_down: true, ..options() }).read().await;
        assert_eq!(found, appender.next, "{direct:?}");
    }
}

/// The cache of entries is tiny, so each read goes through the page cache, which a direct write must not leave stale.
#[tokio::test(flavor = "multi_thread")]
async fn readers_see_each_write_on_a_real_disk_and_on_tmpfs() {
    for parent in [std::env::temp_dir(), "/dev/shm".into()] {
        let dir = tempfile::tempdir_in(&parent).unwrap();
        let mut appender = Appender::open(dir.path(), options());
        while appender.log.stats().reused < 2 {
            appender.append(if appender.next % 16 < 12 { QUICK_US } else { SLOW_US }).await;
            let first = appender.next.saturating_sub(12);
            let found = appender.group.try_get_log_entries(first..).await.unwrap();
            assert!(found.into_iter().eq((first..appender.next).map(entry)), "{}", parent.display());
        }
        let count = appender.next;
        drop(appender);
        assert_eq!(Appender::open(dir.path(), options()).read().await, count);
    }
}
