//! Tunes the C library's allocator, which RocksDB uses.

/// RocksDB's default size for the allocation blocks of a memtable, if the write buffer size is at least 8 MiB.
const MEMTABLE_BLOCK_BYTES: i32 = 1 << 20;
/// Free bytes to keep at the top of a heap, so that allocations just below the block size cause no system calls.
const KEPT_BYTES: i32 = 4 * MEMTABLE_BLOCK_BYTES;

/// Makes glibc return a memtable's blocks to the kernel when it is flushed.
///
/// By default, glibc raises its mmap threshold as soon as it frees a mapped block (mallopt(3)). Later blocks then come
/// from the heap of whichever thread applies a write, and each such heap stays at its peak size.
pub(super) fn return_memtables() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `mallopt` takes the allocator's lock and only sets a number.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MEMTABLE_BLOCK_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES);
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;

    /// Returns whether glibc uses mmap for this size: a mapping is rounded up to a page, a heap block by a few bytes.
    fn is_mapped(bytes: usize) -> bool {
        // SAFETY: the block is only measured and freed.
        unsafe {
            let block = std::hint::black_box(libc::malloc(bytes));
            let usable_bytes = libc::malloc_usable_size(block);
            libc::free(block);
            usable_bytes > bytes + 1024
        }
    }

    #[test]
    fn a_block_is_mapped_also_after_a_larger_one_was_freed() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        return_memtables();
        let block_bytes = MEMTABLE_BLOCK_BYTES as usize;
        assert!(is_mapped(16 * block_bytes));
        assert!(is_mapped(8 * block_bytes));
    }
}
