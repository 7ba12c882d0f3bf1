//! Reads past the page cache (`O_DIRECT`) with Linux's asynchronous I/O, so that no thread waits for the disk.
//!
//! One task on the run queue submits the reads of all connections that ran before it in one system call. That takes a
//! tenth of the CPU time of waking a thread for each read. A read that cannot start at once fails instead of blocking,
//! as do all reads if the system refuses the interface. The caller then reads in another way.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::{Deref, Range};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{AtFlags, StatxFlags, statx};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::sync::{mpsc, oneshot};

/// The most reads in flight. Each counts against the system's `fs.aio-max-nr`.
const READS_MAX: usize = 512;
const EVENTS_PER_CALL: usize = 128;
/// The alignment of direct reads before Linux 6.1, which does not report it.
const SAFE_ALIGNMENT: usize = 4096;
const IOCB_CMD_PREAD: u16 = 0;
const IOCB_FLAG_RESFD: u32 = 1;

static REQUESTS: OnceLock<mpsc::UnboundedSender<Flight>> = OnceLock::new();

pub(crate) struct DirectFile {
    file: File,
    alignment: usize,
}

impl DirectFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path)?;
        let status = statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN);
        let alignment = status.map_or(0, |it| it.stx_dio_offset_align.max(it.stx_dio_mem_align)) as usize;
        Ok(Self { file, alignment: if alignment == 0 { SAFE_ALIGNMENT } else { alignment } })
    }

    /// Starts a read. The sender is dropped if the read fails for any reason.
    pub(crate) fn read(self: Arc<Self>, range: Range<u64>) -> oneshot::Receiver<ReadBytes> {
        let (done, ended) = oneshot::channel();
        if let Some(requests) = REQUESTS.get() {
            drop(requests.send(Flight::new(self, range, done)));
        }
        ended
    }
}

pub(crate) struct ReadBytes {
    buffer: Vec<u8>,
    wanted: Range<usize>,
}

impl Deref for ReadBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[self.wanted.clone()]
    }
}

/// A read, with everything that must stay alive while the kernel performs it.
struct Flight {
    file: Arc<DirectFile>,
    offset: u64,
    /// The aligned part of the buffer, which the kernel fills.
    filled: Range<usize>,
    bytes: ReadBytes,
    done: oneshot::Sender<ReadBytes>,
}

impl Flight {
    fn new(file: Arc<DirectFile>, range: Range<u64>, done: oneshot::Sender<ReadBytes>) -> Self {
        let (skipped, wanted) = ((range.start % file.alignment as u64) as usize, (range.end - range.start) as usize);
        let length = (skipped + wanted).next_multiple_of(file.alignment);
        let buffer = vec![0; length + file.alignment];
        let start = buffer.as_ptr().addr().wrapping_neg() % file.alignment;
        let bytes = ReadBytes { buffer, wanted: start + skipped..start + skipped + wanted };
        Self { file, offset: range.start - skipped as u64, filled: start..start + length, bytes, done }
    }

    /// Gives the read to a control block. [`Flight::take_back`] ends it.
    fn into_request(self, event: &OwnedFd) -> libc::iocb {
        let mut flight = Box::new(self);
        // SAFETY: all zeros is a valid `iocb`.
        let mut request: libc::iocb = unsafe { std::mem::zeroed() };
        (request.aio_lio_opcode, request.aio_rw_flags) = (IOCB_CMD_PREAD, libc::RWF_NOWAIT);
        (request.aio_flags, request.aio_resfd) = (IOCB_FLAG_RESFD, event.as_raw_fd().cast_unsigned());
        request.aio_fildes = flight.file.file.as_raw_fd().cast_unsigned();
        (request.aio_offset, request.aio_nbytes) = (flight.offset.cast_signed(), flight.filled.len() as u64);
        request.aio_buf = (flight.bytes.buffer.as_mut_ptr().expose_provenance() + flight.filled.start) as u64;
        request.aio_data = Box::into_raw(flight).expose_provenance() as u64;
        request
    }

    /// # Safety
    /// `data` must be the `aio_data` of a request that the kernel has completed or refused, and be used only once.
    unsafe fn take_back(data: u64) -> Self {
        // SAFETY: `into_request` made `data` from a box.
        *unsafe { Box::from_raw(std::ptr::with_exposed_provenance_mut::<Self>(data as usize)) }
    }
}

/// The kernel's `io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Completion {
    data: u64,
    request: u64,
    result: i64,
    second_result: i64,
}

/// An I/O context. Dropping it leaks the reads in flight, because the kernel may still fill their buffers.
struct Context {
    id: libc::c_ulong,
    event: AsyncFd<OwnedFd>,
}

