//! The state of RDB saves, and the evaluation of save points.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use super::supply::Supplies;
use crate::settings::SavePoint;

/// The delay before a save point retries a failed save, as in Redis.
const RETRY_MS: i64 = 5000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// A save point, or a command from a client that treats this node as the whole server.
    Plain,
    /// A command from a cluster client, which sends it to every node.
    Redirected,
    /// A shutdown, possibly of all nodes at once. `SHUTDOWN SAVE` without FORCE counts as a client's command instead.
    Exit,
}

/// The state and statistics of RDB saves. Times are in ms since the Unix epoch.
pub(crate) struct Saves {
    /// When the last successful save ended. Initially the time at which the `Server` was created.
    pub(crate) last_ms: AtomicI64,
    /// The duration of the last successful save; -1 before the first.
    pub(crate) took_ms: AtomicI64,
    /// When the running save began; 0 if there is none.
    pub(crate) began_ms: AtomicI64,
    pub(crate) count: AtomicU64,
    pub(crate) failed: AtomicBool,
    /// The name of the last file; empty before the first.
    pub(crate) last_name: parking_lot::Mutex<String>,
    /// The number of slots that the last file covers.
    pub(crate) last_slots: AtomicU64,
    /// Set at startup while Redis's files are loaded or an upgrade's memory check runs. This node's clients cannot
    /// access the data, and `maxmemory` is suspended.
    pub(crate) is_loading: AtomicBool,
    /// The number of keys loaded from a file at startup.
    pub(crate) loaded_keys: AtomicU64,
    /// The number of keys in that file that were skipped as expired.
    pub(crate) expired_keys: AtomicU64,
    pub(super) started_ms: i64,
    tried_ms: AtomicI64,
    /// The value of the change counter up to which changes count as saved.
    pub(super) changes: AtomicU64,
    /// Held while an RDB file for a Redis replica is written.
    pub(super) copying: Arc<tokio::sync::Mutex<()>>,
    /// The data that this node is supplying for other nodes' files.
    pub(super) supplies: Supplies,
}

impl Saves {
    /// `changes` is the number of changes made before the process started. They count as saved.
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

    /// Records the end of a save. `changes` is the change counter at its start.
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

    /// Returns the number of changes since the last save, given the current counter.
    pub(super) fn unsaved(&self, changes: u64) -> u64 {
        // The counter drops when a shard leaves this node, so lower the baseline with it.
        changes - self.changes.fetch_min(changes, Relaxed).min(changes)
    }

    /// Returns the first save point that is due.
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
