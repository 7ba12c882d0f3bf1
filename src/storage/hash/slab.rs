//! A slab allocator for records, with block sizes in steps of four bytes.
//!
//! A typical store consists mostly of records of about a hundred bytes. The general allocator's size classes are 16
//! bytes apart up to 128 and about a fifth apart above, so a record of 84 bytes takes 96 and one of 130 takes 160. It
//! also keeps metadata for every few pages. Here a block wastes at most three bytes, and the slab header is negligible.
//!
//! ```text
//! slab  := header | block | block | ...     32 KiB, aligned to 32 KiB; blocks of one size
//! block := the caller's data, or, while it is free: index of the next free block: u16
//! ```
//!
//! A block's slab is found by masking its address. Slabs with free blocks are kept in one list per size. Allocation
//! uses the first slab until it is full. A full slab that gets a free block is appended to the list, which gives it
//! time to become empty and be released.
//!
//! To reduce lock contention there are several sets of lists, and each thread uses one set. Any thread may free any
//! block. Up to sixteen freed blocks per list are cached as *spares* for reuse. When that cache overflows, they are
//! returned to their slabs together, so that the cache misses on the slab headers overlap.
//!
//! Compaction moves blocks out of sparse slabs into the first slab of set 0, bypassing the spares.
//!
//! Requests above [`BLOCK_MAX_BYTES`] go to the general allocator.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::types::compaction::{self, Compaction};

/// Size and alignment of a slab.
const SLAB_BYTES: usize = 32 * 1024;
/// Granularity and alignment of blocks.
const STEP_BYTES: usize = 4;
const BLOCK_MAX_BYTES: usize = 512;
const SIZES: usize = BLOCK_MAX_BYTES / STEP_BYTES;
/// Number of sets of lists. Each set may hold a partly used slab of every size.
const SETS: usize = 8;
/// Maximum number of spare blocks per list.
const SPARE_MAX: usize = 16;
/// Marks the end of a slab's free list.
const NONE: u16 = u16::MAX;

/// Offset of a slab's first block.
const BLOCKS_START: usize = size_of::<Slab>().next_multiple_of(STEP_BYTES);

/// A slab's header. `set` and `size` (the size class) identify its list and never change. That list's lock guards the
/// other fields.
#[repr(C)]
struct Slab {
    set: u16,
    size: u16,
    /// Number of blocks in use, including spares.
    used: u16,
    /// Number of blocks that have ever been used. The blocks after them are free but not on the free list.
    begun: u16,
    /// Head of the free list, or `NONE`.
    free: u16,
    /// Neighbours in the list of slabs with free blocks.
    previous: *mut Slab,
    next: *mut Slab,
}

/// The slabs with free blocks of one size.
struct List {
    first: *mut Slab,
    last: *mut Slab,
    /// Number of slabs, full ones included.
    slabs: usize,
    /// Blocks allocated minus blocks freed through this list. Can be negative, as any set may free a block.
    used: isize,
    /// Freed blocks of this size that are cached for reuse. Their slabs may belong to any set.
    spare: [*mut u8; SPARE_MAX],
    spares: usize,
}

// SAFETY: the pointers refer to slabs that only this list links, and to spare blocks that nothing else refers to.
// Neither is tied to a thread.
unsafe impl Send for List {}

static LISTS: [[Mutex<List>; SIZES]; SETS] = [const { [const { Mutex::new(List::EMPTY) }; SIZES] }; SETS];
/// Whether a size class has ever had a slab. [`idle_bytes`] need not lock the lists of the others.
static IS_USED: [AtomicBool; SIZES] = [const { AtomicBool::new(false) }; SIZES];

thread_local! {
    /// The set of lists that this thread allocates from.
    static SET: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Returns this thread's set of lists. Sets are assigned round-robin.
#[inline]
fn own_set() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let set = SET.get();
    if set != usize::MAX {
        return set;
    }
    let set = NEXT.fetch_add(1, Ordering::Relaxed) % SETS;
    SET.set(set);
    set
}

/// Returns the size class for `bytes`, which must not be zero.
const fn size_class_of(bytes: usize) -> usize {
    (bytes - 1) / STEP_BYTES
}

const fn block_bytes(size: usize) -> usize {
    (size + 1) * STEP_BYTES
}

const fn blocks(size: usize) -> usize {
    (SLAB_BYTES - BLOCKS_START) / block_bytes(size)
}

