//! The allocator of a Lua state. All of its memory is in one [`Region`], which can be saved and restored.
//!
//! Block sizes are rounded up to a size class. Each class has a free list, linked through offsets stored in the free
//! blocks.
//!
//! Without *reuse*, a free block only serves its own class. With reuse, larger blocks are split, and adjacent free
//! blocks are merged before the heap grows much. Scripts can observe offsets, so every allocation decision is part of
//! an [`Edition`](super::Edition).

#![expect(unsafe_code, reason = "an allocator for a C library")]

use std::cell::Cell;
use std::io;
use std::ptr::null_mut;

use super::region::{Region, UNIT_BYTES};
use crate::limits::SCRIPT_MEMORY_MAX_BYTES;
use crate::script::host::{Abort, Fault};

/// Up to this size, classes are [`STEP_BYTES`] apart. Above it, there are four classes per power of two.
const SMALL_MAX_BYTES: usize = 256;
const STEP_BYTES: usize = 8;
const SMALL_CLASSES: usize = SMALL_MAX_BYTES / STEP_BYTES;
const CLASSES: usize = 128;
/// Free blocks are merged once a quarter of the heap, and at least this much, was freed since the last merge, or
/// earlier if the heap cannot grow.
const MERGE_MIN_BYTES: usize = 256 << 10;
/// The maximum memory that stays resident between calls.
const RESIDENT_MAX_BYTES: usize = 16 * UNIT_BYTES;

// The memory limit keeps scripts clear of two problems in Lua, which counts a source's bytes in an `int`
// (CVE-2025-46819), and raises an error for a table with more than 2^26 hash fields.
const _: () = assert!(SCRIPT_MEMORY_MAX_BYTES < i32::MAX as usize);

/// Called before the heap grows to the given size. It may block.
pub(super) type Admit<'a> = &'a dyn Fn(usize) -> Result<(), Abort>;

pub(super) struct Heap {
    region: Region,
    /// All memory at and above this offset is unused.
    top: Cell<usize>,
    limit: Cell<usize>,
    /// Bytes that are mapped, and that the `Admit` callback has granted to the current call.
    usable_bytes: Cell<usize>,
    /// Bytes that stay resident between calls: the size of the largest image so far, up to `RESIDENT_MAX_BYTES`. This
    /// avoids page faults, which cost far more than copying the image.
    resident_bytes: Cell<usize>,
    /// The offset of the first free block of each class, or 0.
    free: Cell<[u32; CLASSES]>,
    /// A bitmap of the classes that have a free block.
    nonempty_classes: Cell<u128>,
    free_bytes: Cell<usize>,
    reuses: Cell<bool>,
    unmerged_bytes: Cell<usize>,
    /// Steps for merges that have not been charged yet.
    steps: Cell<usize>,
}

/// A copy of a heap. It contains absolute addresses, so it can only be restored into the same heap.
pub(super) struct Saved {
    base: *mut u8,
    pub(super) bytes: Box<[u8]>,
    free: [u32; CLASSES],
    nonempty_classes: u128,
    free_bytes: usize,
}

/// Returns the size class for an allocation, and the class's block size.
#[inline]
fn class_of(bytes: usize) -> (usize, usize) {
    if bytes <= SMALL_MAX_BYTES {
        let class = bytes.div_ceil(STEP_BYTES);
        return (class, class * STEP_BYTES);
    }
    let power = (bytes - 1).ilog2();
    let quarters = ((bytes - 1) >> (power - 2)) + 1;
    let doublings = (power - SMALL_MAX_BYTES.ilog2()) as usize;
    (SMALL_CLASSES + doublings * 4 + quarters - 4, quarters << (power - 2))
}

fn size_of_class(class: usize) -> usize {
    match class.checked_sub(SMALL_CLASSES) {
        Some(above) => ((4 + above % 4) * SMALL_MAX_BYTES / 4) << (above / 4),
        None => class * STEP_BYTES,
    }
}

