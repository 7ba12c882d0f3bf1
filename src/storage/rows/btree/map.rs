//! A read-only memory map whose readers survive a truncated file and unreadable sectors.
//!
//! The kernel raises SIGBUS when it cannot provide a mapped page (mmap(2)). If the address belongs to a [`FileMap`],
//! the handler marks that map as faulted and replaces the page with zeros, so the read returns and its caller reports
//! damage. A map is used instead of `pread` because a lookup would otherwise cost one system call for each level of the
//! tree.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// Size of one `MADV_WILLNEED` request. Linux truncates a request to the device's read-ahead or maximum transfer size,
/// which is usually at least this.
const ADVICE_MAX_BYTES: usize = 128 << 10;

/// The address range of one map. Regions form a list that only grows, so the signal handler can read it without a lock.
#[derive(Default)]
struct Region {
    is_taken: AtomicBool,
    /// Zero while the region is unused.
    start: AtomicUsize,
    len: AtomicUsize,
    has_faulted: AtomicBool,
    next: OnceLock<Box<Region>>,
}

static REGIONS: OnceLock<Box<Region>> = OnceLock::new();
/// The previously installed SIGBUS handler, and the system's page size.
static INSTALLED: OnceLock<(libc::sigaction, usize)> = OnceLock::new();

impl Region {
    fn take() -> &'static Self {
        let mut region = REGIONS.get_or_init(Box::default);
        while region.is_taken.swap(true, SeqCst) {
            region = region.next.get_or_init(Box::default);
        }
        region
    }

    fn containing(address: usize) -> Option<&'static Self> {
        let mut regions = std::iter::successors(REGIONS.get(), |region| region.next.get()).map(|region| &**region);
        regions.find(|region| {
            let start = region.start.load(SeqCst);
            start != 0 && address.wrapping_sub(start) < region.len.load(SeqCst)
        })
    }
}

extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    let Some((previous, page_bytes)) = INSTALLED.get() else { return };
    // SAFETY: with SA_SIGINFO the kernel passes a valid `siginfo_t`.
    let (code, address) = unsafe { ((*info).si_code, (*info).si_addr() as usize) };
    // Only a positive code is a fault; a signal sent by kill(2) has no address.
    if let Some(region) = Region::containing(address).filter(|_| code > 0) {
        region.has_faulted.store(true, SeqCst);
        let page = (address & !(page_bytes - 1)) as *mut c_void;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
        // SAFETY: the page belongs to a live `FileMap`, which the faulting thread is reading.
        if unsafe { libc::mmap(page, *page_bytes, libc::PROT_READ, flags, -1, 0) } != libc::MAP_FAILED {
            return;
        }
    }
    // SAFETY: `previous` came from sigaction(2). The instruction faults again and reaches that handler.
    unsafe { libc::sigaction(signal, previous, null_mut()) };
}

fn install_handler() {
    INSTALLED.get_or_init(|| {
        let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = on_bus_error;
        // SAFETY: all zeros is a valid `sigaction`. The handler uses only atomics and system calls.
        unsafe {
            let (mut action, mut previous): (libc::sigaction, libc::sigaction) = std::mem::zeroed();
            action.sa_sigaction = handler as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigaction(libc::SIGBUS, &raw const action, &raw mut previous);
            (previous, rustix::param::page_size())
        }
    });
}

/// A read-only map of a file, from offset 0. The map may be longer than the file.
pub(super) struct FileMap {
    start: usize,
    len: usize,
    region: &'static Region,
}

impl FileMap {
    pub(super) fn new(file: &File, len: usize) -> io::Result<Self> {
        install_handler();
        // SAFETY: the kernel chooses the address, so no existing memory is affected.
        let start = unsafe { libc::mmap(null_mut(), len, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: this is only advice about the new map. Lookups need single pages, so read-ahead would evict useful
        // ones.
        unsafe { libc::madvise(start, len, libc::MADV_RANDOM) };
        let region = Region::take();
        region.has_faulted.store(false, SeqCst);
        region.len.store(len, SeqCst);
        region.start.store(start as usize, SeqCst);
        Ok(Self { start: start as usize, len, region })
    }

    pub(super) fn capacity(&self) -> usize {
        self.len
    }

    /// Returns a range of the file, or `None` if it exceeds the map. Callers must read only pages of a committed tree
    /// that they keep alive.
    #[inline]
    pub(super) fn bytes(&self, offset: usize, len: usize) -> Option<&[u8]> {
        // SAFETY: the range lies inside the map, which lives as long as `self`. LMDB never overwrites a page of a tree
        // that is current or has a read transaction.
        (offset.checked_add(len)? <= self.len)
            .then(|| unsafe { std::slice::from_raw_parts((self.start + offset) as *const u8, len) })
    }

    /// Returns whether the byte at `offset` is in the page cache, or true if `mincore` fails.
    pub(super) fn is_in_memory(&self, offset: usize) -> bool {
        let page = (self.start + offset.min(self.len - 1)) & !(rustix::param::page_size() - 1);
        let mut state = 1_u8;
        // SAFETY: the call does not read the mapped memory, and writes one byte to `state` for the one page queried.
        unsafe { libc::mincore(page as *mut c_void, 1, &raw mut state) };
        state & 1 != 0
    }

    /// Asks the kernel to start reading a range of the file. Does not wait for the disk.
    pub(super) fn will_need(&self, bytes: Range<usize>) {
        let (start, end) = (bytes.start & !(rustix::param::page_size() - 1), bytes.end.min(self.len));
        for offset in (start..end).step_by(ADVICE_MAX_BYTES) {
            let (address, len) = ((self.start + offset) as *mut c_void, ADVICE_MAX_BYTES.min(end - offset));
            // SAFETY: this is only advice about part of the map, and does not change its contents.
            unsafe { libc::madvise(address, len, libc::MADV_WILLNEED) };
        }
    }

    /// Returns whether any read has hit SIGBUS, and so has seen zeros instead of the file's bytes.
    #[inline]
    pub(super) fn has_faulted(&self) -> bool {
        self.region.has_faulted.load(SeqCst)
    }
}

impl Drop for FileMap {
    fn drop(&mut self) {
        self.region.start.store(0, SeqCst);
        // SAFETY: `self` owns the map, and no slice of it outlives `self`.
        unsafe { libc::munmap(self.start as *mut c_void, self.len) };
        self.region.is_taken.store(false, SeqCst);
    }
}
