//! XDELEX and XACKDEL.

use super::args::{edit, strict_id};
use super::references::{References, Remover};
use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::types::StreamId;
use crate::types::number::parse_i64;

const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// `[KEEPREF|DELREF|ACKED] IDS numids id [id ...]`, in any order.
struct Options<'a> {
    references: References,
    ids: &'a [&'a [u8]],
}

impl<'a> Options<'a> {
    fn parse(mut words: &'a [&'a [u8]]) -> Result<Self, CommandError> {
        const NO_COUNT: CommandError = CommandError::Static("ERR Number of IDs must be a positive integer");
        const TOO_FEW: CommandError =
            CommandError::Static("ERR The `numids` parameter must match the number of arguments");
        let (mut references, mut ids) = (None, None);
        loop {
            words = match words {
                [] => return Ok(Self { references: references.unwrap_or_default(), ids: ids.ok_or(SYNTAX)? }),
                [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"IDS") => {
                    let count = parse_i64(count).and_then(|count| usize::try_from(count).ok());
                    let count = count.filter(|&count| count > 0).ok_or(NO_COUNT)?;
                    let (named, rest) = rest.split_at_checked(count).ok_or(TOO_FEW)?;
                    ids = Some(named);
                    rest
                }
                [word, rest @ ..] if references.is_none() => {
                    references = Some(References::parse(word).ok_or(SYNTAX)?);
                    rest
                }
                _ => return Err(SYNTAX),
            };
        }
    }
}

/// `XDELEX key [KEEPREF|DELREF|ACKED] IDS numids id [id ...]`
pub(super) fn xdelex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    delete(ctx, args[1], None, &args[2..], reply)
}

/// `XACKDEL key group [KEEPREF|DELREF|ACKED] IDS numids id [id ...]`
pub(super) fn xackdel(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    delete(ctx, args[1], Some(args[2]), &args[3..], reply)
}

/// Deletes entries. If `group` is given, only entries pending in that group are deleted, after being acknowledged.
fn delete(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    group: Option<&[u8]>,
    options: &[&[u8]],
    reply: &mut Reply<'_>,
) -> CommandResult {
    let at = ctx.at(key);
    let is_absent = ctx.engine(at).stream(at, ctx.now)?.is_none();
    let Options { references, ids } = Options::parse(options)?;
    if is_absent && group.is_some() {
        ctx.notify_miss(key);
    }
    let mut answers = vec![NOT_FOUND; ids.len()];
    let counts = edit(ctx, key, false, |stream| {
        let group = match group.map(|name| stream.group(name)).transpose()? {
            Some(None) => return Ok(((0, 0), false)),
            found => found.flatten(),
        };
        let ids: Vec<StreamId> = ids.iter().map(|id| strict_id(id, 0)).collect::<Result<_, _>>()?;
        let (mut remover, mut acknowledged) = (Remover::new(stream, references)?, 0);
        for (id, answer) in ids.into_iter().zip(&mut answers) {
            if let Some((group, _)) = group {
                if !stream.remove_pending(group, id)? {
                    continue;
                }
                acknowledged += 1;
            }
            *answer = match remover.remove(stream, id)? {
                None => STILL_NEEDED,
                Some(false) if group.is_none() => NOT_FOUND,
                Some(_) => DELETED,
            };
        }
        let released = remover.released + acknowledged;
        Ok(((remover.removed, released), remover.removed + released > 0))
    })?;
    let (removed, released) = counts.unwrap_or_default();
    ctx.dirty += released;
    ctx.changed(removed, EventClass::Stream, "xdel", key);
    reply.array(answers.len());
    answers.into_iter().for_each(|answer| reply.integer(answer));
    Ok(())
}
