//! The files that were written or are in progress, and when a save point asks for the next.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use super::supply::Supplies;
use crate::settings::SavePoint;

/// How long a save point waits after a file could not be written, as in Redis.
const RETRY_MS: i64 = 5000;

/// Why a file is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// A plain client or a save point has asked.
    Plain,
    /// A cluster client has, which asks every node.
    Redirected,
    /// The process ends, and perhaps all other nodes too.
    Exit,
}

/// What is known of the files that were written. Times are in ms since the Unix epoch.
pub struct Saves {
    /// When the last file was finished; before the first one, when the process started.
    pub last_ms: AtomicI64,
    /// How long the last file took; -1 before the first.
    pub took_ms: AtomicI64,
    /// When the file that is being written was begun; 0 when there is none.
    pub began_ms: AtomicI64,
    /// Files that were written.
    pub count: AtomicU64,
    /// The last file could not be written.
    pub failed: AtomicBool,
    /// The name of the last file; empty before the first.
    pub last_name: parking_lot::Mutex<String>,
    /// The number of slots that the last file covers.
    pub last_slots: AtomicU64,
    /// Redis's files are being loaded: clients may connect, but reach no data.
    pub is_loading: AtomicBool,
    /// Keys that were loaded from a file at the start.
    pub loaded_keys: AtomicU64,
    /// Keys of that file that had expired.
    pub expired_keys: AtomicU64,
    /// When the process started.
    pub(super) started_ms: i64,
    /// When the last file was begun.
    tried_ms: AtomicI64,
    /// Changes that had been made when the last file that was finished was begun.
    pub(super) changes: AtomicU64,
    /// Held while a copy for a Redis replica is written.
    pub(super) copying: Arc<tokio::sync::Mutex<()>>,
    /// What this node contributes to the files of others.
    pub(super) supplies: Supplies,
}

impl Saves {
    /// Nothing was written yet, and the changes so far were made before the process started.
    pub(in crate::server) fn new(now_ms: i64, changes: u64) -> Self {
        Self {
            last_ms: AtomicI64::new(now_ms),
            took_ms: AtomicI64::new(-1),
            began_ms: AtomicI64::new(0),
            count: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            last_name: parking_lot::Mutex::default(),
            last_slots: AtomicU64::new(0),
            is_loading: AtomicBool::new(false),
            loaded_keys: AtomicU64::new(0),
            expired_keys: AtomicU64::new(0),
            started_ms: now_ms,
            tried_ms: AtomicI64::new(0),
            changes: AtomicU64::new(changes),
            copying: Arc::default(),
            supplies: Default::default(),
        }
    }

    pub(super) fn begin(&self, now_ms: i64) {
        self.began_ms.store(now_ms, Relaxed);
        self.tried_ms.store(now_ms, Relaxed);
    }

    /// Notes the end of a file that was begun when `changes` had been made.
    pub(super) fn end(&self, now_ms: i64, changes: u64, written: bool) {
        let began_ms = self.began_ms.swap(0, Relaxed);
        self.failed.store(!written, Relaxed);
        if written {
            self.last_ms.store(now_ms, Relaxed);
            self.took_ms.store((now_ms - began_ms).max(0), Relaxed);
            self.changes.store(changes, Relaxed);
            self.count.fetch_add(1, Relaxed);
        }
    }

    /// Changes since the last file, of so many in all.
    pub(super) fn unsaved(&self, changes: u64) -> u64 {
        // The changes of a shard that left this node are no longer among them.
        changes - self.changes.fetch_min(changes, Relaxed).min(changes)
    }

    /// The save point that asks for a file now.
    pub(super) fn due(&self, points: &[SavePoint], unsaved: u64, now_ms: i64) -> Option<SavePoint> {
        let seconds = now_ms.saturating_sub(self.last_ms.load(Relaxed)).max(0) / 1000;
        if self.failed.load(Relaxed) && now_ms.saturating_sub(self.tried_ms.load(Relaxed)) <= RETRY_MS {
            return None;
        }
        points.iter().copied().find(|point| unsaved >= point.changes && seconds.unsigned_abs() > point.seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINTS: [SavePoint; 2] = [SavePoint { seconds: 60, changes: 10 }, SavePoint { seconds: 5, changes: 1000 }];

    #[test]
    fn a_save_point_needs_its_time_and_its_changes() {
        let saves = Saves::new(1_000_000, 7);
        assert_eq!(saves.unsaved(7), 0, "what the log had is not new");
        let due = |unsaved, seconds: i64| saves.due(&POINTS, unsaved, 1_000_000 + seconds * 1000);
        assert_eq!(due(1_000_000, 5), None, "later than so many seconds");
        assert_eq!(due(999, 6), None);
        assert_eq!(due(1000, 6), Some(POINTS[1]));
        assert_eq!(due(1000, 61), Some(POINTS[0]));
        assert_eq!(due(9, 3600), None);
        assert_eq!(due(u64::MAX, -10), None, "a clock that was put back");
        assert_eq!(saves.due(&[], u64::MAX, i64::MAX), None);
    }

    #[test]
    fn only_a_file_that_was_written_counts() {
        let saves = Saves::new(0, 0);
        saves.begin(70_000);
        saves.end(71_000, 500, false);
        assert_eq!((saves.unsaved(500), saves.last_ms.load(Relaxed), saves.count.load(Relaxed)), (500, 0, 0));
        assert_eq!(saves.due(&POINTS, 500, 75_000), None, "tried again after five seconds");
        assert_eq!(saves.due(&POINTS, 500, 75_001), Some(POINTS[0]));
        saves.begin(76_000);
        saves.end(77_500, 500, true);
        assert_eq!(saves.unsaved(520), 20, "what came after the file was begun");
        assert_eq!((saves.last_ms.load(Relaxed), saves.took_ms.load(Relaxed)), (77_500, 1500));
        assert_eq!(saves.unsaved(300), 0, "a shard has left");
        assert_eq!(saves.unsaved(310), 10);
    }
}
