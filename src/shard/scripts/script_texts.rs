//! The script sources that have appeared in a shard's log. They are part of its replicated state and its snapshots.
//!
//! Sources are kept in a young and an old generation. An entry includes a source only if the leader does not find it in
//! the young generation. When that generation is full, it becomes the old one, and the previous old one is dropped. The
//! leader does not see the effect of entries in flight, but there are too few of them to end two generations. So a
//! source that the leader found still exists when its entry is applied.
//!
//! Since level 5, function libraries have their own size limit, so that a generation can hold all libraries that may be
//! loaded at once. That is cheap: all shards share the memory of libraries, whereas their other scripts may differ.
//!
//! ```text
//! texts      = additions varint | young | old
//! young, old = count varint | count × (length varint | bytes)
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::level::Level;
use crate::limits::{LIBRARIES_MAX_BYTES, PROPOSALS_IN_FLIGHT_MAX, SCRIPT_GENERATION_BYTES};
use crate::script::{Source, SourceId};

/// A generation ends only after this many entries have added sources, so that entries in flight cannot end two.
const GENERATION_MIN_ENTRIES: u64 = 8;
const _: () = assert!(GENERATION_MIN_ENTRIES > PROPOSALS_IN_FLIGHT_MAX as u64);

/// The size of libraries at which a generation is full. Replicas must agree on it, so a change needs a feature level.
const GENERATION_LIBRARY_BYTES: usize = 16 << 20;
const _: () = assert!(GENERATION_LIBRARY_BYTES >= LIBRARIES_MAX_BYTES);

pub(crate) type Sources = BTreeMap<SourceId, Arc<Source>>;

#[derive(Default)]
pub(crate) struct ScriptTexts {
    young: Sources,
    old: Sources,
    young_bytes: usize,
    /// The part of `young_bytes` used by libraries.
    young_library_bytes: usize,
    /// The number of entries that have added to the young generation.
    additions: u64,
}

impl ScriptTexts {
    /// Returns whether a new entry may omit this source.
    pub(in crate::shard) fn will_have(&self, id: &SourceId) -> bool {
        self.young.contains_key(id)
    }

    /// Adds the sources of an entry with feature level `level`.
    pub(in crate::shard) fn add(&mut self, sources: &[Arc<Source>], level: Level) {
        if self.is_young_full(level) && self.additions >= GENERATION_MIN_ENTRIES {
            *self = Self { old: std::mem::take(&mut self.young), ..Self::default() };
        }
        self.additions += 1;
        sources.iter().for_each(|source| self.insert(source));
    }

    fn is_young_full(&self, level: Level) -> bool {
        let apart_bytes = if level >= Level::INTEGRITY { self.young_library_bytes } else { 0 };
        self.young_bytes - apart_bytes >= SCRIPT_GENERATION_BYTES || apart_bytes >= GENERATION_LIBRARY_BYTES
    }

    fn insert(&mut self, source: &Arc<Source>) {
        if self.young.insert(source.id, Arc::clone(source)).is_none() {
            self.young_bytes += source.bytes();
            self.young_library_bytes += if source.is_library() { source.bytes() } else { 0 };
        }
    }

    /// Encodes the sources for a snapshot. Returns `None` if no source was ever logged.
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
        let mut texts = Self { old, additions, ..Self::default() };
        young.values().for_each(|source| texts.insert(source));
        Ok(texts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_outlasts_the_entries_under_way_and_then_goes() {
        let mut texts = ScriptTexts::default();
        texts.add(&[Source::of(b"return 'first'")], Level::INTEGRITY);
        let id = Source::of(b"return 'first'").id;
        let mut promised_at = 0;
        for entry in 1..=2 * GENERATION_MIN_ENTRIES as usize {
            if texts.will_have(&id) {
                promised_at = entry;
            }
            texts.add(&[Source::of(&vec![entry as u8; SCRIPT_GENERATION_BYTES])], Level::INTEGRITY);
            assert!(Source::find(&id).is_some() || entry > promised_at + PROPOSALS_IN_FLIGHT_MAX);
        }
        assert!(Source::find(&id).is_none());
    }

    /// Calls `count` 1 MB libraries in two rounds, with a snapshot after each. Returns how many calls logged a library.
    fn logged_calls(count: usize, level: Level) -> usize {
        let text = |number: usize| format!("#!lua name=l{number}\n{}", " ".repeat(1_000_000));
        let libraries: Vec<_> = (0..count).map(|number| Source::of(text(number).as_bytes())).collect();
        let (mut texts, mut logged) = (ScriptTexts::default(), 0);
        for round in [&libraries; 2] {
            for library in round {
                if !texts.will_have(&library.id) {
                    texts.add(std::slice::from_ref(library), level);
                    logged += 1;
                }
            }
            let restored = ScriptTexts::decode(&texts.encode().unwrap()).unwrap();
            assert_eq!(restored.is_young_full(level), texts.is_young_full(level));
            texts = restored;
        }
        logged
    }

    #[test]
    fn libraries_in_use_are_logged_once_from_level_5_on() {
        assert_eq!(logged_calls(16, Level::INTEGRITY), 16);
        assert_eq!(logged_calls(16, Level::SLOTS), 32);
        assert_eq!(logged_calls(18, Level::INTEGRITY), 36, "a generation stays bounded");
    }

    #[test]
    fn the_bytes_of_a_snapshot_stay_readable() {
        let bytes = b"\x03\x01\x08return 1\x01\x08return 2";
        let texts = ScriptTexts::decode(bytes).unwrap();
        assert!(texts.will_have(&Source::of(b"return 1").id) && !texts.will_have(&Source::of(b"return 2").id));
        assert_eq!(texts.encode().unwrap(), bytes);
    }
}
