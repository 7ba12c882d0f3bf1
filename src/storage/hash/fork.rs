//! Forks: private copies of keys in a separate engine.
//!
//! A large value shares its pages, chunks and nodes with the original, copy-on-write. The rest, such as its indexes, a
//! string below 256 KiB, and a stream's consumers and producers, is copied immediately.

use super::database::NewValue;
use super::record::Payload;
use super::{HashEngine, database_mut};
use crate::storage::Address;
use crate::types::UnixMs;

impl HashEngine {
    /// Creates an empty engine with the same settings and clock, to hold copies of keys.
    pub(in crate::storage) fn fork(&self) -> Self {
        Self { clock: self.clock, ..Self::new(self.encoding.clone()) }
    }

    /// Copies the key `from` of `real` to `at`, even if it has expired. Returns the size of its large value, or 0.
    pub(in crate::storage) fn include(&mut self, real: &Self, from: Address<'_>, at: Address<'_>) -> usize {
        let Some(found) = real.live(from, UnixMs(i64::MIN)) else { return 0 };
        let (bytes, value) = match found.record.payload() {
            Payload::Large(index) => {
                let large = found.table.large(index).clone();
                (large.bytes(), NewValue::Large(large))
            }
            payload => (0, NewValue::Inline(payload)),
        };
        let (hash, clock) = (at.hash, found.blob().clock());
        let database = database_mut(&mut self.databases, at.db);
        let position = database.find(at.slot, hash, at.key);
        database.put(at, hash, position, found.record.expires_at(), value, clock);
        if let Some(copy) = self.live(at, UnixMs(i64::MIN)) {
            copy.blob().set_clock(clock);
        }
        bytes
    }

    /// Approximate bytes of all keys and values, without the fixed tables of the databases.
    pub(in crate::storage) fn data_bytes(&self) -> usize {
        self.numbered().map(|(_, database)| database.amount().bytes as usize).sum()
    }
}