impl Heap {
    pub(super) fn new() -> io::Result<Self> {
        let (top, limit, usable_bytes, nonempty_classes, free_bytes, reuses, unmerged_bytes, steps) =
            Default::default();
        let (region, free) = (Region::new()?, [0; CLASSES].into());
        let resident_bytes = UNIT_BYTES.into();
        Ok(Self {
            region,
            top,
            limit,
            usable_bytes,
            resident_bytes,
            free,
            nonempty_classes,
            free_bytes,
            reuses,
            unmerged_bytes,
            steps,
        })
    }

    /// Starts a call with an empty heap that may grow by `budget_bytes`, without reuse.
    pub(super) fn clear(&self, budget_bytes: usize) {
        self.free.set([0; CLASSES]);
        self.nonempty_classes.set(0);
        self.free_bytes.set(0);
        self.begin(STEP_BYTES, budget_bytes, false);
    }

    /// Starts a call with a saved heap that may grow by `budget_bytes`.
    pub(super) fn restore(
        &self,
        saved: &Saved,
        budget_bytes: usize,
        reuses: bool,
        admit: Admit<'_>,
    ) -> Result<(), Abort> {
        assert_eq!(saved.base, self.region.base(), "an image belongs to one heap");
        self.make_usable(saved.bytes.len(), admit)?;
        self.resident_bytes.update(|bytes| bytes.max(self.usable_bytes.get()).min(RESIDENT_MAX_BYTES));
        // SAFETY: `make_usable` has mapped the range, and the saved bytes are outside the region.
        unsafe { saved.base.copy_from_nonoverlapping(saved.bytes.as_ptr(), saved.bytes.len()) };
        self.free.set(saved.free);
        self.nonempty_classes.set(saved.nonempty_classes);
        self.free_bytes.set(saved.free_bytes);
        self.begin(saved.bytes.len(), budget_bytes, reuses);
        Ok(())
    }

    fn begin(&self, top: usize, budget_bytes: usize, reuses: bool) {
        self.top.set(top);
        self.limit.set(top.saturating_add(budget_bytes).min(SCRIPT_MEMORY_MAX_BYTES));
        self.reuses.set(reuses);
        self.unmerged_bytes.set(0);
        self.steps.set(0);
    }

    pub(super) fn save(&self) -> Saved {
        let base = self.region.base();
        // SAFETY: mapped memory is initialised, and `top` is inside it.
        let bytes = unsafe { std::slice::from_raw_parts(base, self.top.get()) }.into();
        Saved {
            base,
            bytes,
            free: self.free.get(),
            nonempty_classes: self.nonempty_classes.get(),
            free_bytes: self.free_bytes.get(),
        }
    }

    /// Ends a call, and returns the pages of a large state to the operating system.
    pub(super) fn release(&self) {
        self.region.shrink(self.usable_bytes.take(), self.resident_bytes.get());
    }

    /// Returns the bytes that could still be allocated, ignoring fragmentation.
    pub(super) fn room_bytes(&self) -> usize {
        self.limit.get() - self.top.get() + self.free_bytes.get()
    }

    /// Returns and resets the steps that merges have cost.
    #[inline]
    pub(super) fn take_steps(&self) -> usize {
        self.steps.take()
    }

    /// Like C's `realloc`, but takes the old size.
    ///
    /// # Safety
    /// `old` must be null, or a block of this heap that was allocated with size `old_bytes`.
    #[inline]
    pub(super) unsafe fn resize(
        &self,
        (old, old_bytes): (*mut u8, usize),
        bytes: usize,
        admit: Admit<'_>,
    ) -> Result<*mut u8, Abort> {
        if bytes > SCRIPT_MEMORY_MAX_BYTES {
            return Err(Abort::Memory);
        }
        let ((class, size), (old_class, old_size)) = (class_of(bytes), class_of(old_bytes));
        if class == old_class {
            return Ok(old);
        }
        let mut new = null_mut::<u8>();
        if bytes > 0 {
            let offset = self.pop(class, size).map_or_else(|| self.allocate(class, size, admit), Ok)?;
            new = self.region.base().wrapping_add(offset);
        }
        if !old.is_null() {
            if bytes > 0 {
                // SAFETY: both blocks have at least the copied size, and blocks do not overlap.
                unsafe { new.copy_from_nonoverlapping(old, old_bytes.min(bytes)) };
            }
            self.push(old_class, old_size, old.addr() as u32 as usize);
            self.unmerged_bytes.update(|unmerged| unmerged + old_size);
        }
        Ok(new)
    }

