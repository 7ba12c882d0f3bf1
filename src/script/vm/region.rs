//! The address range of one Lua state.
//!
//! The range starts at a multiple of 2^32. Lua hashes tables and functions by the low 32 bits of their addresses, so
//! even a table with such keys iterates in the same order in every process.
//!
//! The whole range is reserved up front, so that no other mapping can take part of it. If the process has an address
//! space limit, only the part in use is mapped, which relies on the kernel placing other mappings far away.

#![expect(unsafe_code, reason = "memory mappings")]

use std::cell::Cell;
use std::io;

use rustix::process::{Resource, getrlimit};

use crate::limits::SCRIPT_MEMORY_MAX_BYTES;

const ALIGNMENT: usize = 1 << 32;
/// The multiples of [`ALIGNMENT`] to try as the base: above a low-mapped executable and its heap, and within 47 bits.
const SLOTS: std::ops::Range<usize> = 16..1 << 15;
/// A region grows in multiples of this size, and keeps at least one unit between calls.
pub(super) const UNIT_BYTES: usize = 1 << 20;

pub(super) struct Region {
    base: *mut u8,
    /// Bytes that stay mapped for the lifetime of the region.
    reserved_bytes: usize,
    mapped_bytes: Cell<usize>,
}

/// Maps zeroed memory at an address. Returns `None` if something else is mapped there.
fn map_at(address: usize, bytes: usize) -> io::Result<Option<*mut u8>> {
    let (hint, access) = (std::ptr::without_provenance_mut(address), libc::PROT_READ | libc::PROT_WRITE);
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: without `MAP_FIXED` the address is a hint, and no existing mapping is replaced.
    let start = unsafe { libc::mmap(hint, bytes, access, flags, -1, 0) };
    if start == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    if start.addr() != address {
        // SAFETY: the mapping was made above, and nothing refers to it.
        unsafe { libc::munmap(start, bytes) };
        return Ok(None);
    }
    Ok(Some(start.cast()))
}

fn occupied() -> io::Error {
    io::Error::new(io::ErrorKind::OutOfMemory, "no free address range")
}

impl Region {
    pub(super) fn new() -> io::Result<Self> {
        if getrlimit(Resource::As).current.is_some() {
            return Self::reserve(UNIT_BYTES);
        }
        // Strict overcommit accounting may refuse the whole range too.
        Self::reserve(SCRIPT_MEMORY_MAX_BYTES).or_else(|_| Self::reserve(UNIT_BYTES))
    }

    fn reserve(bytes: usize) -> io::Result<Self> {
        for slot in SLOTS {
            if let Some(base) = map_at(slot * ALIGNMENT, bytes)? {
                return Ok(Self { base, reserved_bytes: bytes, mapped_bytes: bytes.into() });
            }
        }
        Err(occupied())
    }

    #[inline]
    pub(super) fn base(&self) -> *mut u8 {
        self.base
    }

    /// Maps the first `bytes` of the region. `bytes` must be a multiple of [`UNIT_BYTES`].
    pub(super) fn extend(&self, bytes: usize) -> io::Result<()> {
        let mapped = self.mapped_bytes.get();
        if bytes > mapped {
            map_at(self.base.addr() + mapped, bytes - mapped)?.ok_or_else(occupied)?;
            self.mapped_bytes.set(bytes);
        }
        Ok(())
    }

    /// Returns the pages beyond `kept_bytes`, a multiple of [`UNIT_BYTES`], to the operating system, and unmaps
    /// everything beyond the reservation. At most `used_bytes` were touched.
    pub(super) fn shrink(&self, used_bytes: usize, kept_bytes: usize) {
        if let Some(bytes @ 1..) = used_bytes.min(self.reserved_bytes).checked_sub(kept_bytes) {
            // SAFETY: the range is inside the mapping, and its contents are no longer needed.
            unsafe { libc::madvise(self.base.add(kept_bytes).cast(), bytes, libc::MADV_DONTNEED) };
        }
        if let bytes @ 1.. = self.mapped_bytes.replace(self.reserved_bytes) - self.reserved_bytes {
            // SAFETY: `extend` has mapped the range, and its contents are no longer needed.
            unsafe { libc::munmap(self.base.add(self.reserved_bytes).cast(), bytes) };
        }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // SAFETY: the mapping belongs to this region.
        unsafe { libc::munmap(self.base.cast(), self.mapped_bytes.get()) };
    }
}
