//! Parses human-readable times. A time without a zone is rejected, because a guess could be hours off.

use chrono::NaiveDateTime;

use crate::types::UnixMs;

const FORMS: &str = "expected a time such as '2026-03-14 09:26:53 UTC', '2026-03-14T10:26:53.5+01:00', '15 minutes ago' \
                     or '@1773480413'";
const NO_ZONE: &str = "the time has no zone; add UTC, or an offset such as +01:00";
const FUTURE: &str = "the time is in the future; check its zone, and that a number after '@' is in seconds";
/// A time this far in the future is still accepted, because the clock of the backup's source may be ahead.
const CLOCK_MARGIN_MS: i64 = 300_000;

/// Parses a date and time with a zone, a time relative to `now`, or `@` followed by Unix seconds.
///
/// A time more than `CLOCK_MARGIN_MS` in the future is rejected: it would select the newest state, which contains the
/// very mistake that the restore is meant to undo.
pub(super) fn parse(text: &str, now: UnixMs) -> Result<UnixMs, &'static str> {
    Some(instant(text, now)?).filter(|time| time.0 <= now.0 + CLOCK_MARGIN_MS).ok_or(FUTURE)
}

fn instant(text: &str, now: UnixMs) -> Result<UnixMs, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    if let Some(seconds) = text.strip_prefix('@') {
        return milliseconds(seconds).map(UnixMs).ok_or(FORMS);
    }
    if let Some(span) = text.strip_suffix("ago") {
        // humantime joins digits across spaces, and would read `1 30m` as 130 minutes.
        let words = span.split_whitespace().collect::<Vec<_>>();
        let is_digit = |it: char| it.is_ascii_digit();
        if words.windows(2).any(|pair| pair[0].ends_with(is_digit) && pair[1].starts_with(is_digit)) {
            return Err(FORMS);
        }
        let span_ms = humantime::parse_duration(span).ok().and_then(|span| i64::try_from(span.as_millis()).ok());
        return span_ms.and_then(|ms| now.0.checked_sub(ms)).map(UnixMs).ok_or(FORMS);
    }
    let (date, rest) = text.split_once(['t', ' ']).ok_or(FORMS)?;
    let rest = rest.trim_start();
    let (clock, zone) = rest.split_at(rest.find(|it| !matches!(it, '0'..='9' | ':' | '.')).unwrap_or(rest.len()));
    let local_ms = local_ms(date, clock).ok_or(FORMS)?;
    match zone.trim() {
        "" => Err(NO_ZONE),
        zone => offset_ms(zone)
            .map(|offset| UnixMs(local_ms - offset))
            .ok_or("the zone must be UTC, Z, or an offset such as +01:00"),
    }
}

fn number<T: std::str::FromStr>(digits: &str) -> Option<T> {
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}

/// Parses seconds with an optional fraction into milliseconds, rounding down.
fn milliseconds(seconds: &str) -> Option<i64> {
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    number::<u128>(fraction)?;
    number::<i64>(whole)?.checked_mul(1000)?.checked_add(number(&format!("{fraction:0<3.3}"))?)
}

fn local_ms(date: &str, clock: &str) -> Option<i64> {
    let format = if clock.matches(':').count() == 1 { "%F %R" } else { "%F %T%.f" };
    let time = NaiveDateTime::parse_from_str(&format!("{date} {clock}"), format).ok()?;
    Some(time.and_utc().timestamp_millis()).filter(|ms| *ms >= 0)
}

fn offset_ms(zone: &str) -> Option<i64> {
    if ["z", "utc", "gmt"].contains(&zone) {
        return Some(0);
    }
    let (sign, digits) = zone.strip_prefix('+').map(|it| (1, it)).or(zone.strip_prefix('-').map(|it| (-1, it)))?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };
    let (hours, minutes): (i64, i64) = (number(hours)?, number(minutes)?);
    (hours < 24 && minutes < 60).then(|| sign * (hours * 60 + minutes) * 60_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: UnixMs = UnixMs(1_773_480_413_000);

    #[test]
    fn all_forms_name_the_same_instant() {
        for text in [
            "2026-03-14T09:26:53Z",
            " 2026-03-14 09:26:53 utc ",
            "2026-03-14t10:26:53.0009+01:00",
            "2026-03-14 14:56:53 +0530",
            "2026-03-13 23:26:53 -10",
            "@1773480413",
            "90 minutes ago",
            "1h30m ago",
        ] {
            assert_eq!(parse(text, UnixMs(TIME.0 + 5_400_000)), Ok(TIME), "{text}");
        }
        assert_eq!(parse("2026-03-14 09:26 UTC", TIME), Ok(UnixMs(TIME.0 - 53_000)));
        assert_eq!(parse("@1773480413.5", TIME), Ok(UnixMs(TIME.0 + 500)));
    }

    #[test]
    fn what_is_printed_is_read_back() {
        let time = UnixMs(TIME.0 + 7);
        assert_eq!(parse(&crate::backup::utc(time), TIME), Ok(time));
    }

    #[test]
    fn doubtful_times_are_refused() {
        assert_eq!(parse("2026-03-14 09:26:53", TIME), Err(NO_ZONE));
        for text in [
            "",
            "ago",
            "5 ago",
            "1 30m ago",
            "1773480413",
            "2026-03-14",
            "2026-02-30 09:26 UTC",
            "1969-12-31 09:26 UTC",
            "2026-03-14 24:00 UTC",
            "2026-03-14 09:26:61 UTC",
            "2026-03-14 09:26 CET",
            "2026-03-14 09:26 +25:00",
            "2026-03-14 09:26 +1é0",
            "9999999999999999 days ago",
        ] {
            assert!(parse(text, TIME).is_err(), "{text}");
        }
    }
}
