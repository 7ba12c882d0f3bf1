//! INCREX: a counter with bounds and an expiry.

use super::number::stored_number;
use super::set::Unit;
use crate::command::context::WriteContext;
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, CommandResult, NOT_FLOAT, NOT_INTEGER, SYNTAX};
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::storage::Expiry;
use crate::types::decimal::LongDouble;
use crate::types::number::parse_i64;

const CROSSED_BOUNDS: CommandError = CommandError::Static("ERR LBOUND can't be greater than UBOUND");

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturate: bool,
    expire: Option<(Unit, &'a [u8])>,
    persist: bool,
    /// `ENX`: set the expiry only if the key has none.
    only_if_no_expiry: bool,
}

fn integer(name: &str, text: &[u8]) -> Result<i64, CommandError> {
    parse_i64(text).ok_or_else(|| CommandError::Text(format!("ERR {name} is not an integer or out of range")))
}

fn float(name: &str, text: &[u8]) -> Result<LongDouble, CommandError> {
    LongDouble::parse(text).ok_or_else(|| CommandError::Text(format!("ERR {name} is not a valid float")))
}

fn finite(number: LongDouble, error: &'static str) -> Result<LongDouble, CommandError> {
    if number.is_finite() { Ok(number) } else { Err(CommandError::Static(error)) }
}

impl<'a> Options<'a> {
    /// Parses the options. Repeating an option is an error.
    fn parse(args: &'a [&'a [u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut cursor = Cursor::new(args, 2);
        while cursor.remaining() > 0 {
            let has_expiry = options.persist || options.expire.is_some();
            if options.increment.is_none() && cursor.accept("BYINT") {
                options.increment = Some(Increment::Integer(integer("Increment", cursor.required()?)?));
            } else if options.increment.is_none() && cursor.accept("BYFLOAT") {
                let by = finite(float("Increment", cursor.required()?)?, "ERR BYFLOAT increment cannot be Infinity")?;
                options.increment = Some(Increment::Float(by));
            } else if options.lower.is_none() && cursor.accept("LBOUND") {
                options.lower = Some(cursor.required()?);
            } else if options.upper.is_none() && cursor.accept("UBOUND") {
                options.upper = Some(cursor.required()?);
            } else if !options.saturate && cursor.accept("SATURATE") {
                options.saturate = true;
            } else if !options.only_if_no_expiry && !options.persist && cursor.accept("ENX") {
                options.only_if_no_expiry = true;
            } else if !options.only_if_no_expiry && !has_expiry && cursor.accept("PERSIST") {
                options.persist = true;
            } else {
                let unit = Unit::of(cursor.required()?).filter(|_| !has_expiry).ok_or(SYNTAX)?;
                options.expire = Some((unit, cursor.required()?));
            }
        }
        Ok(options)
    }

    fn expiry(&self, ctx: &WriteContext<'_>) -> Result<Expiry, CommandError> {
        const INVALID: CommandError = CommandError::Static("ERR invalid expire time in 'increx' command");
        match self.expire {
            Some((unit, time)) => Ok(Expiry::At(unit.time(time, ctx, INVALID)?)),
            None if self.only_if_no_expiry => Err(CommandError::Static("ERR ENX flag requires an expiration")),
            None if self.persist => Ok(Expiry::Clear),
            None => Ok(Expiry::Keep),
        }
    }

    /// Returns the resulting value and the increment that was actually applied.
    fn add_integer(&self, ctx: &mut WriteContext<'_>, key: &[u8], by: i64) -> Result<[i64; 2], CommandError> {
        const OVERFLOW: CommandError = CommandError::Static("ERR applied increment would overflow");
        let lower = self.lower.map_or(Ok(i64::MIN), |text| integer("LBOUND", text))?;
        let upper = self.upper.map_or(Ok(i64::MAX), |text| integer("UBOUND", text))?;
        if upper < lower {
            return Err(CROSSED_BOUNDS);
        }
        let expiry = self.expiry(ctx)?;
        let old = stored_number(ctx, key, parse_i64, NOT_INTEGER)?.unwrap_or(0);
        let new = old.saturating_add(by).clamp(lower, upper);
        if !self.saturate && old.checked_add(by) != Some(new) {
            return Ok([old, 0]);
        }
        let applied = new.checked_sub(old).ok_or(OVERFLOW)?;
        self.store(ctx, key, itoa::Buffer::new().format(new), expiry)?;
        Ok([new, applied])
    }

    /// Returns the resulting value and the increment that was actually applied.
    fn add_float(
        &self,
        ctx: &mut WriteContext<'_>,
        key: &[u8],
        by: LongDouble,
    ) -> Result<[LongDouble; 2], CommandError> {
        let lower = self.lower.map_or(Ok(-LongDouble::MAX), |text| float("LBOUND", text))?;
        let upper = self.upper.map_or(Ok(LongDouble::MAX), |text| float("UBOUND", text))?;
        if upper.is_below(lower) {
            return Err(CROSSED_BOUNDS);
        }
        let expiry = self.expiry(ctx)?;
        let old = stored_number(ctx, key, LongDouble::parse, NOT_FLOAT)?.unwrap_or(LongDouble::ZERO);
        let old = finite(old, "ERR value cannot be Infinity")?;
        let sum = old + by;
        let passed_bound = if sum.is_below(lower) { Some(lower) } else { upper.is_below(sum).then_some(upper) };
        if !self.saturate && (passed_bound.is_some() || !sum.is_finite()) {
            return Ok([old, LongDouble::ZERO]);
        }
        let new = passed_bound.unwrap_or(sum);
        let applied = finite(new + -old, "ERR applied increment would be Infinity")?;
        self.store(ctx, key, &new.to_human_string(), expiry)?;
        Ok([new, applied])
    }

    fn store(&self, ctx: &mut WriteContext<'_>, key: &[u8], value: &str, expiry: Expiry) -> CommandResult {
        let (at, now) = (ctx.at(key), ctx.now);
        let expires = ctx.meta(key)?.is_some_and(|meta| meta.expires_at.is_some());
        let expiry = if expires && self.only_if_no_expiry { Expiry::Keep } else { expiry };
        if matches!(expiry, Expiry::At(time) if time <= now) {
            ctx.remove(key)?;
            return Ok(());
        }
        if let Some(Increment::Float(_)) = self.increment {
            ctx.engine_mut(at).set_text(at, value.as_bytes(), expiry, now)?;
            ctx.changed(1, EventClass::String, "incrbyfloat", key);
        } else {
            ctx.set_string(key, value.as_bytes(), expiry)?;
            ctx.notify(EventClass::String, "incrby", key);
        }
        match expiry {
            Expiry::At(_) => ctx.notify(EventClass::Generic, "expire", key),
            Expiry::Clear if expires => ctx.notify(EventClass::Generic, "persist", key),
            Expiry::Clear | Expiry::Keep => {}
        }
        Ok(())
    }
}

/// `INCREX key [BYINT increment|BYFLOAT increment] [LBOUND bound] [UBOUND bound] [SATURATE]
/// [EX|PX|EXAT|PXAT time|PERSIST] [ENX]`
pub(super) fn increx(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args)?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(by) => {
            let numbers = options.add_integer(ctx, args[1], by)?;
            reply.array(numbers.len());
            numbers.into_iter().for_each(|number| reply.integer(number));
        }
        Increment::Float(by) => {
            let numbers = options.add_float(ctx, args[1], by)?;
            reply.array(numbers.len());
            numbers.into_iter().for_each(|number| reply.human_long_double(&number.to_human_string()));
        }
    }
    Ok(())
}