fn slab_layout() -> Layout {
    Layout::from_size_align(SLAB_BYTES, SLAB_BYTES).expect("a power of two")
}

fn large_layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, STEP_BYTES).expect("the bytes are in memory already")
}

/// Allocates uninitialised memory, aligned to [`STEP_BYTES`]. `bytes` must not be zero.
#[inline]
pub(super) fn allocate(bytes: usize) -> NonNull<u8> {
    if bytes > BLOCK_MAX_BYTES {
        let layout = large_layout(bytes);
        // SAFETY: the size is not zero.
        let memory = unsafe { alloc(layout) };
        return NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout));
    }
    let (set, size) = (own_set(), size_class_of(bytes));
    let mut list = LISTS[set][size].lock();
    list.used += 1;
    if list.spares == 0 && list.first.is_null() {
        list.refill(set, size);
    }
    if let Some(last) = list.spares.checked_sub(1) {
        list.spares = last;
        // SAFETY: spare blocks are never null.
        return unsafe { NonNull::new_unchecked(list.spare[last]) };
    }
    // SAFETY: if there are no spares at this point, the list has a first slab.
    unsafe { list.take_block(size) }
}

/// Frees memory.
///
/// # Safety
/// `memory` must come from [`allocate`] with the same `bytes`, and must not be used afterwards.
#[inline]
pub(super) unsafe fn free(memory: NonNull<u8>, bytes: usize) {
    if bytes > BLOCK_MAX_BYTES {
        // SAFETY: the caller guarantees that it was allocated with this layout.
        return unsafe { dealloc(memory.as_ptr(), large_layout(bytes)) };
    }
    let size = size_class_of(bytes);
    let mut list = LISTS[own_set()][size].lock();
    list.used -= 1;
    if list.spares < SPARE_MAX {
        let place = list.spares;
        list.spare[place] = memory.as_ptr();
        list.spares += 1;
        return;
    }
    let full = std::mem::replace(&mut list.spare, [ptr::null_mut(); SPARE_MAX]);
    list.spare[0] = memory.as_ptr();
    list.spares = 1;
    drop(list);
    // SAFETY: the blocks were freed with this size, and no list has them any more.
    unsafe { put_back(&full, size) };
}

fn slab_of(block: *mut u8) -> *mut Slab {
    block.map_addr(|address| address & !(SLAB_BYTES - 1)).cast()
}

/// Returns blocks to their slabs.
///
/// # Safety
/// The blocks must be unused and of the size class `size`.
#[cold]
unsafe fn put_back(blocks: &[*mut u8; SPARE_MAX], size: usize) {
    // SAFETY: masking a block's address gives its slab, which stays alive until all its blocks are returned. `set` is
    // written before any block is allocated and never changes. Each block is returned under the lock of its slab's
    // list.
    unsafe {
        let sets = blocks.map(|block| usize::from((*slab_of(block)).set));
        for (&block, set) in blocks.iter().zip(sets) {
            LISTS[set][size].lock().put_block(slab_of(block), block, size);
        }
    }
}

/// Moves an allocation if its slab is sparse and not the first of set 0, or, above `BLOCK_MAX_BYTES`, if `compaction`
/// says so. Returns its address.
///
/// # Safety
/// `memory` must come from [`allocate`] with the same `bytes`. Nothing else may use it, and only the result may be used
/// afterwards.
pub(super) unsafe fn compact(memory: NonNull<u8>, bytes: usize, compaction: &mut Compaction) -> NonNull<u8> {
    if bytes > BLOCK_MAX_BYTES {
        if !compaction.must_move(memory.as_ptr(), bytes) {
            return memory;
        }
        let moved = allocate(bytes);
        // SAFETY: both allocations are `bytes` long, and the caller no longer uses the old one.
        unsafe {
            moved.copy_from_nonoverlapping(memory, bytes);
            free(memory, bytes);
        }
        return moved;
    }
    let (slab, size) = (slab_of(memory.as_ptr()), size_class_of(bytes));
    // SAFETY: the block keeps its slab alive. `set` never changes, and `used` is read under the lock of its list.
    let (source, is_sparse) = unsafe {
        let source = &LISTS[usize::from((*slab).set)][size];
        let _locked = source.lock();
        (source, compaction::is_sparse(blocks(size) - usize::from((*slab).used), blocks(size)))
    };
    let target = is_sparse.then(|| LISTS[0][size].lock()).filter(|target| target.first != slab);
    compaction.note(bytes, target.is_some());
    let Some(mut target) = target else { return memory };
    if target.first.is_null() {
        target.add(0, size);
    }
    // SAFETY: the list has a first slab. The new block has the size of the old one, which the caller no longer uses.
    unsafe {
        let moved = target.take_block(size);
        drop(target);
        moved.copy_from_nonoverlapping(memory, bytes);
        source.lock().put_block(slab, memory.as_ptr(), size);
        moved
    }
}

