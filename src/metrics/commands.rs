//! Metrics for commands, errors and wait times.

use std::sync::atomic::Ordering::Relaxed;

use super::exposition::Exposition;
use crate::stats::Counters;
use crate::stats::counters::CommandStats;
use crate::stats::waits::Wait;

/// Writes the counters that all shards share. A command appears once a client has sent it.
pub(crate) fn write_counters(page: &mut Exposition, counters: &Counters) {
    let used: Vec<_> = counters.named().filter(|(_, stats)| stats.is_used()).collect();
    let mut by_command = |name, help, counter: fn(&CommandStats) -> u64| {
        page.labelled(name, help, "command", used.iter().map(|(name, stats)| (name, counter(stats))));
    };
    by_command("commands_total", "Commands executed by this node for clients.", CommandStats::calls);
    by_command("commands_failed_total", "Executed commands that returned an error.", |stats| {
        stats.failed.load(Relaxed)
    });
    by_command("commands_rejected_total", "Commands rejected before execution.", |stats| stats.rejected.load(Relaxed));
    let tracked = used.into_iter().filter(|_| counters.tracks_latency());
    page.histograms("command_duration_seconds", "Command execution time, in seconds.", "command", tracked);
    let waits = Wait::ALL.map(|wait| (wait.name(), counters.waits_for(wait)));
    page.histograms(
        "wait_duration_seconds",
        "Time that log entries and read batches spend waiting, in seconds.",
        "wait",
        waits,
    );
    // A script can start an error with arbitrary data, which must not appear in metrics.
    let is_code = |code: &str| code.bytes().all(|byte| byte.is_ascii_uppercase());
    let errors = counters.errors.by_code().into_iter().filter(|(code, _)| is_code(code));
    page.labelled("errors_total", "Error replies, by error code.", "code", errors);
    page.single("keyspace_hits_total", "Successful key lookups.", counters.hits.sum());
    page.single("keyspace_misses_total", "Lookups of keys that do not exist.", counters.misses.sum());
    page.single("expired_keys_total", "Keys that expired.", counters.expired.load(Relaxed));
    page.single("evicted_keys_total", "Keys that were evicted.", counters.budget.evicted_keys.load(Relaxed));
}
