//! MEMORY USAGE as a single-key read, for transactions and scripts. Otherwise, the server layer runs MEMORY.

use super::MEMORY;
use crate::command::context::ReadContext;
use crate::command::error::{CommandError, CommandResult, NOT_INTEGER, SYNTAX};
use crate::command::spec::{Access, CommandSpec, Flags, Handler, KeySpec, ServerCommand};
use crate::resp::Reply;
use crate::storage::streams::IdRange;
use crate::storage::{Kind, StorageResult};
use crate::types::number::parse_i64;

/// The default number of elements to sample, as in Redis.
const SAMPLES_DEFAULT: usize = 5;
/// Estimated overhead per key and per element. A script may store MEMORY USAGE's reply, so all replicas must compute
/// the same estimate, and changing these values needs a new feature level.
const KEY_OVERHEAD_BYTES: u64 = 48;
const ELEMENT_OVERHEAD_BYTES: u64 = 8;

const AS_READ: CommandSpec =
    CommandSpec { flags: Flags::READONLY, keys: &[KeySpec::one(2, Access::ReadMeta)], complexity: "O(N)", ..MEMORY };
static MEASURED: CommandSpec = CommandSpec { handler: Handler::Read(measured), ..AS_READ };
static ESTIMATED: CommandSpec = CommandSpec { handler: Handler::Read(estimated), ..AS_READ };

impl CommandSpec {
    /// For MEMORY USAGE, returns the spec that a shard executes as a read. Returns any other command unchanged.
    #[inline]
    pub(crate) fn for_shard(&'static self, args: &[&[u8]]) -> &'static Self {
        let is_usage = matches!(self.handler, Handler::Server(ServerCommand::Memory))
            && matches!(args, [_, name, _, ..] if name.eq_ignore_ascii_case(b"usage"));
        if is_usage { &MEASURED } else { self }
    }

    /// Like `for_shard`, but the reply is an estimate that is the same on all replicas.
    pub(crate) fn for_all_replicas(&'static self, args: &[&[u8]]) -> &'static Self {
        if std::ptr::eq(self.for_shard(args), &MEASURED) { &ESTIMATED } else { self }
    }

    /// Parses the `SAMPLES` option of MEMORY USAGE. 0 means all elements.
    pub(crate) fn memory_samples(args: &[&[u8]]) -> Result<usize, CommandError> {
        args[3..].chunks(2).try_fold(SAMPLES_DEFAULT, |_, option| match option {
            [name, count] if name.eq_ignore_ascii_case(b"samples") => {
                usize::try_from(parse_i64(count).ok_or(NOT_INTEGER)?).map_err(|_negative| SYNTAX)
            }
            _ => Err(SYNTAX),
        })
    }
}

fn answer(bytes: Option<u64>, reply: &mut Reply<'_>) -> CommandResult {
    match bytes {
        Some(bytes) => reply.integer(i64::try_from(bytes).unwrap_or(i64::MAX)),
        None => reply.null(),
    }
    Ok(())
}

/// Replies with the memory actually used on this replica, which depends on how the replica obtained the value.
fn measured(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (at, samples) = (ctx.at(args[2]), CommandSpec::memory_samples(args)?);
    answer(ctx.engine(at).memory_usage(at, samples, ctx.now)?.map(|bytes| bytes as u64), reply)
}

/// Replies with a deterministic estimate, based on the number of elements and the lengths of the first few.
fn estimated(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (key, samples) = (args[2], CommandSpec::memory_samples(args)?);
    let Some(meta) = ctx.meta(key)? else { return answer(None, reply) };
    let (mut sampled, mut sampled_bytes) = (0, 0);
    let elements = sample(ctx, key, meta.kind, &mut |bytes| {
        (sampled, sampled_bytes) = (sampled + 1, sampled_bytes + bytes as u64 + ELEMENT_OVERHEAD_BYTES);
        sampled != samples as u64
    })?;
    let value_bytes = sampled_bytes.saturating_mul(elements) / sampled.max(1);
    answer(Some(value_bytes.saturating_add(KEY_OVERHEAD_BYTES + key.len() as u64)), reply)
}

/// Passes the length of each element to `visit` until it returns false. Returns the total number of elements.
fn sample(ctx: &ReadContext<'_>, key: &[u8], kind: Kind, visit: &mut dyn FnMut(usize) -> bool) -> StorageResult<u64> {
    let (at, now) = (ctx.at(key).touching(false), ctx.now);
    let engine = ctx.engine(at);
    let elements = match kind {
        Kind::String => engine.read_string(at, now)?.map(|string| {
            visit(string.len());
            Ok(1)
        }),
        Kind::List => {
            engine.list(at, now)?.map(|list| list.walk(0, false, &mut |it| visit(it.len())).map(|()| list.len()))
        }
        Kind::Set => engine.members(at, now)?.map(|set| set.for_each(&mut |it| visit(it.len())).map(|()| set.len())),
        Kind::Hash => engine.hash(at, now)?.map(|hash| {
            hash.for_each(&mut |field, value| visit(field.len() + value.len())).and_then(|()| hash.live_len())
        }),
        Kind::Zset => engine.zset(at, now)?.map(|zset| {
            zset.walk(0..zset.len(), false, &mut |member, _| visit(member.len() + size_of::<f64>()))
                .map(|()| zset.len())
        }),
        Kind::Extension(id) => engine.extension(at, id, now)?.map(|value| {
            visit(value.nominal_bytes() as usize);
            Ok(1)
        }),
        Kind::Stream => engine.stream(at, now)?.map(|stream| {
            let bytes = |(field, value): &(&[u8], &[u8])| field.len() + value.len();
            stream.entries(IdRange::ALL, false, &mut |_, fields| visit(fields.iter().map(bytes).sum()))?;
            Ok(stream.head().len)
        }),
    };
    elements.unwrap_or(Ok(0))
}
