//! A byte string with a small header, referenced by a six-byte pointer.
//!
//! ```text
//! | access clock: AtomicU32 | length: u16 | length bytes |
//! | access clock: AtomicU32 | length: u16 | owners: AtomicU16 | length bytes |              from 1,024 bytes on
//! | access clock: AtomicU32 | u16::MAX | owners: AtomicU16 | length: u64 | length bytes |   from 65,535 bytes on
//! ```
//!
//! A `Box<[u8]>` would need no unsafe code, but it is 10 bytes wider, has no room for the clock, and is rounded up to
//! the allocator's size classes instead of a multiple of four bytes (`slab`).
//!
//! Cloning copies a blob below 1,024 bytes and shares a longer one, like an `Arc`, among up to 255 owners. This bounds
//! the time to copy a page of records for a snapshot. The low byte of `owners` is the reference count. The high byte
//! counts the references that only snapshots hold. While both are equal, the blob is snapshot memory (`sharing`).
//!
//! This module does not interpret the bytes. The engine's only other unsafe modules are `slab` and `cpu`.

use std::ptr::{self, NonNull};
use std::slice;
use std::sync::atomic::{self, AtomicU16, AtomicU32, Ordering};

use super::sharing::{self, Keep};
use super::{cpu, slab};
use crate::types::compaction::Compaction;

const LENGTH_AT: usize = size_of::<AtomicU32>();
/// Offset of the bytes in a short blob, and of `owners` in a shareable blob.
const SHORT_HEADER_BYTES: usize = LENGTH_AT + size_of::<u16>();
/// Offset of the bytes in a shareable blob, and of the 64-bit length in a long blob.
const SHARED_HEADER_BYTES: usize = SHORT_HEADER_BYTES + size_of::<AtomicU16>();
const LONG_HEADER_BYTES: usize = SHARED_HEADER_BYTES + size_of::<u64>();
/// Minimum length at which clones share their memory.
const SHARED_MIN_BYTES: usize = 1024;
/// Bytes to prefetch: enough for a typical record.
const PREFETCHED_BYTES: usize = 96;
/// Value of the 16-bit length which means that a 64-bit length follows.
const LONG: u16 = u16::MAX;
/// The reference count within `owners`.
const OWNERS_MASK: u16 = 0xff;
/// Added to `owners` for each reference that only snapshots hold.
const KEPT: u16 = 0x100;

/// Owned bytes and their access clock.
///
/// `Send` and `Sync` are sound: a blob owns its memory like a `Box<[u8]>` or an `Arc<[u8]>`, and any thread may free
/// it. Through a shared reference the bytes and the length are only read, and the clock and `owners` are atomic.
#[repr(C, packed(2))]
pub(super) struct Blob {
    /// `low` and `high` form the address of [`whole_bytes`]`(length)` bytes from [`slab`]: an initialised header
    /// followed by `length` initialised bytes. Only the clones counted in `owners` point to this memory.
    low: u32,
    high: u16,
}

/// Returns the size of a blob including its header.
const fn whole_bytes(length: usize) -> usize {
    if length < SHARED_MIN_BYTES {
        length + SHORT_HEADER_BYTES
    } else if length < LONG as usize {
        length + SHARED_HEADER_BYTES
    } else {
        length + LONG_HEADER_BYTES
    }
}

#[inline]
fn split_address(memory: NonNull<u8>) -> (u32, u16) {
    // Linux returns addresses above 48 bits only on request, and jemalloc does not request them.
    let address = memory.expose_provenance().get() as u64;
    (address as u32, u16::try_from(address >> u32::BITS).expect("addresses have at most 48 bits"))
}

impl Blob {
    /// Allocates a blob that holds the concatenation of `parts`.
    pub(super) fn concat(parts: &[&[u8]], clock: u32) -> Self {
        let total: usize = parts.iter().map(|part| part.len()).sum();
        let memory = slab::allocate(whole_bytes(total));
        // SAFETY: the memory was just allocated for a header and `total` bytes, and is aligned to four bytes. Nothing
        // else refers to it, so no part overlaps it.
        unsafe {
            memory.cast::<AtomicU32>().write(AtomicU32::new(clock));
            memory.add(LENGTH_AT).cast::<u16>().write(total.min(usize::from(LONG)) as u16);
            if total >= SHARED_MIN_BYTES {
                memory.add(SHORT_HEADER_BYTES).cast::<AtomicU16>().write(AtomicU16::new(1));
            }
            if total >= usize::from(LONG) {
                memory.add(SHARED_HEADER_BYTES).cast::<u64>().write_unaligned(total as u64);
            }
            let mut target = memory.add(whole_bytes(total) - total).as_ptr();
            for part in parts {
                ptr::copy_nonoverlapping(part.as_ptr(), target, part.len());
                target = target.add(part.len());
            }
        }
        let (low, high) = split_address(memory);
        Self { low, high }
    }

