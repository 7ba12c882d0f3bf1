//! Reads or edits the matches of a path, and replies in the form that the path's syntax requires.

use smallvec::SmallVec;

use super::errors::{NO_KEY, key_error};
use crate::command::context::{ReadContext, WriteContext};
use crate::command::error::{CommandError, CommandResult};
use crate::command::events::EventClass;
use crate::command::extension::View;
use crate::resp::Reply;
use crate::types::json::limits::{Work, check_size};
use crate::types::json::path::{Budget, Path, PathError};
use crate::types::json::{Document, Node, Value};

#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) key: &'a [u8],
    pub(super) path: &'a [u8],
}

impl<'a> Target<'a> {
    /// Parses `COMMAND key [path]`. The default path is the legacy root, in both RESP2 and RESP3.
    pub(super) fn of(args: &[&'a [u8]]) -> Self {
        Self { key: args[1], path: args.get(2).copied().unwrap_or(b".") }
    }

    pub(super) fn is_root(self) -> bool {
        matches!(self.path, b"$" | b".")
    }
}

/// Returns whether a path, which may be invalid, uses the legacy syntax.
pub(super) fn is_legacy(path: &[u8]) -> bool {
    Path::parse(path).map_or(!matches!(path, [b'$', b'.' | b'[', ..]), |path| path.is_legacy())
}

pub(super) fn document<'a>(ctx: &ReadContext<'a>, key: &[u8]) -> Result<Option<View<'a, Document>>, CommandError> {
    ctx.extension(key).map_err(key_error)
}

/// Edits a document, and emits `event` if `edit` returns true. Returns `None` if the key does not exist.
pub(super) fn edit_document(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    event: &'static str,
    edit: impl FnOnce(&mut Document) -> Result<bool, CommandError>,
) -> Result<Option<bool>, CommandError> {
    let changed = ctx.edit_extension(key, |document, _| edit(document)).map_err(key_error)?;
    ctx.changed(u64::from(changed == Some(true)), EventClass::Module, event, key);
    Ok(changed)
}

pub(super) struct Edit {
    pub(super) event: &'static str,
    /// Whether a match has the type that the command edits.
    pub(super) accepts: fn(&Value) -> bool,
    /// A lower bound on the growth of each accepted match, used to reject an oversized edit before it allocates.
    pub(super) growth_bytes: usize,
}

impl Edit {
    /// Calls `edit` for each accepted match. `edit` returns `None` if it leaves the match unchanged.
    pub(super) fn run<T: Clone>(
        self,
        ctx: &mut WriteContext<'_>,
        target: Target<'_>,
        mut edit: impl FnMut(&mut Node<'_>) -> Result<Option<T>, CommandError>,
    ) -> Result<Edited<T>, CommandError> {
        let (mut edited, mut budget) = (None, Budget::at(ctx.level));
        edit_document(ctx, target.key, self.event, |document| {
            let path = Path::parse(target.path)?;
            let locations = path.locate(document.root(), &mut budget)?;
            let values = locations.iter().filter_map(|location| document.root().descendant(location));
            let accepted = values.filter(|value| (self.accepts)(value)).count();
            check_size(accepted.saturating_mul(self.growth_bytes))?;
            let results = document.edit(&locations, &mut Work::default(), |node| {
                if (self.accepts)(node.value()) { edit(node) } else { Ok(None) }
            })?;
            let changed = results.iter().any(Option::is_some);
            edited = Some(Edited { is_legacy: path.is_legacy(), results });
            Ok(changed)
        })?;
        edited.ok_or(NO_KEY)
    }
}

pub(super) struct Edited<T> {
    pub(super) is_legacy: bool,
    pub(super) results: SmallVec<[Option<T>; 1]>,
}

impl<T> Edited<T> {
    /// Replies with the results. Fails with `unmatched` if the path is a legacy path and nothing was edited.
    pub(super) fn reply(
        self,
        reply: &mut Reply<'_>,
        unmatched: CommandError,
        write: impl Fn(&mut Reply<'_>, T),
    ) -> CommandResult {
        if self.is_legacy {
            write(reply, self.results.into_iter().flatten().next_back().ok_or(unmatched)?);
        } else {
            reply_each(reply, self.results, write);
        }
        Ok(())
    }
}

/// Replies with an array that has nil for each missing result.
pub(super) fn reply_each<T>(
    reply: &mut Reply<'_>,
    results: impl IntoIterator<Item = Option<T>, IntoIter: ExactSizeIterator>,
    write: impl Fn(&mut Reply<'_>, T),
) {
    let results = results.into_iter();
    reply.array(results.len());
    for result in results {
        match result {
            _ if reply.check_limit() => break,
            Some(result) => write(reply, result),
            None => reply.null(),
        }
    }
}

pub(super) fn reply_count(reply: &mut Reply<'_>, count: usize) {
    reply.integer(count as i64);
}

/// A read of the matches of a path. Each field is the error for one case, or `None` to reply with nil.
pub(super) struct Query {
    pub(super) no_key: Option<CommandError>,
    pub(super) legacy_no_key: Option<CommandError>,
    pub(super) legacy_no_match: Option<CommandError>,
    pub(super) legacy_wrong_type: Option<CommandError>,
}

impl Query {
    pub(super) const NIL: Self =
        Self { no_key: None, legacy_no_key: None, legacy_no_match: None, legacy_wrong_type: None };

    /// Calls `read` for the matches and writes the reply. `read` returns `None` for a match of the wrong type.
    pub(super) fn run<T>(
        self,
        ctx: &ReadContext<'_>,
        target: Target<'_>,
        reply: &mut Reply<'_>,
        mut read: impl FnMut(&Value) -> Result<Option<T>, CommandError>,
        write: impl Fn(&mut Reply<'_>, T),
    ) -> CommandResult {
        let Some(document) = document(ctx, target.key)? else {
            return error_or_nil(reply, if is_legacy(target.path) { self.legacy_no_key } else { self.no_key });
        };
        let path = match Path::parse(target.path) {
            Err(PathError::Syntax { .. }) if self.legacy_no_match.is_none() && is_legacy(target.path) => {
                return error_or_nil(reply, None);
            }
            parsed => parsed?,
        };
        let matches = path.select(document.root(), &mut Budget::at(ctx.level))?;
        if path.is_legacy() {
            let Some(first) = matches.first() else { return error_or_nil(reply, self.legacy_no_match) };
            let Some(result) = read(first)? else { return error_or_nil(reply, self.legacy_wrong_type) };
            write(reply, result);
        } else {
            let results: SmallVec<[_; 1]> = matches.iter().map(|value| read(value)).collect::<Result<_, _>>()?;
            reply_each(reply, results, write);
        }
        Ok(())
    }
}

fn error_or_nil(reply: &mut Reply<'_>, error: Option<CommandError>) -> CommandResult {
    error.map_or(Ok(()), Err)?;
    reply.null();
    Ok(())
}
