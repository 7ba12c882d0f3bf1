//! The CPU time of the process and of its threads.

/// CPU time in clock ticks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CpuTimes {
    pub(crate) user: u64,
    pub(crate) system: u64,
    pub(crate) children_user: u64,
    pub(crate) children_system: u64,
}

impl CpuTimes {
    /// Returns the user and the system time of this process.
    pub(crate) fn of_process_ms() -> [u64; 2] {
        let times = Self::read("/proc/self/stat").unwrap_or_default();
        [times.user, times.system].map(|ticks| ticks * 1000 / rustix::param::clock_ticks_per_second())
    }

    pub(crate) fn read(path: &str) -> Option<Self> {
        Self::parse(&std::fs::read_to_string(path).ok()?)
    }

    /// Parses a proc_pid_stat(5) line. The times are fields 14 to 17; the name in field 2 may contain anything.
    fn parse(line: &str) -> Option<Self> {
        let (_, after_name) = line.rsplit_once(") ")?;
        let mut times = after_name.split(' ').skip(11).map_while(|field| field.parse().ok());
        Some(Self {
            user: times.next()?,
            system: times.next()?,
            children_user: times.next()?,
            children_system: times.next()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_times_are_found_behind_any_name() {
        let line = "7 (a) b (c) S 1 7 7 0 -1 4194560 96 0 3 0 150 25 2 1 20 0 5 0 100 200 300\n";
        let times = CpuTimes { user: 150, system: 25, children_user: 2, children_system: 1 };
        assert_eq!(CpuTimes::parse(line), Some(times));
        assert_eq!(CpuTimes::parse("7 (a) S 1"), None);
        assert!(CpuTimes::read("/proc/self/stat").is_some());
    }
}
