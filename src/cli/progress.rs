//! Progress bars and status lines on stderr.

use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;
use crate::types::human::{bytes, duration};
use crate::types::text::one_line;

const REDRAW: Duration = Duration::from_millis(200);
/// How often a status line is printed if stderr is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The width of the bar, in characters.
const CELLS: u64 = 24;

/// A progress bar. It is drawn only if stderr is a terminal.
pub(super) struct Progress {
    total: Option<u64>,
    unit: Unit,
    started: Instant,
    drawn: Option<Instant>,
    shown: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Bytes,
    Keys,
}

impl Progress {
    /// `total` is the amount of work, if known.
    pub(super) fn begin(total: Option<u64>, unit: Unit) -> Self {
        Self { total, unit, started: clock::instant(), drawn: None, shown: std::io::stderr().is_terminal() }
    }

    pub(super) fn elapsed(&self) -> Duration {
        clock::instant() - self.started
    }

    /// Redraws the bar, at most once per `REDRAW`. `done` is in the unit of `total`.
    pub(super) fn update(&mut self, done: u64, keys: u64) {
        let now = clock::instant();
        if !self.shown || self.drawn.is_some_and(|drawn| now - drawn < REDRAW) {
            return;
        }
        self.drawn = Some(now);
        let line = line(self.total, self.unit, done, keys, now - self.started);
        // A closed terminal is no reason to stop.
        let _ = write!(std::io::stderr(), "\r\x1b[K{line}");
    }

    /// Erases the bar.
    pub(super) fn end(&mut self) {
        if self.drawn.take().is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

/// Shows the progress of a long step: as one redrawn line on a terminal, and as periodic lines elsewhere.
pub(super) struct StatusLine {
    is_terminal: bool,
    /// When the line was last drawn, or created.
    drawn: Mutex<Instant>,
}

impl StatusLine {
    pub(super) fn begin() -> Self {
        Self { is_terminal: std::io::stderr().is_terminal(), drawn: Mutex::new(clock::instant()) }
    }

    pub(super) fn show(&self, status: impl Display) {
        let (mut drawn, now) = (self.drawn.lock(), clock::instant());
        let (pause, before, after) = if self.is_terminal { (REDRAW, "\r\x1b[K", "") } else { (LOG_INTERVAL, "", "\n") };
        if now - *drawn >= pause {
            *drawn = now;
            let _ = write!(std::io::stderr(), "{before}{}{after}", one_line(status));
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        if self.is_terminal {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

fn line(total: Option<u64>, unit: Unit, done: u64, keys: u64, elapsed: Duration) -> String {
    let seconds = elapsed.as_secs_f64().max(0.001);
    let rate = done as f64 / seconds;
    let speed = match unit {
        Unit::Bytes => format!("{}/s", bytes(rate as u64)),
        Unit::Keys => format!("{} keys/s", rate as u64),
    };
    let Some(total) = total.filter(|&total| total > 0) else {
        return format!("{keys} keys, {speed}");
    };
    let share = (done as f64 / total as f64).min(1.0);
    let filled = (share * CELLS as f64) as u64;
    let bar: String = (0..CELLS).map(|cell| if cell < filled { '#' } else { '.' }).collect();
    let left = if rate > 0.0 { duration(total.saturating_sub(done) as f64 / rate) } else { "?".to_owned() };
    format!("[{bar}] {:3.0} %, {keys} keys, {speed}, {left} left", share * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_tells_what_is_left() {
        let two_seconds = Duration::from_secs(2);
        assert_eq!(
            line(Some(100 << 20), Unit::Bytes, 25 << 20, 1000, two_seconds),
            "[######..................]  25 %, 1000 keys, 12.5 MiB/s, 0:06 left"
        );
        assert_eq!(line(None, Unit::Keys, 10, 10, two_seconds), "10 keys, 5 keys/s");
        assert_eq!(line(Some(0), Unit::Keys, 0, 0, Duration::ZERO), "0 keys, 0 keys/s");
    }
}
