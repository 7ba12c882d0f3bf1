//! BITOP.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{BitAnd, BitOr, BitXor};

use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::command::text::reply_len;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::{Expiry, StorageResult};
use crate::types::bits::combine;

/// Counts how often each source key occurs, so that each string is read only once.
fn mentions<'k>(sources: &[&'k [u8]]) -> BTreeMap<&'k [u8], usize> {
    let mut mentions = BTreeMap::new();
    for &source in sources {
        *mentions.entry(source).or_default() += 1;
    }
    mentions
}

fn read<'c>(ctx: &'c WriteContext<'_>, source: &[u8]) -> StorageResult<Cow<'c, [u8]>> {
    Ok(ctx.string(source)?.map(|value| value.into_bytes()).unwrap_or_default())
}

/// Folds all source strings with AND, OR or XOR.
fn fold(ctx: &WriteContext<'_>, sources: &[&[u8]], operator: impl Fn(u8, u8) -> u8 + Copy) -> StorageResult<Vec<u8>> {
    let mut result = None;
    for (source, mentions) in mentions(sources) {
        let mut string = read(ctx, source)?;
        // With each of these operators, only the parity of the mentions matters.
        if mentions.is_multiple_of(2) {
            string.to_mut().iter_mut().for_each(|byte| *byte = operator(*byte, *byte));
        }
        match &mut result {
            Some(result) => combine(result, &string, operator),
            None => result = Some(string),
        }
    }
    Ok(result.unwrap_or_default().into_owned())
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
    let mut result = Cow::Owned(fold(ctx, &sources[1..], u8::bitor)?);
    combine(&mut result, &read(ctx, sources[0])?, |others, first| operator(first, others));
    Ok(result.into_owned())
}

/// Returns the bits that are set in exactly one source.
fn only_once(ctx: &WriteContext<'_>, sources: &[&[u8]]) -> StorageResult<Vec<u8>> {
    let (mut once, mut seen) = (Vec::<u8>::new(), Vec::<u8>::new());
    for (source, mentions) in mentions(sources) {
        let string = read(ctx, source)?;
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
    let mut result = match args[1].to_ascii_uppercase().as_slice() {
        b"AND" => fold(ctx, sources, u8::bitand)?,
        b"OR" => fold(ctx, sources, u8::bitor)?,
        b"XOR" => fold(ctx, sources, u8::bitxor)?,
        b"NOT" if sources.len() != 1 => return Err(NOT_OF_ONE),
        b"NOT" => read(ctx, sources[0])?.iter().map(|byte| !byte).collect(),
        _ if ctx.level < Level::PROGRAMS => return Err(SYNTAX),
        b"DIFF" => first_against_others(ctx, "DIFF", sources, |first, others| first & !others)?,
        b"DIFF1" => first_against_others(ctx, "DIFF1", sources, |first, others| !first & others)?,
        b"ANDOR" => first_against_others(ctx, "ANDOR", sources, |first, others| first & others)?,
        b"ONE" => only_once(ctx, sources)?,
        _ => return Err(SYNTAX),
    };
    let len = result.len();
    if len == 0 {
        ctx.remove(destination)?;
    } else {
        // Spare capacity would count towards the value's size.
        result.shrink_to_fit();
        // Write the result as raw bytes, so that it is not integer-encoded even if it looks like a number.
        let (at, now) = (ctx.at(destination), ctx.now);
        let engine = ctx.engine_mut(at);
        engine.set_string(at, b"", Expiry::Clear, now)?;
        engine.edit_string(at, now, &mut |bytes| *bytes = std::mem::take(&mut result))?;
        ctx.changed(1, EventClass::String, "set", destination);
    }
    reply_len(len, reply);
    Ok(())
}