impl Context {
    fn new() -> io::Result<Self> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        // SAFETY: an `OwnedFd` keeps its descriptor open, and this one is never replaced.
        let event = unsafe { AsyncFd::register_with_interest(event, Interest::READABLE) }?;
        let mut id: libc::c_ulong = 0;
        // SAFETY: the call writes only to `id`.
        match unsafe { libc::syscall(libc::SYS_io_setup, READS_MAX, &raw mut id) } {
            0 => Ok(Self { id, event }),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn submit(&self, flights: impl Iterator<Item = Flight>) {
        let mut requests = Vec::from_iter(flights.map(|flight| flight.into_request(self.event.get_ref())));
        let pointers = Vec::from_iter(requests.iter_mut().map(std::ptr::from_mut));
        let mut rest = &pointers[..];
        while let Some(&first) = rest.first() {
            // SAFETY: the kernel uses the control blocks only during the call. Each buffer lives until its completion.
            let taken = unsafe { libc::syscall(libc::SYS_io_submit, self.id, rest.len(), rest.as_ptr()) };
            if taken <= 0 {
                // SAFETY: the kernel has refused the first request, and no other refers to its read.
                drop(unsafe { Flight::take_back((*first).aio_data) });
            }
            rest = &rest[taken.max(1) as usize..];
        }
        // The kernel counts these reads for this thread, which has not waited for them.
        super::usage::thread_has_read();
    }

    fn complete(&self) {
        let (mut events, no_wait) = ([Completion::default(); EVENTS_PER_CALL], libc::timespec::default());
        loop {
            // SAFETY: the call writes at most `EVENTS_PER_CALL` events, and only reads the timeout.
            let count = unsafe {
                let (least, events) = (0_usize, events.as_mut_ptr());
                libc::syscall(libc::SYS_io_getevents, self.id, least, EVENTS_PER_CALL, events, &raw const no_wait)
            };
            for event in &events[..count.max(0) as usize] {
                // SAFETY: the kernel reports each request once, after its last write to the buffer.
                let Flight { filled, bytes, done, .. } = unsafe { Flight::take_back(event.data) };
                // A read at the end of a file is short.
                if usize::try_from(event.result).is_ok_and(|read| filled.start + read >= bytes.wanted.end) {
                    drop(done.send(bytes));
                }
            }
            if count < EVENTS_PER_CALL as libc::c_long {
                return;
            }
        }
    }
}

/// Performs the direct reads of the process. Sets up nothing before the first one.
pub(crate) async fn serve_direct_reads() {
    let (sender, mut requests) = mpsc::unbounded_channel();
    let mut flights = Vec::new();
    if REQUESTS.set(sender).is_err() || requests.recv_many(&mut flights, READS_MAX).await == 0 {
        return;
    }
    let context = match Context::new() {
        Ok(context) => context,
        Err(error) => return tracing::info!(%error, "asynchronous I/O is not available; threads read from the disk"),
    };
    loop {
        if !flights.is_empty() {
            context.submit(flights.drain(..));
        }
        tokio::select! {
            biased;
            // epoll is edge-triggered and reports every completion, so the counter never needs to be read.
            ready = context.event.readable() => {
                let Ok(mut ready) = ready else { return };
                ready.clear_ready();
                context.complete();
            }
            _ = requests.recv_many(&mut flights, READS_MAX) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_gives_its_bytes_or_fails() {
        let (dir, content) =
            (tempfile::tempdir().unwrap(), Vec::from_iter((0..100_003_u32).map(|it| (it % 251) as u8)));
        let path = dir.path().join("file");
        std::fs::write(&path, &content).unwrap();
        File::open(&path).unwrap().sync_all().unwrap();
        tokio::spawn(serve_direct_reads());
        tokio::task::yield_now().await;
        let Ok(file) = DirectFile::open(&path).map(Arc::new) else { return };
        // More reads than fit into the context or the device's queue, up to the last byte.
        let ranges = Vec::from_iter((0..2000).map(|it| 100_002 - it * 47..(100_003 - it * 40)));
        let reads = Vec::from_iter(ranges.iter().map(|range| Arc::clone(&file).read(range.clone())));
        let mut served = 0;
        for (range, read) in ranges.into_iter().zip(reads) {
            let Ok(bytes) = read.await else { continue };
            assert!(*bytes == content[range.start as usize..range.end as usize]);
            served += 1;
        }
        assert!(served > 0 || Context::new().is_err(), "the system allows direct reads, but each one failed");
        assert!(Arc::clone(&file).read(100_000..100_004).await.is_err());
        assert_eq!(Arc::strong_count(&file), 1, "a read was not ended");
    }
}
