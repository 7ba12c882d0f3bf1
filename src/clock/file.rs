//! Saves the state of the expiry clock for the next process.
//!
//! Stored times refer to the expiry clock. A process that started from the wall clock instead would shift them all by
//! the difference between the two.
//!
//! ```text
//! file = boot ' ' offset_us [' ' step_ms]      the offset from that boot's monotonic clock; the step since level 9
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::clock;
use crate::types::ClockStep;

const NAME: &str = "clock";
/// How often the clock's offset is checked.
const PERIOD: Duration = Duration::from_secs(1);
/// A change of the offset below this is not written to the file.
const CHANGE_MIN_US: i64 = 100_000;

/// Stands for the boot while the wall clock may still be wrong, so that the next process starts from the wall clock.
const NO_BOOT: &str = "-";

/// The file in a data directory.
pub struct ClockFile {
    path: PathBuf,
    boot_id: String,
    written_us: Option<i64>,
    written_step: ClockStep,
}

impl ClockFile {
    /// Resumes the step from the file, and the clock too if the file was written during this boot.
    pub fn resume(directory: &Path, boot_id: String) -> Self {
        let path = directory.join(NAME);
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut words = text.split_whitespace();
        let is_same_boot = words.next() == Some(boot_id.as_str());
        let mut number = || words.next().and_then(|word| word.parse::<i64>().ok());
        let (written_us, written_step) = (number().filter(|_| is_same_boot), ClockStep(number().unwrap_or(0)));
        clock::resume(written_step, written_us);
        Self { path, boot_id, written_us, written_step }
    }

    /// Writes the file if the step or the offset has changed.
    pub fn update(&mut self) {
        let (step, offset_us) = (clock::step(), clock::offset_us().filter(|_| clock::is_settled()));
        let is_near = |offset_us: i64| self.written_us.is_some_and(|it| (it - offset_us).abs() < CHANGE_MIN_US);
        if step == self.written_step && offset_us.is_none_or(is_near) {
            return;
        }
        match self.write(offset_us, step) {
            Ok(()) => (self.written_us, self.written_step) = (offset_us, step),
            Err(error) => tracing::debug!(%error, "cannot write the clock state file"),
        }
    }

    fn write(&self, offset_us: Option<i64>, step: ClockStep) -> io::Result<()> {
        let new = self.path.with_extension("tmp");
        let boot = if offset_us.is_some() { self.boot_id.as_str() } else { NO_BOOT };
        let step_ms = if step == ClockStep::NONE { String::new() } else { format!(" {}", step.0) };
        fs::write(&new, format!("{boot} {}{step_ms}\n", offset_us.unwrap_or(0)))?;
        if step == ClockStep::NONE && self.written_step == ClockStep::NONE {
            // The offset alone is obsolete after a power loss.
            return fs::rename(&new, &self.path);
        }
        fs::File::open(&new)?.sync_all()?;
        fs::rename(&new, &self.path)?;
        self.path.parent().map_or(Ok(()), crate::disk::sync_dir)
    }

    /// Calls `update` periodically, and logs wall clock jumps. Never returns.
    pub async fn follow(mut self) {
        let (mut is_off, mut step) = (false, clock::step());
        loop {
            self.update();
            let before = std::mem::replace(&mut step, clock::step());
            if step != before {
                let by_ms = step.0 - before.0;
                tracing::warn!(by_ms, "the wall clock has jumped; keys keep their remaining time to live");
            }
            let (ahead_ms, was_off) = (-clock::own_error_ms(), is_off);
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