    /// Moves the allocation if that reduces fragmentation (`slab::compact`), unless a clone shares it.
    pub(super) fn compact(&mut self, compaction: &mut Compaction) {
        // Acquire: reads by a dropped clone must happen before the memory is freed.
        if self.owners().is_none_or(|owners| owners.load(Ordering::Acquire) == 1) {
            // SAFETY: the memory was allocated with this length. Its only owner is borrowed mutably and stores the new
            // address.
            let memory = unsafe { slab::compact(self.memory(), whole_bytes(self.len()), compaction) };
            (self.low, self.high) = split_address(memory);
        }
    }

    #[inline]
    fn memory(&self) -> NonNull<u8> {
        // SAFETY: `split_address` stored the whole address of a `NonNull` and exposed its provenance.
        unsafe { NonNull::new_unchecked(ptr::with_exposed_provenance_mut(self.address())) }
    }

    /// Returns the bytes for a change in place, or `None` if a clone shares them.
    #[inline(always)]
    pub(super) fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        let (start, length) = self.span();
        // Acquire: reads by a dropped clone must happen before the caller's writes.
        if self.owners().is_some_and(|owners| owners.load(Ordering::Acquire) & OWNERS_MASK > 1) {
            return None;
        }
        // SAFETY: `length` initialised bytes begin at `start`. This blob is their only owner and is borrowed mutably,
        // so nothing else refers to them.
        Some(unsafe { slice::from_raw_parts_mut(start.as_ptr(), length) })
    }

    #[inline]
    fn clock_cell(&self) -> &AtomicU32 {
        // SAFETY: the memory begins with an initialised clock, is aligned for it, and lives as long as `self`.
        unsafe { self.memory().cast().as_ref() }
    }

    /// Returns the `owners` field, or `None` if the blob is too short to be shared.
    #[inline]
    fn owners(&self) -> Option<&AtomicU16> {
        // SAFETY: from this length on, the header contains an initialised count at an even address, which lives as long
        // as `self`.
        (self.len() >= SHARED_MIN_BYTES).then(|| unsafe { self.memory().add(SHORT_HEADER_BYTES).cast().as_ref() })
    }

    /// Returns the start and the length of the bytes.
    #[inline]
    fn span(&self) -> (NonNull<u8>, usize) {
        // SAFETY: the header is initialised. The pointer past it is within the allocation, or at its end if the blob is
        // empty.
        unsafe {
            let length = self.memory().add(LENGTH_AT).cast::<u16>().read();
            if usize::from(length) < SHARED_MIN_BYTES {
                return (self.memory().add(SHORT_HEADER_BYTES), usize::from(length));
            }
            if length != LONG {
                return (self.memory().add(SHARED_HEADER_BYTES), usize::from(length));
            }
            let length = self.memory().add(SHARED_HEADER_BYTES).cast::<u64>().read_unaligned();
            (self.memory().add(LONG_HEADER_BYTES), length as usize)
        }
    }

    /// Returns the address without dereferencing it.
    #[inline]
    pub(super) fn address(&self) -> usize {
        ((u64::from(self.high) << u32::BITS) | u64::from(self.low)) as usize
    }

    /// Prefetches the header and a fixed number of bytes, since reading the length would itself miss the cache.
    #[inline]
    pub(super) fn prefetch(&self) {
        cpu::prefetch_bytes(self.address(), PREFETCHED_BYTES);
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.span().1
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        let (start, length) = self.span();
        // SAFETY: `length` initialised bytes begin at `start`. They change only through `&mut self` of their only
        // owner.
        unsafe { slice::from_raw_parts(start.as_ptr(), length) }
    }

    /// Returns the allocated size in bytes.
    #[inline]
    pub(super) fn taken_bytes(&self) -> usize {
        slab::taken_bytes(whole_bytes(self.len()))
    }

    pub(super) fn clock(&self) -> u32 {
        self.clock_cell().load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn set_clock(&self, clock: u32) {
        let current = self.clock_cell();
        // Skip redundant stores, so that threads reading a hot key do not contend for its cache line.
        if current.load(Ordering::Relaxed) != clock {
            current.store(clock, Ordering::Relaxed);
        }
    }
}

impl Clone for Blob {
    /// Clones that share their bytes share the clock too.
    fn clone(&self) -> Self {
        if let Some(owners) = self.owners() {
            let mut count = owners.load(Ordering::Relaxed);
            while count & OWNERS_MASK < OWNERS_MASK {
                match owners.compare_exchange_weak(count, count + 1, Ordering::Relaxed, Ordering::Relaxed) {
                    Ok(_) => return Self { low: self.low, high: self.high },
                    Err(other) => count = other,
                }
            }
        }
        Self::concat(&[self.bytes()], self.clock())
    }
}

