//! Helpers shared by the stream commands: ID parsing, options and replies.

use super::idempotence::Origin;
use super::references::References;
use crate::command::context::WriteContext;
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, NOT_INTEGER, SYNTAX};
use crate::level::Level;
use crate::resp::{Reply, ReplyBuffer};
use crate::storage::streams::{Fields, IdRange, StreamEdit, StreamView, Threshold, Trim};
use crate::types::number::parse_i64;
use crate::types::stream_id::NewId;
use crate::types::{StreamId, UnixMs};

pub(super) const INVALID_ID: CommandError =
    CommandError::Static("ERR Invalid stream ID specified as stream command argument");

/// Parses an ID, rejecting `-` and `+`. `missing_seq` is the default sequence number.
pub(super) fn strict_id(arg: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    StreamId::parse(arg, missing_seq).ok_or(INVALID_ID)
}

/// Parses an ID, accepting `-` for the smallest and `+` for the largest.
pub(super) fn lenient_id(arg: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => strict_id(arg, missing_seq),
    }
}

/// Parses the start of a range. A `(` prefix makes it exclusive.
pub(super) fn range_start(arg: &[u8]) -> Result<StreamId, CommandError> {
    const INVALID: CommandError = CommandError::Static("ERR invalid start ID for the interval");
    match arg {
        [b'(', id @ ..] if !id.is_empty() => strict_id(id, 0)?.next().ok_or(INVALID),
        _ => lenient_id(arg, 0),
    }
}

/// Parses the end of a range. A `(` prefix makes it exclusive.
pub(super) fn range_end(arg: &[u8]) -> Result<StreamId, CommandError> {
    const INVALID: CommandError = CommandError::Static("ERR invalid end ID for the interval");
    match arg {
        [b'(', id @ ..] if !id.is_empty() => strict_id(id, u64::MAX)?.previous().ok_or(INVALID),
        _ => lenient_id(arg, u64::MAX),
    }
}

