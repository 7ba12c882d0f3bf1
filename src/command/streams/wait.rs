//! Decides when an XREAD or XREADGROUP with `BLOCK` blocks and wakes up. The layers above do the waiting.

use super::claimable::{claimable, has_idle};
use super::read::{From, ReadArgs, no_group};
use crate::command::context::ReadContext;
use crate::command::error::CommandError;
use crate::storage::StorageError;
use crate::storage::streams::IdRange;
use crate::types::StreamId;

/// A stream read that found nothing and must block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamWait {
    /// The request to execute on wake-up, with each `$` replaced by the stream's last ID at the time of blocking.
    pub(crate) args: Vec<Vec<u8>>,
}

/// The purpose of checking the streams for data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Look {
    /// The client is not blocked yet.
    First,
    ForWakeUp,
    ForProposal,
}

/// Returns how a stream read must block. Returns `None` if it should execute immediately, because data is available, it
/// has no `BLOCK`, or it will fail. Does not count hits or misses. Fails only if an engine cannot be read.
pub(crate) fn stream_wait(ctx: &ReadContext<'_>, args: &[&[u8]]) -> Result<Option<StreamWait>, CommandError> {
    let Ok(read @ ReadArgs { block_ms: Some(_), .. }) = ReadArgs::parse(args, ctx.now, ctx.level) else {
        return Ok(None);
    };
    match has_available_entries(ctx, args, Look::First) {
        Ok(true) => return Ok(None),
        Err(error) if error.is_deterministic() => return Ok(None),
        found => found?,
    };
    let mut resolved: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
    let ids_at = read.keys_at + read.keys.len();
    for (position, key) in read.keys.iter().enumerate() {
        if read.from(position)? == From::Now {
            let at = ctx.at(key);
            let last = ctx.engine(at).stream(at, ctx.now)?.map(|stream| stream.head().last).unwrap_or_default();
            resolved[ids_at + position] = last.to_string().into_bytes();
        }
    }
    Ok(Some(StreamWait { args: resolved }))
}

/// Returns whether a blocked stream read should be executed: there are entries to read or claim, or it would reply with
/// an error. As in Redis, XREAD stays blocked if its key changes type. Fails only if an engine cannot be read.
pub(crate) fn has_news(ctx: &ReadContext<'_>, args: &[&[u8]]) -> Result<bool, CommandError> {
    match has_available_entries(ctx, args, Look::ForWakeUp) {
        Err(error) if error.is_deterministic() => Ok(true),
        found => found,
    }
}

/// Like [`has_news`], but also true for an idle pending entry that was deleted from the stream. Executing the read
/// removes that entry from the claim index, so that later checks need not skip it. Replicas may differ in the result,
/// so use it only to decide what to propose. An error yields true, so that executing the read reports it.
pub(crate) fn has_work(ctx: &ReadContext<'_>, args: &[&[u8]]) -> bool {
    has_available_entries(ctx, args, Look::ForProposal).unwrap_or(true)
}

/// Returns whether an XREADGROUP has neither `BLOCK` nor `CLAIM`, would reply with nil, and would only move the
/// consumer's seen time by less than `NEGLIGIBLE_MS`.
pub(crate) fn is_empty_poll(ctx: &ReadContext<'_>, args: &[&[u8]]) -> bool {
    const NEGLIGIBLE_MS: u64 = 50;
    let Ok(ReadArgs { block_ms: None, claim_ms: None, group: Some((group, consumer)), keys, .. }) =
        ReadArgs::parse(args, ctx.now, ctx.level)
    else {
        return false;
    };
    let seen_at = |key| {
        let at = ctx.at(key);
        let stream = ctx.engine(at).stream(at, ctx.now).ok()??;
        Some(stream.consumer(stream.group(group).ok()??.0, consumer).ok()??.1.seen_at)
    };
    !has_work(ctx, args)
        && keys.iter().all(|key| seen_at(key).is_some_and(|at| at.0.abs_diff(ctx.now.0) < NEGLIGIBLE_MS))
}

fn has_available_entries(ctx: &ReadContext<'_>, args: &[&[u8]], look: Look) -> Result<bool, CommandError> {
    let waits = look != Look::First;
    let read = ReadArgs::parse(args, ctx.now, ctx.level)?;
    let mut found = false;
    for (position, key) in read.keys.iter().enumerate() {
        if found && waits {
            break;
        }
        let at = ctx.at(key);
        let stream = match ctx.engine(at).stream(at, ctx.now) {
            Err(StorageError::WrongType) if waits && read.group.is_none() => continue,
            found => found?,
        };
        let from = read.from(position)?;
        let Some(stream) = stream else {
            match read.group {
                Some((group, _)) => return Err(no_group(key, group)),
                None => continue,
            }
        };
        let after = match (from, read.group) {
            (From::Now, _) => None,
            (From::Last, _) => Some(StreamId::MIN),
            (From::After(_), Some(_)) => {
                found = true;
                None
            }
            (From::After(id), None) => id.next(),
            (From::Undelivered, group) => {
                let Some((name, _)) = group else { continue };
                let Some((group, head)) = stream.group(name)? else { return Err(no_group(key, name)) };
                if let Some(min_idle_ms) = read.claim_ms.filter(|_| !found) {
                    found = if look == Look::ForProposal {
                        has_idle(&*stream, group, min_idle_ms, ctx.now)?
                    } else {
                        !claimable(&*stream, group, min_idle_ms, ctx.now, 1)?.found.is_empty()
                    };
                }
                head.last.next()
            }
        };
        if let Some(start) = after {
            stream.entries(IdRange::from(start), false, &mut |_, _| {
                found = true;
                false
            })?;
        }
    }
    Ok(found)
}
