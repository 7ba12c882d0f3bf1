//! The [`EncodingSettings`] that a replica writes into its entries when it leads.
//!
//! They are the node's settings. A replica in a cluster keeps the values of the last entry until its node [sets](set) them: after
//! a start, the log may be newer than the node's metadata, and below level 8 the metadata does not have them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Queue, completion};
use crate::shard::Shard;
use crate::storage::EncodingSettings;

/// How long a change waits for its entry. Writes have the new values either way.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

impl Queue {
    /// Takes over the values of another leader's entry, unless the node has set its own.
    pub(in crate::shard) fn inherit_encoding(&self, encoding: &EncodingSettings) {
        let mut settings = self.settings.lock();
        if self.inherits_encoding.load(Ordering::Relaxed) {
            settings.encoding.clone_from(encoding);
        }
    }
}

/// The values that the replica's next entry would have.
pub(crate) fn get(shard: &Shard) -> EncodingSettings {
    shard.queue.settings.lock().encoding.clone()
}

/// Sets the values of the entries that are begun from now on.
pub(crate) fn set(shard: &Shard, encoding: &EncodingSettings) {
    let mut settings = shard.queue.settings.lock();
    shard.queue.inherits_encoding.store(false, Ordering::Relaxed);
    if settings.encoding != *encoding {
        settings.encoding.clone_from(encoding);
        shard.queue.has_new_encoding.store(true, Ordering::Relaxed);
    }
}

/// Has a leader begin an entry if [`set`] has changed the values. The entry being gathered has the old ones, and reads such as
/// OBJECT ENCODING use those of the last applied entry.
pub(crate) async fn log_change(shard: &Shard) {
    let queue = &shard.queue;
    if queue.has_new_encoding.swap(false, Ordering::Relaxed) && shard.is_leader() {
        let (done, applied) = completion();
        queue.submit_own(done, |waiting| waiting.push_back(queue.new_entry(queue.fences.load(Ordering::Relaxed))));
        let _ = tokio::time::timeout(LOG_TIMEOUT, applied).await;
    }
}
