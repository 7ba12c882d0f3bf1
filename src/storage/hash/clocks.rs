//! Transfers the access clocks of migrating keys. Without them the target could evict the hottest keys first.
//!
//! ```text
//! chunk := (database: u16 | length: varint | key | clock: u32)*          since feature level 5
//! ```
//!
//! Clocks are not replicated state, so they are read separately, after the data. The target skips keys that it does not
//! have.

use super::dense::hash_of;
use super::record::Record;
use super::{HashEngine, access};
use crate::codec::{Reader, push_sized};
use crate::storage::StorageResult;
use crate::types::slot::slot_of;
use crate::types::{Db, SlotSet};

/// A chunk ends after this many keys were examined, or when it reaches `CHUNK_BYTES`.
const CHUNK_KEYS: usize = 8192;
const CHUNK_BYTES: usize = 256 << 10;

/// Where a scan of clocks resumes: database, slot, and position in the slot. The default is the start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockCursor(u16, u16, usize);

impl HashEngine {
    /// Appends the next chunk of clocks for the keys in `slots`, if any eviction policy uses clocks. With LFU, omits
    /// keys whose counter is that of a new key. Returns where to resume, or `None` at the end.
    pub(crate) fn write_clocks(&self, slots: &SlotSet, from: ClockCursor, out: &mut Vec<u8>) -> Option<ClockCursor> {
        let mut seen = 0;
        for (db, database) in self.numbered().filter(|(db, _)| db.0 >= from.0 && access::is_tracked()) {
            for slot in slots.iter().filter(|slot| (db.0, slot.0) >= (from.0, from.1)) {
                let Some(entries) = database.slot(slot).map(|table| table.table.entries()) else { continue };
                let first = if (db.0, slot.0) == (from.0, from.1) { from.2 } else { 0 };
                for position in first..entries.len() {
                    if seen == CHUNK_KEYS || out.len() >= CHUNK_BYTES {
                        return Some(ClockCursor(db.0, slot.0, position));
                    }
                    seen += 1;
                    let blob = &entries[position];
                    if !access::has_initial_frequency(blob.clock(), self.clock) {
                        out.extend_from_slice(&db.0.to_le_bytes());
                        push_sized(out, Record::of(blob).key());
                        out.extend_from_slice(&blob.clock().to_le_bytes());
                    }
                }
            }
        }
        None
    }

    /// Applies a chunk of clocks to the keys in `slots`, whether hidden or not.
    pub(crate) fn load_clocks(&self, slots: &SlotSet, chunk: &[u8]) -> StorageResult<()> {
        let mut reader = Reader::new(chunk, "access clocks");
        while reader.remaining() > 0 {
            let (db, key, clock) = (Db(reader.u16()?), reader.sized()?, reader.u32()?);
            let slot = slot_of(key);
            if let Some(table) = self.database(db).and_then(|database| database.slot(slot))
                && slots.contains(slot)
                && let Some(position) = table.table.find(hash_of(key), key)
            {
                table.table.entries()[position].set_clock(clock);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Address, EncodingSettings, Engine, Expiry};
    use crate::types::UnixMs;

    #[test]
    fn a_chunk_of_level_5_is_read() {
        // Key "k" of database 2 was last used at second 256, and key "x" does not exist.
        const CHUNK: &[u8] = b"\x02\x00\x01k\x23\x00\x01\x00\x02\x00\x01x\x23\x00\x01\x00";
        let (mut engine, at, now) =
            (HashEngine::new(EncodingSettings::default()), Address::new(Db(2), b"k"), UnixMs(300_000));
        engine.set_clock(now);
        engine.set_string(at, b"v", Expiry::Clear, now).unwrap();
        engine.load_clocks(&SlotSet::new(), CHUNK).unwrap();
        assert_eq!(engine.idle_seconds(at, now).unwrap(), Some(0), "it is of another slot");
        engine.load_clocks(&SlotSet::all(), CHUNK).unwrap();
        assert_eq!(engine.idle_seconds(at, now).unwrap(), Some(44));
        assert!(engine.load_clocks(&SlotSet::all(), &CHUNK[..7]).is_err());
    }
}
