//! Set intersection, union and difference.
//!
//! At most two sets are open at a time, however many the command names. [`portions`](crate::command::portions) explains
//! why.

use std::collections::BTreeSet;

use super::basic::len;
use crate::command::context::{ReadContext, WriteContext};
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::command::gathered::Gathered;
use crate::command::portions::in_batches;
use crate::command::text::reply_len;
use crate::level::Level;
use crate::ordered::ColdSort;
use crate::resp::Reply;
use crate::storage::sets::SetEncoding;
use crate::storage::{Kind, SetRead, StorageResult};
use crate::types::number::parse_i64;

trait Sets {
    fn open(&self, key: &[u8]) -> StorageResult<Option<SetRead<'_>>>;
}

impl Sets for ReadContext<'_> {
    fn open(&self, key: &[u8]) -> StorageResult<Option<SetRead<'_>>> {
        let at = self.at(key);
        self.engine(at).members(at, self.now)
    }
}

impl Sets for WriteContext<'_> {
    fn open(&self, key: &[u8]) -> StorageResult<Option<SetRead<'_>>> {
        self.members(key)
    }
}

/// An input set and its size, which is 0 if the key does not exist.
#[derive(Clone, Copy)]
struct Named<'k> {
    key: &'k [u8],
    members: usize,
}

/// Looks up every input once, so that a key of the wrong type fails the command before any work is done.
fn look_up_inputs<'k>(
    keys: &[&'k [u8]],
    mut look_up: impl FnMut(&[u8]) -> StorageResult<usize>,
) -> StorageResult<Vec<Named<'k>>> {
    keys.iter().map(|&key| Ok(Named { key, members: look_up(key)? })).collect()
}

fn inputs_for_read<'k>(ctx: &ReadContext<'_>, keys: &[&'k [u8]]) -> StorageResult<Vec<Named<'k>>> {
    look_up_inputs(keys, |key| Ok(ctx.members(key)?.as_ref().map_or(0, len)))
}

fn inputs_for_write<'k>(ctx: &WriteContext<'_>, keys: &[&'k [u8]]) -> StorageResult<Vec<Named<'k>>> {
    look_up_inputs(keys, |key| Ok(ctx.members(key)?.as_ref().map_or(0, len)))
}

fn different<'k>(named: &[Named<'k>]) -> Vec<Named<'k>> {
    let mut seen = BTreeSet::new();
    named.iter().copied().filter(|set| seen.insert(set.key)).collect()
}

