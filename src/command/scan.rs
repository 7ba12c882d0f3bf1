//! Cursors and options of SCAN, HSCAN, SSCAN and ZSCAN, and the shared implementation of the last three.

use super::cursor::Cursor;
use super::error::{CommandError, CommandResult, SYNTAX};
use super::items::{ItemValue, Items};
use super::legacy;
use crate::level::Level;
use crate::resp::{Reply, ReplyBuffer};
use crate::storage::{Kind, ScanCursor};
use crate::types::glob;
use crate::types::number::{format_f64_17_digits, format_f64_at, parse_u64};

const COUNT_DEFAULT: usize = 10;

pub(super) fn parse_cursor(arg: &[u8], level: Level) -> Result<ScanCursor, CommandError> {
    let number = if level >= Level::REDIS_8 { parse_u64(arg) } else { legacy::numbers::parse_cursor(arg) };
    number.map(ScanCursor).ok_or(CommandError::Static("ERR invalid cursor"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scanned {
    Keys,
    Hash,
    Set,
    SortedSet,
}

/// The options `MATCH` and `COUNT`, and `TYPE` (SCAN), `NOVALUES` (HSCAN) or `NOSCORES` (ZSCAN).
pub(crate) struct Options<'a> {
    /// `None` if all names match.
    pub(super) pattern: Option<glob::Pattern>,
    pub(crate) pattern_text: Option<&'a [u8]>,
    /// The literal prefix that all matching names share.
    pub(crate) prefix: Vec<u8>,
    /// A hint for the number of elements to visit.
    pub(super) count: usize,
    /// The argument of TYPE, which only SCAN accepts.
    pub(crate) kind: Option<&'a [u8]>,
    /// Set by NOVALUES or NOSCORES.
    pub(super) no_values: bool,
}

impl<'a> Options<'a> {
    pub(super) fn of_scan(args: &'a [&'a [u8]], level: Level) -> Result<Self, CommandError> {
        Self::parse(Cursor::new(args, 2), Scanned::Keys, level)
    }

    pub(crate) fn after_cursor(options: &'a [&'a [u8]]) -> Result<Self, CommandError> {
        Self::parse(Cursor::new(options, 0), Scanned::Keys, Level::REDIS_8)
    }

    fn parse(mut cursor: Cursor<'a>, scanned: Scanned, level: Level) -> Result<Self, CommandError> {
        const ONLY_HSCAN: CommandError = CommandError::Static("ERR NOVALUES option can only be used in HSCAN");
        let is_redis_8 = level >= Level::REDIS_8;
        let mut options = Self {
            pattern: None,
            pattern_text: None,
            prefix: Vec::new(),
            count: COUNT_DEFAULT,
            kind: None,
            no_values: false,
        };
        while cursor.remaining() > 0 {
            if (is_redis_8 || scanned != Scanned::Keys) && cursor.accept("NOVALUES") {
                if is_redis_8 && scanned != Scanned::Hash {
                    return Err(ONLY_HSCAN);
                }
                options.no_values = true;
            } else if is_redis_8 && scanned == Scanned::SortedSet && cursor.accept("NOSCORES") {
                options.no_values = true;
            } else if cursor.remaining() < 2 {
                return Err(SYNTAX);
            } else if cursor.accept("COUNT") {
                let count = cursor.integer()?;
                if count < 1 {
                    return Err(SYNTAX);
                }
                options.count = usize::try_from(count).unwrap_or(usize::MAX);
            } else if cursor.accept("MATCH") {
                let pattern = cursor.required()?;
                options.pattern = (pattern != b"*").then(|| glob::Pattern::new(pattern, false));
                options.pattern_text = Some(pattern);
                options.prefix = glob::literal_prefix(pattern);
            } else if scanned == Scanned::Keys && cursor.accept("TYPE") {
                options.kind = Some(cursor.required()?);
            } else {
                return Err(SYNTAX);
            }
        }
        if options.no_values && matches!(scanned, Scanned::Set | Scanned::SortedSet) && !is_redis_8 {
            return Err(SYNTAX);
        }
        Ok(options)
    }

    /// Returns whether a key passes the MATCH and TYPE filters.
    pub(crate) fn passes(&self, key: &[u8], kind: Kind) -> bool {
        self.matches(key) && self.kind.is_none_or(|name| name.eq_ignore_ascii_case(kind.name().as_bytes()))
    }

    pub(super) fn matches(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.matches(name))
    }
}

/// Returns the score as an integer if Redis would store it as one in a listpack.
fn listpack_integer(score: f64) -> Option<i64> {
    const MAX: f64 = (1u64 << 62) as f64;
    (score.abs() <= MAX && score.trunc() == score).then_some(score as i64)
}

/// Replies with one iteration of HSCAN, SSCAN or ZSCAN. The options are parsed only if the collection exists.
pub(super) fn reply_step(
    items: Option<&dyn Items>,
    cursor: ScanCursor,
    scanned: Scanned,
    args: &[&[u8]],
    level: Level,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply.array(2);
    let Some(items) = items else {
        reply.bulk(b"0");
        reply.array(0);
        return Ok(());
    };
    let options = Options::parse(Cursor::new(args, 3), scanned, level)?;
    let mut elements = ReplyBuffer::beside(reply);
    let mut out = elements.reply(reply.protocol());
    let mut count = 0;
    let ScanCursor(next) = items.step(cursor, options.count, &mut |name, companion| {
        if options.matches(name) {
            out.bulk(name);
            count += 1;
            match companion {
                _ if options.no_values => return true,
                ItemValue::None => return true,
                ItemValue::Value(value) => out.bulk(value),
                // Scores are bulk strings even in RESP3. For a large sorted set, Redis 8 still prints 17 digits.
                ItemValue::Score(score) => out.bulk(format_f64_17_digits(score).as_bytes()),
                ItemValue::Packed(score) => match listpack_integer(score) {
                    Some(whole) => out.bulk(itoa::Buffer::new().format(whole).as_bytes()),
                    None => out.bulk(format_f64_at(score, level).as_bytes()),
                },
            }
            count += 1;
        }
        true
    })?;
    reply.bulk_display(next);
    reply.array(count);
    reply.append(&mut elements);
    Ok(())
}
