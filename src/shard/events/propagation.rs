//! Derives the [`Effects`] of a write: the commands that reproduce it on a Redis replica.
//!
//! Most commands are propagated unchanged. For commands that involve times, conditions or floating-point arithmetic,
//! the result is read from the store afterwards. If the effects cannot be derived here, the handler supplies them
//! ([`WriteContext::effect`]).

use std::collections::BTreeSet;

use super::key_events::{ChangedKeys, changed_keys, used_keys};
use crate::command::effects::{Effects, word};
use crate::command::{CommandSpec, Databases, Flags, Group, WriteContext};
use crate::ordered::IntoTree;
use crate::storage::{Address, StorageResult, StringValue, rdb};
use crate::types::{Db, UnixMs};

fn written_keys<'k>(context: &WriteContext<'_>, spec: &CommandSpec, args: &[&'k [u8]]) -> Vec<(Db, &'k [u8])> {
    match changed_keys(spec, context.db, context.shared.databases, args) {
        ChangedKeys::Keys(keys) => keys.into_vec(),
        ChangedKeys::Databases(_) | ChangedKeys::All => Vec::new(),
    }
}

/// Called before a write. Propagates a DEL for each of its keys that has expired but was not swept yet, because a Redis
/// replica does not expire keys itself.
#[cold]
pub(in crate::shard) fn before(
    effects: &mut Effects,
    context: &mut WriteContext<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
) -> StorageResult<()> {
    context.effects = Some(Box::default());
    for (db, key) in used_keys(spec, context.db, context.shared.databases, args) {
        let stored = context.store.engine(db, key).meta(Address::new(db, key), UnixMs(i64::MIN))?;
        if stored.and_then(|meta| meta.expires_at).is_some_and(|at| at < context.now) {
            effects.push(db, &[b"DEL", key]);
        }
    }
    Ok(())
}

/// Adds the effects of a successful write. Returns false if they cannot be expressed as commands.
#[cold]
pub(in crate::shard) fn after(
    effects: &mut Effects,
    context: &mut WriteContext<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
) -> StorageResult<bool> {
    let Some(named) = context.effects.take().and_then(|mut named| named.take()) else { return Ok(false) };
    if !named.is_empty() {
        named.into_iter().for_each(|(db, request)| effects.push_encoded(db, || request));
    } else if matches!(spec.databases, Databases::Whole(_) | Databases::All) {
        if !context.shared.has_all_keys(context.store, context.level) {
            // On the replica, the command would affect the other shards' keys too.
            return Ok(context.dirty == 0);
        }
        effects.push(context.db, args);
    } else if context.dirty > 0 {
        derive(effects, context, spec, args)?;
    }
    Ok(true)
}

