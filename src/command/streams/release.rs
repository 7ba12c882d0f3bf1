//! XNACK, which releases pending entries back to their group.

use super::args::{edit, no_group, strict_id};
use super::claim::{DELIVERIES_MAX, check_group};
use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult, NOT_INTEGER};
use crate::resp::Reply;
use crate::storage::streams::{Holder, Pending};
use crate::types::StreamId;
use crate::types::number::parse_i64;

#[derive(Clone, Copy)]
enum Deliveries {
    OneLess,
    Unchanged,
    Exactly(u64),
}

/// `SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`. Only the mode has a fixed position.
struct Release {
    deliveries: Deliveries,
    ids: Vec<StreamId>,
    force: bool,
}

impl Release {
    fn parse(mode: &[u8], mut words: &[&[u8]]) -> Result<Self, CommandError> {
        const NO_MODE: CommandError = CommandError::Static("ERR mode must be SILENT, FAIL, or FATAL");
        const NO_IDS: CommandError = CommandError::Static("ERR syntax error, expected IDS keyword");
        const NO_COUNT: CommandError = CommandError::Static("ERR numids must be a positive integer");
        const TOO_FEW: CommandError = CommandError::Static("ERR number of IDs doesn't match numids");
        const NEGATIVE: CommandError = CommandError::Static("ERR Invalid RETRYCOUNT value, must be >= 0");
        let mut deliveries = match mode.to_ascii_uppercase().as_slice() {
            b"SILENT" => Deliveries::OneLess,
            b"FAIL" => Deliveries::Unchanged,
            b"FATAL" => Deliveries::Exactly(DELIVERIES_MAX),
            _ => return Err(NO_MODE),
        };
        let (mut ids, mut force) = (None, false);
        loop {
            words = match words {
                [] => break,
                [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"IDS") => {
                    let count = parse_i64(count).and_then(|count| usize::try_from(count).ok());
                    let count = count.filter(|count| (1..=i32::MAX as usize).contains(count)).ok_or(NO_COUNT)?;
                    let (named, rest) = rest.split_at_checked(count).ok_or(TOO_FEW)?;
                    ids = Some(named);
                    rest
                }
                [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"RETRYCOUNT") => {
                    let count = u64::try_from(parse_i64(count).ok_or(NOT_INTEGER)?);
                    deliveries = Deliveries::Exactly(count.map_err(|_negative| NEGATIVE)?);
                    rest
                }
                [word, rest @ ..] if word.eq_ignore_ascii_case(b"FORCE") => {
                    force = true;
                    rest
                }
                [word, ..] => {
                    let option = String::from_utf8_lossy(word);
                    return Err(CommandError::Text(format!("ERR Unrecognized XNACK option '{option}'")));
                }
            };
        }
        let ids = ids.ok_or(NO_IDS)?.iter().map(|id| strict_id(id, 0)).collect::<Result<_, _>>()?;
        Ok(Self { deliveries, ids, force })
    }
}

/// `XNACK key group SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`
pub(super) fn xnack(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (key, group) = (args[1], args[2]);
    check_group(ctx, key, group)?;
    let release = Release::parse(args[3], &args[4..])?;
    let released = edit(ctx, key, false, |stream| {
        let (group, head) = stream.group(group)?.ok_or_else(|| no_group(key, group))?;
        let mut released = 0;
        for id in release.ids {
            let before = match stream.pending_entry(group, id)? {
                Some(pending) => pending.deliveries,
                None if release.force && stream.contains(id)? => 0,
                None => continue,
            };
            let deliveries = match release.deliveries {
                Deliveries::OneLess => before.saturating_sub(1),
                Deliveries::Unchanged => before,
                Deliveries::Exactly(count) => count,
            };
            let holder = Holder::Nobody { turn: head.next_turn + released };
            stream.put_pending(group, id, Pending { holder, deliveries })?;
            released += 1;
        }
        Ok((released, released > 0))
    })?;
    let released = released.unwrap_or(0);
    ctx.dirty += released;
    reply.integer(released.cast_signed());
    Ok(())
}
