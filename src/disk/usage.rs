//! Detects whether a thread's reads went to a device or were served from the page cache.
//!
//! `/proc/thread-self/io` has the same count, but reading it takes three system calls, and this check is on hot paths.

use std::cell::Cell;

/// Returns whether this thread has read from a device since its last call.
pub(crate) fn thread_has_read() -> bool {
    thread_local! {
        static SEEN: Cell<libc::c_long> = const { Cell::new(0) };
    }
    let reads = thread_reads();
    SEEN.replace(reads) != reads
}

/// Returns a counter that changes whenever this thread reads from a device.
pub(crate) fn thread_reads() -> libc::c_long {
    // SAFETY: all zeros is a valid `rusage`, and the call writes only to it. If the call fails, the zeros remain.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    // A kernel without I/O accounting still counts major page faults in mapped files.
    usage.ru_inblock.wrapping_add(usage.ru_majflt)
}
