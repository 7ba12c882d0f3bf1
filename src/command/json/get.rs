//! JSON.GET and JSON.MGET, which return values as JSON text.

use std::borrow::Cow;
use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::access::{document, is_legacy, reply_each};
use super::errors::{NO_PATH, wrong_arity};
use crate::command::context::ReadContext;
use crate::command::error::{CommandError, CommandResult};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageError;
use crate::types::json::limits::{LimitError, REPLY_MAX_BYTES};
use crate::types::json::path::{Budget, Path, PathError};
use crate::types::json::{Document, Style, Text, Value};

/// `JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [path ...]`
pub(super) fn get(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let mut style = Style::default();
    let mut paths = SmallVec::<[&[u8]; 4]>::new();
    let mut rest = args[2..].iter().copied();
    while let Some(arg) = rest.next() {
        let is = |word: &[u8]| arg.eq_ignore_ascii_case(word);
        let mut value = || rest.next().ok_or_else(|| wrong_arity(args));
        match arg {
            _ if is(b"INDENT") => style.indent = value()?,
            _ if is(b"NEWLINE") => style.newline = value()?,
            _ if is(b"SPACE") => style.space = value()?,
            // An option of RedisJSON 1, which clients still send.
            _ if is(b"NOESCAPE") => {}
            _ if is(b"FORMAT") && ctx.level >= Level::JSON_UNSIGNED && rest.clone().next().is_some_and(is_format) => {
                return Err(CommandError::Static("ERR the FORMAT option is not supported"));
            }
            path => paths.push(path),
        }
    }
    let Some(document) = document(ctx, args[1])? else {
        reply.null();
        return Ok(());
    };
    let root = document.root();
    let text = match paths[..] {
        [] => style.print(root, REPLY_MAX_BYTES)?,
        [path] => {
            text_at(root, &Path::parse(path)?, style, &mut Budget::at(ctx.level), REPLY_MAX_BYTES)?.ok_or(NO_PATH)?
        }
        _ => style.print(&matches_by_path(ctx, root, &paths)?, REPLY_MAX_BYTES)?,
    };
    reply.bulk(&text);
    Ok(())
}

/// Returns whether `word` is a value of the FORMAT option. Followed by any other word, `format` is a path.
fn is_format(word: &[u8]) -> bool {
    ["STRING", "STRINGS", "EXPAND", "EXPAND1"].iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Serializes the matches of a path. Returns `None` if a legacy path has no match.
fn text_at(
    root: &Value,
    path: &Path<'_>,
    style: Style<'_>,
    budget: &mut Budget,
    max_bytes: usize,
) -> Result<Option<Vec<u8>>, CommandError> {
    let matches = path.select(root, budget)?;
    if path.is_legacy() {
        Ok(matches.first().map(|value| style.print(value, max_bytes)).transpose()?)
    } else {
        if matches.len() > 1 {
            room_after(&matches, max_bytes)?;
        }
        Ok(Some(style.print_all(&matches, max_bytes)?))
    }
}

/// Subtracts the sizes of the matches, which may repeat and overlap, from `room_bytes`. This rejects an oversized reply
/// much sooner than serializing it would.
fn room_after(matches: &[Cow<'_, Value>], room_bytes: usize) -> Result<usize, LimitError> {
    matches.iter().try_fold(room_bytes, |room, value| room.checked_sub(value.size_bytes())).ok_or(LimitError::Reply)
}

/// Builds an object that maps each path to its matches. As in Redis, a path with a syntax error is omitted.
fn matches_by_path(ctx: &ReadContext<'_>, root: &Value, paths: &[&[u8]]) -> Result<Value, CommandError> {
    let are_legacy = paths.iter().all(|path| is_legacy(path));
    let (mut budget, mut room_bytes) = (Budget::at(ctx.level), REPLY_MAX_BYTES);
    let mut members = Vec::with_capacity(paths.len());
    for path in paths {
        let path = match Path::parse(path) {
            Err(PathError::Syntax { .. }) => continue,
            parsed => parsed?,
        };
        let mut matches = path.select(root, &mut budget)?;
        matches.truncate(if are_legacy { 1 } else { usize::MAX });
        room_bytes = room_after(&matches, room_bytes)?;
        let mut matches = matches.into_iter().map(Cow::into_owned);
        let value = if are_legacy { matches.next().ok_or(NO_PATH)? } else { Value::Array(matches.collect()) };
        members.push((Text::from(path.text()), value));
    }
    Ok(Value::Object(members.into()))
}

/// `JSON.MGET key [key ...] path`
pub(super) fn mget(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let [_, keys @ .., path] = args else { return Err(wrong_arity(args)) };
    let path = match Path::parse(path) {
        Err(PathError::Syntax { .. }) => None,
        parsed => Some(parsed?),
    };
    let (mut budget, mut room_bytes) = (Budget::at(ctx.level), REPLY_MAX_BYTES);
    // Cache the text per key, because the disk engines would decode a repeated key's document each time.
    let mut texts = BTreeMap::new();
    for key in keys {
        if !texts.contains_key(key) {
            let text = match (ctx.extension::<Document>(key), &path) {
                (Ok(Some(document)), Some(path)) => {
                    text_at(document.root(), path, Style::default(), &mut budget, room_bytes)?
                }
                (Ok(_) | Err(StorageError::WrongType), _) => None,
                (Err(error), _) => return Err(error.into()),
            };
            texts.insert(*key, text.map(Vec::into_boxed_slice));
        }
        room_bytes = room_bytes.checked_sub(texts[key].as_deref().map_or(0, <[u8]>::len)).ok_or(LimitError::Reply)?;
    }
    reply_each(reply, keys.iter().map(|key| texts[key].as_deref()), |reply, text| reply.bulk(text));
    Ok(())
}
