//! The built-in functions of expressions. Times are Unix seconds, in UTC.

use std::borrow::Cow;
use std::convert::identity;
use std::fmt::Write as _;
use std::ops::RangeInclusive;

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Datelike as _, NaiveDateTime, Timelike as _};
use memchr::memmem;

use crate::search::text::lowercase;
use crate::search::value::{Value, parse_point, point};
use crate::types::geo::{Functions, Point, distance};

/// The maximum number of pieces that `split` returns, and the maximum length of a time format in bytes.
const PIECES_MAX: usize = 1024;

pub(in crate::search) struct Function {
    pub(super) name: &'static str,
    pub(super) arity: RangeInclusive<usize>,
    /// Returns `None` if an argument is invalid.
    pub(super) run: fn(&[Value]) -> Option<Value>,
}

const fn function(name: &'static str, arity: RangeInclusive<usize>, run: fn(&[Value]) -> Option<Value>) -> Function {
    Function { name, arity, run }
}

pub(super) static FUNCTIONS: &[Function] = &[
    function("abs", 1..=1, |args| exact_math(args, f64::abs, i128::abs)),
    function("ceil", 1..=1, |args| exact_math(args, f64::ceil, identity)),
    function("exp", 1..=1, |args| math(args, libm::exp)),
    function("floor", 1..=1, |args| exact_math(args, f64::floor, identity)),
    function("log", 1..=1, |args| math(args, libm::log)),
    function("log2", 1..=1, |args| math(args, libm::log2)),
    function("sqrt", 1..=1, |args| math(args, f64::sqrt)),
    function("exists", 1..=1, |args| Some(Value::from(!args[0].is_missing()))),
    // A placeholder: `Node::evaluate` implements `case`, because only the selected branch may be evaluated.
    function("case", 3..=3, |_| None),
    function("to_number", 1..=1, |args| args[0].exact()),
    function("to_str", 1..=1, |args| Some(Value::Text(args[0].text()?.into()))),
    function("lower", 1..=1, |args| Some(text_or_id(&args[0]).map_or(Value::Null, |it| Value::Text(lowercase(&it))))),
    function("upper", 1..=1, |args| Some(text_or_id(&args[0]).map_or(Value::Null, |it| Value::Text(uppercase(&it))))),
    function("strlen", 1..=1, |args| Some(Value::Number(args[0].text()?.len() as f64))),
    function("startswith", 2..=2, |args| Some(args[0].text()?.starts_with(&text_or_id(&args[1])?).into())),
    function("contains", 2..=2, |args| {
        Some(Value::Number(memmem::find_iter(&args[0].text()?, &text_or_id(&args[1])?).count() as f64))
    }),
    function("substr", 3..=3, substring),
    function("format", 1..=usize::MAX, format),
    function("split", 1..=3, split),
    function("geodistance", 2..=4, geodistance),
    function("timefmt", 1..=2, format_time),
    function("parsetime", 2..=2, parse_time),
    function("minute", 1..=1, |args| of_time(args, |it| seconds(it) - i64::from(it.second()))),
    function("hour", 1..=1, |args| of_time(args, |it| seconds(it) / 3600 * 3600)),
    function("day", 1..=1, |args| of_time(args, |it| seconds(it) / 86_400 * 86_400)),
    function("month", 1..=1, |args| of_time(args, |it| (seconds(it) / 86_400 - i64::from(it.day0())) * 86_400)),
    function("year", 1..=1, |args| of_time(args, |it| it.year().into())),
    function("dayofweek", 1..=1, |args| of_time(args, |it| it.weekday().num_days_from_sunday().into())),
    function("dayofmonth", 1..=1, |args| of_time(args, |it| it.day().into())),
    function("dayofyear", 1..=1, |args| of_time(args, |it| it.ordinal0().into())),
    function("monthofyear", 1..=1, |args| of_time(args, |it| it.month0().into())),
];

fn math(args: &[Value], operation: fn(f64) -> f64) -> Option<Value> {
    Some(Value::Number(args[0].number().map_or(f64::NAN, operation)))
}

fn exact_math(args: &[Value], of_double: fn(f64) -> f64, of_integer: fn(i128) -> i128) -> Option<Value> {
    if let Some(Value::Long(integer)) = args[0].exact() {
        Some(Value::Long(of_integer(integer)))
    } else {
        math(args, of_double)
    }
}

/// Returns a text, or the digits of an integer that a double might round. Such an integer is usually an ID.
fn text_or_id(value: &Value) -> Option<Cow<'_, [u8]>> {
    value.text().filter(|_| matches!(value, Value::Text(_) | Value::Long(_)))
}

fn text(value: &Value) -> Option<&[u8]> {
    if let Value::Text(text) = value { Some(text) } else { None }
}

