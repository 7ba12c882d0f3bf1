//! Saves the offset of the expiry clock for the next process on the same boot.
//!
//! After the wall clock jumps, the expiry clock follows it slowly, and stored expiry times refer to the expiry clock. A
//! process that started from the wall clock instead would shift them all by the remaining difference.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::clock;

const NAME: &str = "clock";
/// How often the clock's offset is checked.
const PERIOD: Duration = Duration::from_secs(1);
/// A change of the offset below this is not written to the file.
const CHANGE_MIN_US: i64 = 100_000;

/// The file in a data directory. It is never synced, because it is obsolete after a power loss.
pub struct ClockFile {
    path: PathBuf,
    boot_id: String,
    written_us: Option<i64>,
}

impl ClockFile {
    /// Resumes the clock from the file, if that was written during this boot.
    pub fn resume(directory: &Path, boot_id: String) -> Self {
        let path = directory.join(NAME);
        let text = fs::read_to_string(&path).unwrap_or_default();
        let written_us = text.trim_end().split_once(' ').filter(|(boot, _)| *boot == boot_id && clock::is_settled());
        let written_us = written_us.and_then(|(_, offset)| offset.parse().ok());
        if let Some(offset_us) = written_us {
            clock::resume(offset_us);
        }
        Self { path, boot_id, written_us }
    }

    /// Writes the file if the offset has changed. A no-op soon after boot, when the wall clock may still be wrong, so
    /// that the next process starts from the wall clock.
    pub fn update(&mut self) {
        if !clock::is_settled() {
            return;
        }
        let Some(offset_us) = clock::offset_us() else { return };
        if self.written_us.is_some_and(|written| written.abs_diff(offset_us) < CHANGE_MIN_US.unsigned_abs()) {
            return;
        }
        let new = self.path.with_extension("tmp");
        let text = format!("{} {offset_us}\n", self.boot_id);
        match fs::write(&new, text).and_then(|()| fs::rename(&new, &self.path)) {
            Ok(()) => self.written_us = Some(offset_us),
            Err(error) => tracing::debug!(%error, "cannot write the clock state file"),
        }
    }

    /// Calls `update` periodically, and logs wall clock jumps. Never returns.
    pub async fn follow(mut self) {
        let mut is_off = false;
        loop {
            self.update();
            let (ahead_ms, was_off) = (clock::ahead_ms(), is_off);
            is_off = ahead_ms.abs() > clock::SKEW_MAX_MS && clock::is_own();
            if is_off && !was_off {
                let settles_in_s = clock::settles_in_s();
                tracing::warn!(
                    ahead_ms,
                    settles_in_s,
                    "the wall clock has jumped; TTLs are unaffected, and absolute expiry times converge on the new \
                     time by 0.1 s per second"
                );
            } else if was_off && !is_off {
                tracing::warn!("expiry follows the wall clock again");
            }
            tokio::time::sleep(PERIOD).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_may_be_wrong_still_is_not_kept() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut file = ClockFile::resume(dir.path(), "boot".to_owned());
        // Pretend that the machine booted a minute ago.
        clock::pretend_hold(clock::steady_us() / 1_000 - 60_000);
        clock::begin_anew();
        clock::now();
        file.update();
        assert!(!file.path.exists());
        clock::pretend_hold(-3_600_000);
        file.update();
        assert!(file.path.exists(), "an hour later it is right");
    }
}
