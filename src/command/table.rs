//! Finding commands by name.
//!
//! Every request looks its command up here, so the lookup neither allocates nor copies: an
//! open-addressing table, built once, over a hash of the name's upper-cased bytes.

use std::sync::LazyLock;

use super::spec::CommandSpec;
use super::{
    bitmaps, blocking, databases, dump, geo, hashes, hyperloglog, keys, lists, ranges, scripts, server, sets, sort,
    streams, strings, zsets,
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
    server::TOOL_COMMANDS,
    server::DIAGNOSIS_COMMANDS,
    server::TRAFFIC_COMMANDS,
    server::TRANSACTION_COMMANDS,
    blocking::COMMANDS,
    &scripts::SCRIPT_CALLS,
    scripts::COMMANDS,
];

/// Slots of the table; a power of two several times the number of commands, so that most names are
/// found at the first probe.
const TABLE_SLOTS: usize = 1024;

/// A name and the command it is of.
#[derive(Clone, Copy)]
struct Named {
    name: Name,
    spec: &'static CommandSpec,
    /// The name has other bytes than letters, so the form alone does not identify it.
    has_punctuation: bool,
}

static TABLE: LazyLock<Box<[Option<Named>; TABLE_SLOTS]>> = LazyLock::new(|| {
    let mut table = Box::new([None; TABLE_SLOTS]);
    for spec in all() {
        let name = Name::new(spec.name.as_bytes()).expect("names of commands are short");
        let mut slot = name.slot();
        while table[slot].is_some() {
            slot = (slot + 1) % TABLE_SLOTS;
        }
        table[slot] = Some(Named { name, spec, has_punctuation: spec.name.contains(['_', '-']) });
    }
    table
});

/// A name in a form in which comparing ignores case and costs two comparisons of words.
///
/// Clearing one bit turns a lower-case letter into its upper case, and nothing else into a letter. So for
/// names of letters alone, as those of most commands are, this form is the same exactly when the name is,
/// but for case.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Name {
    words: [u64; 3],
    len: usize,
}

impl Name {
    /// No command has a longer name.
    const MAX_BYTES: usize = 24;

    #[inline]
    fn new(name: &[u8]) -> Option<Self> {
        const UPPER: u64 = 0xdfdf_dfdf_dfdf_dfdf;
        if name.len() > Self::MAX_BYTES {
            return None;
        }
        let (first, rest) = name.split_at(name.len().min(8));
        let (second, third) = rest.split_at(rest.len().min(8));
        Some(Self { words: [word(first) & UPPER, word(second) & UPPER, word(third) & UPPER], len: name.len() })
    }

    /// The slot where the search for the name begins.
    #[inline]
    fn slot(self) -> usize {
        /// The golden ratio's fraction: spreads the input over the high bits.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        let [first, second, third] = self.words;
        let hash = (first ^ second.rotate_left(29) ^ third.rotate_left(43)).wrapping_mul(SPREAD);
        (hash >> (u64::BITS - TABLE_SLOTS.ilog2())) as usize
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
    let asked = Name::new(name)?;
    let table = &**TABLE;
    let mut slot = asked.slot();
    while let Some(Named { name: other, spec, has_punctuation }) = table[slot] {
        if other == asked {
            let same = !has_punctuation || spec.name.as_bytes().eq_ignore_ascii_case(name);
            return same.then_some(spec);
        }
        slot = (slot + 1) % TABLE_SLOTS;
    }
    None
}

/// The likely positions of a request's key, and of its field or member. For reading ahead: a wrong guess costs a vain look.
///
/// It compares names itself: asking the table would cost every pipelined GET and SET a second look-up.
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