pub(super) fn integer_or(arg: &[u8], error: &'static str) -> Result<i64, CommandError> {
    parse_i64(arg).ok_or(CommandError::Static(error))
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::Text(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
}

/// Returns the error for a missing group in an existing stream.
pub(super) fn no_group_of(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::Text(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

pub(super) fn id_time(now: UnixMs) -> u64 {
    u64::try_from(now.0).unwrap_or(0)
}

/// Edits the stream at a key. The callback returns a result and whether it changed the stream. If it fails, it must not
/// have changed anything. Returns `None` if the stream does not exist and `create` is false.
pub(super) fn edit<T>(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    create: bool,
    edit: impl FnOnce(&mut dyn StreamEdit) -> Result<(T, bool), CommandError>,
) -> Result<Option<T>, CommandError> {
    let (at, now) = (ctx.at(key), ctx.now);
    let mut edit = Some(edit);
    let mut outcome = None;
    ctx.engine_mut(at).edit_stream(at, now, create, &mut |stream| {
        let Some(edit) = edit.take() else { return Ok(false) };
        let (result, changed) = match edit(stream) {
            Ok((result, changed)) => (Ok(result), changed),
            Err(error) => (Err(error), false),
        };
        outcome = Some(result);
        Ok(changed)
    })?;
    outcome.transpose()
}

/// The options of XADD, between its key and its fields, or of XTRIM.
#[derive(Default)]
pub(super) struct AddOptions<'a> {
    pub(super) no_stream: bool,
    pub(super) trim: Option<Trim>,
    /// How to handle consumer groups' references to trimmed entries.
    pub(super) references: Option<References>,
    pub(super) origin: Option<Origin<'a>>,
    /// `REPLICATED`, which a live import adds to an XADD with IDMP or IDMPAUTO. The source server has already checked
    /// for a duplicate: the ID is `*` if it found one, and explicit otherwise.
    pub(super) is_replicated: bool,
    /// The ID argument of XADD. `None` for XTRIM.
    pub(super) id: Option<NewId>,
    pub(super) fields_at: usize,
}

impl<'a> AddOptions<'a> {
    /// Parses the options of XADD, if `adds` is set, or of XTRIM. Errors are detected in the same order as in Redis.
    pub(super) fn parse(args: &[&'a [u8]], adds: bool, level: Level) -> Result<Self, CommandError> {
        const TWO_STRATEGIES: CommandError =
            CommandError::Static("ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
        const NO_STRATEGY: CommandError =
            CommandError::Static("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy");
        const XTRIM_WITHOUT: CommandError =
            CommandError::Static("ERR syntax error, XTRIM must be called with a trimming strategy");
        const EXACT_LIMIT: CommandError =
            CommandError::Static("ERR syntax error, LIMIT cannot be used without the special ~ option");
        const TWO_ORIGINS: CommandError =
            CommandError::Static("ERR syntax error, IDMP/IDMPAUTO specified multiple times");
        const NOT_AUTOMATIC: CommandError =
            CommandError::Static("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");
        let has_producers = adds && level >= Level::REDIS_8;
        let mut options = Self::default();
        let mut limit = None;
        let mut at = 2;
        while at < args.len() {
            let more = args.len() - 1 - at;
            let is = |word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
            if adds && args[at] == b"*" {
                options.id = Some(NewId::Auto);
                break;
            }
            let by_length = is("MAXLEN");
            if (by_length || is("MINID")) && more > 0 {
                if options.trim.is_some() {
                    return Err(TWO_STRATEGIES);
                }
                let operator = if more >= 2 && matches!(args[at + 1], b"~" | b"=") { Some(args[at + 1]) } else { None };
                at += 1 + usize::from(operator.is_some());
                let threshold = if by_length { max_len(args[at])? } else { Threshold::MinId(strict_id(args[at], 0)?) };
                options.trim = Some(Trim { threshold, approximate: operator == Some(b"~"), limit: None });
            } else if is("LIMIT") && more > 0 {
                at += 1;
                let number = parse_i64(args[at]).ok_or(NOT_INTEGER)?;
                limit = Some(
                    u64::try_from(number)
                        .map_err(|_negative| CommandError::Static("ERR The LIMIT argument must be >= 0."))?,
                );
            } else if adds && is("NOMKSTREAM") {
                options.no_stream = true;
            } else if level >= Level::PROGRAMS
                && options.references.is_none()
                && let Some(references) = References::parse(args[at])
            {
                options.references = Some(references);
            } else if has_producers && let Some(origin) = Origin::parse(&args[at..]) {
                if options.origin.replace(origin).is_some() {
                    return Err(TWO_ORIGINS);
                }
                at += origin.check()?;
            } else if has_producers && is("REPLICATED") && Origin::parse(&args[at + 1..]).is_some() {
                options.is_replicated = true;
            } else if adds {
                options.id = Some(StreamId::parse_new(args[at]).ok_or(INVALID_ID)?);
                if options.origin.is_some() && !options.is_replicated {
                    return Err(NOT_AUTOMATIC);
                }
                break;
            } else {
                return Err(SYNTAX);
            }
            at += 1;
        }
        options.fields_at = at + 1;
        match &mut options.trim {
            None if limit.is_some_and(|limit| limit > 0) => return Err(NO_STRATEGY),
            None if !adds => return Err(XTRIM_WITHOUT),
            Some(Trim { approximate: true, limit: place, .. }) => *place = limit,
            _ if limit.is_some() => return Err(EXACT_LIMIT),
            _ => {}
        }
        Ok(options)
    }
}

fn max_len(arg: &[u8]) -> Result<Threshold, CommandError> {
    let number = parse_i64(arg).ok_or(NOT_INTEGER)?;
    let len =
        u64::try_from(number).map_err(|_negative| CommandError::Static("ERR The MAXLEN argument must be >= 0."))?;
    Ok(Threshold::MaxLen(len))
}

/// Parses the `COUNT` of XRANGE or XREAD. A negative count becomes 0, whose meaning depends on the command.
pub(super) fn count_option(cursor: &mut Cursor<'_>) -> Result<u64, CommandError> {
    Ok(u64::try_from(cursor.integer()?).unwrap_or(0))
}

pub(super) fn reply_id(id: StreamId, reply: &mut Reply<'_>) {
    reply.bulk_display(id);
}

pub(super) fn reply_entry(id: StreamId, fields: &Fields<'_>, reply: &mut Reply<'_>) {
    reply.array(2);
    reply_id(id, reply);
    reply_fields(fields, reply);
}

pub(super) fn reply_fields(fields: &Fields<'_>, reply: &mut Reply<'_>) {
    reply.array(fields.len() * 2);
    for (field, value) in fields {
        reply.bulk(field);
        reply.bulk(value);
    }
}

pub(in crate::command) fn reply_whole(view: &dyn StreamView, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply.array(usize::try_from(view.head().len).expect("counts fit the address space"));
    view.entries(IdRange::ALL, false, &mut |id, fields| {
        reply_entry(id, fields, reply);
        true
    })?;
    Ok(())
}

/// Replies with the entry that has this ID, if it exists. Returns whether it does.
pub(super) fn reply_one(view: &dyn StreamView, id: StreamId, reply: &mut Reply<'_>) -> Result<bool, CommandError> {
    if reply.check_limit() {
        // The reply will be discarded, so skip the read: a request may name one large entry thousands of times.
        return Ok(view.contains(id)?);
    }
    let mut found = false;
    view.entries(IdRange::one(id), false, &mut |id, fields| {
        reply_entry(id, fields, reply);
        found = true;
        false
    })?;
    Ok(found)
}

/// Buffers the elements of an array reply until their number is known.
pub(super) struct Gathered {
    buffer: ReplyBuffer,
    count: usize,
}

impl Gathered {
    pub(super) fn new() -> Self {
        Self { buffer: ReplyBuffer::default(), count: 0 }
    }

    /// Starts the next element and returns the reply to write it to. `like` supplies the protocol and the size limit.
    pub(super) fn next(&mut self, like: &Reply<'_>) -> Reply<'_> {
        if self.count == 0 {
            self.buffer = ReplyBuffer::beside(like);
        }
        self.count += 1;
        self.buffer.reply(like.protocol())
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns whether the buffer has exceeded the reply size limit.
    pub(super) fn is_cut(&self) -> bool {
        self.buffer.is_cut()
    }

    pub(super) fn finish(mut self, reply: &mut Reply<'_>) {
        reply.array(self.count);
        reply.append(&mut self.buffer);
    }

    pub(super) fn finish_without_header(mut self, reply: &mut Reply<'_>) {
        reply.append(&mut self.buffer);
    }
}
