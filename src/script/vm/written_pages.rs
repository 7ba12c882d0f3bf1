//! Restores a large image by copying only the pages that calls have written.
//!
//! When a heap keeps restoring the same large image, its pages are made read-only. The first write to a page raises SIGSEGV. The
//! handler notes the page and makes it writable, and the write is repeated. The page stays writable and is copied for every later
//! call: calls tend to write the same pages, and a fault costs far more than a copy. For that reason a private file mapping, which
//! faults in each call, is slower.
//!
//! Either way the heap ends up with the bytes of the image, so a script cannot tell. No system call writes to a Lua heap.

#![expect(unsafe_code, reason = "page protection and a signal handler")]

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicPtr, AtomicUsize, compiler_fence};

use super::region::{ALIGNMENT, SLOTS};

/// Smaller images are always copied whole.
const IMAGE_MIN_BYTES: usize = 256 << 10;
/// Most writable pages. One more ends the protection.
const PAGES_MAX: usize = 128;
/// Whole copies of an image before it is protected. They outweigh the faults if its calls write too many pages.
const COPIES_MIN: usize = 64;

/// The protection of each region that has one.
static BY_SLOT: [AtomicPtr<Protection>; SLOTS.end] = [const { AtomicPtr::new(null_mut()) }; SLOTS.end];
/// The handler that was installed before ours.
static PREVIOUS: OnceLock<libc::sigaction> = OnceLock::new();

/// What the signal handler shares with the thread that it interrupts.
struct Protection {
    base: *mut u8,
    page_bytes: usize,
    /// The beginning of the region that is read-only, except for the pages at `written`. 0 if there is none.
    bytes: AtomicUsize,
    written: [AtomicUsize; PAGES_MAX],
    written_count: AtomicUsize,
}

impl Protection {
    fn set_access(&self, offset: usize, bytes: usize, access: c_int) -> bool {
        // SAFETY: callers stay inside the mapped part of the region. Writes to read-only pages are repeated by the handler.
        unsafe { libc::mprotect(self.base.add(offset).cast(), bytes, access) == 0 }
    }

    /// Makes all pages writable. That only merges mappings, so it works even if the process may have no more of them.
    fn end(&self) -> bool {
        let bytes = self.bytes.swap(0, SeqCst);
        self.written_count.store(0, SeqCst);
        bytes == 0 || self.set_access(0, bytes, libc::PROT_READ | libc::PROT_WRITE)
    }

    /// Returns whether a write that has faulted at this offset can be repeated.
    fn allow_write(&self, offset: usize) -> bool {
        if offset >= self.bytes.load(SeqCst) {
            return false;
        }
        let page = offset - offset % self.page_bytes;
        match self.written.get(self.written_count.fetch_add(1, SeqCst)) {
            Some(noted) if self.set_access(page, self.page_bytes, libc::PROT_READ | libc::PROT_WRITE) => {
                noted.store(page, SeqCst);
                true
            }
            _ => self.end(),
        }
    }
}

extern "C" fn on_fault(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: with SA_SIGINFO the kernel passes a valid `siginfo_t`. Only the thread that owns a heap touches its region, so
    // the protection is not freed meanwhile. The previous handler came from sigaction(2).
    unsafe {
        // Only a positive code is a fault; a signal from kill(2) has no address.
        if (*info).si_code <= 0 {
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
            return;
        }
        let address = (*info).si_addr().addr();
        let protection = BY_SLOT.get(address / ALIGNMENT).and_then(|slot| slot.load(SeqCst).as_ref());
        if !protection.is_some_and(|protection| protection.allow_write(address % ALIGNMENT))
            && let Some(previous) = PREVIOUS.get()
        {
            // The instruction faults again and reaches that handler.
            libc::sigaction(signal, previous, null_mut());
        }
    }
}

fn install_handler() {
    PREVIOUS.get_or_init(|| {
        let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_fault;
        // SAFETY: all zeros is a valid `sigaction`. The handler uses only atomics and system calls.
        unsafe {
            let (mut action, mut previous): (libc::sigaction, libc::sigaction) = std::mem::zeroed();
            action.sa_sigaction = handler as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            assert_eq!(libc::sigaction(libc::SIGSEGV, &raw const action, &raw mut previous), 0);
            previous
        }
    });
}

/// Knows how a region differs from the last large image that it was given. To be dropped before the region.
pub(super) struct WrittenPages {
    protection: Box<Protection>,
    /// The number of that image, and its whole copies since it was last protected.
    image: Cell<u64>,
    copies: Cell<usize>,
}

impl WrittenPages {
    pub(super) fn new(base: *mut u8) -> Self {
        let protection = Box::new(Protection {
            base,
            page_bytes: rustix::param::page_size(),
            bytes: 0.into(),
            written: std::array::from_fn(|_| 0.into()),
            written_count: 0.into(),
        });
        Self { protection, image: 0.into(), copies: 0.into() }
    }

