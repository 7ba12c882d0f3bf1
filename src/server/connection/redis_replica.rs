//! A client that is a Redis replica, or is about to become one.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Weak};

use crate::shard::Feed;

#[doc(hidden)]
pub use ReplicaOptions as Wishes;

#[derive(Clone, Copy, Default)]
pub struct ReplicaOptions {
    /// The port on which the replica serves its own clients.
    pub port: u16,
    /// The client wants only the RDB file, without the replication stream.
    pub only_copy: bool,
    /// The RDB file contains only the function libraries, and no keys.
    pub only_functions: bool,
    /// The client is Valkey, which announces its version and cannot load Redis's newer encodings.
    pub is_valkey: bool,
    /// The client has sent SYNC or PSYNC, its last request.
    pub has_asked: bool,
    /// The client expects `+FULLRESYNC` before the RDB file.
    pub is_psync: bool,
}

pub struct RedisReplica {
    port: u16,
    feed: Weak<Feed>,
    /// The RDB file has been sent, and the replication stream has begun.
    pub(super) is_online: AtomicBool,
    acknowledged_bytes: AtomicU64,
    acknowledged_at_ms: AtomicI64,
}

impl RedisReplica {
    pub(super) fn new(port: u16, feed: &Arc<Feed>, now_ms: i64) -> Self {
        let feed = Arc::downgrade(feed);
        Self { port, feed, is_online: false.into(), acknowledged_bytes: 0.into(), acknowledged_at_ms: now_ms.into() }
    }

    pub(super) fn acknowledge(&self, offset: u64, now_ms: i64) {
        self.acknowledged_bytes.store(offset, Relaxed);
        self.acknowledged_at_ms.store(now_ms, Relaxed);
    }

    /// Returns the replica's line of `INFO replication`, without the address. `None` once the export has ended.
    pub fn describe(&self, now_ms: i64) -> Option<String> {
        let state = if self.is_online.load(Relaxed) { "online" } else { "send_bulk" };
        let offset = self.acknowledged_bytes.load(Relaxed);
        let lag = (now_ms - self.acknowledged_at_ms.load(Relaxed)) / 1000;
        let feed = self.feed.upgrade()?;
        let lag_bytes = u64::from(!feed.is_current()).max(feed.offset().saturating_sub(offset));
        let skipped = match feed.skipped_keys() {
            0 => String::new(),
            keys => format!(",skipped_keys={keys}"),
        };
        Some(format!("port={},state={state},offset={offset},lag={lag},lag_bytes={lag_bytes}{skipped}", self.port))
    }
}
