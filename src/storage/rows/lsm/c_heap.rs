//! The C library's allocator, from which RocksDB takes its memory.

/// The blocks of a memtable, at RocksDB's default size.
const MEMTABLE_BLOCK_BYTES: i32 = 1 << 20;
/// Free bytes that the end of a heap keeps, so that values just below the size of a block cause no system calls.
const KEPT_BYTES: i32 = 4 * MEMTABLE_BLOCK_BYTES;

/// Has the blocks of a memtable returned to the kernel when it is flushed.
///
/// By default glibc stops mapping blocks of a size one by one as soon as it has freed one (mallopt(3)). They then come from the
/// heap of whichever thread applies a write, and every such heap keeps the most that it has ever held.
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

    /// A mapping ends with a whole page, a block of a heap within a few bytes.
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
