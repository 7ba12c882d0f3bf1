//! Queries and hints for the kernel's page cache.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::fd::AsRawFd;

use rustix::io::{ReadWriteFlags, preadv2};

/// The same on all architectures but Alpha and MIPS. The libc crate lacks it for most.
const SYS_CACHESTAT: libc::c_long = 451;

/// Reads a range if all of it is in the page cache. Fails with `WouldBlock` otherwise, and on any other error.
pub(crate) fn read_if_cached(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    // On newer kernels, a read with `NOWAIT` starts to load the pages that it misses.
    if !lacks_pages(file, &range) {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        if preadv2(file, &mut [IoSliceMut::new(&mut bytes)], range.start, ReadWriteFlags::NOWAIT) == Ok(bytes.len()) {
            return Ok(bytes);
        }
    }
    Err(io::ErrorKind::WouldBlock.into())
}

/// Returns false before Linux 6.5, which cannot tell.
fn lacks_pages(file: &File, range: &Range<u64>) -> bool {
    let (asked, mut counts) = ([range.start, range.end - range.start], [0_u64; 5]);
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and the call writes only to the latter.
    let status = unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), &raw const asked, &raw mut counts, 0) };
    let page_bytes = rustix::param::page_size() as u64;
    status == 0 && counts[0] < range.end.div_ceil(page_bytes) - range.start / page_bytes
}

/// Starts to write a range's dirty pages, so that a later sync has little to do. That sync still reports any error.
pub(crate) fn start_writeback(file: &File, range: Range<u64>) {
    let (offset, bytes) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
    // SAFETY: the call takes no pointer.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}
