//! What the kernel reports about this process. Everything is 0 without `/proc`.

use procfs::process::{Process, StatM};

/// Returns the user and the system time of this process.
pub(crate) fn cpu_ms() -> [u64; 2] {
    let ticks = Process::myself().and_then(|it| it.stat()).map(|it| [it.utime, it.stime]);
    ticks.unwrap_or_default().map(|ticks| ticks * 1000 / procfs::ticks_per_second())
}

/// Returns a number of pages from proc_pid_statm(5), in bytes.
pub(crate) fn memory_bytes(pages: fn(StatM) -> u64) -> u64 {
    Process::myself().and_then(|it| it.statm()).map_or(0, pages) * procfs::page_size()
}
