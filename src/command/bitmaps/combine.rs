//! BITOP.

use std::collections::BTreeMap;

use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::command::text::reply_len;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::{Expiry, StorageResult};
use crate::types::bits::{Combination, combine};

/// Counts how often each source key occurs, so that each string is read only once.
fn mentions<'k>(sources: &[&'k [u8]]) -> BTreeMap<&'k [u8], usize> {
    let mut mentions = BTreeMap::new();
    for &source in sources {
        *mentions.entry(source).or_default() += 1;
    }
    mentions
}

/// Folds all source strings with one operator.
fn fold(ctx: &WriteContext<'_>, how: Combination, sources: &[&[u8]]) -> StorageResult<Vec<u8>> {
    let mut result = None;
    for (source, mentions) in mentions(sources) {
        let string = ctx.string(source)?.map(|value| value.into_bytes()).unwrap_or_default();
        if how == Combination::Not {
            combine(how, result.insert(Vec::new()), &string);
            continue;
        }
        match &mut result {
            Some(result) => combine(how, result, &string),
            None => result = Some(string.to_vec()),
        }
        // A string that is XORed an even number of times cancels out, and affects only the length.
        if how == Combination::Xor && mentions.is_multiple_of(2) {
            combine(how, result.get_or_insert_default(), &string);
        }
    }
    Ok(result.unwrap_or_default())
}

/// Applies `operator` to each byte of the first string and the corresponding byte of the other strings' bitwise OR.
fn first_against_others(
    ctx: &WriteContext<'_>,
    name: &str,
    sources: &[&[u8]],
    operator: impl Fn(u8, u8) -> u8,
) -> Result<Vec<u8>, CommandError> {
    if sources.len() < 2 {
        return Err(CommandError::Text(format!("ERR BITOP {name} must be called with at least two source keys.")));
    }
    let mut result = fold(ctx, Combination::Or, &sources[1..])?;
    let first = ctx.string(sources[0])?.map(|value| value.into_bytes()).unwrap_or_default();
    result.resize(result.len().max(first.len()), 0);
    let (both, beyond) = result.split_at_mut(first.len());
    both.iter_mut().zip(&*first).for_each(|(others, &first)| *others = operator(first, *others));
    beyond.iter_mut().for_each(|others| *others = operator(0, *others));
    Ok(result)
}

/// Returns the bits that are set in exactly one source.
fn only_once(ctx: &WriteContext<'_>, sources: &[&[u8]]) -> StorageResult<Vec<u8>> {
    let (mut once, mut seen) = (Vec::<u8>::new(), Vec::<u8>::new());
    for (source, mentions) in mentions(sources) {
        let string = ctx.string(source)?.map(|value| value.into_bytes()).unwrap_or_default();
        once.resize(once.len().max(string.len()), 0);
        seen.resize(once.len(), 0);
        for _ in 0..mentions.min(2) {
            for ((once, seen), &byte) in once.iter_mut().zip(&mut seen).zip(&*string) {
                *once = (*once & !byte) | (byte & !*seen);
                *seen |= byte;
            }
        }
    }
    Ok(once)
}

/// `BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destkey key [key ...]`; a missing key is an empty string.
pub(super) fn bitop(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const NOT_OF_ONE: CommandError = CommandError::Static("ERR BITOP NOT must be called with a single source key.");
    let (destination, sources) = (args[2], &args[3..]);
    let result = match args[1].to_ascii_uppercase().as_slice() {
        b"AND" => fold(ctx, Combination::And, sources)?,
        b"OR" => fold(ctx, Combination::Or, sources)?,
        b"XOR" => fold(ctx, Combination::Xor, sources)?,
        b"NOT" if sources.len() != 1 => return Err(NOT_OF_ONE),
        b"NOT" => fold(ctx, Combination::Not, sources)?,
        _ if ctx.level < Level::PROGRAMS => return Err(SYNTAX),
        b"DIFF" => first_against_others(ctx, "DIFF", sources, |first, others| first & !others)?,
        b"DIFF1" => first_against_others(ctx, "DIFF1", sources, |first, others| !first & others)?,
        b"ANDOR" => first_against_others(ctx, "ANDOR", sources, |first, others| first & others)?,
        b"ONE" => only_once(ctx, sources)?,
        _ => return Err(SYNTAX),
    };
    if result.is_empty() {
        ctx.remove(destination)?;
    } else {
        // Write the result as raw bytes, so that it is not integer-encoded even if it looks like a number.
        let (at, now) = (ctx.at(destination), ctx.now);
        let engine = ctx.engine_mut(at);
        engine.set_string(at, b"", Expiry::Clear, now)?;
        engine.edit_string(at, now, &mut |bytes| bytes.extend_from_slice(&result))?;
        ctx.changed(1, EventClass::String, "set", destination);
    }
    reply_len(result.len(), reply);
    Ok(())
}