/// Returns all spare blocks to their slabs, since each may keep a slab alive, and releases the empty slabs.
pub(crate) fn release_spare_blocks() {
    let lists = || LISTS.iter().flat_map(|set| set.iter().enumerate());
    for (size, list) in lists() {
        let (spare, count) = {
            let mut list = list.lock();
            (list.spare, std::mem::take(&mut list.spares))
        };
        for &block in &spare[..count] {
            // SAFETY: as in `put_back`; no list has the block any more.
            unsafe { LISTS[usize::from((*slab_of(block)).set)][size].lock().put_block(slab_of(block), block, size) };
        }
    }
    for (_, list) in lists() {
        let mut list = list.lock();
        let first = list.first;
        // SAFETY: the list is locked, and its slabs are alive.
        unsafe {
            if !first.is_null() && (*first).used == 0 {
                list.release(first);
            }
        }
    }
}

/// Returns the slab memory of the process that holds no record, in bytes.
pub(crate) fn idle_bytes() -> usize {
    // A block may be allocated through one list and freed through another, so only the sum is meaningful.
    let mut idle = 0isize;
    for size in (0..SIZES).filter(|&size| IS_USED[size].load(Ordering::Relaxed)) {
        for set in &LISTS {
            idle += set[size].lock().idle(size);
        }
    }
    idle.max(0) as usize
}

/// Returns the actual size of an allocation of `bytes`.
pub(super) fn taken_bytes(bytes: usize) -> usize {
    if bytes > BLOCK_MAX_BYTES {
        return super::allocation::allocated_bytes(bytes);
    }
    bytes.next_multiple_of(STEP_BYTES)
}

impl List {
    const EMPTY: Self = Self {
        first: ptr::null_mut(),
        last: ptr::null_mut(),
        slabs: 0,
        used: 0,
        spare: [ptr::null_mut(); SPARE_MAX],
        spares: 0,
    };

    /// Returns the size of the list's slabs minus that of the blocks counted in `used`.
    fn idle(&self, size: usize) -> isize {
        (self.slabs * SLAB_BYTES) as isize - self.used * block_bytes(size) as isize
    }

    /// Fills the spares with free blocks from another set that has several slabs with free space, or else allocates a
    /// slab. A shard's writes move between threads, so free blocks would otherwise be stranded in the set of a thread
    /// that no longer allocates.
    #[cold]
    fn refill(&mut self, set: usize, size: usize) {
        // This list is locked already, and blocking on a second lock could deadlock.
        let mut others = LISTS.iter().filter_map(|lists| lists[size].try_lock());
        let Some(mut other) = others.find(|other| other.first != other.last) else { return self.add(set, size) };
        while self.spares < SPARE_MAX && !other.first.is_null() {
            // SAFETY: the loop condition checks that `other` has a first slab.
            self.spare[self.spares] = unsafe { other.take_block(size) }.as_ptr();
            self.spares += 1;
        }
    }

    /// Allocates a slab for this list, which must be empty.
    #[cold]
    fn add(&mut self, set: usize, size: usize) {
        IS_USED[size].store(true, Ordering::Relaxed);
        let layout = slab_layout();
        // SAFETY: the size is not zero.
        let memory = unsafe { alloc(layout) }.cast::<Slab>();
        if memory.is_null() {
            handle_alloc_error(layout);
        }
        let header = Slab {
            set: set as u16,
            size: size as u16,
            used: 0,
            begun: 0,
            free: NONE,
            previous: ptr::null_mut(),
            next: ptr::null_mut(),
        };
        // SAFETY: the memory is large enough for the header, and aligned.
        unsafe { memory.write(header) };
        self.first = memory;
        self.last = memory;
        self.slabs += 1;
    }

