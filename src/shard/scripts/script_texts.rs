//! The texts of scripts that a shard's log has had. They are part of its state, and of its snapshots.
//!
//! An entry carries a text only if the leader does not find it in the young generation. When that generation is full it becomes
//! the old one, and the old one goes. The leader does not see the entries that are under way. They are too few to end two
//! generations, so a text that it has found is still there when its entry is applied.
//!
//! ```text
//! texts      = additions varint | young | old
//! young, old = count varint | count × (length varint | bytes)
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::limits::{PROPOSALS_IN_FLIGHT_MAX, SCRIPT_GENERATION_BYTES};
use crate::script::{Source, SourceId};

/// A generation lasts for at least so many entries with texts.
const GENERATION_MIN_ENTRIES: u64 = 8;
const _: () = assert!(GENERATION_MIN_ENTRIES > 2 * PROPOSALS_IN_FLIGHT_MAX as u64);

/// Texts by their digests.
pub(crate) type Sources = BTreeMap<SourceId, Arc<Source>>;

#[derive(Default)]
pub(crate) struct ScriptTexts {
    young: Sources,
    old: Sources,
    young_bytes: usize,
    /// Entries that have added to the young generation.
    additions: u64,
}

impl ScriptTexts {
    /// Whether a new entry may leave a text out.
    pub(in crate::shard) fn will_have(&self, id: &SourceId) -> bool {
        self.young.contains_key(id)
    }

    /// Takes the texts of an entry.
    pub(in crate::shard) fn add(&mut self, sources: &[Arc<Source>]) {
        if self.young_bytes >= SCRIPT_GENERATION_BYTES && self.additions >= GENERATION_MIN_ENTRIES {
            *self = Self { old: std::mem::take(&mut self.young), ..Self::default() };
        }
        self.additions += 1;
        for source in sources {
            if self.young.insert(source.id, Arc::clone(source)).is_none() {
                self.young_bytes += source.bytes();
            }
        }
    }

    /// The bytes for a snapshot; `None` if the shard has never run a script.
    pub(in crate::shard) fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        push_varint(&mut out, self.additions);
        for generation in [&self.young, &self.old] {
            push_varint(&mut out, generation.len() as u64);
            generation.values().for_each(|source| push_sized(&mut out, &source.text));
        }
        (self.additions > 0).then_some(out)
    }

    pub(in crate::shard) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes, "texts of scripts");
        let additions = reader.varint()?;
        let mut generation = || -> Result<Sources, DecodeError> {
            (0..reader.varint()?).map(|_| reader.sized().map(Source::of).map(|source| (source.id, source))).collect()
        };
        let (young, old) = (generation()?, generation()?);
        Ok(Self { young_bytes: young.values().map(|source| source.bytes()).sum(), young, old, additions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_outlasts_the_entries_under_way_and_then_goes() {
        let mut texts = ScriptTexts::default();
        texts.add(&[Source::of(b"return 'first'")]);
        let id = Source::of(b"return 'first'").id;
        let mut promised_at = 0;
        for entry in 1..=2 * GENERATION_MIN_ENTRIES as usize {
            if texts.will_have(&id) {
                promised_at = entry;
            }
            texts.add(&[Source::of(&vec![entry as u8; SCRIPT_GENERATION_BYTES])]);
            assert!(Source::find(&id).is_some() || entry > promised_at + 2 * PROPOSALS_IN_FLIGHT_MAX);
        }
        assert!(Source::find(&id).is_none());
    }

    #[test]
    fn the_bytes_of_a_snapshot_stay_readable() {
        let bytes = b"\x03\x01\x08return 1\x01\x08return 2";
        let texts = ScriptTexts::decode(bytes).unwrap();
        assert!(texts.will_have(&Source::of(b"return 1").id) && !texts.will_have(&Source::of(b"return 2").id));
        assert_eq!(texts.encode().unwrap(), bytes);
    }
}
