//! Whether a thread's reads have gone to a device or were served by the page cache.
//!
//! `/proc/thread-self/io` has the same count, but reading it takes three system calls, and this is asked after every log entry.

use std::cell::Cell;

/// Whether this thread has read from a device since it last asked.
pub fn thread_has_read() -> bool {
    thread_local! {
        static SEEN: Cell<libc::c_long> = const { Cell::new(0) };
    }
    let reads = thread_reads();
    SEEN.replace(reads) != reads
}

/// A count that changes whenever this thread reads from a device.
pub(crate) fn thread_reads() -> libc::c_long {
    // SAFETY: all zeros is a valid `rusage`, and the call writes nothing else. If it fails, the zeros stay.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    // A kernel without I/O accounting still counts the faults of mapped files.
    usage.ru_inblock.wrapping_add(usage.ru_majflt)
}
