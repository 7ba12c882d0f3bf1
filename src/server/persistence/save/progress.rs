//! The progress of loading Redis's files at startup, for the log and for INFO.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::load::ACCEPT;
use super::replay::{Observer, ReplayError};
use crate::clock;

const LOG_INTERVAL: Duration = Duration::from_secs(2);
const WARNINGS_MAX: u64 = 20;

/// The start time in ms, the total size of the files, and the fraction done.
static LOADING: Mutex<Option<(i64, u64, f64)>> = Mutex::new(None);

/// Returns the `loading_*` fields of `INFO persistence`.
pub(in crate::server) fn info_fields() -> Vec<(&'static str, String)> {
    let Some((began_ms, bytes, share)) = *LOADING.lock() else { return Vec::new() };
    let elapsed_s = (clock::now().0 - began_ms) as f64 / 1000.0;
    let eta_s = if share > 0.0 { elapsed_s * (1.0 - share) / share } else { 1.0 };
    vec![
        ("loading_start_time", (began_ms / 1000).to_string()),
        ("loading_total_bytes", bytes.to_string()),
        ("loading_loaded_bytes", format!("{:.0}", bytes as f64 * share)),
        ("loading_loaded_perc", format!("{:.2}", share * 100.0)),
        ("loading_eta_seconds", format!("{eta_s:.0}")),
    ]
}

/// The progress of a load. An RDB file takes one step, and append-only files take two.
pub(super) struct Progress {
    file: PathBuf,
    message: &'static str,
    /// The range of the overall progress that the current step covers, and the step's size in bytes.
    step: (Range<f64>, u64),
    logged: Instant,
    warnings: u64,
    pub(super) accepts_loss: bool,
}

impl Progress {
    pub(super) fn begin(file: &Path, bytes: u64, message: &'static str) -> Self {
        *LOADING.lock() = Some((clock::now().0, bytes, 0.0));
        tracing::info!(file = %file.display(), bytes, "{message}");
        Self {
            file: file.to_owned(),
            message,
            step: (0.0..1.0, bytes),
            logged: clock::instant(),
            warnings: 0,
            accepts_loss: false,
        }
    }

    pub(super) fn begin_step(&mut self, part: Range<f64>, bytes: u64) {
        self.step = (part, bytes);
    }

    pub(super) fn end(self, keys: u64, expired: u64, message: &str) {
        if self.warnings > WARNINGS_MAX {
            tracing::warn!("{} more warnings; 'kvorum import --check' lists all", self.warnings - WARNINGS_MAX);
        }
        tracing::info!(file = %self.file.display(), keys, expired, "{message}");
    }
}

impl Observer for Progress {
    fn progress(&mut self, bytes: u64, keys: u64) {
        let (part, step_bytes) = &self.step;
        let share = part.start + (part.end - part.start) * (bytes as f64 / (*step_bytes).max(1) as f64).min(1.0);
        if let Some((_, _, shown)) = LOADING.lock().as_mut() {
            *shown = share;
        }
        if self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = clock::instant();
            tracing::info!(file = %self.file.display(), keys, percent = (share * 100.0) as u64, "{}", self.message);
        }
    }

    fn warn(&mut self, warning: String) {
        self.warnings += 1;
        if self.warnings <= WARNINGS_MAX {
            tracing::warn!(file = %self.file.display(), "{warning}");
        }
    }

    fn truncated(&mut self, warning: String) {
        tracing::warn!(file = %self.file.display(), "{warning}");
    }

    fn lose(&mut self, what: String) -> Result<(), ReplayError> {
        if !self.accepts_loss {
            return Err(ReplayError::Lost(format!("{what}; {ACCEPT}")));
        }
        self.warn(format!("cannot replay {what}"));
        Ok(())
    }

    fn accepts_loss(&self) -> bool {
        self.accepts_loss
    }
}
