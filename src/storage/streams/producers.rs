//! A stream's deduplication state for idempotent producers (`XADD … IDMP`), independent of any engine.

use std::ops::RangeInclusive;

use crate::ordered::ColdSort;
use crate::types::StreamId;

/// How long a stream retains idempotent IDs, and how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLimits {
    /// Retention time, counted from the timestamp in the entry's ID.
    pub duration_s: u64,
    /// Maximum number of messages per producer.
    pub max_size: u64,
}

impl ProducerLimits {
    pub(crate) const DURATIONS_S: RangeInclusive<u64> = 1..=86_400;
    pub(crate) const SIZES: RangeInclusive<u64> = 1..=10_000;
}

impl Default for ProducerLimits {
    /// These defaults are part of the stored formats: they apply to any stream that stores no limits.
    fn default() -> Self {
        Self { duration_s: 100, max_size: 100 }
    }
}

/// An engine-independent copy of a stream's idempotent producers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    pub(crate) limits: ProducerLimits,
    /// Number of messages ever recorded.
    pub(crate) added: u64,
    /// Number of duplicates ever detected.
    pub(crate) duplicates: u64,
    /// Sorted by name.
    pub(crate) list: Vec<Producer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Producer {
    /// The producer ID.
    pub(crate) name: Vec<u8>,
    /// At least one message, oldest first. Some may have expired.
    pub(crate) messages: Vec<Message>,
}

/// A message that was added to the stream, recorded to detect duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The idempotent ID.
    pub key: Vec<u8>,
    /// The ID of the resulting entry, which may have been deleted since.
    pub id: StreamId,
}

impl Producers {
    /// Checks the invariants that engines rely on. The error describes the first violation.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let ProducerLimits { duration_s, max_size } = self.limits;
        if !ProducerLimits::DURATIONS_S.contains(&duration_s) || !ProducerLimits::SIZES.contains(&max_size) {
            return Err("a limit for idempotent producers is out of range");
        }
        if !self.list.is_sorted_by(|one, next| one.name < next.name) {
            return Err("duplicate or unordered idempotent producers");
        }
        for producer in &self.list {
            let mut keys: Vec<_> = producer.messages.iter().map(|message| &message.key).collect();
            keys.cold_sort();
            if keys.is_empty() || keys.windows(2).any(|pair| pair[0] == pair[1]) {
                return Err("a producer with duplicate idempotent IDs, or with none");
            }
        }
        Ok(())
    }
}
