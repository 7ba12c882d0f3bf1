//! Writes members and scores to a reply, or stores them as a sorted set.

use std::ops::Range;

use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult};
use crate::command::events::EventClass;
use crate::command::items::{ItemValue, Pairs};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::{StorageResult, ZsetRead};

/// Replies with the members in a range of ranks, optionally with their scores.
pub(super) fn reply_ranks(
    zset: &ZsetRead<'_>,
    ranks: Range<u64>,
    reverse: bool,
    with_scores: bool,
    level: Level,
    reply: &mut Reply<'_>,
) -> StorageResult<()> {
    let mut out = Pairs { reply, with_values: with_scores, level };
    out.begin(length(ranks.end - ranks.start));
    zset.walk(ranks, reverse, &mut |member, score| {
        out.push(member, ItemValue::Score(score));
        true
    })
}

pub(super) fn length(count: u64) -> usize {
    usize::try_from(count).expect("counts fit the address space")
}

pub(in crate::command) fn reply_whole(zset: &ZsetRead<'_>, level: Level, reply: &mut Reply<'_>) -> StorageResult<()> {
    reply_ranks(zset, 0..zset.len(), false, true, level, reply)
}

/// Replaces a key with a sorted set of `members`, which must be distinct but need not be sorted, and replies with their
/// number. Deletes the key if there are none. Otherwise adds `changes` to the dirty count.
pub(in crate::command) fn store(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    mut members: Vec<(Vec<u8>, f64)>,
    changes: u64,
    event: &'static str,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if members.is_empty() {
        ctx.remove(key)?;
        reply.integer(0);
        return Ok(());
    }
    members.sort_unstable_by(|a, b| crate::storage::zsets::compare((a.1, &a.0), (b.1, &b.0)));
    let count = members.len();
    let at = ctx.at(key);
    ctx.engine_mut(at).put_zset(at, members, None).map_err(CommandError::from)?;
    ctx.changed(changes, EventClass::SortedSet, event, key);
    crate::command::text::reply_len(count, reply);
    Ok(())
}
