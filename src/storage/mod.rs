//! The typed key-value store of one replica of a shard.
//!
//! No engine is best at everything: fast lookups need memory, large data sets need a disk, and range queries need
//! ordered keys. So each key belongs to one of three engines, chosen by a *keyspace* rule `{name, database, key prefix,
//! engine}`. The longest matching prefix in the database wins (`rules`). When the rules change, keys move between
//! engines in steps (`placement`).
//!
//! # Structure
//! `store::Store` holds a shard's engines and routes each key to one of them. Commands see a single typed interface,
//! [`Engine`], which has two implementations that store data:
//! - [`hash::HashEngine`] keeps values as native structures in memory, and is persisted by snapshots. A snapshot shares
//!   the pages of large values with the live data, and a write copies the page that it changes.
//! - [`rows::RowEngine`] keeps values as rows in RocksDB (`lsm`) or LMDB (`btree`).
//!
//! `lists`, `sets`, `zsets`, `streams` and `field_expiry` define the types and rules that the engines share. Commands
//! read a collection from any engine through the enums in `collections`. An `Object` is an engine-independent copy of a
//! value. `rdb` reads and writes Redis's RDB files and DUMP payloads, and `aof` parses its append-only files. This
//! module has no knowledge of commands, replies, raft or the network.
//!
//! No engine knows about JSON or Bloom filters. They are *extension types* (`types/extension.rs`): a value consists of
//! a *head* (its main part, which implements one trait) and numbered pages. Their registry is in `types/mod.rs`.
//!
//! # Durability
//! The state machine brackets each log entry with `Store::begin_entry` and `Store::commit`. Engines persist their data
//! independently, so after a crash their files end at different entries. During replay, an engine that already includes
//! an entry is replaced by an empty one (`null`). This is safe because no logged command reads one engine to change
//! another.
//!
//! # Invariants
//! - No result depends on a clock or an ambient source of randomness: times and seeds are arguments, so all replicas
//!   compute the same state. The same holds for `types`, `command`, `acl`, `script` and the codecs of `resp`.
//! - A read treats a key as absent once `now > expires_at`, even before the *sweep* of expired keys has removed it. The
//!   code calls such a key *due*. A write that finds such a key treats it as absent too.
//! - Empty collections do not exist: removing the last element removes the key. Streams are the exception.
//! - Keys in slots that the shard does not own are *hidden*. They are accessible only by name: counts, scans (*walks*
//!   in the code), sweeps and eviction skip them.
//! - A *fork*, a private copy of some keys on which a transaction is tried out, never changes its store. A *savepoint*,
//!   which can undo writes, never outlives a log entry.
//! - RocksDB never stalls a write, because the store would stay locked. Instead, the state machine waits for flushes
//!   and compactions without holding the lock.
//! - LMDB is used only for writes. Reads parse and verify its pages themselves (`rows/btree/`), so corruption gives an
//!   error that names the file.
//!
//! `docs/internals/engines.md` describes recovery, cross-engine commands, changing keyspaces and slot migration, and
//! `docs/internals/snapshots.md` describes snapshots.

pub mod address;
pub mod aof;
mod collections;
pub mod digest;
#[cfg(test)]
mod engines;
pub mod error;
pub mod extension;
pub mod field_expiry;
pub mod hash;
mod hidden;
mod kind;
pub(crate) mod lists;
mod null;
pub mod object;
mod object_codec;
pub(crate) mod placement;
pub mod rdb;
pub mod rows;
pub(crate) mod rules;
pub(crate) mod sets;
pub mod settings;
pub(crate) mod slot_digest;
pub mod store;
pub(crate) mod stored;
pub mod streams;
pub(crate) mod strings;
pub(crate) mod value;
pub mod zsets;

pub use address::Address;
pub(crate) use address::LookUp;
pub use collections::{HashRead, ZsetRead};
pub(crate) use collections::{ListEngine, ListRead, SetEngine, SetRead, ValueView, ZsetEngine};
pub use error::{StorageError, StorageResult};
pub use field_expiry::ExpiringField;
pub(crate) use lists::ListEnd;
pub use object::Object;
pub(crate) use placement::{KeyspaceLists, Placement};
pub use rules::{EngineKind, KeyspaceRule, KeyspaceRules};
pub use settings::EncodingSettings;
pub use value::{Expiry, KeyMeta, Kind, ScanCursor};
pub(crate) use value::{SlotUsage, StringValue, SyncJob};
pub use zsets::{ScoreRule, ZaddOutcome, ZsetEdge};

pub use crate::types::keyed_hash;
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

/// Called with a key and its kind; returns whether to continue.
pub type VisitKey<'v> = dyn FnMut(&[u8], Kind) -> bool + 'v;

