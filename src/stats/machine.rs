//! The memory of the machine, and the part of it that this process may use.

use std::path::Path;

/// The files of a cgroup that hold a limit, each with the start of the limit's line. Above `memory.high`, the kernel
/// throttles the process.
const V2_LIMITS: [(&str, &str); 2] = [("memory.max", ""), ("memory.high", "")];
/// A container sees the limit of a parent outside its mount only in `memory.stat`.
const V1_LIMITS: [(&str, &str); 2] = [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")];

/// Returns the machine's physical memory in bytes.
pub(crate) fn machine_total() -> u64 {
    let kibibytes = std::fs::read_to_string("/proc/meminfo")
        .ok()
        .and_then(|meminfo| meminfo.lines().next()?.split_whitespace().nth(1)?.parse::<u64>().ok())
        .unwrap_or_default();
    kibibytes * 1024
}

/// Returns `MemAvailable` from proc(5) in bytes. That value describes the host, so it is capped by a container's limit.
pub(crate) fn available() -> Option<u64> {
    let meminfo = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let bytes = line.split_whitespace().next()?.parse::<u64>().ok()? * 1024;
    Some(bytes.min(container_limit().unwrap_or(u64::MAX)))
}

/// Returns the bytes that this process could still allocate. File-backed pages are reclaimable and count as free.
pub(crate) fn free_for_process() -> u64 {
    let anonymous_bytes = super::usage::memory_bytes(|pages| pages.resident.saturating_sub(pages.shared));
    allowed_total().saturating_sub(anonymous_bytes).min(available().unwrap_or(u64::MAX))
}

/// Returns the bytes that this process may use: its cgroup limit, or else the machine's memory.
pub(crate) fn allowed_total() -> u64 {
    container_limit().unwrap_or_else(machine_total)
}

/// Returns this process's cgroup memory limit in bytes, if it is below the machine's memory. Cgroups v1 report "no
/// limit" as a huge number.
pub(crate) fn container_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    group_limit(Path::new("/sys/fs/cgroup"), &groups).filter(|limit| *limit < machine_total())
}

/// Returns the lowest limit of a process's cgroups and their ancestors, given the text of its `/proc/<pid>/cgroup`. See
/// cgroups(7): v1 has a separate hierarchy for memory, v2 one for everything.
fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (_, controllers_and_path) = line.split_once(':')?;
        let (controllers, path) = controllers_and_path.split_once(':')?;
        let (root, limits) = match controllers {
            "" => (root.to_owned(), V2_LIMITS),
            _ if controllers.split(',').any(|one| one == "memory") => (root.join("memory"), V1_LIMITS),
            _ => return None,
        };
        // In a container, the path may exist only on the host. The container's own cgroup is then the root.
        let inner = root.join(path.trim_start_matches('/'));
        let read = |group: &Path, (file, label): (&str, &str)| {
            let text = std::fs::read_to_string(group.join(file)).ok()?;
            text.lines().find_map(|line| line.strip_prefix(label))?.trim().parse::<u64>().ok()
        };
        let groups = inner.ancestors().take_while(|group| group.starts_with(&root));
        groups.flat_map(|group| limits.map(|limit| read(group, limit))).flatten().min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_groups_counts() {
        let root = tempfile::tempdir().expect("a directory");
        let limit = |group: &str, file: &str, text: &str| {
            std::fs::create_dir_all(root.path().join(group)).expect("a group");
            std::fs::write(root.path().join(group).join(file), text).expect("its limit");
        };
        let found = |groups| group_limit(root.path(), groups);
        assert_eq!(found("0::/\n"), None);
        limit("a/b", "memory.max", "max\n");
        assert_eq!(found("0::/a/b\n"), None);
        limit("a", "memory.max", "1000\n");
        assert_eq!(found("0::/a/b\n"), Some(1000));
        limit("memory/c", "memory.limit_in_bytes", "500\n");
        assert_eq!(found("5:cpu:/c\n4:memory:/c\n0::/a/b\n"), Some(500));
        limit("memory", "memory.limit_in_bytes", "700\n");
        assert_eq!(found("4:memory:/docker/1234\n"), Some(700), "a path from outside the container");
        limit("memory", "memory.stat", "cache 1\nhierarchical_memory_limit 600\nhierarchical_memsw_limit 2\n");
        assert_eq!(found("4:memory:/docker/1234\n"), Some(600), "a parent that the container cannot see");
        limit("a/b", "memory.high", "900\n");
        assert_eq!(found("0::/a/b\n"), Some(900));
    }
}
