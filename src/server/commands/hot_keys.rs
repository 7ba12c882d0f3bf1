//! `HOTKEYS`, with the arguments and the reply of Redis 8.6.

use std::collections::BTreeSet;

use super::call::{Call, DONE, Executed};
use super::slot_stats::{led_slots, slot_at};
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::resp::Reply;
use crate::stats::hot_keys::{CPU, HotKeys, HotKeysOptions, NET};
use crate::types::SLOT_COUNT;

pub(super) fn hotkeys(call: &mut Call<'_>) -> Executed {
    let (server, led) = (call.server, led_slots(&call.server.router()));
    server.counters.traffic.with_hot_keys(|tracking| {
        let is_active = tracking.as_ref().is_some_and(HotKeys::is_active);
        match (call.subcommand().as_str(), tracking.as_mut()) {
            ("HELP", _) => return call.help("HOTKEYS"),
            ("START", _) if is_active => return refuse("ERR hotkey tracking session already in progress"),
            ("START", _) => *tracking = Some(HotKeys::start(options(call)?)),
            ("RESET", _) if is_active => return refuse("ERR hotkey tracking session in progress, stop tracking first"),
            ("RESET", _) => *tracking = None,
            ("STOP", Some(tracking)) if is_active => tracking.stop(),
            ("GET", Some(tracking)) => {
                let chosen = &tracking.options.slots;
                let slots = if chosen.is_empty() { led } else { chosen.iter().copied().collect() };
                report(&mut call.reply(), tracking, &slots);
                return DONE;
            }
            _ => {
                call.reply().null();
                return DONE;
            }
        }
        call.ok()
    })
}

fn refuse<T>(text: &'static str) -> Result<T, CommandError> {
    Err(CommandError::Static(text))
}

fn positive(call: &Call<'_>, index: usize, max: i64, error: &'static str) -> Result<usize, CommandError> {
    let number = call.integer_at(index).ok().filter(|number| (1..=max).contains(number));
    number.map(|number| number as usize).ok_or(CommandError::Static(error))
}

fn options(call: &Call<'_>) -> Result<HotKeysOptions, CommandError> {
    if call.args.len() < 4 || !call.is_word(2, "METRICS") {
        return refuse("ERR METRICS parameter is required");
    }
    let mut at = 4 + positive(call, 3, 2, "ERR METRICS count must be > 0 and <= 2")?;
    if at > call.args.len() {
        return refuse("ERR METRICS count does not match number of metric types provided");
    }
    let mut metrics = [false; 2];
    for (metric, name) in [(CPU, "CPU"), (NET, "NET")] {
        match (4..at).filter(|&index| call.is_word(index, name)).count() {
            2 => return Err(CommandError::Text(format!("ERR METRICS {name} defined more than once!"))),
            times => metrics[metric] = times == 1,
        }
    }
    if metrics == [false; 2] {
        return refuse("ERR METRICS no valid metrics passed. Supported: CPU|NET");
    }
    let mut options =
        HotKeysOptions { metrics, count: 10, duration_ms: i64::MAX, sample_ratio: 1, slots: BTreeSet::new() };
    while let [option, _, ..] = &call.args[at..] {
        let value = move |max: i64, error| positive(call, at + 1, max, error);
        at += 2;
        match &option.to_ascii_uppercase()[..] {
            b"COUNT" => options.count = value(64, "ERR COUNT must be between 1 and 64")?,
            b"DURATION" => {
                options.duration_ms = 1000 * value(1_000_000, "ERR DURATION must be between 1 and 1000000")? as i64
            }
            b"SAMPLE" => options.sample_ratio = value(i32::MAX.into(), "ERR SAMPLE ratio must be positive")? as u64,
            b"SLOTS" if call.server.cluster.is_none() => {
                return refuse("ERR SLOTS parameter cannot be used in non-cluster mode");
            }
            b"SLOTS" => {
                let end = at + value(SLOT_COUNT.into(), "ERR SLOTS count must be between 1 and 16384")?;
                if end > call.args.len() {
                    return refuse("ERR not enough slot numbers provided");
                }
                for index in std::mem::replace(&mut at, end)..end {
                    if !options.slots.insert(slot_at(call, index)?.0) {
                        return refuse("ERR duplicate slot number");
                    }
                }
            }
            _ => return Err(SYNTAX),
        }
    }
    if at == call.args.len() { Ok(options) } else { Err(SYNTAX) }
}

fn report(reply: &mut Reply<'_>, tracking: &HotKeys, slots: &[u16]) {
    let HotKeys { options, all, selected, sampled, .. } = tracking;
    let (duration_ms, [user_ms, system_ms]) = tracking.elapsed_ms();
    let selects = !options.slots.is_empty();
    let samples = selects && options.sample_ratio > 1;
    let mut totals = vec![
        (samples, "sampled-commands-selected-slots-us", sampled[CPU] / 1000),
        (selects, "all-commands-selected-slots-us", selected[CPU] / 1000),
        (true, "all-commands-all-slots-us", all[CPU] / 1000),
        (samples, "net-bytes-sampled-commands-selected-slots", sampled[NET]),
        (selects, "net-bytes-all-commands-selected-slots", selected[NET]),
        (true, "net-bytes-all-commands-all-slots", all[NET]),
        (true, "collection-start-time-unix-ms", tracking.started_ms.cast_unsigned()),
        (true, "collection-duration-ms", duration_ms.cast_unsigned()),
        (options.metrics[CPU], "total-cpu-time-user-ms", user_ms),
        (options.metrics[CPU], "total-cpu-time-sys-ms", system_ms),
        (options.metrics[NET], "total-net-bytes", sampled[NET]),
    ];
    totals.retain(|&(is_shown, ..)| is_shown);
    let mut rankings = vec![(CPU, "by-cpu-time-us", 1000), (NET, "by-net-bytes", 1)];
    rankings.retain(|&(metric, ..)| options.metrics[metric]);
    let pair = |reply: &mut Reply<'_>, name: &[u8], value: u64| {
        reply.bulk(name);
        reply.integer(value.cast_signed());
    };

    reply.array(1);
    reply.map(3 + totals.len() + rankings.len());
    pair(reply, b"tracking-active", tracking.is_active().into());
    pair(reply, b"sample-ratio", options.sample_ratio);
    reply.bulk(b"selected-slots");
    let ranges: Vec<_> = slots.chunk_by(|one, next| one + 1 == *next).collect();
    reply.array(ranges.len());
    for range in ranges {
        let ends = &[range[0], range[range.len() - 1]][..range.len().min(2)];
        reply.array(ends.len());
        ends.iter().for_each(|&slot| reply.integer(slot.into()));
    }
    totals.into_iter().for_each(|(_, name, value)| pair(reply, name.as_bytes(), value));
    for (metric, name, unit) in rankings {
        let hottest = tracking.hottest(metric);
        reply.bulk(name.as_bytes());
        reply.array(2 * hottest.len());
        hottest.into_iter().for_each(|(key, amount)| pair(reply, key, amount / unit));
    }
}
