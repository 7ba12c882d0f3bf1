//! Argument parsing for BF.RESERVE and BF.INSERT. As in Redis, the two commands word the same errors differently.

use std::ops::RangeInclusive;

use crate::command::Cursor;
use crate::command::error::{CommandError, SYNTAX, arity_error};
use crate::level::Level;
use crate::types::bloom::{CAPACITIES, EXPANSIONS, Parameters, ValkeyLayout};
use crate::types::number::{parse_f64, parse_i64};

fn error_rate(text: &[u8]) -> Result<f64, CommandError> {
    match parse_f64(text) {
        Some(rate) if rate > 0.0 && rate < 1.0 => Ok(rate),
        Some(_) => Err(CommandError::Static("ERR error rate must be in the range (0.000000, 1.000000)")),
        None => Err(CommandError::Static("ERR bad error rate")),
    }
}

fn bounded(text: &[u8], name: &str, range: RangeInclusive<u64>) -> Result<u64, CommandError> {
    let number = parse_i64(text).ok_or_else(|| CommandError::Text(format!("ERR bad {name}")))?;
    let outside = || format!("ERR {name} must be in the range [{}, {}]", range.start(), range.end());
    u64::try_from(number).ok().filter(|it| range.contains(it)).ok_or_else(|| CommandError::Text(outside()))
}

fn capacity(text: &[u8]) -> Result<u64, CommandError> {
    bounded(text, "capacity", CAPACITIES)
}

fn expansion(text: &[u8]) -> Result<u16, CommandError> {
    Ok(bounded(text, "expansion", EXPANSIONS)? as u16)
}

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
pub(super) fn of_reserve(args: &[&[u8]]) -> Result<Parameters, CommandError> {
    if args.len() > 7 {
        return Err(arity_error("bf.reserve"));
    }
    let (error_rate, capacity) = (error_rate(args[2])?, capacity(args[3])?);
    let (mut cursor, mut rate, mut scales) = (Cursor::new(args, 4), None, true);
    while cursor.remaining() > 0 {
        if cursor.accept("NONSCALING") {
            scales = false;
        } else if cursor.accept("EXPANSION") {
            rate = Some(expansion(cursor.next_arg().ok_or(CommandError::Static("ERR no expansion"))?)?);
        } else {
            return Err(SYNTAX);
        }
    }
    let expansion = match (scales, rate) {
        (true, _) => rate.unwrap_or(Parameters::DEFAULT.expansion),
        (false, None | Some(0)) => 0,
        (false, _) => return Err(CommandError::Static("Nonscaling filters cannot expand")),
    };
    Ok(Parameters { error_rate, capacity, expansion, valkey: None })
}

/// Parses BF.INSERT. Returns the parameters for a new filter (`None` with NOCREATE) and the first item's index.
pub(super) fn of_insert(args: &[&[u8]], level: Level) -> Result<(Option<Parameters>, usize), CommandError> {
    let (mut parameters, mut creates, mut scales) = (Parameters::DEFAULT, true, true);
    let mut cursor = Cursor::new(args, 2);
    let mut next = || cursor.next_arg().ok_or_else(|| arity_error("bf.insert"));
    let bad = |text| move |_| CommandError::Static(text);
    let has_valkey_options = level >= Level::VALKEY_FILTERS;
    while let Ok(word) = next() {
        match &word.to_ascii_uppercase()[..] {
            b"CAPACITY" => parameters.capacity = capacity(next()?).map_err(bad("Bad capacity"))?,
            b"ERROR" => parameters.error_rate = error_rate(next()?).map_err(bad("Bad error rate"))?,
            b"EXPANSION" => parameters.expansion = expansion(next()?).map_err(bad("Bad expansion"))?,
            b"SEED" if has_valkey_options => {
                let seed = next()?.try_into().or(Err(CommandError::Static("ERR the seed must have 32 bytes")))?;
                parameters.valkey.get_or_insert(ValkeyLayout::DEFAULT).seed = seed;
            }
            b"TIGHTENING" if has_valkey_options => {
                let ratio = error_rate(next()?).map_err(bad("ERR (0 < tightening ratio range < 1)"))?;
                parameters.valkey.get_or_insert(ValkeyLayout::DEFAULT).tightening = ratio;
            }
            b"NOCREATE" => creates = false,
            b"NONSCALING" => scales = false,
            b"ITEMS" => break,
            _ => return Err(CommandError::Static("Unknown argument received")),
        }
    }
    // Valkey replicates BF.RESERVE as a BF.INSERT without items, so allow that form if SEED or TIGHTENING is given.
    if cursor.remaining() == 0 && parameters.valkey.is_none() {
        return Err(arity_error("bf.insert"));
    }
    if !scales {
        parameters.expansion = 0;
    }
    Ok((creates.then_some(parameters), args.len() - cursor.remaining()))
}
