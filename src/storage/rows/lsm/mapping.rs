//! Zeroed memory that bypasses the allocator.
//!
//! `maxmemory` is compared with the allocator's total, and must not include the caches of the disk engines.

use std::ptr::{self, NonNull};

/// An anonymous mapping. Its pages become resident when they are first written.
pub(super) struct Mapping {
    start: NonNull<u8>,
    bytes: usize,
}

// SAFETY: the mapping is owned like a `Box<[u8]>`, and belongs to no thread.
unsafe impl Send for Mapping {}
// SAFETY: a shared reference allows only reads.
unsafe impl Sync for Mapping {}

impl Mapping {
    pub(super) fn new(bytes: usize) -> Option<Self> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: a new anonymous mapping at an address of the kernel's choice affects no existing memory.
        let start = unsafe { libc::mmap(ptr::null_mut(), bytes, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return None;
        }
        // With huge pages, a few rows would make the whole cache resident. The call fails harmlessly on a kernel
        // without them.
        // SAFETY: the range is the new mapping, and the advice does not change its contents.
        unsafe { libc::madvise(start, bytes, libc::MADV_NOHUGEPAGE) };
        Some(Self { start: NonNull::new(start.cast())?, bytes })
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: as in `bytes_mut`.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.bytes) }
    }

    #[inline]
    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: the range is mapped until `drop`, was zeroed by the kernel, and is reachable only through `self`.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.bytes) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the range is this mapping, and no reference to it outlives `self`.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
    }
}
