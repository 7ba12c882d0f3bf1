//! HGETDEL, HGETEX and HSETEX, which combine access to field values with deletion or expiry.

use super::field_args::{FieldExpiry, ValueArgs};
use super::field_expiry::{NOT_POSITIVE, field_expiry, parse_fields, set_or_remove, stored_time};
use super::write::encode_for_pairs;
use crate::command::context::WriteContext;
use crate::command::error::CommandResult;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageResult;

/// Replies with a field's value. Returns whether the field exists.
fn reply_value(ctx: &mut WriteContext<'_>, key: &[u8], field: &[u8], reply: &mut Reply<'_>) -> StorageResult<bool> {
    if reply.check_limit() {
        // The reply will be discarded, so skip reading the value: a request may name one large field a million times.
        return Ok(field_expiry(ctx, key, field)?.is_some());
    }
    let value = match ctx.hash(key)? {
        Some(hash) => hash.get(field)?,
        None => None,
    };
    match &value {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    }
    Ok(value.is_some())
}

/// `HGETDEL key FIELDS numfields field [field ...]`
pub(super) fn hgetdel(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let found = ctx.hash(args[1])?.is_some();
    let fields = parse_fields(args, 2, NOT_POSITIVE)?;
    ctx.count(found);
    reply.array(fields.len());
    for field in fields {
        if reply_value(ctx, args[1], field, reply)? {
            let (at, now) = (ctx.at(args[1]), ctx.now);
            ctx.engine_mut(at).hash_remove(at, &[field], now)?;
            ctx.dirty += 1;
            ctx.notify_field("hdel", args[1], field);
        }
    }
    if ctx.dirty > 0 {
        ctx.notify_if_emptied(args[1]);
    }
    Ok(())
}

/// `HGETEX key [EX|PX|EXAT|PXAT time|PERSIST] FIELDS numfields field [field ...]`
pub(super) fn hgetex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let found = ctx.hash(args[1])?.is_some();
    let ValueArgs { fields, expiry, .. } = ValueArgs::of_hgetex(args, ctx.wall(), ctx.level)?;
    // `Some(None)` clears the expiry.
    let change =
        expiry.map(|expiry| if let FieldExpiry::At(time) = expiry { Some(stored_time(ctx, time)) } else { None });
    ctx.count(found);
    reply.array(fields.len());
    let mut is_changed = false;
    for field in fields {
        if change.is_none() && reply.is_cut() {
            break;
        }
        let there = reply_value(ctx, args[1], field, reply)?;
        if let Some(expires_at) = change.filter(|_| there) {
            let persists = expires_at.is_none() && field_expiry(ctx, args[1], field)? != Some(None);
            if persists {
                ctx.notify_field("hpersist", args[1], field);
            }
            is_changed |= persists || expires_at.is_some();
            if is_changed || ctx.level < Level::NO_OP_WRITES {
                set_or_remove(ctx, args[1], field, expires_at)?;
            }
        }
    }
    if is_changed {
        ctx.notify_if_emptied(args[1]);
    }
    Ok(())
}

/// `HSETEX key [NX|XX] [FNX|FXX] [EX|PX|EXAT|PXAT time|KEEPTTL] FIELDS numfields field value [field value ...]`
pub(super) fn hsetex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let options = ValueArgs::of_hsetex(args, ctx.wall(), ctx.level)?;
    let pairs: Vec<(&[u8], &[u8])> = options.fields.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
    let exists = ctx.hash(args[1])?.is_some();
    if options.key_exists == Some(!exists) {
        reply.integer(0);
        return Ok(());
    }
    if let Some(wanted) = options.fields_exist {
        for (field, _) in &pairs {
            if field_expiry(ctx, args[1], field)?.is_some() != wanted {
                reply.integer(0);
                return Ok(());
            }
        }
    }
    let (at, now) = (ctx.at(args[1]), ctx.now);
    let dirty = ctx.dirty + pairs.len() as u64;
    match options.expiry {
        None | Some(FieldExpiry::Clear) => ctx.engine_mut(at).hash_set(at, &pairs, now)?,
        Some(FieldExpiry::Keep | FieldExpiry::At(_)) => ctx.engine_mut(at).hash_update(at, &pairs, now)?,
    };
    encode_for_pairs(ctx, args[1], pairs.len())?;
    pairs.iter().for_each(|(field, _)| ctx.notify_field("hset", args[1], field));
    if let Some(FieldExpiry::At(time)) = options.expiry {
        for (field, _) in &pairs {
            set_or_remove(ctx, args[1], field, Some(stored_time(ctx, time)))?;
        }
        ctx.notify_if_emptied(args[1]);
    }
    ctx.dirty = dirty;
    reply.integer(1);
    Ok(())
}
