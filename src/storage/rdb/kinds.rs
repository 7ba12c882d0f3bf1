//! RDB type bytes, which identify the type and encoding of a value. The code also calls them *forms*.

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const ZSET: u8 = 3;
pub(super) const HASH: u8 = 4;
pub(super) const ZSET_2: u8 = 5;
pub(super) const MODULE_OLD: u8 = 6;
pub(super) const MODULE: u8 = 7;
pub(super) const HASH_ZIPMAP: u8 = 9;
pub(super) const LIST_ZIPLIST: u8 = 10;
pub(super) const SET_INTSET: u8 = 11;
pub(super) const ZSET_ZIPLIST: u8 = 12;
pub(super) const HASH_ZIPLIST: u8 = 13;
pub(super) const LIST_QUICKLIST: u8 = 14;
pub(super) const STREAM: u8 = 15;
pub(super) const HASH_LISTPACK: u8 = 16;
pub(super) const ZSET_LISTPACK: u8 = 17;
pub(super) const LIST_QUICKLIST_2: u8 = 18;
pub(super) const STREAM_2: u8 = 19;
pub(super) const SET_LISTPACK: u8 = 20;
pub(super) const STREAM_3: u8 = 21;
/// Types 22 and 23 come from the release candidates of Redis 7.4, and lack the earliest expiry.
pub(super) const HASH_METADATA_RC: u8 = 22;
pub(super) const HASH_LISTPACK_EX_RC: u8 = 23;
pub(super) const HASH_METADATA: u8 = 24;
pub(super) const HASH_LISTPACK_EX: u8 = 25;
/// A stream of Redis 8.6, which also stores the message IDs of idempotent producers.
pub(super) const STREAM_4: u8 = 26;
/// A stream of Redis 8.8, which also stores the pending entries that XNACK released.
pub(super) const STREAM_5: u8 = 27;
/// Redis 8.8: a sparse array. kvorum can only skip it.
pub(super) const ARRAY: u8 = 28;
/// Valkey 9: a hash with expiring fields.
pub(super) const VALKEY_HASH: u8 = 22;

/// The types whose body is a count followed by that many items, except for hashes with expiring fields.
pub(super) const COUNTED: [u8; 7] = [LIST, SET, ZSET, HASH, ZSET_2, LIST_QUICKLIST, LIST_QUICKLIST_2];

/// Returns the oldest RDB version, at least 10, that supports a type. Type 22 is taken to be `VALKEY_HASH`.
pub(super) fn file_version(form: u8) -> u16 {
    match form {
        ..=STREAM_2 => 10,
        SET_LISTPACK | STREAM_3 => 11,
        VALKEY_HASH => super::VALKEY_VERSION,
        HASH_LISTPACK_EX_RC..=HASH_LISTPACK_EX => super::VERSION_HASH_EXPIRY,
        STREAM_4 => 13,
        STREAM_5.. => 14,
    }
}

/// A quicklist node that holds one long element.
pub(super) const NODE_PLAIN: u64 = 1;
/// A quicklist node that holds a listpack.
pub(super) const NODE_PACKED: u64 = 2;
