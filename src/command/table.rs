//! The command table, and lookup by name.
//!
//! Every request looks up its command here, so a lookup neither allocates nor copies. It uses an open-addressing hash
//! table, built once and keyed by the upper-cased name.

use std::sync::LazyLock;

use super::spec::CommandSpec;
use super::{
    bitmaps, blocking, databases, dump, geo, hashes, hyperloglog, json, keys, lists, ranges, scripts, server, sets,
    sort, streams, strings, zsets,
};

/// The command families. Their order determines that of [`all`] and [`index_of`].
static FAMILIES: &[&[CommandSpec]] = &[
    strings::COMMANDS,
    hashes::COMMANDS,
    bitmaps::COMMANDS,
    hyperloglog::COMMANDS,
    lists::COMMANDS,
    streams::COMMANDS,
    zsets::COMMANDS,
    zsets::RANGE_COMMANDS,
    zsets::ALGEBRA_COMMANDS,
    geo::COMMANDS,
    hashes::EXPIRY_COMMANDS,
    sets::COMMANDS,
    keys::COMMANDS,
    dump::COMMANDS,
    sort::COMMANDS,
    databases::COMMANDS,
    ranges::COMMANDS,
    server::CONNECTION_COMMANDS,
    server::ACL_COMMANDS,
    server::CLUSTER_COMMANDS,
    server::PUBSUB_COMMANDS,
    server::PROCESS_COMMANDS,
    server::BACKUP_COMMANDS,
    server::TOOL_COMMANDS,
    server::DIAGNOSIS_COMMANDS,
    server::TRAFFIC_COMMANDS,
    server::RESTORING_COMMANDS,
    server::TRANSACTION_COMMANDS,
    blocking::COMMANDS,
    &scripts::SCRIPT_CALLS,
    scripts::COMMANDS,
    super::bloom::COMMANDS,
    json::COMMANDS,
    server::SEARCH_COMMANDS,
];

/// The hash table's capacity: a power of two well above the number of commands, so that most lookups need one probe.
const TABLE_SLOTS: usize = 1024;

#[derive(Clone, Copy)]
struct Named {
    start: Start,
    spec: &'static CommandSpec,
    /// `start` alone does not identify the name, because the name is longer than 8 bytes or contains non-letters.
    is_ambiguous: bool,
}

static TABLE: LazyLock<Box<[Option<Named>; TABLE_SLOTS]>> = LazyLock::new(|| {
    let mut table = Box::new([None; TABLE_SLOTS]);
    for spec in all() {
        let name = spec.name.as_bytes();
        let start = Start::of(name);
        let mut slot = start.slot();
        while table[slot].is_some() {
            slot = (slot + 1) % TABLE_SLOTS;
        }
        let is_ambiguous = name.len() > Start::BYTES || !name.iter().all(u8::is_ascii_alphabetic);
        table[slot] = Some(Named { start, spec, is_ambiguous });
    }
    table
});

/// A name's length and first 8 bytes, normalized for case-insensitive comparison.
///
/// Clearing bit 5 upper-cases a letter and never turns a non-letter into a letter. So for short, purely alphabetic
/// names, which most commands have, two values are equal exactly when the names are equal ignoring case.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Start {
    word: u64,
    len: usize,
}

impl Start {
    const BYTES: usize = size_of::<u64>();

    #[inline]
    fn of(name: &[u8]) -> Self {
        const UPPER: u64 = 0xdfdf_dfdf_dfdf_dfdf;
        Self { word: word(&name[..name.len().min(Self::BYTES)]) & UPPER, len: name.len() }
    }

    /// Returns the first hash table slot to probe.
    #[inline]
    fn slot(self) -> usize {
        /// The Fibonacci hashing multiplier, which spreads the input over the high bits.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        ((self.word ^ self.len as u64).wrapping_mul(SPREAD) >> (u64::BITS - TABLE_SLOTS.ilog2())) as usize
    }
}

/// Loads up to 8 bytes as a little-endian integer, avoiding a variable-length copy.
#[inline]
fn word(bytes: &[u8]) -> u64 {
    let len = bytes.len();
    if let (Some(first), Some(last)) = (bytes.first_chunk::<8>(), bytes.last_chunk::<8>()) {
        debug_assert_eq!(first, last, "there are no more than eight bytes");
        u64::from_le_bytes(*first)
    } else if let (Some(first), Some(last)) = (bytes.first_chunk::<4>(), bytes.last_chunk::<4>()) {
        u64::from(u32::from_le_bytes(*first)) | u64::from(u32::from_le_bytes(*last)) << (8 * (len - 4))
    } else if let (Some(first), Some(last)) = (bytes.first_chunk::<2>(), bytes.last_chunk::<2>()) {
        u64::from(u16::from_le_bytes(*first)) | u64::from(u16::from_le_bytes(*last)) << (8 * (len - 2))
    } else {
        bytes.first().copied().map_or(0, u64::from)
    }
}

/// Looks up a command by name, ignoring case.
#[inline(always)]
pub fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    let asked = Start::of(name);
    let table = &**TABLE;
    let mut slot = asked.slot();
    while let Some(named) = &table[slot] {
        if named.start == asked && (!named.is_ambiguous || is_named(named.spec, name)) {
            return Some(named.spec);
        }
        slot = (slot + 1) % TABLE_SLOTS;
    }
    None
}

#[inline(never)]
fn is_named(spec: &CommandSpec, name: &[u8]) -> bool {
    spec.name.as_bytes().eq_ignore_ascii_case(name)
}

/// Guesses the argument indexes of a request's key and of its field or member, for prefetching. A wrong guess only
/// wastes a prefetch.
///
/// Compares names directly, because using the table would add a second lookup to every pipelined GET and SET.
#[inline]
pub(crate) fn looked_up_arguments(name: &[u8]) -> (usize, usize) {
    const LOWER: u32 = 0x2020_2020;
    let start = name.first_chunk().map_or(0, |start| u32::from_le_bytes(*start));
    match &(start | LOWER).to_le_bytes() {
        b"zadd" | b"zinc" => (1, 3),
        b"eval" | b"fcal" => (3, 4),
        _ => (1, 2),
    }
}

pub fn all() -> impl Iterator<Item = &'static CommandSpec> {
    FAMILIES.iter().flat_map(|family| family.iter())
}

/// Returns a command's position in [`all`], which indexes the statistics tables. Panics for an unknown name.
#[inline]
pub(crate) fn index_of(spec: &CommandSpec) -> usize {
    let address = std::ptr::from_ref(spec).addr();
    let mut first = 0;
    for family in FAMILIES {
        let range = family.as_ptr_range();
        if (range.start.addr()..range.end.addr()).contains(&address) {
            return first + (address - range.start.addr()) / size_of::<CommandSpec>();
        }
        first += family.len();
    }
    // A variant of a spec, such as the one for MEMORY USAGE, is not in the table. It counts as the command of its name.
    all().position(|other| other.name == spec.name).expect("the command is in the table")
}

#[cfg(test)]
mod tests;
