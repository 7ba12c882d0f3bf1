//! A client that is a Redis replica, or is about to become one.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::script::Libraries;
use crate::shard::Feed;

#[derive(Clone, Copy, Default)]
pub(crate) struct ReplicaOptions {
    /// The port on which the replica serves its own clients.
    pub(crate) port: u16,
    /// The client wants only the RDB file, without the replication stream.
    pub(crate) only_copy: bool,
    /// The RDB file contains only the function libraries, and no keys.
    pub(crate) only_functions: bool,
    /// The client is `kvorum export`. It wants all keys on any port, without loss and without the file's size.
    pub(crate) is_export: bool,
    /// The client is Valkey, which announces its version and cannot load Redis's newer encodings.
    pub(crate) is_valkey: bool,
    /// The client has sent SYNC or PSYNC, its last request.
    pub(crate) has_asked: bool,
    /// The client expects `+FULLRESYNC` before the RDB file.
    pub(crate) is_psync: bool,
}

pub struct RedisReplica {
    pub(super) options: ReplicaOptions,
    feed: Weak<Feed>,
    /// The function libraries in the RDB file, or the last ones added to the feed.
    pub(super) libraries: Mutex<Libraries>,
    /// The replication stream has begun. After PSYNC, that is when the replica reports that it has loaded the file.
    pub(super) is_online: AtomicBool,
    acknowledged_bytes: AtomicU64,
    acknowledged_at_ms: AtomicI64,
}

impl RedisReplica {
    pub(super) fn new(options: ReplicaOptions, feed: &Arc<Feed>, libraries: Libraries, now_ms: i64) -> Self {
        Self {
            options,
            feed: Arc::downgrade(feed),
            libraries: libraries.into(),
            is_online: false.into(),
            acknowledged_bytes: 0.into(),
            acknowledged_at_ms: now_ms.into(),
        }
    }

    pub(super) fn acknowledge(&self, offset: u64, now_ms: i64) {
        self.is_online.store(true, Relaxed);
        self.acknowledged_bytes.store(offset, Relaxed);
        self.acknowledged_at_ms.store(now_ms, Relaxed);
    }

    /// Returns the seconds since the last acknowledgement, or `None` unless the replica gets the replication stream.
    pub(in crate::server) fn lag_s(&self, now_ms: i64) -> Option<i64> {
        (self.is_online.load(Relaxed) && self.feed.strong_count() > 0)
            .then(|| (now_ms - self.acknowledged_at_ms.load(Relaxed)) / 1000)
    }

    /// Returns the replica's line of `INFO replication`, without the address. `None` once the export has ended.
    pub(crate) fn describe(&self, lacks_definitions: bool, now_ms: i64) -> Option<String> {
        let state = if self.is_online.load(Relaxed) { "online" } else { "send_bulk" };
        let offset = self.acknowledged_bytes.load(Relaxed);
        let lag = (now_ms - self.acknowledged_at_ms.load(Relaxed)) / 1000;
        let feed = self.feed.upgrade()?;
        let lag_bytes = u64::from(lacks_definitions || !feed.is_current()).max(feed.offset().saturating_sub(offset));
        let skipped = match feed.skipped_keys() {
            0 => String::new(),
            keys => format!(",skipped_keys={keys}"),
        };
        Some(format!(
            "port={},state={state},offset={offset},lag={lag},lag_bytes={lag_bytes}{skipped}",
            self.options.port
        ))
    }
}
