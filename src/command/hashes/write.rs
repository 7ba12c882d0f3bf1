//! Commands that set and delete hash fields.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::command::context::WriteContext;
use crate::command::error::arity_error;
use crate::command::error::{CommandError, CommandResult};
use crate::command::events::EventClass;
use crate::command::text::reply_len;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageResult;

/// `HSET key field value [field value ...]`
pub(super) fn hset(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let added = set_pairs(ctx, args, "hset")?;
    reply_len(added, reply);
    Ok(())
}

/// `HMSET key field value [field value ...]`
pub(super) fn hmset(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    set_pairs(ctx, args, "hmset")?;
    reply.ok();
    Ok(())
}

fn set_pairs(ctx: &mut WriteContext<'_>, args: &[&[u8]], name: &str) -> Result<usize, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(arity_error(name));
    }
    let pairs: SmallVec<[(&[u8], &[u8]); 8]> = args[2..].chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
    let (at, now) = (ctx.at(args[1]), ctx.now);
    let added = ctx.engine_mut(at).hash_set(at, &pairs, now)?;
    encode_for_pairs(ctx, args[1], pairs.len())?;
    ctx.dirty += pairs.len() as u64;
    pairs.iter().for_each(|(field, _)| ctx.notify_field("hset", args[1], field));
    Ok(added)
}

/// Converts the hash to the hash table encoding after a write with more pairs than a listpack may hold. Redis decides
/// by the number of pairs, even if they repeat fields.
pub(super) fn encode_for_pairs(ctx: &mut WriteContext<'_>, key: &[u8], pairs: usize) -> StorageResult<()> {
    if pairs > ctx.store.encoding().hash_max_listpack_entries && ctx.level >= Level::REDIS_8 {
        let (at, now) = (ctx.at(key), ctx.now);
        ctx.engine_mut(at).hash_make_table(at, now)?;
    }
    Ok(())
}

pub(super) fn set_field(ctx: &mut WriteContext<'_>, key: &[u8], field: &[u8], value: &[u8]) -> StorageResult<()> {
    let (at, now) = (ctx.at(key), ctx.now);
    ctx.engine_mut(at).hash_set(at, &[(field, value)], now)?;
    ctx.dirty += 1;
    ctx.notify_field("hset", key, field);
    Ok(())
}

/// Sets one field, preserving its expiry, and counts the change.
pub(super) fn update_field(ctx: &mut WriteContext<'_>, key: &[u8], field: &[u8], value: &[u8]) -> StorageResult<()> {
    let (at, now) = (ctx.at(key), ctx.now);
    ctx.engine_mut(at).hash_update(at, &[(field, value)], now)?;
    ctx.dirty += 1;
    Ok(())
}

/// `HSETNX key field value`
pub(super) fn hsetnx(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let exists = match ctx.hash(args[1])? {
        Some(hash) => hash.get(args[2])?.is_some(),
        None => false,
    };
    if !exists {
        set_field(ctx, args[1], args[2], args[3])?;
    }
    reply.integer(i64::from(!exists));
    Ok(())
}

/// `HDEL key field [field ...]`
pub(super) fn hdel(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (at, now) = (ctx.at(args[1]), ctx.now);
    let present = ctx.shared.events.names_fields().then(|| present_fields(ctx, args[1], &args[2..]));
    let removed = ctx.engine_mut(at).hash_remove(at, &args[2..], now)?;
    ctx.removed(removed as u64, EventClass::Hash, "hdel", args[1]);
    if let (Some(fields), Some(event)) = (present, ctx.notifications.first_mut()) {
        event.fields = fields;
    }
    reply_len(removed, reply);
    Ok(())
}

/// Returns the distinct `fields` that exist, for the notification. Ignores read errors: other replicas may skip this
/// call, so failing here would make the replicas differ.
#[cold]
fn present_fields(ctx: &WriteContext<'_>, key: &[u8], fields: &[&[u8]]) -> Vec<Vec<u8>> {
    let Ok(Some(hash)) = ctx.hash(key) else { return Vec::new() };
    let mut seen = BTreeSet::new();
    let present = fields.iter().filter(|&&field| matches!(hash.field_expiry(field), Ok(Some(_))) && seen.insert(field));
    present.map(|field| field.to_vec()).collect()
}