    #[inline]
    fn push(&self, class: usize, size: usize, offset: usize) {
        let next = self.free.as_array_of_cells()[class].replace(offset as u32);
        // SAFETY: the block is below `top`, unused, aligned, and has room for an offset.
        unsafe { self.region.base().add(offset).cast::<u32>().write(next) };
        self.nonempty_classes.update(|nonempty_classes| nonempty_classes | 1 << class);
        self.free_bytes.update(|free| free + size);
    }

    #[inline]
    fn pop(&self, class: usize, size: usize) -> Option<usize> {
        let first = &self.free.as_array_of_cells()[class];
        let offset @ 1.. = first.get() as usize else { return None };
        // SAFETY: `push` has written the link.
        first.set(unsafe { self.region.base().add(offset).cast::<u32>().read() });
        if first.get() == 0 {
            self.nonempty_classes.update(|nonempty_classes| nonempty_classes & !(1 << class));
        }
        self.free_bytes.update(|free| free - size);
        Some(offset)
    }

    /// Allocates a block for a class whose free list is empty.
    #[inline]
    fn allocate(&self, class: usize, size: usize, admit: Admit<'_>) -> Result<usize, Abort> {
        let fits = || self.top.get() + size <= self.limit.get();
        if self.reuses.get() {
            if let Some(offset) = self.split(class, size) {
                return Ok(offset);
            }
            let worthwhile_bytes = if fits() { MERGE_MIN_BYTES.max(self.top.get() / 4) } else { 1 };
            if self.unmerged_bytes.get() >= worthwhile_bytes {
                self.merge();
                if let Some(offset) = self.split(class, size) {
                    return Ok(offset);
                }
            }
        }
        if !fits() {
            return Err(Abort::Memory);
        }
        self.make_usable(self.top.get() + size, admit)?;
        Ok(self.top.replace(self.top.get() + size))
    }

    #[inline]
    fn make_usable(&self, bytes: usize, admit: Admit<'_>) -> Result<(), Abort> {
        if bytes > self.usable_bytes.get() {
            let bytes = bytes.next_multiple_of(UNIT_BYTES);
            admit(bytes)?;
            self.region.extend(bytes).map_err(|error| Abort::Storage(Fault::NoAddressSpace(error).into()))?;
            self.usable_bytes.set(bytes);
        }
        Ok(())
    }

    /// Allocates from the start of the smallest sufficient free block, and frees the rest of it.
    #[inline]
    fn split(&self, class: usize, size: usize) -> Option<usize> {
        let sufficient @ 1.. = self.nonempty_classes.get() >> class else { return None };
        let found = class + sufficient.trailing_zeros() as usize;
        let found_size = size_of_class(found);
        let offset = self.pop(found, found_size)?;
        self.push_range(offset + size, offset + found_size);
        Some(offset)
    }

    /// Adds a range to the free lists, as the largest possible blocks.
    fn push_range(&self, mut start: usize, end: usize) {
        while start < end {
            let (above, size) = class_of(end - start);
            let class = if size > end - start { above - 1 } else { above };
            self.push(class, size_of_class(class), start);
            start += size_of_class(class);
        }
    }

