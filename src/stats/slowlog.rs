//! The slow log: the commands that took longer than a threshold.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use super::command_log::Origin;
use super::command_log::{CommandLog, LogKind};
use super::latency::LatencyMonitor;
use crate::clock;
use crate::command::{CommandSpec, Flags};

pub(crate) struct SlowLog {
    /// The lower of the slow log's and the latency monitor's thresholds. Faster commands are ignored.
    watched_nanos: AtomicU64,
    /// `latency-monitor-threshold`; 0 turns the monitor off.
    monitor_millis: AtomicU64,
    pub(crate) latency: LatencyMonitor,
    /// Slow commands, with their execution time in microseconds.
    pub(crate) executions: CommandLog,
    /// The first command of each log entry or batch of reads that waited long, with the wait in microseconds.
    pub(crate) waits: CommandLog,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            watched_nanos: AtomicU64::new(u64::MAX),
            monitor_millis: AtomicU64::new(0),
            latency: LatencyMonitor::default(),
            executions: CommandLog::default(),
            waits: CommandLog::default(),
        }
    }
}

impl SlowLog {
    /// Applies `slowlog-log-slower-than`, `slowlog-max-len` and `latency-monitor-threshold`.
    pub(crate) fn configure(&self, threshold_micros: i64, length_max: u64, monitor_millis: u64) {
        self.executions.configure(threshold_micros, length_max);
        self.waits.configure(threshold_micros, length_max);
        self.monitor_millis.store(monitor_millis, Ordering::Relaxed);
        let logged = u64::try_from(threshold_micros).map_or(u64::MAX, |micros| micros.saturating_mul(1000));
        let monitored = if monitor_millis == 0 { u64::MAX } else { monitor_millis.saturating_mul(1_000_000) };
        self.watched_nanos.store(logged.min(monitored), Ordering::Relaxed);
    }

    /// Records a command if it was slow.
    #[inline]
    pub(crate) fn observe(&self, spec: &CommandSpec, nanos: u64, args: &[&[u8]], origin: impl FnOnce() -> Origin) {
        if nanos >= self.watched_nanos.load(Ordering::Relaxed) {
            self.note(spec, nanos, args, origin());
        }
    }

    #[cold]
    fn note(&self, spec: &CommandSpec, nanos: u64, args: &[&[u8]], origin: Origin) {
        self.monitor(if spec.flags.has(Flags::FAST) { "fast-command" } else { "command" }, nanos);
        if self.executions.takes(nanos / 1000) && !spec.flags.has(Flags::SKIP_SLOWLOG) {
            self.executions.note(LogKind::Slow, nanos / 1000, args, origin);
        }
    }

    /// Reports an event to the latency monitor if it reaches the threshold.
    pub(crate) fn monitor(&self, event: &'static str, nanos: u64) {
        let (monitor_millis, millis) = (self.monitor_millis.load(Ordering::Relaxed), nanos / 1_000_000);
        if monitor_millis > 0 && millis >= monitor_millis {
            self.latency.note(event, clock::wall().0 / 1000, millis);
        }
    }
}
