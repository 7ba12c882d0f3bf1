//! The memory of a Lua state: one range of addresses, which can be saved and put back.
//!
//! The range begins at a multiple of 2^32. Lua hashes tables and functions by the low 32 bits of their addresses, so even a
//! table with such keys has the same order in every process.
//!
//! A block has the size of its class. A free block holds the offset of the next free block of its class.

#![expect(unsafe_code, reason = "an allocator for a C library")]

use std::cell::Cell;
use std::io;
use std::ptr::null_mut;

use crate::limits::SCRIPT_MEMORY_MAX_BYTES;

const ALIGNMENT: usize = 1 << 32;
/// Up to this size, classes are [`STEP_BYTES`] apart. Above it, four classes double the size.
const SMALL_MAX_BYTES: usize = 256;
const STEP_BYTES: usize = 8;
const CLASSES: usize = 128;
/// Memory that stays with the process after a call.
const KEPT_BYTES: usize = 1 << 20;

// Lua counts the bytes of a text in an `int` (CVE-2025-46819), and raises an error for a table of 2^27 fields.
const _: () = assert!(SCRIPT_MEMORY_MAX_BYTES < i32::MAX as usize);

pub(super) struct Heap {
    base: *mut u8,
    /// Nothing from this offset on was handed out.
    top: Cell<usize>,
    limit: Cell<usize>,
    /// The offset of the first free block of each class, or 0.
    free: Cell<[u32; CLASSES]>,
}

/// The contents of a heap. They hold addresses, so they fit only that heap.
pub(super) struct Saved {
    base: *mut u8,
    pub(super) bytes: Box<[u8]>,
    free: [u32; CLASSES],
}

/// The class of a size, and the size of its blocks.
#[inline]
fn class_of(bytes: usize) -> (usize, usize) {
    if bytes <= SMALL_MAX_BYTES {
        let class = bytes.div_ceil(STEP_BYTES);
        return (class, class * STEP_BYTES);
    }
    let power = (bytes - 1).ilog2();
    let quarters = ((bytes - 1) >> (power - 2)) + 1;
    let doublings = (power - SMALL_MAX_BYTES.ilog2()) as usize;
    (SMALL_MAX_BYTES / STEP_BYTES + doublings * 4 + quarters - 4, quarters << (power - 2))
}

impl Heap {
    /// Reserves the addresses. Only pages that are used take memory.
    pub(super) fn new() -> io::Result<Self> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the mapping is new, and all ranges are parts of it.
        unsafe {
            let start = libc::mmap(null_mut(), ALIGNMENT + SCRIPT_MEMORY_MAX_BYTES, libc::PROT_NONE, flags, -1, 0);
            if start == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            let before = start.addr().next_multiple_of(ALIGNMENT) - start.addr();
            let base = start.byte_add(before);
            libc::munmap(start, before);
            libc::munmap(base.byte_add(SCRIPT_MEMORY_MAX_BYTES), ALIGNMENT - before);
            let heap = Self { base: base.cast(), top: 0.into(), limit: 0.into(), free: [0; CLASSES].into() };
            if libc::mprotect(base, SCRIPT_MEMORY_MAX_BYTES, libc::PROT_READ | libc::PROT_WRITE) != 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(heap)
        }
    }

    /// Forgets all blocks.
    pub(super) fn clear(&self) {
        self.top.set(STEP_BYTES);
        self.free.set([0; CLASSES]);
    }

    /// Lets the heap grow by so many bytes.
    pub(super) fn allow(&self, bytes: usize) {
        self.limit.set(self.top.get().saturating_add(bytes).min(SCRIPT_MEMORY_MAX_BYTES));
    }

    pub(super) fn save(&self) -> Saved {
        // SAFETY: mapped memory is initialised, and `top` is inside it.
        let bytes = unsafe { std::slice::from_raw_parts(self.base, self.top.get()) }.into();
        Saved { base: self.base, bytes, free: self.free.get() }
    }

    pub(super) fn restore(&self, saved: &Saved) {
        assert_eq!(saved.base, self.base, "an image belongs to one heap");
        // SAFETY: the bytes came from this place.
        unsafe { self.base.copy_from_nonoverlapping(saved.bytes.as_ptr(), saved.bytes.len()) };
        self.top.set(saved.bytes.len());
        self.free.set(saved.free);
    }

    /// Gives the pages of a large state back to the system. The state is gone.
    pub(super) fn release(&self) {
        if let Some(beyond @ 1..) = self.top.get().checked_sub(KEPT_BYTES) {
            // SAFETY: the range is inside the mapping, and stays mapped.
            unsafe { libc::madvise(self.base.add(KEPT_BYTES).cast(), beyond, libc::MADV_DONTNEED) };
        }
    }

    /// C's `realloc`, with the old size given. `None` at the limit.
    ///
    /// # Safety
    /// `old` is null, or a block of this heap that was asked for with `old_bytes`.
    #[inline]
    pub(super) unsafe fn resize(&self, old: *mut u8, old_bytes: usize, bytes: usize) -> Option<*mut u8> {
        if bytes > SCRIPT_MEMORY_MAX_BYTES {
            return None;
        }
        let ((class, size), (old_class, _)) = (class_of(bytes), class_of(old_bytes));
        if class == old_class {
            return Some(old);
        }
        let free = self.free.as_array_of_cells();
        let mut new = null_mut::<u8>();
        // SAFETY: all offsets are below `top`. Blocks are aligned, have room for an offset, and do not overlap.
        unsafe {
            if let offset @ 1.. = free[class].get() {
                new = self.base.add(offset as usize);
                free[class].set(new.cast::<u32>().read());
            } else if bytes > 0 {
                let top = Some(self.top.get() + size).filter(|&top| top <= self.limit.get())?;
                new = self.base.add(self.top.replace(top));
            }
            if !old.is_null() {
                if bytes > 0 {
                    new.copy_from_nonoverlapping(old, old_bytes.min(bytes));
                }
                old.cast::<u32>().write(free[old_class].replace(old.addr() as u32));
            }
        }
        Some(new)
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        // SAFETY: the mapping is this heap's own.
        unsafe { libc::munmap(self.base.cast(), SCRIPT_MEMORY_MAX_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_has_one_size_that_holds_its_requests() {
        let mut sizes = [None; CLASSES];
        let large = (12..=SCRIPT_MEMORY_MAX_BYTES.ilog2()).flat_map(|power| [(1 << power) - 1, 1 << power]);
        for bytes in (0..70_000).chain(large) {
            let (class, size) = class_of(bytes);
            assert!(size >= bytes && size <= bytes + bytes / 4 + STEP_BYTES && size % STEP_BYTES == 0, "{bytes}");
            assert_eq!(*sizes[class].get_or_insert(size), size, "{bytes}");
        }
    }
}
