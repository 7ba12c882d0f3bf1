//! What the kernel reports about this process. A figure that cannot be read is 0.

#![expect(unsafe_code, reason = "rustix lacks getrusage and the clocks of other threads, and /proc is far slower")]

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use procfs::FromRead;
use procfs::process::StatM;

#[derive(Clone, Copy, Debug)]
pub(crate) struct CpuTime {
    pub(crate) user: Duration,
    pub(crate) system: Duration,
}

impl CpuTime {
    pub(crate) fn of_process() -> Self {
        Self::from_rusage(libc::RUSAGE_SELF)
    }

    pub(crate) fn of_children() -> Self {
        Self::from_rusage(libc::RUSAGE_CHILDREN)
    }

    pub(crate) fn of_main_thread() -> Self {
        // The low bits of a thread's clock ID in Linux. The higher bits are the complement of the thread's ID.
        const USER_AND_SYSTEM: libc::clockid_t = 0b100;
        const USER: libc::clockid_t = 0b101;
        let thread = std::process::id().cast_signed();
        let [user, both] = [USER, USER_AND_SYSTEM].map(|kind| {
            // SAFETY: the structure holds only integers, and the call writes nothing else.
            let time = unsafe {
                let mut time: libc::timespec = std::mem::zeroed();
                libc::clock_gettime((!thread << 3) | kind, &raw mut time);
                time
            };
            Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
        });
        Self { user, system: both.saturating_sub(user) }
    }

    fn from_rusage(who: libc::c_int) -> Self {
        // SAFETY: the structure holds only integers, and the call writes nothing else.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            libc::getrusage(who, &raw mut usage);
            usage
        };
        let duration = |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
        Self { user: duration(usage.ru_utime), system: duration(usage.ru_stime) }
    }
}

/// Returns the user and the system time of this process.
pub(crate) fn cpu_ms() -> [u64; 2] {
    let CpuTime { user, system } = CpuTime::of_process();
    [user, system].map(|time| time.as_millis() as u64)
}

/// Returns a number of pages from proc_pid_statm(5), in bytes.
pub(crate) fn memory_bytes(pages: fn(StatM) -> u64) -> u64 {
    // The file is one line of seven numbers, so a single read gets all of it.
    let mut line = [0; 256];
    let length = File::open("/proc/self/statm").and_then(|mut file| file.read(&mut line)).unwrap_or(0);
    StatM::from_read(&line[..length]).map_or(0, pages) * procfs::page_size()
}

#[cfg(test)]
mod tests {
    use procfs::process::Process;

    use super::*;

    #[test]
    fn figures_agree_with_proc() {
        let ticks = |time: Duration| time.as_millis() as u64 * procfs::ticks_per_second() / 1000;
        let before = CpuTime::of_process();
        let stat = Process::myself().unwrap().stat().unwrap();
        let after = CpuTime::of_process();
        for (before, read, after) in [(before.user, stat.utime, after.user), (before.system, stat.stime, after.system)]
        {
            assert!(ticks(before) <= read + 1 && read <= ticks(after) + 1, "{before:?} {read} {after:?}");
        }
        assert!(memory_bytes(|pages| pages.resident) > 0);
    }
}