    /// Gives the region the contents of an image, and returns how many bytes that took to copy.
    ///
    /// # Safety
    /// The region is mapped for the length of `bytes`, and nothing refers to its contents. Its first `kept_bytes` are never
    /// unmapped or discarded. Images with the same number have the same bytes.
    #[inline]
    pub(super) unsafe fn restore(&self, image: u64, bytes: &[u8], kept_bytes: usize) -> usize {
        let protection = &*self.protection;
        let copy = |start: usize, end: usize| {
            let part = &bytes[start..end];
            // SAFETY: the range is mapped, and an image is not inside a region.
            unsafe { protection.base.add(start).copy_from_nonoverlapping(part.as_ptr(), part.len()) };
            part.len()
        };
        if bytes.len() < IMAGE_MIN_BYTES {
            return copy(0, bytes.len());
        }
        // The compiler does not know that writes to the heap change the protection.
        compiler_fence(SeqCst);
        if self.image.replace(image) != image {
            self.end_protection();
        }
        if let protected_bytes @ 1.. = protection.bytes.load(SeqCst) {
            let pages = protection.written[..protection.written_count.load(SeqCst)].iter().map(|it| it.load(SeqCst));
            let copied: usize = pages.map(|page| copy(page, page + protection.page_bytes)).sum();
            return copied + copy(protected_bytes, bytes.len());
        }
        let copied = copy(0, bytes.len());
        compiler_fence(SeqCst);
        self.copies.update(|copies| copies + 1);
        if self.copies.get() >= COPIES_MIN {
            self.protect(bytes.len().min(kept_bytes));
        }
        copied
    }

    #[cold]
    fn protect(&self, bytes: usize) {
        install_handler();
        let protection = &*self.protection;
        let bytes = bytes - bytes % protection.page_bytes;
        self.slot().store(std::ptr::from_ref(protection).cast_mut(), SeqCst);
        self.copies.set(0);
        protection.bytes.store(bytes, SeqCst);
        if !protection.set_access(0, bytes, libc::PROT_READ) {
            self.end_protection();
        }
    }

    fn end_protection(&self) {
        self.copies.set(0);
        assert!(self.protection.end(), "a Lua heap cannot be made writable again");
    }

    fn slot(&self) -> &'static AtomicPtr<Protection> {
        &BY_SLOT[self.protection.base.addr() / ALIGNMENT]
    }
}

impl Drop for WrittenPages {
    fn drop(&mut self) {
        self.slot().store(null_mut(), SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::vm::region::{Region, UNIT_BYTES};
    use crate::types::rng::Rng;

    struct Scene {
        pages: WrittenPages,
        region: Region,
        images: [Vec<u8>; 3],
        rng: Rng,
    }

    impl Scene {
        /// Two large images, of which the second is longer than what the region keeps, and a small one.
        fn new() -> Self {
            let (region, mut rng) = (Region::new().unwrap(), Rng::new(1));
            region.extend(2 * UNIT_BYTES).unwrap();
            let image = |words: usize| (0..words).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
            let images = [UNIT_BYTES / 8 - 5, UNIT_BYTES / 7, 2000].map(image);
            Self { pages: WrittenPages::new(region.base()), region, images, rng }
        }

        /// Restores an image, checks it, and writes to random places below `reach`. Returns the bytes that were copied.
        fn call(&mut self, image: usize, writes: u64, reach: usize) -> usize {
            let (bytes, base) = (&self.images[image], self.region.base());
            // SAFETY: two units are mapped, and nothing reaches beyond them.
            unsafe {
                let copied = self.pages.restore(image as u64, bytes, UNIT_BYTES);
                assert!(std::slice::from_raw_parts(base, bytes.len()) == bytes);
                for _ in 0..writes {
                    base.add(self.rng.below(reach as u64) as usize).cast::<u64>().write_unaligned(0);
                }
                copied
            }
        }
    }

    #[test]
    fn a_large_image_in_steady_use_costs_the_pages_that_are_written() {
        let (mut scene, page_bytes) = (Scene::new(), rustix::param::page_size());
        for _ in 0..COPIES_MIN {
            assert_eq!(scene.call(0, 20, 3 * page_bytes), scene.images[0].len());
        }
        for _ in 0..100 {
            assert!(scene.call(0, 20, 3 * page_bytes) <= 6 * page_bytes);
            scene.call(2, 20, 3 * page_bytes);
        }
    }

    #[test]
    fn every_call_begins_with_exactly_its_image() {
        let (mut scene, mut partial_copies) = (Scene::new(), 0);
        for usual in [0, 1, 0, 1] {
            for round in 0..5 * COPIES_MIN {
                let image = if scene.rng.below(10) == 0 { 2 } else { usual };
                let writes = if round == 2 * COPIES_MIN { 1000 } else { scene.rng.below(4) };
                partial_copies +=
                    usize::from(scene.call(image, writes, UNIT_BYTES * 3 / 2) < scene.images[image].len());
            }
        }
        // With pages of 16 or 64 KiB, all pages are soon written and the protection never starts anew.
        assert!(partial_copies > COPIES_MIN, "{partial_copies}");
    }
}