    /// Takes a block from the first slab, and unlinks the slab if it becomes full.
    ///
    /// # Safety
    /// The list must have a first slab.
    #[inline]
    unsafe fn take_block(&mut self, size: usize) -> NonNull<u8> {
        let slab = self.first;
        // SAFETY: a slab in the list is alive and has a free block. That is either on the free list, where its first
        // bytes hold the next index, or the never-used block at `begun`. A pointer into a slab is not null.
        unsafe {
            let mut block = (*slab).free;
            let never_used = block == NONE;
            if never_used {
                block = (*slab).begun;
                (*slab).begun += 1;
            }
            let memory = slab.cast::<u8>().add(BLOCKS_START + usize::from(block) * block_bytes(size));
            if !never_used {
                (*slab).free = memory.cast::<u16>().read();
            }
            (*slab).used += 1;
            if usize::from((*slab).used) == blocks(size) {
                self.unlink(slab);
            }
            NonNull::new_unchecked(memory)
        }
    }

    /// Returns a block to its slab. Releases the slab if it becomes empty, unless it is the only one in the list.
    ///
    /// # Safety
    /// The slab must belong to this list and the block to the slab, and nothing may use the block.
    #[inline]
    unsafe fn put_block(&mut self, slab: *mut Slab, memory: *mut u8, size: usize) {
        // SAFETY: guaranteed by the caller. The `u16` index fits, since the smallest block has four bytes.
        unsafe {
            debug_assert_eq!(usize::from((*slab).size), size, "blocks are freed with their length");
            let offset = memory.addr() - slab.addr() - BLOCKS_START;
            memory.cast::<u16>().write((*slab).free);
            (*slab).free = (offset / block_bytes(size)) as u16;
            let was_full = usize::from((*slab).used) == blocks(size);
            (*slab).used -= 1;
            if was_full {
                self.append(slab);
            }
            if (*slab).used == 0 && self.first != self.last {
                self.release(slab);
            }
        }
    }

    /// Returns a slab to the general allocator.
    ///
    /// # Safety
    /// The slab must be in the list, and have no block in use.
    unsafe fn release(&mut self, slab: *mut Slab) {
        self.slabs -= 1;
        // SAFETY: guaranteed by the caller. `add` allocated the slab with this layout.
        unsafe {
            self.unlink(slab);
            dealloc(slab.cast(), slab_layout());
        }
    }

    /// Appends a slab that is in no list.
    ///
    /// # Safety
    /// The slab must be alive.
    unsafe fn append(&mut self, slab: *mut Slab) {
        // SAFETY: the caller guarantees that `slab` is alive, and the list's last slab is alive.
        unsafe {
            (*slab).previous = self.last;
            (*slab).next = ptr::null_mut();
            match self.last.is_null() {
                true => self.first = slab,
                false => (*self.last).next = slab,
            }
        }
        self.last = slab;
    }