fn derive(effects: &mut Effects, context: &WriteContext<'_>, spec: &CommandSpec, args: &[&[u8]]) -> StorageResult<()> {
    let (db, key) = (context.db, args[1]);
    let find = |from: usize, option: &[u8]| (from..args.len()).find(|&at| args[at].eq_ignore_ascii_case(option));
    let written = || written_keys(context, spec, args).into_iter().map(|(_, key)| key);
    if spec.transfers_value() || spec.flags.has(Flags::DESERIALIZES) {
        let mut is_skipped = false;
        for (db, key) in written_keys(context, spec, args) {
            if effects.skip_unportable(context.store, Address::new(db, key), context.now)? {
                // The replica cannot load the new value, but may still have the old one.
                effects.push(db, &[b"DEL", key]);
                is_skipped = true;
            }
        }
        if is_skipped {
            return Ok(());
        }
    }
    match spec.name {
        "SET" if args.len() == 5 && args[3].eq_ignore_ascii_case(b"PXAT") && context.meta(key)?.is_some() => {
            effects.push(db, args);
        }
        "SET" if args.len() > 3 => {
            // Check the argument count too, because "KEEPTTL" could be the operand of a condition.
            let keeps_expiry = args.len() == 4 && find(3, b"KEEPTTL").is_some();
            string(effects, context, key, keeps_expiry)?;
        }
        "INCRBYFLOAT" => string(effects, context, key, true)?,
        "SETEX" | "PSETEX" | "MSETEX" | "INCREX" | "BITOP" | "GETDEL" | "DELEX" | "DELIFEQ" => {
            written().try_for_each(|key| string(effects, context, key, false))?;
        }
        "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" | "GETEX" => match context.meta(key)?.map(|it| it.expires_at) {
            Some(Some(at)) => effects.push(db, &[b"PEXPIREAT", key, &time(context, at)]),
            Some(None) => effects.push(db, &[b"PERSIST", key]),
            None => effects.push(db, &[b"DEL", key]),
        },
        "RESTORE" | "RESTORE-ASKING" if !has_portable_rdb_version(args[3]) || rdb::extension_of(args[3]).is_some() => {
            effects.push_value(context.store, context.at(key), context.now, context.shared.clock_step)?;
        }
        "RESTORE" | "RESTORE-ASKING" => match context.meta(key)?.map(|meta| meta.expires_at) {
            Some(Some(at)) if find(4, b"ABSTTL").is_none() => {
                effects.push(db, &[&[b"RESTORE", key, &time(context, at)], &args[3..], &[b"ABSTTL"]].concat());
            }
            Some(_) => effects.push(db, &[&[b"RESTORE".as_slice()], &args[1..]].concat()),
            None => effects.push(db, &[b"DEL", key]),
        },
        "HGETDEL" => effects.push(db, &[&[b"HDEL", key], &args[4..]].concat()),
        "BLMOVE" => effects.push(db, &[b"LMOVE", key, args[2], args[3], args[4]]),
        "BRPOPLPUSH" => effects.push(db, &[b"RPOPLPUSH", key, args[2]]),
        "SORT" | "SPOP" | "GEORADIUS" | "GEORADIUSBYMEMBER" | "GEOSEARCHSTORE" => {
            written().try_for_each(|key| {
                effects.push_value(context.store, context.at(key), context.now, context.shared.clock_step)
            })?;
        }
        "HSET" | "HMSET" | "HDEL" => effects.push(db, args),
        "HSETNX" | "HINCRBY" | "HINCRBYFLOAT" => field(effects, context, key, args[2])?,
        _ if spec.group == Group::Hash => {
            // The remaining hash writes have `FIELDS count …`. Options after the fields are mistaken for field names,
            // which is harmless because only each field's current state is propagated.
            let fields = args.iter().skip(find(2, b"FIELDS").map_or(2, |at| at + 2));
            let step = if spec.name == "HSETEX" { 2 } else { 1 };
            let mut seen = BTreeSet::new();
            fields
                .step_by(step)
                .filter(|&name| seen.insert(name))
                .try_for_each(|name| field(effects, context, key, name))?;
        }
        _ if matches!(spec.group, Group::Extension(_)) => {
            if super::json_effects::push_edit(effects, context, spec, args)? {
                return Ok(());
            }
            for key in written().into_set() {
                if !effects.skip_unportable(context.store, context.at(key), context.now)? {
                    effects.push_value(context.store, context.at(key), context.now, context.shared.clock_step)?;
                }
            }
        }
        _ => effects.push(db, args),
    }
    Ok(())
}

/// Returns whether the RDB version in a DUMP payload's footer is one that every replica accepts.
fn has_portable_rdb_version(payload: &[u8]) -> bool {
    payload.last_chunk::<10>().is_some_and(|&[low, high, ..]| u16::from_le_bytes([low, high]) <= rdb::VERSION)
}

/// Returns a stored time as an argument for the replica, which compares it with the wall clock.
fn time(context: &WriteContext<'_>, at: UnixMs) -> Vec<u8> {
    word(context.shared.clock_step.on_wall_clock(at).0)
}

fn string(effects: &mut Effects, context: &WriteContext<'_>, key: &[u8], keeps_expiry: bool) -> StorageResult<()> {
    let (db, expires_at) = (context.db, context.meta(key)?.and_then(|meta| meta.expires_at));
    match (context.string(key)?.map(StringValue::into_bytes), expires_at) {
        (None, _) => effects.push(db, &[b"DEL", key]),
        (Some(value), _) if keeps_expiry => effects.push(db, &[b"SET", key, &value, b"KEEPTTL"]),
        (Some(value), Some(at)) => effects.push(db, &[b"SET", key, &value, b"PXAT", &time(context, at)]),
        (Some(value), None) => effects.push(db, &[b"SET", key, &value]),
    }
    Ok(())
}

/// Propagates the current value and expiry time of a hash field.
fn field(effects: &mut Effects, context: &WriteContext<'_>, key: &[u8], name: &[u8]) -> StorageResult<()> {
    let Some(hash) = context.hash(key)? else {
        effects.push(context.db, &[b"DEL", key]);
        return Ok(());
    };
    match hash.get(name)? {
        Some(value) => effects.push(context.db, &[b"HSET", key, name, &value]),
        None => effects.push(context.db, &[b"HDEL", key, name]),
    }
    if let Some(at) = hash.field_expiry(name)?.flatten() {
        effects.push(context.db, &[b"HPEXPIREAT", key, &time(context, at), b"FIELDS", b"1", name]);
    }
    Ok(())
}
