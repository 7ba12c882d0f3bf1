//! What a stream remembers of idempotent producers (`XADD … IDMP`), independent of any engine.

use std::ops::RangeInclusive;

use crate::ordered::ColdSort;
use crate::types::StreamId;

/// For how long a stream remembers messages, and how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLimits {
    /// Seconds from the time in the entry's id.
    pub duration_s: u64,
    /// Messages of each producer.
    pub max_size: u64,
}

impl ProducerLimits {
    /// The durations that are allowed.
    pub const DURATIONS_S: RangeInclusive<u64> = 1..=86_400;
    /// The sizes that are allowed.
    pub const SIZES: RangeInclusive<u64> = 1..=10_000;
}

impl Default for ProducerLimits {
    /// Part of the stored formats: a stream that stores no limits has these.
    fn default() -> Self {
        Self { duration_s: 100, max_size: 100 }
    }
}

/// The idempotent producers of a stream that has left its engine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    /// The stream's limits.
    pub limits: ProducerLimits,
    /// Messages that were ever remembered.
    pub added: u64,
    /// Messages that were ever recognised as duplicates.
    pub duplicates: u64,
    /// The producers, in the order of their names.
    pub list: Vec<Producer>,
}

/// An idempotent producer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producer {
    /// Its producer ID.
    pub name: Vec<u8>,
    /// Its messages, oldest first; at least one. Some may have expired.
    pub messages: Vec<Message>,
}

/// A message that is not to be added again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Its idempotent ID.
    pub key: Vec<u8>,
    /// The entry that it became, which may have been removed since.
    pub id: StreamId,
}

impl Producers {
    /// Checks what engines rely on.
    ///
    /// # Errors
    /// With what is wrong.
    pub fn check(&self) -> Result<(), &'static str> {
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
