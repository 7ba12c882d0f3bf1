//! Data digests. Equal data has an equal digest, whatever the engine and the internal order.
//!
//! ```text
//! store  := XOR over all live keys of mix(KEY, database | key | value)
//! value  := mix(VALUE, kind | expires | expiry | body)
//! body   := string      its bytes
//!           hash        count | XOR over all fields of mix(FIELD, field length | field | value)
//!                       a field with an expiry uses mix(EXPIRING, field length | field | expiry | value)
//!           set         like a hash with empty values
//!           sorted set  like a hash with the scores as values
//!           list        count | chain of mix(FIELD, chain so far | element) over the elements in order
//!           stream      a chain over its counters, entries and groups
//!           extension   its head | like a hash with the page numbers as fields and the pages as values
//! mix    := 160 bits, from XXH3-64 with three seeds
//! ```
//!
//! A digest detects divergence and corruption. It is not cryptographic: an attacker who chooses the data can cause
//! collisions.

use std::hash::Hasher;

use twox_hash::XxHash3_64;

use super::extension::push_head;
use super::store::Store;
use super::stored::{Large, Stored};
use super::streams::StreamObject;
use super::strings::StringRead;
use super::{Address, Engine, Kind, Object, StorageError, StorageResult};
use crate::types::{Db, SlotSet, UnixMs};

/// 160 bits, the size of Redis's digests.
pub type Digest = [u8; 20];

/// Domain separation, so that a key and a value with the same bytes hash differently.
#[derive(Clone, Copy)]
enum Domain {
    Key = 1,
    Value = 2,
    Field = 3,
    Expiring = 4,
}

fn mix(domain: Domain, bytes: &[u8]) -> Digest {
    join(seeds(domain).map(|seed| XxHash3_64::oneshot_with_seed(seed, bytes)))
}

/// Like `mix`, for `head` followed by a string.
fn mix_string(domain: Domain, head: &[u8], string: &StringRead<'_>) -> StorageResult<Digest> {
    let mut lanes = seeds(domain).map(XxHash3_64::with_seed);
    let mut add = |piece: &[u8]| lanes.iter_mut().for_each(|lane| lane.write(piece));
    add(head);
    string.for_each_piece(add)?;
    Ok(join(lanes.map(|lane| lane.finish())))
}

