//! Pure functions that decide when the next full backup is due, and when a backup is stale.

use super::options::Options;
use super::record::Record;
use crate::level::Level;
use crate::types::UnixMs;

/// The delay of the next full backup after a second consecutive break of the chain. Each further break doubles it.
const BACKOFF_FIRST_MS: i64 = 30_000;
const BACKOFF_MAX_MS: i64 = 3_600_000;
/// The newest restorable point is stale after this many rounds of marking and uploading.
const STALE_ROUNDS: i64 = 5;
const STALE_MIN_MS: i64 = 5000;

/// Returns when the next full backup is due, or `None` if only an operator starts one.
pub(super) fn next_full(record: &Record, options: &Options, level: Level) -> Option<UnixMs> {
    // A time just after the epoch means "at once", however the clock has been set.
    const AT_ONCE: UnixMs = UnixMs(1);
    if record.requested.is_some() {
        return Some(AT_ONCE);
    }
    if let Some(gap) = &record.gap {
        // Back off, so that a persistent cause does not make the nodes upload images continuously.
        let wait_ms = record.breaks.checked_sub(2).map_or(0, |doublings| BACKOFF_FIRST_MS << doublings.min(16));
        return Some(UnixMs(gap.at.0 + wait_ms.min(BACKOFF_MAX_MS)));
    }
    let Some(last) = record.last_full else { return Some(AT_ONCE) };
    // A higher feature level needs a new full backup, so that restores need not replay a log from an older build.
    if (options.is_continuous && record.chain.is_none()) || last.level < level.0 {
        return Some(AT_ONCE);
    }
    // `started` is also the backup's ID, and IDs keep growing when the clock goes back, so it may be in the future.
    let (started_ms, interval_ms) = (last.job.started.min(last.finished).0, options.full_interval_ms?);
    let since_slot_ms = options.full_at_ms.map_or(0, |at_ms| (started_ms - at_ms).rem_euclid(interval_ms));
    Some(UnixMs(started_ms - since_slot_ms + interval_ms))
}

/// Returns the age at which the newest restorable point of a continuous archive is stale.
pub(super) fn point_age_max_ms(options: &Options) -> i64 {
    (STALE_ROUNDS * (options.mark_interval + options.upload_interval).as_millis() as i64).max(STALE_MIN_MS)
}

/// Returns whether a whole scheduled full backup has been missed.
pub(super) fn is_full_overdue(record: &Record, options: &Options, now: UnixMs) -> bool {
    let last = record.last_full.map_or(record.since, |full| full.finished);
    options.full_interval_ms.is_some_and(|interval_ms| now.0 - last.0 > (2 * interval_ms).max(STALE_MIN_MS))
}