    /// Takes a slab out of the list.
    ///
    /// # Safety
    /// The slab must be in the list.
    unsafe fn unlink(&mut self, slab: *mut Slab) {
        // SAFETY: slabs in the list and their neighbours are alive.
        unsafe {
            let (previous, next) = ((*slab).previous, (*slab).next);
            match previous.is_null() {
                true => self.first = next,
                false => (*previous).next = next,
            }
            match next.is_null() {
                true => self.last = previous,
                false => (*next).previous = previous,
            }
            (*slab).previous = ptr::null_mut();
            (*slab).next = ptr::null_mut();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    struct Filled(NonNull<u8>, usize, u8);

    // SAFETY: it owns its memory.
    unsafe impl Send for Filled {}

    impl Filled {
        fn new(bytes: usize, byte: u8) -> Self {
            let memory = allocate(bytes);
            assert_eq!(memory.addr().get() % STEP_BYTES, 0);
            // SAFETY: the memory is `bytes` long.
            unsafe { memory.as_ptr().write_bytes(byte, bytes) };
            Self(memory, bytes, byte)
        }
    }

    impl Drop for Filled {
        fn drop(&mut self) {
            // SAFETY: the memory is fully initialised, exclusively owned, and not used afterwards.
            unsafe {
                let bytes = std::slice::from_raw_parts(self.0.as_ptr(), self.1);
                assert!(bytes.iter().all(|&byte| byte == self.2), "somebody else wrote here");
                free(self.0, self.1);
            }
        }
    }

    #[test]
    fn blocks_do_not_overlap_and_come_back() {
        let mut rng = Rng::new(5);
        let mut live: Vec<Filled> = Vec::new();
        for step in 0..if cfg!(miri) { 2_000 } else { 300_000 } {
            // Alternately grows and shrinks to almost nothing.
            let growing = if step / 20_000 % 2 == 0 { 70 } else { 30 };
            if live.is_empty() || rng.below(100) < growing {
                let bytes = 1 + rng.below(BLOCK_MAX_BYTES as u64 + 40) as usize;
                live.push(Filled::new(bytes, step as u8));
            } else {
                live.swap_remove(rng.below(live.len() as u64) as usize);
            }
        }
    }

    #[test]
    fn threads_free_what_others_allocated() {
        let (sender, receiver) = std::sync::mpsc::channel::<Filled>();
        std::thread::scope(|scope| {
            for thread in 0..4u8 {
                let sender = sender.clone();
                scope.spawn(move || {
                    for bytes in 0..if cfg!(miri) { 50 } else { 20_000 } {
                        sender.send(Filled::new(1 + bytes % 200, thread)).expect("it is received");
                    }
                });
            }
            drop(sender);
            let mut kept = Vec::new();
            for filled in receiver {
                kept.push(filled);
                if kept.len() > 3000 {
                    kept.drain(..1500);
                }
            }
        });
    }

    #[test]
    fn empty_slabs_are_given_back() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        const BYTES: usize = 508;
        let count = |list: &List| (list.slabs, list.used);
        let own = || count(&LISTS[own_set()][size_class_of(BYTES)].lock());
        let (slabs, used) = own();
        let live: Vec<Filled> = (0..3000).map(|_| Filled::new(BYTES, 1)).collect();
        let (more_slabs, more_used) = own();
        assert_eq!(more_used - used, 3000);
        assert!(more_slabs - slabs >= 3000 / blocks(size_class_of(BYTES)));
        drop(live);
        let (after, after_used) = own();
        assert_eq!(after_used, used);
        // One slab is retained, and each spare block may keep another alive.
        assert!(after <= slabs + 1 + SPARE_MAX, "{slabs} slabs before, {after} after");
        assert!(more_slabs > slabs + 1 + SPARE_MAX, "the test allocates enough");
    }

    #[test]
    fn a_thread_uses_the_room_that_another_has_left() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        let fill = |count: usize| Vec::from_iter((0..count).map(|number| Filled::new(100, number as u8)));
        let mut live = std::thread::spawn(move || fill(20_000)).join().unwrap();
        live.retain(|filled| filled.2 % 2 == 0);
        live.extend(fill(10_000));
        assert!(idle_bytes() < 3 * SLAB_BYTES, "{}", idle_bytes());
    }

    #[test]
    fn compaction_empties_sparse_slabs() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        let fill = || Vec::from_iter((0..20_000).map(|number| Filled::new(100, number as u8)));
        let mut live = fill();
        live.extend(std::thread::spawn(fill).join().unwrap());
        live.retain(|filled| filled.2 % 10 == 0);
        assert!(idle_bytes() > 100 * SLAB_BYTES);
        let mut compaction = Compaction::new(|_| unreachable!("the blocks are in slabs"));
        for pass in 0..2 {
            release_spare_blocks();
            compaction.moved = 0;
            for filled in &mut live {
                // SAFETY: `filled` owns its memory and stores the new address.
                filled.0 = unsafe { compact(filled.0, filled.1, &mut compaction) };
            }
            release_spare_blocks();
            assert!(idle_bytes() < 2 * SLAB_BYTES, "{}", idle_bytes());
            assert_eq!(compaction.moved > 0, pass == 0);
        }
    }

    #[test]
    fn idle_is_what_blocks_do_not_take() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        const BYTES: usize = 404;
        let idle = || LISTS[own_set()][size_class_of(BYTES)].lock().idle(size_class_of(BYTES));
        let before = idle();
        let one = Filled::new(BYTES, 1);
        let with_one = idle();
        assert_eq!((before - with_one).rem_euclid(SLAB_BYTES as isize), BYTES as isize);
        assert!(idle_bytes() as isize >= with_one);
        drop(one);
        assert_eq!(idle(), with_one + BYTES as isize, "the last slab is kept");
    }
}
