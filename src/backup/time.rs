//! Formats times for operators.

use chrono::{DateTime, Datelike, Timelike};

use crate::types::UnixMs;

/// The calendar repeats every 400 years.
const CYCLE_MS: i64 = 146_097 * 86_400_000;

/// Formats a time in RFC 3339, such as `2026-01-02T03:04:05.678Z`. Also accepts times outside chrono's range.
pub(crate) fn utc(time: UnixMs) -> String {
    let at = DateTime::from_timestamp_millis(time.0.rem_euclid(CYCLE_MS)).expect("the first cycle is in range");
    let year = i64::from(at.year()) + 400 * time.0.div_euclid(CYCLE_MS);
    let (month, day, hour, minute, second) = (at.month(), at.day(), at.hour(), at.minute(), at.second());
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", at.timestamp_subsec_millis())
}
