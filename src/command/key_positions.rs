//! Finds the keys among a request's arguments.

use smallvec::SmallVec;

use super::error::CommandError;
use super::spec::{Access, CommandSpec, KeySpec, find_subcommand};
use crate::types::Slot;
use crate::types::slot::slot_of;

/// The argument index of each key, and how the command accesses it.
pub(crate) type KeyPositions = SmallVec<[(usize, Access); 4]>;

/// Returns the positions of a request's keys. `args[0]` is the command name. The caller must have checked the arity.
/// Fails if a key count such as `numkeys` is invalid, or a required keyword such as `STREAMS` is missing.
pub(crate) fn keys_of(spec: &CommandSpec, args: &[&[u8]]) -> Result<KeyPositions, CommandError> {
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

/// Returns the request's slot if its only key is the first argument, as for most commands.
#[inline]
pub(crate) fn slot_of_only_key(spec: &CommandSpec, args: &[&[u8]]) -> Option<Slot> {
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
            // In MIGRATE, the keys after `KEYS` replace the single key argument.
            const FIRST_OPTION: usize = 6;
            let Some(at) = keyword(word, args, FIRST_OPTION, false) else { return Ok(()) };
            positions.clear();
            (at + 1, args.len(), 1, access)
        }
        KeySpec::Keyword { word, from, limit: 0, access } => {
            // An optional keyword. Its last occurrence wins.
            let first = keyword(word, args, index(from), true).map_or(args.len(), |at| at + 1);
            (first, first + 1, 1, access)
        }
        KeySpec::Keyword { word, limit, access, .. } => {
            // Search from argument 1, not from the key spec's start, so that the values of earlier options are skipped.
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

/// Returns the index of the first or `last` occurrence of `word` among the options that start at `from`. Skips option
/// values: in `SORT key GET store STORE to` the first `store` is a pattern, and in `SORT key STORE store` the second is
/// a key.
fn keyword(word: &str, args: &[&[u8]], from: usize, last: bool) -> Option<usize> {
    /// The options whose values are skipped, and the number of arguments that each takes.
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

/// Resolves `Access::Variable`. SET also reads its key if it has GET or a comparison. BITFIELD is read-only if it has
/// neither SET nor INCRBY.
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