/// Returns whether all references counted in `owners` are held only by snapshots.
fn is_snapshot_only(owners: u16) -> bool {
    owners / KEPT == owners & OWNERS_MASK
}

impl Keep for Blob {
    fn keep(&self) -> usize {
        let Some(owners) = self.owners() else { return self.taken_bytes() };
        if is_snapshot_only(owners.fetch_add(KEPT, Ordering::Relaxed) + KEPT) {
            sharing::count(self.taken_bytes() as isize);
        }
        0
    }

    fn release(&self) {
        if self.owners().is_some_and(|owners| is_snapshot_only(owners.fetch_sub(KEPT, Ordering::Relaxed))) {
            sharing::count(-(self.taken_bytes() as isize));
        }
    }
}

impl Drop for Blob {
    fn drop(&mut self) {
        let bytes = whole_bytes(self.len());
        if let Some(owners) = self.owners() {
            // As in `Arc`: accesses by the other owners must happen before the memory is freed.
            let before = owners.fetch_sub(1, Ordering::Release);
            if before & OWNERS_MASK > 1 {
                if is_snapshot_only(before - 1) {
                    sharing::count(slab::taken_bytes(bytes) as isize);
                }
                return;
            }
            atomic::fence(Ordering::Acquire);
        }
        // SAFETY: the memory was allocated with this length, and its last owner is being dropped.
        unsafe { slab::free(self.memory(), bytes) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_six_bytes_in_a_table() {
        assert_eq!(size_of::<[Blob; 10]>(), 60);
    }

    #[test]
    fn holds_its_parts() {
        let blob = Blob::concat(&[b"ab", b"", b"cde"], 7);
        assert_eq!(blob.bytes(), b"abcde");
        assert_eq!(blob.len(), 5);
        assert_eq!(blob.clock(), 7);
        assert_eq!(Blob::concat(&[], 0).bytes(), b"");
    }

    #[test]
    fn lengths_around_the_long_header() {
        for length in [1, 500, 506, 507, 1023, 1024, 65_534, 65_535, 65_536, 200_000] {
            let bytes: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let mut blob = Blob::concat(&[&bytes[..1], &bytes[1..]], 9);
            assert_eq!((blob.len(), blob.clock(), blob.bytes()), (length, 9, &bytes[..]));
            assert!(blob.taken_bytes() >= length + SHORT_HEADER_BYTES);
            let other = vec![7; length];
            blob.bytes_mut().unwrap().copy_from_slice(&other);
            assert_eq!((blob.len(), blob.clock(), blob.bytes()), (length, 9, &other[..]));
        }
    }

    #[test]
    fn a_clone_keeps_its_bytes_and_shares_long_ones() {
        for length in [10, SHARED_MIN_BYTES - 1, SHARED_MIN_BYTES, 70_000] {
            let (old, new) = (vec![1; length], vec![2; length]);
            let mut blob = Blob::concat(&[&old], 5);
            let clone = blob.clone();
            let is_shared = length >= SHARED_MIN_BYTES;
            assert_eq!(clone.address() == blob.address(), is_shared);
            assert_eq!(blob.bytes_mut().map(|bytes| bytes.copy_from_slice(&new)).is_none(), is_shared);
            std::thread::spawn(move || assert_eq!((clone.bytes(), clone.clock()), (&old[..], 5))).join().unwrap();
            blob.bytes_mut().unwrap().copy_from_slice(&new);
            let last = blob.clone();
            drop(blob);
            assert_eq!(last.bytes(), new);
        }
    }

    #[test]
    fn a_clone_is_a_copy_when_the_count_is_full() {
        let blob = Blob::concat(&[&[7; SHARED_MIN_BYTES]], 0);
        blob.owners().unwrap().store(OWNERS_MASK, Ordering::Relaxed);
        assert_ne!(blob.clone().address(), blob.address());
        blob.owners().unwrap().store(1, Ordering::Relaxed);
    }

    #[test]
    fn clock_moves_under_shared_access_from_threads() {
        let blob = Blob::concat(&[b"shared"], 0);
        std::thread::scope(|scope| {
            for clock in 1..4 {
                let blob = &blob;
                scope.spawn(move || {
                    blob.set_clock(clock);
                    assert_eq!(blob.bytes(), b"shared");
                });
            }
        });
        assert!((1..4).contains(&blob.clock()));
    }

    #[test]
    fn moves_and_drops() {
        let mut blobs: Vec<Blob> = (0..100u32).map(|i| Blob::concat(&[&vec![i as u8; i as usize]], i)).collect();
        blobs.swap_remove(3);
        for blob in blobs {
            assert!(blob.bytes().iter().all(|&byte| u32::from(byte) == blob.clock()));
        }
    }
}
