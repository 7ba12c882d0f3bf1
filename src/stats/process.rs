//! Process-wide counters of connections, traffic and denials.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::striped::StripedCounter;

/// The number of samples over which the instantaneous rates are averaged.
const RATE_SAMPLES: usize = 16;

/// Counters since start or `CONFIG RESETSTAT`.
#[derive(Default)]
pub struct Stats {
    pub(crate) connections: AtomicU64,
    /// Connections rejected by `maxclients` or protected mode.
    pub(crate) rejected_connections: AtomicU64,
    pub(crate) commands: StripedCounter,
    pub(crate) bytes_in: StripedCounter,
    pub(crate) bytes_out: StripedCounter,
    /// Reads from sockets.
    pub(crate) reads: StripedCounter,
    /// Writes to sockets.
    pub(crate) writes: StripedCounter,
    /// Clients closed because their replies or push messages exceeded the output buffer limit.
    pub(crate) output_limit_disconnections: AtomicU64,
    /// Clients closed because of `maxmemory-clients`.
    pub(crate) evicted_clients: AtomicU64,
    /// Clients closed because their buffered input exceeded the query buffer limit.
    pub(crate) query_limit_disconnections: AtomicU64,
    pub(crate) auth_failures: AtomicU64,
    pub(crate) denied_commands: AtomicU64,
    pub(crate) denied_keys: AtomicU64,
    pub(crate) denied_channels: AtomicU64,
    pub(crate) denied_databases: AtomicU64,
    /// Largest `used_memory` seen, in bytes.
    pub(crate) peak_memory: AtomicU64,
    rates: Mutex<[Rate; 3]>,
    /// Rate-limits log messages about unauthenticated clients and HTTP requests.
    pub(crate) strangers: Seldom,
}

/// Limits a log message to one per minute, so that clients who can trigger it cannot fill the disk.
#[derive(Default)]
pub(crate) struct Seldom {
    /// When the message may be logged again, in ms since the Unix epoch.
    next_ms: AtomicI64,
    unsaid: AtomicU64,
}

impl Seldom {
    const MINUTE_MS: i64 = 60_000;

    /// If the message may be logged now, returns how often it was suppressed since the last time.
    pub(crate) fn say(&self, now_ms: i64) -> Option<u64> {
        let next_ms = self.next_ms.load(Ordering::Relaxed);
        let later = now_ms + Self::MINUTE_MS;
        // A clock that has gone back must not suppress the message for long.
        let is_due = now_ms >= next_ms || next_ms > later;
        if is_due && self.next_ms.compare_exchange(next_ms, later, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            return Some(self.unsaid.swap(0, Ordering::Relaxed));
        }
        self.unsaid.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[derive(Clone, Copy, Default)]
struct Rate {
    last_value: u64,
    last_ms: i64,
    samples: [u64; RATE_SAMPLES],
    next: usize,
}

impl Rate {
    fn sample(&mut self, value: u64, now_ms: i64) {
        let elapsed = now_ms.saturating_sub(self.last_ms).max(1).unsigned_abs();
        if self.last_ms != 0 {
            self.samples[self.next] = value.saturating_sub(self.last_value) * 1000 / elapsed;
            self.next = (self.next + 1) % RATE_SAMPLES;
        }
        (self.last_value, self.last_ms) = (value, now_ms);
    }

    fn per_second(&self) -> u64 {
        self.samples.iter().sum::<u64>() / RATE_SAMPLES as u64
    }
}

impl Stats {
    /// Takes a sample of the rates; called ten times a second.
    pub(crate) fn sample_rates(&self, now_ms: i64) {
        let values = [self.commands.sum(), self.bytes_in.sum(), self.bytes_out.sum()];
        let mut rates = self.rates.lock();
        for (rate, value) in rates.iter_mut().zip(values) {
            rate.sample(value, now_ms);
        }
    }

    /// Returns commands, bytes received and bytes sent per second, averaged over the last samples.
    pub(crate) fn rates(&self) -> [u64; 3] {
        self.rates.lock().map(|rate| rate.per_second())
    }

    /// Implements `CONFIG RESETSTAT`.
    pub(crate) fn reset(&self) {
        for counter in [
            &self.connections,
            &self.rejected_connections,
            &self.output_limit_disconnections,
            &self.evicted_clients,
            &self.query_limit_disconnections,
            &self.auth_failures,
            &self.denied_commands,
            &self.denied_keys,
            &self.denied_channels,
            &self.denied_databases,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
        for counter in [&self.commands, &self.bytes_in, &self.bytes_out, &self.reads, &self.writes] {
            counter.reset();
        }
        *self.rates.lock() = Default::default();
    }
}
