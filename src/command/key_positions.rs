//! Finding the keys among the arguments of a request.

use smallvec::SmallVec;

use super::error::CommandError;
use super::spec::{Access, CommandSpec, KeySpec, find_subcommand};
use crate::types::Slot;
use crate::types::slot::slot_of;

/// Indexes of keys among arguments, with what is done with each.
pub type KeyPositions = SmallVec<[(usize, Access); 4]>;

/// Where the keys of a request are. `args[0]` is the command's name; the arity has been checked.
///
/// # Errors
/// When a count among the arguments that says how many keys there are is not one.
pub fn keys_of(spec: &CommandSpec, args: &[&[u8]]) -> Result<KeyPositions, CommandError> {
    let specs = match args.get(1).and_then(|name| find_subcommand(spec, name)) {
        Some(subcommand) => subcommand.keys,
        None => spec.keys,
    };
    let mut positions = KeyPositions::new();
    for spec in specs {
        add_positions(spec, args, &mut positions)?;
    }
    Ok(positions)
}

/// The slot of a request whose command takes one key, as its first argument. Most do.
#[inline]
pub fn slot_of_only_key(spec: &CommandSpec, args: &[&[u8]]) -> Option<Slot> {
    matches!(spec.keys, [KeySpec::Range { first: 1, last: 1, .. }]).then(|| slot_of(args[1]))
}

fn add_positions(spec: &KeySpec, args: &[&[u8]], positions: &mut KeyPositions) -> Result<(), CommandError> {
    const INVALID: CommandError = CommandError::Static("ERR Invalid arguments specified for command");
    let index = |value: i16| usize::from(value.unsigned_abs());
    let (first, end, step, access) = match *spec {
        KeySpec::Range { access: Access::Channel, .. } => return Ok(()),
        KeySpec::Range { first, last, step, access } => {
            let end = if last < 0 { (args.len() + 1).saturating_sub(index(last)) } else { index(last) + 1 };
            (index(first), end, index(step), access)
        }
        KeySpec::Keyword { word, from: ..0, access, .. } => {
            // MIGRATE's keys behind the word stand in the place of its one key.
            const FIRST_OPTION: usize = 6;
            let Some(at) = keyword(word, args, FIRST_OPTION, false) else { return Ok(()) };
            positions.clear();
            (at + 1, args.len(), 1, access)
        }
        KeySpec::Keyword { word, from, limit: 0, access } => {
            // An option: the last one counts, and there need be none.
            let first = keyword(word, args, index(from), true).map_or(args.len(), |at| at + 1);
            (first, first + 1, 1, access)
        }
        KeySpec::Keyword { word, limit, access, .. } => {
            // Other options stand before it, also where Redis tells clients to begin their search behind them.
            let first = keyword(word, args, 1, false).ok_or(INVALID)? + 1;
            (first, first + (args.len() - first) / index(limit), 1, access)
        }
        KeySpec::Counted { count_at, access } | KeySpec::CountedPairs { count_at, access } => {
            let step = if matches!(spec, KeySpec::CountedPairs { .. }) { 2 } else { 1 };
            let at = index(count_at);
            let count = args.get(at).and_then(|arg| crate::types::number::parse_i64(arg)).ok_or(INVALID)?;
            let count = usize::try_from(count).map_err(|_negative| INVALID)?;
            if count > args.len().saturating_sub(at + 1) / step {
                return Err(INVALID);
            }
            (at + 1, at + 1 + count * step, step, access)
        }
    };
    let access = if access == Access::Variable { variable_access(args) } else { access };
    positions.extend((first..end.min(args.len())).step_by(step).map(|index| (index, access)));
    Ok(())
}

/// Where a word stands among the options from `from` on, the last time or the first. What belongs to another option is
/// not looked at: in `SORT key GET store STORE to` and in `SORT key STORE store` one of two such words is a pattern or a
/// key.
fn keyword(word: &str, args: &[&[u8]], from: usize, last: bool) -> Option<usize> {
    /// Options of the commands that have keys behind words, and how many arguments belong to each.
    const OPTIONS: &[(&str, usize)] = &[
        ("AUTH", 1),
        ("AUTH2", 2),
        ("BLOCK", 1),
        ("BY", 1),
        ("COUNT", 1),
        ("GET", 1),
        ("GROUP", 2),
        ("LIMIT", 2),
        ("STORE", 1),
        ("STOREDIST", 1),
    ];
    let mut found = None;
    let mut at = from;
    while let Some(arg) = args.get(at) {
        let is = |word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        if is(word) {
            found = Some(at);
            if !last {
                break;
            }
        }
        at += 1 + OPTIONS.iter().find(|(option, _)| is(option)).map_or(0, |&(_, own)| own);
    }
    found
}

/// What SET does with its key: with GET or a comparison it also reads it. And BITFIELD: with nothing but GETs it only reads.
fn variable_access(args: &[&[u8]]) -> Access {
    if args[0].eq_ignore_ascii_case(b"bitfield") {
        let writes = |arg: &&[u8]| arg.eq_ignore_ascii_case(b"set") || arg.eq_ignore_ascii_case(b"incrby");
        return if args.iter().skip(2).any(writes) { Access::ReadWrite } else { Access::Read };
    }
    const READING: [&[u8]; 5] = [b"get", b"ifeq", b"ifne", b"ifdeq", b"ifdne"];
    let reads = |arg: &&[u8]| READING.iter().any(|word| arg.eq_ignore_ascii_case(word));
    let reads = args.iter().skip(3).any(reads);
    if reads { Access::ReadWrite } else { Access::Overwrite }
}