    #[cold]
    fn merge(&self) {
        // Each block toggles the bits at its start and end. The bits of adjacent blocks cancel out, leaving the
        // boundaries of the free ranges.
        let mut ends = vec![0u64; self.top.get() / STEP_BYTES / 64 + 1];
        let mut steps = ends.len();
        for class in 1..CLASSES {
            let size = size_of_class(class);
            while let Some(offset) = self.pop(class, size) {
                for bit in [offset / STEP_BYTES, (offset + size) / STEP_BYTES] {
                    ends[bit / 64] ^= 1 << (bit % 64);
                }
                steps += 8;
            }
        }
        let mut start = None;
        for (position, mut word) in ends.into_iter().enumerate() {
            while word != 0 {
                let offset = (position * 64 + word.trailing_zeros() as usize) * STEP_BYTES;
                word &= word - 1;
                match start.take() {
                    None => start = Some(offset),
                    Some(start) if offset == self.top.get() => self.top.set(start),
                    Some(start) => self.push_range(start, offset),
                }
            }
        }
        self.unmerged_bytes.set(0);
        self.steps.update(|earlier| earlier + steps);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    const ANY: Admit<'static> = &|_| Ok(());

    fn heap(budget_bytes: usize, reuses: bool) -> Heap {
        let heap = Heap::new().unwrap();
        heap.clear(budget_bytes);
        heap.restore(&heap.save(), budget_bytes, reuses, ANY).unwrap();
        heap
    }

    fn resize(heap: &Heap, old: (*mut u8, usize), bytes: usize) -> Option<(*mut u8, usize)> {
        // SAFETY: the tests only pass null or blocks returned by this function, and each block only once.
        unsafe { heap.resize(old, bytes, ANY) }.ok().map(|new| (new, bytes))
    }

    #[test]
    fn each_class_has_one_size_that_holds_its_requests() {
        let large = (12..=SCRIPT_MEMORY_MAX_BYTES.ilog2()).flat_map(|power| [(1 << power) - 1, 1 << power]);
        for bytes in (0..70_000).chain(large) {
            let (class, size) = class_of(bytes);
            assert!(size >= bytes && size <= bytes + bytes / 4 + STEP_BYTES && size % STEP_BYTES == 0, "{bytes}");
            assert_eq!(size_of_class(class), size, "{bytes}");
        }
    }

    #[test]
    fn small_free_blocks_serve_a_large_request_only_with_reuse() {
        for reuses in [false, true] {
            let heap = heap(1 << 20, reuses);
            let mut blocks: Vec<_> = std::iter::from_fn(|| resize(&heap, (null_mut(), 0), 64)).collect();
            blocks.pop();
            blocks.into_iter().for_each(|block| _ = resize(&heap, block, 0));
            assert_eq!(resize(&heap, (null_mut(), 0), 800 << 10).is_some(), reuses);
        }
    }

    #[test]
    fn reused_blocks_never_overlap_and_no_byte_is_lost() {
        const BUDGET_BYTES: usize = 8 << 20;
        let (heap, mut rng) = (heap(BUDGET_BYTES, true), Rng::new(1));
        let mut blocks = [(null_mut::<u8>(), 0); 200];
        let mut merge_steps = 0;
        for round in 0..20_000 {
            let at = rng.next_u64() as usize % blocks.len();
            let bytes = rng.next_u64() as usize % (8 << (round / 500 % 13));
            let kept = bytes.min(blocks[at].1);
            blocks[at] = resize(&heap, blocks[at], bytes).filter(|_| bytes > 0).unwrap_or((null_mut(), 0));
            assert_eq!(blocks[at].1, bytes, "round {round}");
            if bytes > 0 {
                // SAFETY: the block has that size.
                let block = unsafe { std::slice::from_raw_parts_mut(blocks[at].0, bytes) };
                assert!(block[..kept] == vec![at as u8; kept], "round {round}");
                block.copy_from_slice(&vec![at as u8; bytes]);
            }
            merge_steps += heap.take_steps();
        }
        assert!(merge_steps > 0);
        let used_bytes: usize = blocks.iter().map(|&(_, bytes)| class_of(bytes).1).sum();
        assert_eq!(heap.room_bytes(), BUDGET_BYTES - used_bytes);
    }
}