fn seeds(domain: Domain) -> [u64; 3] {
    // Multiplying distinct numbers by an odd constant gives distinct, unrelated seeds.
    [0, 4, 8].map(|lane: u64| (lane + domain as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn join(hashes: [u64; 3]) -> Digest {
    let mut digest = [0; 20];
    for (lane, hash) in digest.chunks_mut(8).zip(hashes) {
        lane.copy_from_slice(&hash.to_le_bytes()[..lane.len()]);
    }
    digest
}

fn fold(into: &mut Digest, other: &Digest) {
    into.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
}

/// An order-independent digest of elements.
#[derive(Default)]
struct Unordered {
    all: Digest,
    count: u64,
    pair: Vec<u8>,
}

impl Unordered {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        self.pair.clear();
        self.pair.extend_from_slice(&(name.len() as u64).to_le_bytes());
        self.pair.extend_from_slice(name);
        self.pair.extend_from_slice(value);
        fold(&mut self.all, &mix(Domain::Field, &self.pair));
        self.count += 1;
    }

    fn add_scored(&mut self, member: &[u8], score: f64) {
        // Adding zero turns -0.0 into 0.0, because the two are equal scores.
        self.add(member, &(score + 0.0).to_le_bytes());
    }

    fn add_field(&mut self, name: &[u8], value: &[u8], expires_at: Option<UnixMs>) {
        let Some(UnixMs(at)) = expires_at else { return self.add(name, value) };
        self.pair.clear();
        self.pair.extend_from_slice(&(name.len() as u64).to_le_bytes());
        self.pair.extend_from_slice(name);
        self.pair.extend_from_slice(&at.to_le_bytes());
        self.pair.extend_from_slice(value);
        fold(&mut self.all, &mix(Domain::Expiring, &self.pair));
        self.count += 1;
    }

    fn finish(self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.count.to_le_bytes());
        bytes.extend_from_slice(&self.all);
    }
}

/// An order-dependent digest of parts.
#[derive(Default)]
struct Chain {
    last: Digest,
    link: Vec<u8>,
}

impl Chain {
    fn add(&mut self, part: &[u8]) {
        self.link.clear();
        self.link.extend_from_slice(&self.last);
        self.link.extend_from_slice(part);
        self.last = mix(Domain::Field, &self.link);
    }
}

/// Returns the digest of a value and its expiry, without the key (`DEBUG DIGEST-VALUE`).
pub fn digest_value(object: &Object, expires_at: Option<UnixMs>) -> Digest {
    let (mut bytes, mut all, mut chain) = (head(object.kind(), expires_at), Unordered::default(), Chain::default());
    match object {
        Object::String(string) => bytes.extend_from_slice(string),
        Object::Hash(fields) => fields.iter().for_each(|(field, value)| all.add(field, value)),
        Object::ExpiringHash(fields) => fields.iter().for_each(|it| all.add_field(&it.field, &it.value, it.expires_at)),
        Object::Set(members) => members.iter().for_each(|member| all.add(member, b"")),
        Object::Zset(members) => members.iter().for_each(|(member, score)| all.add_scored(member, *score)),
        Object::Extension(object) => {
            push_head(&mut bytes, &*object.head);
            object.pages.iter().for_each(|(number, page)| all.add(&number.to_le_bytes(), page));
        }
        Object::Stream(stream) => stream.for_each_part(&mut |part| chain.add(part)),
        Object::List(elements) => {
            bytes.extend_from_slice(&(elements.len() as u64).to_le_bytes());
            elements.iter().for_each(|element| chain.add(element));
        }
    }
    finish(bytes, object.kind(), (all, &chain))
}

/// Like `digest_value`, but streams a large value from its engine.
pub(crate) fn digest_stored(value: &Stored<'_>, expires_at: Option<UnixMs>) -> StorageResult<Digest> {
    let large = match value {
        Stored::Whole(object) => return Ok(digest_value(object, expires_at)),
        Stored::Large(large) => &**large,
    };
    let (mut bytes, mut all, mut chain) = (head(large.kind(), expires_at), Unordered::default(), Chain::default());
    match large {
        Large::String(string) => return mix_string(Domain::Value, &bytes, string),
        Large::Hash(hash) => hash.for_each_with_expiry(&mut |field, value, at| {
            all.add_field(field, value, at);
            true
        }),
        Large::Set(set) => set.for_each(&mut |member| {
            all.add(member, b"");
            true
        }),
        Large::Zset(zset) => zset.walk(0..zset.len(), false, &mut |member, score| {
            all.add_scored(member, score);
            true
        }),
        Large::Stream(stream) => StreamObject::for_each_part_of(&**stream, &mut |part| chain.add(part)),
        Large::List(list) => {
            bytes.extend_from_slice(&list.len().to_le_bytes());
            list.walk(0, false, &mut |element| {
                chain.add(element);
                true
            })
        }
    }?;
    Ok(finish(bytes, large.kind(), (all, &chain)))
}

fn head(kind: Kind, expires_at: Option<UnixMs>) -> Vec<u8> {
    let mut bytes = vec![kind.tag(), u8::from(expires_at.is_some())];
    bytes.extend_from_slice(&expires_at.unwrap_or_default().0.to_le_bytes());
    bytes
}

fn finish(mut bytes: Vec<u8>, kind: Kind, (all, chain): (Unordered, &Chain)) -> Digest {
    match kind {
        Kind::String => {}
        Kind::List | Kind::Stream => bytes.extend_from_slice(&chain.last),
        Kind::Hash | Kind::Set | Kind::Zset | Kind::Extension(_) => all.finish(&mut bytes),
    }
    mix(Domain::Value, &bytes)
}

/// Returns the digest of the visible keys of one database and engine that are live at `now`.
pub fn digest_engine(engine: &dyn Engine, db: Db, now: UnixMs) -> StorageResult<Digest> {
    let mut all = Digest::default();
    let mut failure: Option<StorageError> = None;
    engine.for_each_key(db, b"", now, &mut |key, _| {
        failure = fold_key(&mut all, engine, Address::new(db, key), now).err();
        failure.is_none()
    })?;
    failure.map_or(Ok(all), Err)
}

/// Adds a key to a digest, if it is live.
fn fold_key(all: &mut Digest, engine: &dyn Engine, at: Address<'_>, now: UnixMs) -> StorageResult<()> {
    Stored::read(engine, at, now)?.map_or(Ok(()), |(value, expires_at)| fold_value(all, at, &value, expires_at))
}

pub(super) fn fold_value(
    all: &mut Digest,
    at: Address<'_>,
    value: &Stored<'_>,
    expires_at: Option<UnixMs>,
) -> StorageResult<()> {
    let digest = digest_stored(value, expires_at)?;
    let bytes = [&at.db.0.to_le_bytes(), at.key, &digest].concat();
    fold(all, &mix(Domain::Key, &bytes));
    Ok(())
}

/// Returns the digest of the keys in `slots` that are live at `now`, even in slots that the shard does not own; zero if
/// there are none. May fail if a value is only partly loaded.
pub(crate) fn digest_slots(store: &Store, slots: &SlotSet, now: UnixMs) -> StorageResult<Digest> {
    let mut all = Digest::default();
    store.for_each_key_in(slots, &mut |engine, at| fold_key(&mut all, engine, at, now))?;
    Ok(all)
}

/// Returns the digest of all visible keys of a shard that are live at `now` (`DEBUG DIGEST`); zero if there are none.
pub(crate) fn digest_store(store: &Store, now: UnixMs) -> StorageResult<Digest> {
    let mut all = Digest::default();
    for (_, engine) in store.engines() {
        for db in (0..=u16::MAX).map(Db).filter(|&db| engine.len(db) > 0) {
            fold(&mut all, &digest_engine(engine, db, now)?);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::storage::{EncodingSettings, EngineKind, Expiry, KeyspaceRules};

    fn hash(pairs: &[(&str, &str)]) -> Object {
        Object::Hash(
            pairs.iter().map(|(field, value)| (field.as_bytes().to_vec(), value.as_bytes().to_vec())).collect(),
        )
    }

    #[test]
    fn order_of_fields_does_not_matter() {
        let digest = digest_value(&hash(&[("a", "1"), ("b", "2")]), None);
        assert_eq!(digest, digest_value(&hash(&[("b", "2"), ("a", "1")]), None));
        assert_ne!(digest, digest_value(&hash(&[("a", "2"), ("b", "1")]), None));
        assert_ne!(digest, digest_value(&hash(&[("a", "1")]), None));
        assert_ne!(digest_value(&hash(&[("a", "bc")]), None), digest_value(&hash(&[("ab", "c")]), None));
    }

    #[test]
    fn kind_and_expiry_matter() {
        let string = Object::String(b"1".to_vec());
        let digests = [
            digest_value(&string, None),
            digest_value(&string, Some(UnixMs(0))),
            digest_value(&string, Some(UnixMs(1))),
            digest_value(&Object::String(Vec::new()), None),
            digest_value(&hash(&[("1", "")]), None),
        ];
        for (index, digest) in digests.iter().enumerate() {
            assert!(!digests[..index].contains(digest));
        }
    }

    #[test]
    fn is_fixed() {
        let digest = digest_value(&Object::String(b"value".to_vec()), None);
        let text: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(text, "bf3161561dfc597079fa190303436a2a13c43cd8");
    }

    #[test]
    fn stores_agree_by_content() {
        let rules = Arc::new(KeyspaceRules::new(EngineKind::Hash, Vec::new()));
        let open = || {
            Store::open(Path::new("not used"), Arc::clone(&rules), &EncodingSettings::default(), &Default::default())
                .unwrap()
        };
        let now = UnixMs(1000);
        let set = |store: &mut Store, db: u16, key: &[u8], expiry: Expiry| {
            let at = Address::new(Db(db), key);
            store.engine_mut(at.db, key).set_string(at, b"1", expiry, now).unwrap();
        };
        let (mut one, mut other) = (open(), open());
        assert_eq!(digest_store(&one, now).unwrap(), Digest::default());
        set(&mut one, 0, b"a", Expiry::Clear);
        set(&mut one, 5, b"b", Expiry::At(UnixMs(2000)));
        set(&mut other, 5, b"b", Expiry::At(UnixMs(2000)));
        assert_ne!(digest_store(&one, now).unwrap(), digest_store(&other, now).unwrap());
        set(&mut other, 0, b"a", Expiry::Clear);
        assert_eq!(digest_store(&one, now).unwrap(), digest_store(&other, now).unwrap());
        set(&mut other, 1, b"c", Expiry::At(now));
        assert_ne!(digest_store(&one, now).unwrap(), digest_store(&other, now).unwrap());
        let later = UnixMs(now.0 + 1);
        assert_eq!(digest_store(&one, later).unwrap(), digest_store(&other, later).unwrap());
        set(&mut one, 2, b"same", Expiry::Clear);
        set(&mut other, 3, b"same", Expiry::Clear);
        assert_ne!(digest_store(&one, later).unwrap(), digest_store(&other, later).unwrap(), "the database counts");
    }
}
