//! Argument parsing for the HEXPIRE family, HGETEX and HSETEX. Options may precede or follow `FIELDS count …`.

use super::field_expiry::{Condition, SECOND_MS, parse_expiry};
use crate::command::error::{CommandError, arity_error};
use crate::command::legacy::field_args as legacy;
use crate::level::Level;
use crate::types::UnixMs;
use crate::types::number::parse_i64;

pub(in crate::command) const NO_COUNT: CommandError = CommandError::Static("ERR invalid number of fields");
pub(in crate::command) const NO_COUNT_TO_EXPIRE: CommandError =
    CommandError::Static("ERR Parameter `numFields` should be greater than 0");
pub(in crate::command) const NO_TIME: CommandError = CommandError::Static("ERR missing expire time");
pub(in crate::command) const FIELD_CONDITIONS: CommandError =
    CommandError::Static("ERR Only one of FXX or FNX arguments can be specified");
pub(in crate::command) const SET_EXPIRIES: CommandError =
    CommandError::Static("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");
const GET_EXPIRIES: CommandError =
    CommandError::Static("ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified");
const FIELDS_TWICE: CommandError = CommandError::Static("ERR FIELDS keyword specified multiple times");
const NO_FIELDS: CommandError = CommandError::Static("ERR missing FIELDS argument");

/// A list of fields, or of alternating fields and values.
pub(in crate::command) type Fields<'a> = &'a [&'a [u8]];

/// How a command changes the expiry of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::command) enum FieldExpiry {
    Clear,
    Keep,
    At(UnixMs),
}

#[derive(Default)]
pub(in crate::command) struct ValueArgs<'a> {
    pub(in crate::command) fields: Fields<'a>,
    pub(in crate::command) expiry: Option<FieldExpiry>,
    /// `Some(true)` for `FXX` (all fields must exist), `Some(false)` for `FNX` (none may exist).
    pub(in crate::command) fields_exist: Option<bool>,
    /// `Some(true)` for `XX` (the key must exist), `Some(false)` for `NX` (it must not).
    pub(in crate::command) key_exists: Option<bool>,
}

/// Parses `EX`, `PX`, `EXAT` or `PXAT`. Returns the unit of the option's argument in ms, and the time from which the
/// argument counts. Returns `None` for any other word.
pub(in crate::command) fn expiry_word(word: &[u8], now: UnixMs) -> Option<(i64, UnixMs)> {
    Some(match word.to_ascii_uppercase().as_slice() {
        b"EX" => (SECOND_MS, now),
        b"PX" => (1, now),
        b"EXAT" => (SECOND_MS, UnixMs(0)),
        b"PXAT" => (1, UnixMs(0)),
        _ => return None,
    })
}

pub(in crate::command) fn unknown_argument(word: &[u8]) -> CommandError {
    CommandError::Text(format!("ERR unknown argument: {}", String::from_utf8_lossy(word)))
}

/// Takes `count` groups of `width` arguments from the front of `rest`.
fn take_fields<'a>(
    rest: &mut Fields<'a>,
    count: &[u8],
    width: usize,
    no_count: CommandError,
) -> Result<Fields<'a>, CommandError> {
    const TOO_FEW: CommandError = CommandError::Static("ERR wrong number of arguments");
    let count = parse_i64(count).filter(|count| (1..=i64::from(i32::MAX)).contains(count)).ok_or(no_count)?;
    rest.split_off(..count as usize * width).ok_or(TOO_FEW)
}

/// Parses the condition and the fields of a command of the HEXPIRE family.
pub(super) fn of_hexpire<'a>(args: Fields<'a>, level: Level) -> Result<(Condition, Fields<'a>), CommandError> {
    const TOO_SHORT: CommandError =
        CommandError::Static("ERR FIELDS requires at least numfields and one field argument");
    const CONDITIONS: CommandError = CommandError::Static("ERR Multiple condition flags specified");
    if level < Level::REDIS_8 {
        return legacy::of_hexpire(args);
    }
    let (mut rest, mut fields) = (&args[3..], None);
    let (mut condition, mut is_contradictory) = (None, false);
    while let Some(&word) = rest.split_off_first() {
        if !word.eq_ignore_ascii_case(b"FIELDS") {
            let named = Condition::parse(word).ok_or_else(|| unknown_argument(word))?;
            is_contradictory |= condition.replace(named).is_some_and(|earlier| earlier != named);
        } else if fields.is_some() {
            return Err(FIELDS_TWICE);
        } else {
            let count = rest.split_off_first().filter(|_| !rest.is_empty()).ok_or(TOO_SHORT)?;
            fields = Some(take_fields(&mut rest, count, 1, NO_COUNT_TO_EXPIRE)?);
        }
    }
    let fields = fields.ok_or(NO_FIELDS)?;
    if is_contradictory { Err(CONDITIONS) } else { Ok((condition.unwrap_or(Condition::None), fields)) }
}

impl<'a> ValueArgs<'a> {
    pub(super) fn of_hgetex(args: Fields<'a>, now: UnixMs, level: Level) -> Result<Self, CommandError> {
        if level < Level::REDIS_8 { legacy::of_hgetex(args, now) } else { Self::parse(args, now, false) }
    }

    pub(super) fn of_hsetex(args: Fields<'a>, now: UnixMs, level: Level) -> Result<Self, CommandError> {
        if level < Level::REDIS_8 { legacy::of_hsetex(args, now) } else { Self::parse(args, now, true) }
    }

    fn parse(args: Fields<'a>, now: UnixMs, sets: bool) -> Result<Self, CommandError> {
        const KEY_CONDITIONS: CommandError = CommandError::Static("ERR syntax error");
        let (name, width, expiries) = if sets { ("hsetex", 2, SET_EXPIRIES) } else { ("hgetex", 1, GET_EXPIRIES) };
        let (mut parsed, mut rest) = (Self::default(), &args[2..]);
        while let Some(&word) = rest.split_off_first() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let timed = expiry_word(word, now);
            if is("FIELDS") {
                if !parsed.fields.is_empty() {
                    return Err(FIELDS_TWICE);
                }
                let count = rest.split_off_first().ok_or_else(|| arity_error(name))?;
                parsed.fields = take_fields(&mut rest, count, width, NO_COUNT)?;
            } else if timed.is_some() || is(if sets { "KEEPTTL" } else { "PERSIST" }) {
                if parsed.expiry.is_some() {
                    return Err(expiries);
                }
                parsed.expiry = Some(match timed {
                    Some((unit_ms, base)) => {
                        FieldExpiry::At(parse_expiry(rest.split_off_first().ok_or(NO_TIME)?, unit_ms, base, name)?)
                    }
                    None if sets => FieldExpiry::Keep,
                    None => FieldExpiry::Clear,
                });
            } else if sets && (is("FXX") || is("FNX")) {
                if parsed.fields_exist.replace(is("FXX")).is_some() {
                    return Err(FIELD_CONDITIONS);
                }
            } else if sets && (is("XX") || is("NX")) {
                if parsed.key_exists.replace(is("XX")) == Some(is("NX")) {
                    return Err(KEY_CONDITIONS);
                }
            } else {
                return Err(unknown_argument(word));
            }
        }
        if parsed.fields.is_empty() { Err(NO_FIELDS) } else { Ok(parsed) }
    }
}
