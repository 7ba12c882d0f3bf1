//! The digest of some slots as of one log entry, computed while later entries are applied.

use super::digest::{Digest, fold_value};
use super::hash::{HashEngine, HashSnapshot, SlotCursor};
use super::rows::RowEngine;
use super::store::{Store, WithStore};
use super::stored::Stored;
use super::{Address, EncodingSettings, Engine, EngineKind, KeyMeta, Kind, Object, StorageResult};
use crate::types::{SlotSet, UnixMs};

/// The fixed cost per key that is reported to the `Pace` callback, because digesting a key takes several lookups.
const KEY_COST_BYTES: usize = 256;
/// The fixed cost per field, member or element that is reported to the `Pace` callback.
const ELEMENT_COST_BYTES: usize = 32;
/// For a larger collection, the digest covers the number of elements but not their contents. Digests must match those
/// of other releases, so this limit must not change.
const ELEMENTS_MAX: u64 = 1 << 16;
const SAMPLED_ELEMENTS: usize = 16;

/// A throttling callback. Receives the cost in bytes of the data just read, and `true` if it must not pause. An error
/// cancels the digest.
pub(crate) type Pace<'p> = dyn FnMut(usize, bool) -> StorageResult<()> + 'p;

/// A point-in-time view of the keys of some slots, from which the digest is computed.
pub(crate) struct SlotDigest {
    slots: SlotSet,
    now: UnixMs,
    encoding: EncodingSettings,
    hash: HashSnapshot,
    rows: Vec<RowEngine>,
    /// Whether `rows` includes a B+ tree, which cannot reuse pages until this view is released.
    pins_pages: bool,
}

impl SlotDigest {
    /// Takes a view of the owned slots among `slots`, without copying their keys. The digest covers the keys that are
    /// live at `now`. Must be called between log entries.
    pub(crate) fn begin(store: &mut Store, slots: &SlotSet, now: UnixMs) -> StorageResult<Self> {
        let slots = slots.intersection(store.owned());
        Ok(Self {
            rows: store.pin_rows()?,
            pins_pages: store.engine_of_kind(EngineKind::BTree).is_some(),
            hash: store.hash_engine_mut().begin_snapshot_of(&slots),
            encoding: store.encoding().clone(),
            slots,
            now,
        })
    }

    /// Reads the keys and returns their digest. Unless a collection exceeds `ELEMENTS_MAX`, the result equals that of
    /// [`digest_slots`](super::digest::digest_slots) at the time of [`begin`](Self::begin).
    pub(crate) fn finish(self, with_store: &WithStore<'_>, pace: &mut Pace<'_>) -> StorageResult<Digest> {
        let Self { slots, now, encoding, hash, rows, pins_pages } = self;
        let mut digest = Digest::default();
        for engine in rows {
            engine.for_each_key_in(&slots, &mut |db, key| {
                pace(add_key(&mut digest, &engine, Address::new(db, key), now)?, pins_pages)
            })?;
        }
        // Each snapshot chunk is loaded into a temporary engine, from which its values can be read.
        let mut engine = HashEngine::new(encoding.clone());
        let mut add_chunk = |chunk: Vec<u8>| -> StorageResult<()> {
            engine.load_chunk(&chunk)?;
            if HashSnapshot::is_unfinished(&chunk) {
                return Ok(());
            }
            let mut bytes = 0;
            engine.for_each_key_in(&slots, &mut |db, key| {
                bytes += add_key(&mut digest, &engine, Address::new(db, key), now)?;
                Ok(())
            })?;
            // The chunk and the temporary engine count against `maxmemory`, so free both before pausing.
            drop(chunk);
            engine = HashEngine::new(encoding.clone());
            pace(bytes, false)
        };
        let mut next = Some(SlotCursor::default());
        while let Some(cursor) = next {
            with_store(&mut |store| next = hash.serialise_slot(store.hash_engine(), cursor));
            hash.drain().try_for_each(&mut add_chunk)?;
        }
        hash.finish().try_for_each(&mut add_chunk)?;
        Ok(digest)
    }
}

/// Adds a key to the digest if it is live, and returns its cost in bytes.
fn add_key(digest: &mut Digest, engine: &dyn Engine, at: Address<'_>, now: UnixMs) -> StorageResult<usize> {
    let mut bytes = KEY_COST_BYTES + at.key.len();
    let Some(KeyMeta { kind, expires_at }) = engine.meta(at, now)? else { return Ok(bytes) };
    let elements = match kind {
        Kind::String => None,
        Kind::Hash => engine.hash(at, now)?.map(|hash| hash.len()),
        Kind::List => engine.list(at, now)?.map(|list| list.len()),
        Kind::Set => engine.members(at, now)?.map(|set| set.len()),
        Kind::Zset => engine.zset(at, now)?.map(|zset| zset.len()),
        Kind::Stream => engine.stream(at, now)?.map(|stream| stream.head().len),
        Kind::Extension(id) => engine.extension(at, id, now)?.map(|value| value.page_count()),
    };
    if let Some(elements) = elements.filter(|&elements| elements > ELEMENTS_MAX) {
        let mut summary = [&[kind.tag()][..], &elements.to_le_bytes()].concat();
        if let Kind::Extension(id) = kind {
            summary.extend(engine.extension(at, id, now)?.map(|value| value.head().encoded()).unwrap_or_default());
        }
        fold_value(digest, at, &Stored::Whole(Object::String(summary)), expires_at)?;
        return Ok(bytes + elements as usize * ELEMENT_COST_BYTES);
    }
    if let Some((value, expires_at)) = Stored::read(engine, at, now)? {
        fold_value(digest, at, &value, expires_at)?;
        match value {
            Stored::Whole(object) => object.each_string(|string| bytes += string.len() + ELEMENT_COST_BYTES),
            Stored::Large(_) => bytes += engine.memory_usage(at, SAMPLED_ELEMENTS, now)?.unwrap_or(0),
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::storage::digest::digest_slots;
    use crate::storage::{Expiry, KeyspaceRules};
    use crate::types::{Db, Slot};

    #[test]
    fn all_engines_agree_and_later_writes_do_not_count() {
        let (slots, now) = (SlotSet::range(Slot(0), Slot(8000)), UnixMs(1000));
        let digests = EngineKind::ALL.map(|kind| {
            let (dir, rules) = (tempfile::tempdir().unwrap(), Arc::new(KeyspaceRules::new(kind, Vec::new())));
            let mut store = Store::open(dir.path(), rules, &EncodingSettings::default(), &Default::default()).unwrap();
            let write = |store: &mut Store, index: u64| {
                for number in 0..200u16 {
                    let key = format!("key:{number}").into_bytes();
                    let at = Address::new(Db(number % 2), &key);
                    let expiry = Expiry::At(UnixMs(990 + i64::from(number)));
                    store.engine_mut(at.db, &key).set_string(at, &index.to_be_bytes(), expiry, UnixMs(0)).unwrap();
                }
                store.commit(index).unwrap();
            };
            write(&mut store, 1);
            let expected = digest_slots(&store, &slots, now).unwrap();
            let begun = SlotDigest::begin(&mut store, &slots, now).unwrap();
            write(&mut store, 2);
            assert_ne!(digest_slots(&store, &slots, now).unwrap(), expected);
            assert_eq!(begun.finish(&|read| read(&store), &mut |_, _| Ok(())).unwrap(), expected, "{kind}");
            expected
        });
        assert!(digests.iter().all(|digest| *digest == digests[0]));
    }
}
