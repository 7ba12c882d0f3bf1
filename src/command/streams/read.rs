//! XREAD, and the argument parsing and reply format that it shares with XREADGROUP.

use super::args::{Gathered, INVALID_ID, count_option, integer_or, reply_entry};
use crate::command::context::ReadContext;
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::level::Level;
use crate::resp::{Protocol, Reply};
use crate::storage::streams::IdRange;
use crate::types::number::parse_i64;
use crate::types::{StreamId, UnixMs};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum From {
    After(StreamId),
    /// After the current last entry (`$`).
    Now,
    /// At the last entry (`+`).
    Last,
    /// After the group's last delivered entry (`>`).
    Undelivered,
}

#[derive(Default)]
pub(super) struct ReadArgs<'a> {
    is_redis_8: bool,
    /// The `BLOCK` timeout. 0 means no timeout.
    pub(super) block_ms: Option<u64>,
    /// The maximum number of entries per stream. 0 means no limit.
    count: u64,
    /// `CLAIM`: also read pending entries that have been idle for at least this long.
    pub(super) claim_ms: Option<i64>,
    /// Group and consumer.
    pub(super) group: Option<(&'a [u8], &'a [u8])>,
    pub(super) no_ack: bool,
    pub(super) keys_at: usize,
    pub(super) keys: &'a [&'a [u8]],
    pub(super) ids: &'a [&'a [u8]],
}

impl<'a> ReadArgs<'a> {
    pub(super) fn parse(args: &'a [&'a [u8]], now: UnixMs, level: Level) -> Result<Self, CommandError> {
        const ONLY_GROUP: CommandError =
            CommandError::Static("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.");
        const ONLY_NOACK: CommandError =
            CommandError::Static("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.");
        const NO_GROUP: CommandError = CommandError::Static("ERR Missing GROUP option for XREADGROUP");
        const ONLY_CLAIM: CommandError =
            CommandError::Static("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.");
        let groups = args[0].eq_ignore_ascii_case(b"XREADGROUP");
        let is_redis_8 = level >= Level::REDIS_8;
        let mut parsed = Self { is_redis_8, ..Self::default() };
        let mut cursor = Cursor::new(args, 1);
        while cursor.remaining() > 0 {
            let more = cursor.remaining() - 1;
            if more > 0 && cursor.accept("BLOCK") {
                parsed.block_ms = Some(timeout(cursor.required()?, now, is_redis_8)?);
            } else if more > 0 && is_redis_8 && cursor.accept("CLAIM") {
                if !groups {
                    return Err(ONLY_CLAIM);
                }
                let idle_ms = integer_or(cursor.required()?, "ERR min-idle-time is not an integer or out of range")?;
                if idle_ms < 0 {
                    return Err(CommandError::Static("ERR min-idle-time must be a positive integer"));
                }
                parsed.claim_ms = Some(idle_ms);
            } else if more > 0 && cursor.accept("COUNT") {
                parsed.count = count_option(&mut cursor)?;
            } else if more > 0 && cursor.accept("STREAMS") {
                parsed.keys_at = args.len() - cursor.remaining();
                let streams = &args[parsed.keys_at..];
                if !streams.len().is_multiple_of(2) {
                    return Err(unbalanced(groups, is_redis_8));
                }
                (parsed.keys, parsed.ids) = streams.split_at(streams.len() / 2);
                break;
            } else if more >= 2 && cursor.accept("GROUP") {
                if !groups {
                    return Err(ONLY_GROUP);
                }
                parsed.group = Some((cursor.required()?, cursor.required()?));
            } else if cursor.accept("NOACK") {
                if !groups {
                    return Err(ONLY_NOACK);
                }
                parsed.no_ack = true;
            } else {
                return Err(SYNTAX);
            }
        }
        if parsed.keys.is_empty() {
            return Err(SYNTAX);
        }
        if groups && parsed.group.is_none() {
            return Err(NO_GROUP);
        }
        Ok(parsed)
    }

    /// Parses the ID argument for the key at index `position`.
    pub(super) fn from(&self, position: usize) -> Result<From, CommandError> {
        const MEANINGLESS: CommandError = CommandError::Static(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
        );
        const NO_LAST: CommandError = CommandError::Static(
            "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set.",
        );
        const ONLY_GROUPS: CommandError = CommandError::Static(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        );
        match (self.ids[position], self.group) {
            (b"$", Some(_)) => Err(MEANINGLESS),
            (b"$", None) => Ok(From::Now),
            (b"+", Some(_)) if self.is_redis_8 => Err(NO_LAST),
            (b"+", None) if self.is_redis_8 => Ok(From::Last),
            (b">", None) => Err(ONLY_GROUPS),
            (b">", Some(_)) => Ok(From::Undelivered),
            (id, group) => match StreamId::parse(id, 0).ok_or(INVALID_ID)? {
                // Redis represents `>` by this ID internally.
                StreamId::MAX if group.is_some() => Ok(From::Undelivered),
                id => Ok(From::After(id)),
            },
        }
    }

    pub(super) fn limit(&self) -> usize {
        if self.count == 0 { usize::MAX } else { usize::try_from(self.count).unwrap_or(usize::MAX) }
    }
}