fn uppercase(text: &[u8]) -> Vec<u8> {
    str::from_utf8(text).map_or_else(|_| text.to_ascii_uppercase(), |text| text.to_uppercase().into())
}

/// In `substr`, a negative offset counts from the end, and a negative count omits that many bytes at the end.
fn substring(args: &[Value]) -> Option<Value> {
    let (text, offset, count) = (args[0].text()?, args[1].double()?, args[2].double()?);
    let within = |at: f64, len: usize| if at <= -1.0 { len.saturating_sub(-at as usize) } else { len.min(at as usize) };
    let rest = &text[within(offset, text.len())..];
    Some(Value::Text(rest[..within(count, rest.len())].to_vec()))
}

fn format(args: &[Value]) -> Option<Value> {
    let (mut pattern, mut values, mut out) = (text(&args[0])?.iter(), args[1..].iter(), Vec::new());
    while let Some(&byte) = pattern.next() {
        match (byte == b'%').then(|| pattern.next()) {
            None | Some(Some(b'%')) => out.push(byte),
            Some(Some(b's')) => out.extend_from_slice(values.next()?.text().as_deref().unwrap_or(b"(null)")),
            Some(_) => return None,
        }
    }
    Some(Value::Text(out))
}

fn split(args: &[Value]) -> Option<Value> {
    let set = |at: usize, default: &'static [u8]| {
        let mut has = [false; 256];
        args.get(at).map_or(Some(default), text)?.iter().for_each(|&byte| has[usize::from(byte)] = true);
        Some(move |byte: &u8| has[usize::from(*byte)])
    };
    let (separates, is_stripped) = (set(1, b",")?, set(2, b" ")?);
    let stripped = |piece: &[u8]| {
        let (first, last) =
            (piece.iter().position(|it| !is_stripped(it))?, piece.iter().rposition(|it| !is_stripped(it))?);
        Some(Value::Text(piece[first..=last].to_vec()))
    };
    let pieces = Vec::from_iter(text_or_id(&args[0])?.split(separates).filter_map(stripped).take(PIECES_MAX + 1));
    (pieces.len() <= PIECES_MAX).then_some(Value::List(pieces))
}

/// Returns the distance between two points in meters. Each point is one text, or a longitude and a latitude.
fn geodistance(mut args: &[Value]) -> Option<Value> {
    let mut next = || -> Option<Point> {
        let first = args.split_off_first()?;
        text(first).and_then(parse_point).or_else(|| point(first.number()?, args.split_off_first()?.number()?))
    };
    let meters = next().zip(next()).map_or(f64::NAN, |(one, other)| distance(one, other, Functions::Portable));
    Some(Value::Number((meters * 100.0).round() / 100.0))
}

fn seconds(time: NaiveDateTime) -> i64 {
    time.and_utc().timestamp()
}

fn time(value: &Value) -> Option<NaiveDateTime> {
    Some(DateTime::from_timestamp(value.number().filter(|it| it.is_finite())? as i64, 0)?.naive_utc())
}

fn of_time(args: &[Value], part: fn(NaiveDateTime) -> i64) -> Option<Value> {
    let time = time(&args[0]).filter(|_| args[0].number() >= Some(0.0));
    Some(time.map_or(Value::Null, |time| Value::Number(part(time) as f64)))
}

fn time_format(value: &Value) -> Option<&str> {
    str::from_utf8(text(value)?).ok().filter(|it| it.len() <= PIECES_MAX)
}

fn format_time(args: &[Value]) -> Option<Value> {
    let (pattern, mut out) = (args.get(1).map_or(Some("%FT%TZ"), time_format)?, String::new());
    let Some(time) = time(&args[0]).filter(|_| !pattern.is_empty()) else { return Some(Value::Null) };
    write!(out, "{}", time.and_utc().format(pattern)).ok().map(|()| Value::Text(out.into()))
}

fn parse_time(args: &[Value]) -> Option<Value> {
    let (text, pattern) = (String::from_utf8_lossy(text(&args[0])?), time_format(&args[1])?);
    let mut parsed = Parsed::new();
    let time = parse_and_remainder(&mut parsed, &text, StrftimeItems::new(pattern)).and_then(|_| {
        // Default the missing fields to January, the 1st and 00:00. Setting a field that was parsed has no effect.
        if parsed.timestamp().is_none() && parsed.to_naive_date().is_err() {
            let _ = (parsed.set_month(1), parsed.set_day(1));
        }
        if parsed.timestamp().is_none() {
            let _ = (parsed.set_hour(0), parsed.set_minute(0));
        }
        parsed.to_naive_datetime_with_offset(0)
    });
    Some(time.map_or(Value::Null, |time| Value::Number(seconds(time) as f64)))
}
