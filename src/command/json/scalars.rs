//! Commands that edit JSON numbers, strings and booleans.

use super::access::{Edit, Target, reply_count, reply_each};
use super::errors::{EXPECTED_STRING, NO_BOOL, NO_NUMBER, NO_STRING, invalid_operand};
use super::inspect::reply_value;
use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult};
use crate::level::Level;
use crate::resp::{Protocol, Reply};
use crate::types::json::{Style, Value, parse};

/// An arithmetic command. If both operands are `i64`, the result is an `i64` or an overflow error.
struct Arithmetic {
    event: &'static str,
    integers: fn(i128, i128) -> Option<i128>,
    floats: fn(f64, f64) -> f64,
}

impl Arithmetic {
    fn apply(&self, left: &Value, right: &Value, level: Level) -> Result<Value, CommandError> {
        if let (&Value::Int(left), &Value::Int(right)) = (left, right) {
            let result = (self.integers)(left.into(), right.into()).and_then(|it| it.try_into().ok()).map(Value::Int);
            return result.ok_or(CommandError::Static("ERR numeric overflow"));
        }
        let wide = |value: &Value| match *value {
            Value::Int(number) => Some(i128::from(number)),
            Value::UInt(number) => Some(i128::from(number)),
            _ => None,
        };
        if level >= Level::JSON_UNSIGNED
            && let Some(exact) = wide(left).zip(wide(right)).and_then(|(left, right)| (self.integers)(left, right))
            && let Ok(result) = exact.try_into().map(Value::Int).or_else(|_| exact.try_into().map(Value::UInt))
        {
            return Ok(result);
        }
        let (left, right) = left.as_f64().zip(right.as_f64()).ok_or(CommandError::Static("bad input number"))?;
        let result = (self.floats)(left, right);
        result.is_finite().then_some(Value::Float(result)).ok_or(CommandError::Static("ERR result is not a number"))
    }

    fn run(self, ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
        let (operand, level) = (parse(args[3]), ctx.level);
        let edit = Edit { event: self.event, accepts: |value| value.as_f64().is_some(), growth_bytes: 0 };
        let edited = edit.run(ctx, Target::of(args), |node| {
            let result = self.apply(node.value(), operand.as_ref().map_err(invalid_operand)?, level)?;
            node.replace(&result)?;
            Ok(Some(result))
        })?;
        if reply.protocol() == Protocol::Resp3 {
            reply_each(reply, edited.results, |reply, number| reply_value(reply, &number));
            return Ok(());
        }
        let results = edited.results.into_iter();
        let value = if edited.is_legacy {
            results.flatten().next_back().ok_or(NO_NUMBER)?
        } else {
            Value::Array(results.map(Option::unwrap_or_default).collect())
        };
        // The document has already changed, so the command must not fail now: print without a size limit. The limit on
        // the number of matches bounds the text.
        reply.bulk(&Style::default().print(&value, usize::MAX)?);
        Ok(())
    }
}

/// `JSON.NUMINCRBY key path value`
pub(super) fn numincrby(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let floats = |left, right| left + right;
    Arithmetic { event: "json.numincrby", integers: i128::checked_add, floats }.run(ctx, args, reply)
}

/// `JSON.NUMMULTBY key path value`
pub(super) fn nummultby(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let floats = |left, right| left * right;
    Arithmetic { event: "json.nummultby", integers: i128::checked_mul, floats }.run(ctx, args, reply)
}

/// `JSON.NUMPOWBY key path value`. Unlike `f64::powf`, `libm` gives the same result on every platform.
pub(super) fn numpowby(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let integers = |base: i128, exponent: i128| base.checked_pow(exponent.try_into().ok()?);
    Arithmetic { event: "json.numpowby", integers, floats: libm::pow }.run(ctx, args, reply)
}

/// `JSON.STRAPPEND key [path] value`
pub(super) fn strappend(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let value_at = if args.len() == 3 { 2 } else { 3 };
    let suffix = parse(args[value_at]);
    let growth_bytes = if let Ok(Value::String(suffix)) = &suffix { suffix.len() } else { 0 };
    let edit = Edit { event: "json.strappend", accepts: |value| matches!(value, Value::String(_)), growth_bytes };
    let edited = edit.run(ctx, Target::of(&args[..value_at]), |node| {
        let (Value::String(text), Value::String(suffix)) = (node.value(), suffix.as_ref().map_err(invalid_operand)?)
        else {
            return Err(EXPECTED_STRING);
        };
        let len = text.len() + suffix.len();
        node.append_text(suffix)?;
        Ok(Some(len))
    })?;
    edited.reply(reply, NO_STRING, reply_count)
}

/// `JSON.TOGGLE key path`
pub(super) fn toggle(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let edit = Edit { event: "json.toggle", accepts: |value| matches!(value, Value::Bool(_)), growth_bytes: 0 };
    let edited = edit.run(ctx, Target::of(args), |node| {
        let toggled = matches!(node.value(), Value::Bool(false));
        node.replace(&Value::Bool(toggled))?;
        Ok(Some(toggled))
    })?;
    let is_legacy = edited.is_legacy;
    edited.reply(
        reply,
        NO_BOOL,
        |reply, value| if is_legacy { reply.bulk_display(value) } else { reply.integer(value.into()) },
    )
}
