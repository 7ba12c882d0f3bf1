//! Bounds the memory of entries that wait for the state machine. openraft prefetches 1,024 of them, of any size.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::super::types::{Entry, EntryPayload};
use crate::limits::APPLY_PREFETCH_MAX_BYTES;

/// Payloads up to this length are not counted, because the limit of 1,024 entries already bounds them.
const SHORT_MAX_BYTES: usize = APPLY_PREFETCH_MAX_BYTES / 1024;

/// The total size of a group's large payloads that are prefetched and not dropped yet.
#[derive(Clone, Default)]
pub(super) struct Prefetched(Arc<AtomicUsize>);

impl Prefetched {
    /// Counts a payload, or empties it at the limit. The state machine rereads an emptied payload from the log.
    pub(super) fn admit(&self, mut entry: Entry) -> Entry {
        if let EntryPayload::Normal(payload) = &mut entry.payload
            && payload.0.len() > SHORT_MAX_BYTES
        {
            let bytes = std::mem::take(&mut payload.0);
            if self.0.load(Relaxed) < APPLY_PREFETCH_MAX_BYTES {
                self.0.fetch_add(bytes.len(), Relaxed);
                payload.0 = Bytes::from_owner(Counted { bytes, total: Arc::clone(&self.0) });
            }
        }
        entry
    }
}

struct Counted {
    bytes: Bytes,
    total: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes.len(), Relaxed);
    }
}
