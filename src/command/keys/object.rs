//! The OBJECT command.

use crate::command::context::ReadContext;
use crate::command::docs::help;
use crate::command::error::unknown_subcommand;
use crate::command::error::{CommandError, CommandResult};
use crate::command::text::string_len;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::hash::counts_accesses;
use crate::storage::streams::weight::element_bytes;
use crate::storage::{Kind, ListRead, StorageResult, StringValue};

/// Redis 7.0 uses shared objects for the non-negative integers below this.
const SHARED_INTEGERS: i64 = 10_000;
/// The reference count that Redis reports for a shared object.
const SHARED_REFERENCES: i64 = i32::MAX as i64;
/// Redis 8 reports `embstr` if the key and the value together have at most this many bytes.
const EMBEDDED_MAX_BYTES: usize = 41;

/// `OBJECT ENCODING|FREQ|HELP|IDLETIME|REFCOUNT`
pub(super) fn object(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const NO_FREQUENCY: CommandError = CommandError::Static(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
         switching between policies at runtime LRU and LFU data will take some time to adjust.",
    );
    let subcommand = args[1].to_ascii_uppercase();
    if subcommand == b"HELP" {
        help("OBJECT", reply);
        return Ok(());
    }
    let Some(&key) = args.get(2) else {
        let spec = crate::command::find(b"OBJECT").expect("the table has OBJECT");
        return Err(unknown_subcommand(spec, args[1]));
    };
    let Some(meta) = ctx.probe(key)? else {
        reply.null();
        return Ok(());
    };
    let at = ctx.at(key);
    let (engine, is_redis_8) = (ctx.engine(at), ctx.level >= Level::REDIS_8);
    match subcommand.as_slice() {
        b"ENCODING" if is_redis_8 && meta.kind == Kind::List => match engine.list(at, ctx.now)? {
            Some(list) => reply.bulk(list_encoding(&list, ctx.store.encoding().list_max_listpack_size)?.as_bytes()),
            None => reply.null(),
        },
        b"ENCODING" => match engine.encoding(at, ctx.now)? {
            Some("embstr") if is_redis_8 => {
                let len = engine.string(at, ctx.now)?.as_ref().map_or(0, string_len);
                reply.bulk(if key.len() + len <= EMBEDDED_MAX_BYTES { "embstr" } else { "raw" }.as_bytes());
            }
            Some(name) => reply.bulk(name.as_bytes()),
            None => reply.null(),
        },
        b"IDLETIME" => {
            let seconds = engine.idle_seconds(at, ctx.now)?.unwrap_or(0);
            reply.integer(i64::try_from(seconds).unwrap_or(i64::MAX));
        }
        b"FREQ" if counts_accesses() => {
            reply.integer(ctx.store.hash_engine().frequency(at, ctx.now).unwrap_or(0).into())
        }
        b"FREQ" => return Err(NO_FREQUENCY),
        b"REFCOUNT" => {
            let shared = !is_redis_8
                && meta.kind == Kind::String
                && matches!(engine.string(at, ctx.now)?, Some(StringValue::Int(0..SHARED_INTEGERS)));
            reply.integer(if shared { SHARED_REFERENCES } else { 1 });
        }
        _ => {
            let spec = crate::command::find(b"OBJECT").expect("the table has OBJECT");
            return Err(unknown_subcommand(spec, args[1]));
        }
    }
    Ok(())
}

/// Returns `listpack` if the list fits in one quicklist node, and otherwise `quicklist`. `size` is the setting
/// `list-max-listpack-size`. Reads at most one node's worth of elements.
fn list_encoding(list: &ListRead<'_>, size: i64) -> StorageResult<&'static str> {
    /// The size of a listpack's header and terminator.
    const EMPTY_BYTES: u64 = 7;
    let (count_max, bytes_max) = match u64::try_from(size) {
        Ok(count) => (count.max(1), 8192),
        Err(_) => (u64::MAX, 4096 << (-1 - size).min(4)),
    };
    let mut bytes = EMPTY_BYTES;
    let may_fit = list.len() <= count_max.min(bytes_max);
    if may_fit {
        list.walk(0, false, &mut |element| {
            bytes += element_bytes(element);
            bytes <= bytes_max
        })?;
    }
    Ok(if may_fit && bytes <= bytes_max { "listpack" } else { "quicklist" })
}