/// Returns the `BLOCK` timeout of an XREAD or XREADGROUP (0 for no timeout), or `None` if it has no `BLOCK` or its
/// options are invalid.
pub(in crate::command) fn block_ms(args: &[&[u8]]) -> Option<u64> {
    // Parse with time 0 and all options allowed. Executing the request reports errors due to the real time or level.
    ReadArgs::parse(args, UnixMs(0), Level::REDIS_8).ok()?.block_ms
}

/// Returns whether an XREAD or XREADGROUP has `BLOCK`, and its options are valid at this feature level.
pub(crate) fn asks_to_wait(args: &[&[u8]], level: Level) -> bool {
    ReadArgs::parse(args, UnixMs(0), level).is_ok_and(|read| read.block_ms.is_some())
}

pub(crate) fn asks_to_claim(args: &[&[u8]]) -> bool {
    ReadArgs::parse(args, UnixMs(0), Level::REDIS_8).is_ok_and(|read| read.claim_ms.is_some())
}

/// Returns the group of a valid XREADGROUP, or `None` for any other request.
pub(crate) fn consumer_group(args: &[&[u8]]) -> Option<Vec<u8>> {
    Some(ReadArgs::parse(args, UnixMs(0), Level::REDIS_8).ok()?.group?.0.to_vec())
}

/// Returns the arguments of a blocking read up to `STREAMS`, normalized so that they are equal for clients that compete
/// for the same entries. Only the command name, the group and `CLAIM` are kept.
pub(crate) fn shared_options(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let parsed = ReadArgs::parse(args, UnixMs(0), Level::REDIS_8).unwrap_or_default();
    let mut options = vec![args[0].to_ascii_uppercase(), b"BLOCK".to_vec(), b"0".to_vec()];
    if let Some((group, _consumer)) = parsed.group {
        options.extend([b"GROUP".to_vec(), group.to_vec(), Vec::new()]);
    }
    if let Some(idle_ms) = parsed.claim_ms {
        options.extend([b"CLAIM".to_vec(), idle_ms.to_string().into_bytes()]);
    }
    options.push(b"STREAMS".to_vec());
    options
}

fn unbalanced(groups: bool, is_redis_8: bool) -> CommandError {
    let (name, ids) = match (is_redis_8, groups) {
        (false, _) => ("XREAD", "ID or '$'"),
        (true, false) => ("'xread'", "ID, '+', or '$'"),
        (true, true) => ("'xreadgroup'", "ID or '>'"),
    };
    CommandError::Text(format!(
        "ERR Unbalanced {name} list of streams: for each stream key an {ids} must be specified."
    ))
}

fn timeout(arg: &[u8], now: UnixMs, is_redis_8: bool) -> Result<u64, CommandError> {
    const NO_NUMBER: CommandError = CommandError::Static("ERR timeout is not an integer or out of range");
    const NEGATIVE: CommandError = CommandError::Static("ERR timeout is negative");
    let timeout_ms = parse_i64(arg).ok_or(NO_NUMBER)?;
    if is_redis_8 && timeout_ms > 0 && timeout_ms.checked_add(now.0).is_none() {
        return Err(CommandError::Static("ERR timeout is out of range"));
    }
    u64::try_from(timeout_ms).map_err(|_negative| NEGATIVE)
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::Text(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    ))
}

/// Collects the entries read from each stream into one reply: a map in RESP3, an array of pairs in RESP2.
pub(super) struct Streams {
    gathered: Gathered,
}

impl Streams {
    pub(super) fn new() -> Self {
        Self { gathered: Gathered::new() }
    }

    /// Returns whether the buffer has exceeded the reply size limit.
    pub(super) fn is_cut(&self) -> bool {
        self.gathered.is_cut()
    }

    pub(super) fn add(&mut self, key: &[u8], entries: Gathered, like: &Reply<'_>) {
        let mut reply = self.gathered.next(like);
        if reply.protocol() == Protocol::Resp2 {
            reply.array(2);
        }
        reply.bulk(key);
        entries.finish(&mut reply);
    }

    /// Writes the reply, and returns the number of streams in it.
    pub(super) fn finish(self, reply: &mut Reply<'_>) -> usize {
        let count = self.gathered.count();
        match (count, reply.protocol()) {
            (0, _) => reply.null_array(),
            (_, Protocol::Resp2) => self.gathered.finish(reply),
            (count, Protocol::Resp3) => {
                reply.map(count);
                self.gathered.finish_without_header(reply);
            }
        }
        count
    }
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
///
/// The handler never blocks. If there is nothing to read, it replies as on a timeout.
pub(super) fn xread(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let read = ReadArgs::parse(args, ctx.now, ctx.level)?;
    let mut streams = Streams::new();
    // Open one stream at a time, because on a disk engine each open stream holds a read view.
    for (position, key) in read.keys.iter().enumerate() {
        if streams.is_cut() {
            break;
        }
        let stream = ctx.stream(key)?;
        let (from, Some(stream)) = (read.from(position)?, stream) else { continue };
        let (start, limit) = match from {
            From::After(id) => (id.next(), read.limit()),
            From::Last => (Some(StreamId::MIN), 1),
            From::Now | From::Undelivered => continue,
        };
        let Some(start) = start else { continue };
        let mut entries = Gathered::new();
        stream.entries(IdRange::from(start), from == From::Last, &mut |id, fields| {
            reply_entry(id, fields, &mut entries.next(reply));
            entries.count() < limit
        })?;
        if entries.count() > 0 {
            streams.add(key, entries, reply);
        }
    }
    ctx.found_nothing.set(streams.finish(reply) == 0);
    Ok(())
}
