//! Argument parsing for the HEXPIRE family, HGETEX and HSETEX up to feature level 4, where the fields must come last.

use crate::command::error::{CommandError, arity_error};
use crate::command::hashes::field_args::{
    FIELD_CONDITIONS, FieldExpiry, Fields, NO_COUNT, NO_COUNT_TO_EXPIRE, NO_TIME, SET_EXPIRIES, ValueArgs, expiry_word,
    unknown_argument,
};
use crate::command::hashes::field_expiry::{Condition, NOT_POSITIVE, parse_expiry, parse_fields};
use crate::types::UnixMs;
use crate::types::number::parse_i64;

pub(in crate::command) fn of_hexpire(args: Fields<'_>) -> Result<(Condition, Fields<'_>), CommandError> {
    let condition = Condition::parse(args[3]);
    let fields = parse_fields(args, if condition.is_some() { 4 } else { 3 }, NO_COUNT_TO_EXPIRE)?;
    Ok((condition.unwrap_or(Condition::None), fields))
}

pub(in crate::command) fn of_hgetex(args: Fields<'_>, now: UnixMs) -> Result<ValueArgs<'_>, CommandError> {
    let (expiry, fields_at) = match expiry_word(args[2], now) {
        Some((unit_ms, base)) => (Some(FieldExpiry::At(parse_expiry(args[3], unit_ms, base, "hgetex")?)), 4),
        None if args[2].eq_ignore_ascii_case(b"PERSIST") => (Some(FieldExpiry::Clear), 3),
        None => (None, 2),
    };
    Ok(ValueArgs { fields: parse_fields(args, fields_at, NOT_POSITIVE)?, expiry, ..ValueArgs::default() })
}

pub(in crate::command) fn of_hsetex(args: Fields<'_>, now: UnixMs) -> Result<ValueArgs<'_>, CommandError> {
    let wrong_count = || arity_error("hsetex");
    let mut parsed = ValueArgs::default();
    let mut next = 2;
    while let Some(word) = args.get(next) {
        next += 1;
        let timed = expiry_word(word, now);
        if word.eq_ignore_ascii_case(b"FIELDS") {
            if args.len() < next + 3 {
                return Err(wrong_count());
            }
            let count = parse_i64(args[next]).and_then(|count| i32::try_from(count).ok());
            let count = count.filter(|&count| count > 0).ok_or(NO_COUNT)?;
            parsed.fields = &args[next + 1..];
            return if parsed.fields.len() == 2 * count as usize { Ok(parsed) } else { Err(wrong_count()) };
        } else if parsed.expiry.is_some() && (timed.is_some() || word.eq_ignore_ascii_case(b"KEEPTTL")) {
            return Err(SET_EXPIRIES);
        } else if let Some((unit_ms, base)) = timed {
            let time = args.get(next).ok_or(NO_TIME)?;
            parsed.expiry = Some(FieldExpiry::At(parse_expiry(time, unit_ms, base, "hsetex")?));
            next += 1;
        } else if word.eq_ignore_ascii_case(b"KEEPTTL") {
            parsed.expiry = Some(FieldExpiry::Keep);
        } else if word.eq_ignore_ascii_case(b"FXX") || word.eq_ignore_ascii_case(b"FNX") {
            if parsed.fields_exist.replace(word.eq_ignore_ascii_case(b"FXX")).is_some() {
                return Err(FIELD_CONDITIONS);
            }
        } else {
            return Err(unknown_argument(word));
        }
    }
    Err(wrong_count())
}
