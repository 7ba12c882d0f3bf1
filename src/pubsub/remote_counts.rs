//! A short-lived cache of other nodes' subscriber counts for shard channels, so that SPUBLISH rarely has to query them.
//! Consulted only below feature level 6; from that level on, nodes report their counts (`remote_topics`).

use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{REMOTE_COUNT_CHANNEL_MAX_BYTES, REMOTE_COUNT_LIFETIME, REMOTE_COUNTS_MAX};

/// For each channel, the number of subscribers on other nodes and the entry's expiry time.
#[derive(Default)]
pub struct RemoteCounts(Mutex<HashMap<Vec<u8>, (usize, Instant)>>);

impl RemoteCounts {
    pub fn get(&self, channel: &[u8], now: Instant) -> Option<usize> {
        self.0.lock().get(channel).filter(|(_, end)| now < *end).map(|(count, _)| *count)
    }

    /// Caches a count. Zero is not cached, so that a channel's first subscriber is counted immediately.
    pub fn note(&self, channel: Vec<u8>, count: usize, now: Instant) {
        if count == 0 || channel.len() > REMOTE_COUNT_CHANNEL_MAX_BYTES {
            return;
        }
        let mut counts = self.0.lock();
        if counts.len() >= REMOTE_COUNTS_MAX {
            counts.clear();
        }
        counts.insert(channel, (count, now + REMOTE_COUNT_LIFETIME));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_kept_briefly_and_within_bounds() {
        let (counts, now) = (RemoteCounts::default(), Instant::now());
        counts.note(b"news".to_vec(), 2, now);
        counts.note(b"idle".to_vec(), 0, now);
        counts.note(vec![0; REMOTE_COUNT_CHANNEL_MAX_BYTES + 1], 1, now);
        assert_eq!(counts.0.lock().len(), 1);
        assert_eq!(counts.get(b"news", now), Some(2));
        assert_eq!(counts.get(b"news", now + REMOTE_COUNT_LIFETIME), None);
        for number in 0..2 * REMOTE_COUNTS_MAX {
            counts.note(number.to_string().into_bytes(), 1, now);
        }
        assert!(counts.0.lock().len() <= REMOTE_COUNTS_MAX);
    }
}
