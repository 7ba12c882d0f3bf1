//! The memory usage of the process, as reported by the allocator and the kernel.

use std::ops::Range;
use std::sync::LazyLock;

pub(crate) use crate::cluster::{AllocatorUsage, allocator};
pub(crate) use crate::stats::machine::{allowed_total, container_limit, machine_total};
use crate::types::compaction;

/// Returns the resident set size of the process in bytes.
pub(crate) fn resident_set() -> u64 {
    crate::stats::usage::memory_bytes(|pages| pages.resident)
}

/// Releases the allocator's free pages to the operating system (`MEMORY PURGE`).
pub(crate) fn purge() {
    crate::runtime::purge_allocator();
}

/// Disables the allocator's cache for this thread. Returns the sparse-slab predicate for
/// [`Compaction::new`](compaction::Compaction::new).
pub(super) fn prepare_thread_for_compaction() -> fn(usize) -> bool {
    // A program that embeds the server may use another allocator, whose addresses must not be passed to jemalloc.
    let uses_jemalloc = tikv_jemalloc_ctl::thread::allocatedp::read().is_ok_and(|allocated| {
        let before = allocated.get();
        drop(std::hint::black_box(Box::new(0_u8)));
        allocated.get() != before
    });
    #[expect(unsafe_code, reason = "jemalloc's control interface is untyped")]
    // SAFETY: `thread.tcache.enabled` takes a `bool`.
    let disabled = unsafe { tikv_jemalloc_ctl::raw::write(b"thread.tcache.enabled\0", false) };
    if uses_jemalloc && disabled.is_ok() { is_in_sparse_slab } else { |_| false }
}

/// Returns whether the jemalloc slab that contains `address` is sparsely used. The address must be that of a live
/// allocation.
fn is_in_sparse_slab(mut address: usize) -> bool {
    static QUERY: LazyLock<Option<[usize; 3]>> = LazyLock::new(|| {
        let mut query = [0; 3];
        let found = tikv_jemalloc_ctl::raw::name_to_mib(b"experimental.utilization.batch_query\0", &mut query);
        found.ok().map(|()| query)
    });
    let Some(query) = &*QUERY else { return false };
    // The output: the slab's free regions, total regions, and size in bytes.
    let mut slab = [0_usize; 3];
    let mut slab_bytes = size_of_val(&slab);
    let (answer, question) = (slab.as_mut_ptr().cast(), (&raw mut address).cast());
    #[expect(unsafe_code, reason = "jemalloc's control interface is untyped")]
    // SAFETY: the query reads one pointer and writes three numbers, and checks both lengths. jemalloc looks the pointer
    // up in its own page map, which covers every live allocation.
    let status = unsafe {
        tikv_jemalloc_sys::mallctlbymib(
            query.as_ptr(),
            query.len(),
            answer,
            &mut slab_bytes,
            question,
            size_of::<usize>(),
        )
    };
    status == 0 && compaction::is_sparse(slab[0], slab[1])
}

/// The read-only mappings of the executable and its libraries.
pub(in crate::server) struct ProgramPages(Vec<Range<usize>>);

impl ProgramPages {
    /// Must be called while no other thread can resolve a host name: the C library's resolver maps files, and unmaps
    /// some of them again.
    pub(in crate::server) fn find() -> Self {
        Self(unchanged_file_mappings(&std::fs::read_to_string("/proc/self/smaps").unwrap_or_default()))
    }

    /// Drops these pages from the resident set, so that only those used from now on become resident again. Relocation
    /// tables, static initialisers and the startup code have run once and are no longer needed.
    ///
    /// The pages stay in the page cache until the kernel evicts them, so using one again needs no disk read.
    pub(in crate::server) fn unmap(self) {
        for range in self.0 {
            let start = std::ptr::without_provenance_mut(range.start);
            #[expect(unsafe_code, reason = "there is no safe interface to madvise")]
            // SAFETY: the range is a read-only file mapping without private copies of pages, so the next access maps
            // the same bytes again. The dynamic linker created the mapping at program start, and never removes it.
            let _ = unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) };
        }
    }
}

/// Returns the private read-only file mappings in which no page was modified, for example by a relocation or a
/// debugger.
fn unchanged_file_mappings(smaps: &str) -> Vec<Range<usize>> {
    let (mut found, mut candidate) = (Vec::new(), None);
    // Every process has anonymous pages, if only its stack. An emulated /proc that reports none cannot be trusted about
    // modified pages.
    if smaps.lines().filter_map(|line| line.strip_prefix("Anonymous:")).all(|size| size.trim() == "0 kB") {
        return found;
    }
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Anonymous:" | "Swap:", kib, _] if kib != "0" => candidate = None,
            // `VmFlags` is the last field of a mapping.
            ["VmFlags:", ..] => found.extend(candidate.take()),
            [addresses, "r--p" | "r-xp", _offset, _device, _inode, path, ..] if path.starts_with('/') => {
                let parse = |address| usize::from_str_radix(address, 16).ok();
                candidate = addresses.split_once('-').and_then(|(start, end)| Some(parse(start)?..parse(end)?));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mappings_that_equal_their_files_are_unmapped() {
        let smaps = [
            ("1000-2000 r-xp 00000000 fe:00 7 /usr/bin/kvorum (deleted)", 0, 0),
            ("2000-3000 r--p 00001000 fe:00 7 /usr/bin/kvorum", 4, 0),
            ("3000-4000 r--p 00002000 fe:00 7 /usr/bin/kvorum", 0, 4),
            ("4000-5000 rw-p 00003000 fe:00 7 /usr/bin/kvorum", 0, 0),
            ("5000-6000 r--s 00000000 fe:00 8 /data/data.mdb", 0, 0),
            ("6000-7000 r--p 00000000 00:00 0", 0, 0),
            ("7000-8000 r-xp 00000000 00:00 0 [vdso]", 0, 0),
            ("a000-b000 r--p 00000000 fe:00 9 /usr/lib/libc.so.6", 0, 0),
        ]
        .map(|(head, changed, swapped)| format!("{head}\nAnonymous: {changed} kB\nSwap: {swapped} kB\nVmFlags: rd\n"));
        assert_eq!(unchanged_file_mappings(&smaps.concat()), [0x1000..0x2000, 0xa000..0xb000]);
        assert!(unchanged_file_mappings(&smaps[0]).is_empty(), "no changed page is reported at all");
    }
}