/// Returns up to `limit` members of `first`: those in all of `others` if `wanted` is true, else those in none of them.
fn filter(
    sets: &dyn Sets,
    first: Named<'_>,
    others: &[Named<'_>],
    wanted: bool,
    limit: usize,
) -> StorageResult<Vec<Vec<u8>>> {
    let mut found = Vec::new();
    let Some(set) = sets.open(first.key)? else { return Ok(found) };
    in_batches(
        |visit| set.for_each(&mut |member| visit(member.to_vec())),
        |mut portion| {
            for other in others {
                let Some(set) = sets.open(other.key)? else { continue };
                let mut kept = Vec::with_capacity(portion.len());
                for member in portion {
                    if set.contains(&member)? == wanted {
                        kept.push(member);
                    }
                }
                portion = kept;
                if portion.is_empty() {
                    break;
                }
            }
            found.append(&mut portion);
            Ok(found.len() < limit)
        },
    )?;
    found.truncate(limit);
    Ok(found)
}

/// Returns up to `limit` members of the intersection. Costs the size of the smallest set times the number of sets.
fn intersection(sets: &dyn Sets, mut named: Vec<Named<'_>>, limit: usize) -> StorageResult<Vec<Vec<u8>>> {
    named = different(&named);
    named.cold_sort_by_key(|set| set.members);
    match named.split_first() {
        Some((first, others)) if first.members > 0 => filter(sets, *first, others, true, limit),
        _ => Ok(Vec::new()),
    }
}

fn union(sets: &dyn Sets, named: &[Named<'_>]) -> StorageResult<Gathered> {
    let named = different(named);
    let sizes = named.iter().map(|set| set.members);
    // Growing hashes every member again, so reserve for all, unless many sets could overlap and waste most of that.
    let mut all = Gathered::with_capacity(sizes.clone().sum::<usize>().min(2 * sizes.max().unwrap_or(0)));
    for set in named {
        if let Some(set) = sets.open(set.key)? {
            set.for_each(&mut |member| {
                all.add(member);
                true
            })?;
        }
    }
    Ok(all)
}

/// Returns the members of the first set that are in no other set.
///
/// As in Redis, it uses the cheaper of two algorithms: look up each member of the first set in the others, or remove
/// the others' members from a copy of the first. The lookups' estimated cost is halved, because they can stop early.
fn difference(sets: &dyn Sets, named: &[Named<'_>]) -> StorageResult<Vec<Vec<u8>>> {
    let Some((first, others)) = named.split_first() else { return Ok(Vec::new()) };
    if first.members == 0 || others.iter().any(|other| other.key == first.key) {
        return Ok(Vec::new());
    }
    let mut others = different(others);
    others.retain(|other| other.members > 0);
    let lookups = first.members.saturating_mul(others.len() + 1) / 2;
    let removals: usize = first.members + others.iter().map(|other| other.members).sum::<usize>();
    if lookups <= removals {
        // Check the largest sets first, since they are the most likely to contain a member.
        others.cold_sort_by_key(|other| std::cmp::Reverse(other.members));
        return filter(sets, *first, &others, false, usize::MAX);
    }
    let mut left = union(sets, &[*first])?;
    for other in &others {
        if let Some(set) = sets.open(other.key)? {
            set.for_each(&mut |member| {
                left.remove(member);
                left.len() > 0
            })?;
        }
    }
    Ok(left.into_members())
}

fn reply_members(members: &[Vec<u8>], reply: &mut Reply<'_>) {
    reply.set(members.len());
    members.iter().for_each(|member| reply.bulk(member));
}

/// Orders the members of a set that will replace `key`, so that an SSCAN in progress still returns every member that is
/// in both the old and the new set.
pub(super) fn arrange(ctx: &WriteContext<'_>, key: &[u8], members: &mut [Vec<u8>]) -> CommandResult {
    let at = ctx.at(key);
    if ctx.level >= Level::VALUE_CONDITIONS
        && ctx.meta(key)?.is_some_and(|meta| meta.kind == Kind::Set)
        && let Some(set) = ctx.engine(at).members(at, ctx.now)?
    {
        set.arrange(members);
    }
    Ok(())
}

/// Stores `members` at `key`, or deletes the key if there are none, and replies with their number. From feature level 5
/// on, the set starts in the encoding `least`, and is converted if its members need a larger one.
fn store(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    mut members: Vec<Vec<u8>>,
    least: SetEncoding,
    event: &'static str,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let count = members.len();
    if count == 0 {
        ctx.remove(key)?;
    } else {
        arrange(ctx, key, &mut members)?;
        let at = ctx.at(key);
        let least = if ctx.level >= Level::REDIS_8 { least } else { SetEncoding::Intset };
        ctx.engine_mut(at).put_set(at, members, least, None)?;
        ctx.changed(1, EventClass::Set, event, key);
    }
    reply_len(count, reply);
    Ok(())
}

pub(super) fn sinter(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let named = inputs_for_read(ctx, &args[1..])?;
    reply_members(&intersection(ctx, named, usize::MAX)?, reply);
    Ok(())
}

/// `SINTERSTORE destination key [key ...]`
pub(super) fn sinterstore(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let named = inputs_for_write(ctx, &args[2..])?;
    let members = intersection(ctx, named, usize::MAX)?;
    let least = SetEncoding::of_intersection(&members, ctx.store.encoding());
    store(ctx, args[1], members, least, "sinterstore", reply)
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
pub(super) fn sintercard(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const NO_KEYS: CommandError = CommandError::Static("ERR numkeys should be greater than 0");
    const TOO_MANY: CommandError = CommandError::Static("ERR Number of keys can't be greater than number of args");
    const NEGATIVE: CommandError = CommandError::Static("ERR LIMIT can't be negative");
    let keys = parse_i64(args[1]).filter(|&keys| keys > 0).ok_or(NO_KEYS)?;
    let keys = usize::try_from(keys).ok().filter(|&keys| keys <= args.len() - 2).ok_or(TOO_MANY)?;
    let mut limit = 0;
    let mut cursor = Cursor::new(args, 2 + keys);
    while cursor.remaining() > 0 {
        if cursor.remaining() < 2 || !cursor.accept("LIMIT") {
            return Err(SYNTAX);
        }
        limit = parse_i64(cursor.required()?).and_then(|limit| usize::try_from(limit).ok()).ok_or(NEGATIVE)?;
    }
    let named = inputs_for_read(ctx, &args[2..2 + keys])?;
    let members = intersection(ctx, named, if limit == 0 { usize::MAX } else { limit })?;
    reply_len(members.len(), reply);
    Ok(())
}

pub(super) fn sunion(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let named = inputs_for_read(ctx, &args[1..])?;
    reply_members(&union(ctx, &named)?.into_members(), reply);
    Ok(())
}

/// `SUNIONSTORE destination key [key ...]`
pub(super) fn sunionstore(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let named = inputs_for_write(ctx, &args[2..])?;
    let members = union(ctx, &named)?.into_members();
    store(ctx, args[1], members, SetEncoding::Intset, "sunionstore", reply)
}

pub(super) fn sdiff(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let named = inputs_for_read(ctx, &args[1..])?;
    reply_members(&difference(ctx, &named)?, reply);
    Ok(())
}

/// `SDIFFSTORE destination key [key ...]`
pub(super) fn sdiffstore(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let named = inputs_for_write(ctx, &args[2..])?;
    let members = difference(ctx, &named)?;
    // If Redis would remove the other sets from a copy of the first, the result keeps the encoding of that copy.
    let lookups = named[0].members.saturating_mul(named.iter().filter(|set| set.members > 0).count()) / 2;
    let least = if !members.is_empty() && lookups > named.iter().map(|set| set.members).sum::<usize>() {
        SetEncoding::of_members(&union(ctx, &named[..1])?.into_members(), ctx.store.encoding())
    } else {
        SetEncoding::Intset
    };
    store(ctx, args[1], members, least, "sdiffstore", reply)
}
