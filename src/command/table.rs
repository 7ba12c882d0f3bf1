//! Finding commands by name.
//!
//! Every request looks its command up here, so the lookup neither allocates nor copies: an
//! open-addressing table, built once, over a hash of the name's upper-cased bytes.

use std::sync::LazyLock;

use super::spec::CommandSpec;
use super::{
    bitmaps, blocking, databases, dump, geo, hashes, hyperloglog, json, keys, lists, ranges, scripts, server, sets,
    sort, streams, strings, zsets,
};

/// The families, in the order of [`all`] and of [`index_of`].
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

/// Slots of the table; a power of two several times the number of commands, so that most names are
/// found at the first probe.
const TABLE_SLOTS: usize = 1024;

/// A name and the command it is of.
#[derive(Clone, Copy)]
struct Named {
    start: Start,
    spec: &'static CommandSpec,
    /// The name is longer than its start, or has other bytes than letters: the start alone does not identify it.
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

/// The first bytes of a name and its length, in a form in which comparing ignores case.
///
/// Clearing one bit turns a lower-case letter into its upper case, and nothing else into a letter. So for
/// short names of letters alone, as those of most commands are, this form is the same exactly when the name is,
/// but for case.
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

    /// The slot where the search for the name begins.
    #[inline]
    fn slot(self) -> usize {
        /// The golden ratio's fraction: spreads the input over the high bits.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        ((self.word ^ self.len as u64).wrapping_mul(SPREAD) >> (u64::BITS - TABLE_SLOTS.ilog2())) as usize
    }
}

/// Up to eight bytes as a number, without a copy of varying length.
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

/// The command of a name, in any case.
#[inline]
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

/// The likely positions of a request's key, and of its field or member. For reading ahead: a wrong guess costs a vain look.
///
/// It compares names itself: asking the table would cost every pipelined GET and SET a second lookup.
#[inline]
pub fn looked_up_arguments(name: &[u8]) -> (usize, usize) {
    const LOWER: u32 = 0x2020_2020;
    let start = name.first_chunk().map_or(0, |start| u32::from_le_bytes(*start));
    match &(start | LOWER).to_le_bytes() {
        b"zadd" | b"zinc" => (1, 3),
        b"eval" | b"fcal" => (3, 4),
        _ => (1, 2),
    }
}

/// All commands, family by family.
pub fn all() -> impl Iterator<Item = &'static CommandSpec> {
    FAMILIES.iter().flat_map(|family| family.iter())
}

/// The position of a command in [`all`], for tables of statistics.
///
/// # Panics
/// When the table has no command of this name.
#[inline]
pub fn index_of(spec: &CommandSpec) -> usize {
    let address = std::ptr::from_ref(spec).addr();
    let mut first = 0;
    for family in FAMILIES {
        let range = family.as_ptr_range();
        if (range.start.addr()..range.end.addr()).contains(&address) {
            return first + (address - range.start.addr()) / size_of::<CommandSpec>();
        }
        first += family.len();
    }
    // The variant of a command for one subcommand, such as MEMORY USAGE, counts as the command.
    all().position(|other| other.name == spec.name).expect("the command is in the table")
}

#[cfg(test)]
mod tests;
