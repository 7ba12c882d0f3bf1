//! The [`EncodingSettings`] that a leader writes into its entries.
//!
//! They come from the node's settings. A replica in a cluster uses the values of the last entry until its node
//! [sets](set) them. After a start, the log may be newer than the node's copy of the cluster metadata, and below level
//! 8 that metadata does not include these settings.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::settings::Settings;
use super::{Queue, completion};
use crate::shard::Shard;
use crate::storage::EncodingSettings;

/// How long a change waits for its entry. Later writes use the new values even after a timeout.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

impl Queue {
    /// Adopts the values of another process's entry, unless the node has set its own.
    pub(in crate::shard) fn inherit_encoding(&self, encoding: &EncodingSettings) {
        let mut settings = self.settings.lock();
        if self.inherits_encoding.load(Ordering::Relaxed) {
            settings.encoding.clone_from(encoding);
        }
    }
}

/// Starts a replica with the values of its last entry, because a snapshot does not have them. Blocking.
pub(in crate::shard) fn inherit_from_log(shard: &Shard) {
    // An unreadable entry is reported if the group needs it.
    let payload = shard.log.view(shard.id()).last_payload().ok().flatten();
    if let Some(settings) = payload.and_then(|payload| Settings::of(&payload).ok()) {
        shard.queue.inherit_encoding(&settings.encoding);
    }
}

pub(crate) fn get(shard: &Shard) -> EncodingSettings {
    shard.queue.settings.lock().encoding.clone()
}

/// Sets the values for entries opened from now on.
pub(crate) fn set(shard: &Shard, encoding: &EncodingSettings) {
    let mut settings = shard.queue.settings.lock();
    shard.queue.inherits_encoding.store(false, Ordering::Relaxed);
    if settings.encoding != *encoding {
        settings.encoding.clone_from(encoding);
        shard.queue.has_new_encoding.store(true, Ordering::Relaxed);
    }
}

/// On a leader, logs a new entry if [`set`] has changed the values. The entry being gathered still has the old values,
/// and reads such as OBJECT ENCODING use those of the last applied entry.
pub(crate) async fn log_change(shard: &Shard) {
    let queue = &shard.queue;
    if queue.has_new_encoding.swap(false, Ordering::Relaxed) && shard.is_leader() {
        let (done, applied) = completion();
        queue.submit_own(done, |waiting| waiting.push_back(queue.new_entry(queue.fences.load(Ordering::Relaxed))));
        let _ = tokio::time::timeout(LOG_TIMEOUT, applied).await;
    }
}