/// The typed operations that commands run on one storage engine of a shard.
///
/// `now` decides whether a key has expired; an unexpired key is *live*. Reads take `&self` and may run concurrently
/// with each other, but never with a write.
pub trait Engine:
    field_expiry::FieldExpiryEngine
    + ListEngine
    + SetEngine
    + ZsetEngine
    + streams::StreamEngine
    + extension::ExtensionEngine
    + Send
    + Sync
{
    // ---- keys: reading ----

    /// Returns the kind and expiry of a live key.
    fn meta(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<KeyMeta>>;
    /// Returns the name of the value's encoding, as `OBJECT ENCODING` reports it.
    fn encoding(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<&'static str>>;
    /// Estimates the bytes used by the key, its value and its index entry. An engine that does not track the size of a
    /// collection extrapolates from about `samples` elements, or reads all of them if `samples` is 0.
    fn memory_usage(&self, at: Address<'_>, samples: usize, now: UnixMs) -> StorageResult<Option<usize>>;
    /// Returns the seconds since the key was last accessed, or 0 if the engine does not track accesses.
    fn idle_seconds(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<u64>>;
    /// Records an access of the key, for eviction and `OBJECT IDLETIME`; may be a no-op. Never changes the digest.
    fn touch(&self, at: Address<'_>, now: UnixMs);
    /// Loads the data for these lookups into the CPU caches. Only a hint.
    fn prefetch(&self, look_ups: &[LookUp<'_>]) {
        let _ = look_ups;
    }
    /// Returns the number of keys outside hidden slots, including expired keys that have not been removed yet.
    fn len(&self, db: Db) -> u64;
    fn expires(&self, db: Db) -> u64;
    /// Returns a random live key, if any. A row engine may give up and return `None` if most keys have expired.
    fn random_key(&self, db: Db, now: UnixMs, rng: &mut Rng) -> StorageResult<Option<Vec<u8>>>;
    /// Runs one step of `SCAN`: visits at least `count` live keys if that many remain, and returns the next cursor, or
    /// [`ScanCursor::START`] at the end. A key that exists during the whole iteration is visited at least once.
    fn scan(
        &self,
        db: Db,
        cursor: ScanCursor,
        count: usize,
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<ScanCursor>;
    /// Visits every live key that starts with `prefix`. An engine ordered by key visits them in order and reads only
    /// the matching range; the others scan the whole database.
    fn for_each_key(&self, db: Db, prefix: &[u8], now: UnixMs, visit: &mut VisitKey<'_>) -> StorageResult<()>;
    /// Visits the live keys between two bounds in byte order, descending if `reverse` is set. Returns `None` if the
    /// engine is not ordered by key.
    fn range(
        &self,
        db: Db,
        start: std::ops::Bound<&[u8]>,
        end: std::ops::Bound<&[u8]>,
        reverse: bool,
        now: UnixMs,
        visit: &mut VisitKey<'_>,
    ) -> StorageResult<Option<()>>;
    /// Returns an engine-independent copy of the whole value, and its expiry.
    fn object(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<(Object, Option<UnixMs>)>>;
    /// Like `object`, without the copy. Returns `None` also for a value that this engine cannot show as a view.
    fn value_view(&self, _: Address<'_>, _: UnixMs) -> Option<(ValueView<'_>, Option<UnixMs>)> {
        None
    }
    /// Returns the `count` earliest expiry times of a database, for statistics. `count` must be at least 1.
    /// The hash engine includes hidden keys.
    fn first_expiries(&self, db: Db, count: usize) -> StorageResult<Vec<UnixMs>>;
    /// Returns the earliest key expiry outside hidden slots.
    fn next_expiry(&self) -> Option<UnixMs>;
    /// Returns whether a key or a hash field outside hidden slots has an expiry before `now`.
    fn has_due(&self, now: UnixMs) -> bool {
        [self.next_expiry(), self.next_field_expiry()].into_iter().flatten().any(|at| at < now)
    }
    /// Returns the engine's memory and disk usage.
    fn usage(&self) -> value::EngineUsage;

    // ---- keys: writing ----

    /// Removes a key. Returns whether it existed and was live.
    fn remove(&mut self, at: Address<'_>, now: UnixMs) -> StorageResult<bool>;
    /// Sets or clears the expiry of a live key. Returns whether the key exists.
    fn set_expiry(&mut self, at: Address<'_>, expires_at: Option<UnixMs>, now: UnixMs) -> StorageResult<bool>;
    /// Creates or replaces a key with the whole value.
    fn put_object(&mut self, at: Address<'_>, object: Object, expires_at: Option<UnixMs>) -> StorageResult<()>;
    /// Copies a live value, with its expiry, to another key of this engine, replacing any value there. With `take`, the
    /// source key is removed. The encoding is kept unless a copy has to be rebuilt. Returns whether the source existed.
    fn transfer(&mut self, from: Address<'_>, to: Address<'_>, take: bool, now: UnixMs) -> StorageResult<bool>;
    /// Removes up to `limit` keys whose expiry is before `now`, earliest first, and passes each to `removed`. Returns
    /// how many were removed. The result is deterministic.
    fn expire_due(&mut self, now: UnixMs, limit: usize, removed: &mut dyn FnMut(Db, &[u8])) -> StorageResult<usize>;
    /// Empties a database, including its hidden slots.
    fn flush_db(&mut self, db: Db) -> StorageResult<()>;
    fn swap_db(&mut self, a: Db, b: Db) -> StorageResult<()>;
    /// Sets the thresholds of the compact encodings for later writes.
    fn set_encoding(&mut self, settings: &EncodingSettings);
    fn encoding_settings(&self) -> &EncodingSettings;

    // ---- strings ----

    /// Returns the string at a key, or `WrongType` if the key holds another kind.
    fn string(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<StringValue<'_>>>;
    /// Like `string`, but returns a view that reads only the requested parts of a long string.
    fn read_string(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<strings::StringRead<'_>>> {
        Ok(self.string(at, now)?.map(|value| strings::StringRead::Whole(value.into_bytes())))
    }
    /// Sets a key to a string, replacing a value of any kind.
    fn set_string(&mut self, at: Address<'_>, value: &[u8], expiry: Expiry, now: UnixMs) -> StorageResult<()>;
    /// Like `set_string`, but never uses the `int` encoding.
    fn set_text(&mut self, at: Address<'_>, value: &[u8], expiry: Expiry, now: UnixMs) -> StorageResult<()>;
    /// Adds to an `int`-encoded string, or to 0 if the key is absent, with a single lookup. Keeps the expiry and
    /// returns the sum. Returns `None` and changes nothing for any other value, on overflow, or if the engine lacks
    /// this fast path.
    fn increment(&mut self, at: Address<'_>, increment: i64, now: UnixMs) -> Option<i64> {
        let _ = (at, increment, now);
        None
    }
    /// Edits a string in place and keeps its expiry. An absent key starts as the empty string; a key of another kind
    /// gives `WrongType`. The encoding becomes `raw`, however short the string is. In the hash engine, an append costs
    /// amortised O(bytes appended).
    fn edit_string(&mut self, at: Address<'_>, now: UnixMs, edit: &mut dyn FnMut(&mut Vec<u8>)) -> StorageResult<()>;
    /// Like `edit_string`, for an edit that only appends or overwrites bytes within `ranges`, which may extend past the
    /// end. An engine may then journal only those bytes for a savepoint; the hash engine does so for large strings.
    fn patch_string(
        &mut self,
        at: Address<'_>,
        now: UnixMs,
        ranges: &[std::ops::Range<usize>],
        edit: &mut dyn FnMut(&mut Vec<u8>),
    ) -> StorageResult<()> {
        let _ = ranges;
        self.edit_string(at, now, edit)
    }
    /// Like `edit_string`, for a list of patches. An engine that stores a string in pages rewrites only those patched.
    fn write_string(&mut self, at: Address<'_>, now: UnixMs, patches: &[strings::Patch<'_>]) -> StorageResult<()> {
        let ranges: smallvec::SmallVec<[_; 4]> = patches.iter().map(|&(start, it)| start..start + it.len()).collect();
        self.patch_string(at, now, &ranges, &mut |bytes| patches.iter().for_each(|&it| strings::apply(bytes, it)))
    }

    // ---- hashes ----

    /// Returns a read view of the hash at a key, or `WrongType` if the key holds another kind.
    fn hash(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<HashRead<'_>>>;
    /// Sets fields and clears their expiries, creating the hash if needed. Returns how many fields are new. If a field
    /// is repeated, its last value wins.
    fn hash_set(&mut self, at: Address<'_>, pairs: &[(&[u8], &[u8])], now: UnixMs) -> StorageResult<usize>;
    /// Converts the live hash at a key to the `hashtable` encoding, however small it is.
    fn hash_make_table(&mut self, at: Address<'_>, now: UnixMs) -> StorageResult<()>;
    /// Removes fields, and the key if no field is left. Returns how many of the fields existed.
    fn hash_remove(&mut self, at: Address<'_>, fields: &[&[u8]], now: UnixMs) -> StorageResult<usize>;

    // ---- durability (no-ops in the hash engine) ----

    /// Marks the end of log entry `index`. A crash recovers all of the writes since the previous call, or none.
    fn commit(&mut self, index: u64) -> StorageResult<()>;
    /// Returns the index of the last log entry that the engine's files included when opened or replaced, or `None` for
    /// an engine without files. Replay must skip the writes of entries up to this index.
    fn applied(&self) -> Option<u64>;
    /// Returns a job that makes all committed entries durable against power loss, or `None` for an engine without
    /// files. The job does the slow part and needs no lock. Once it has run, this engine no longer needs the log up to
    /// the last committed index.
    fn prepare_sync(&mut self) -> StorageResult<Option<SyncJob>>;
}
