//! Detects whether a client has abandoned its request.
//!
//! A client that times out may close its connection and write again on a new one. If the server then retried the old
//! write, it could overwrite the new one. But a client may also send a request and close without waiting, and that
//! request must be executed. So a closed connection counts only once the request is *delayed*: it has hit a fault, or
//! its client was seen waiting for the reply.

use std::os::fd::{BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU8};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::Notify;

use crate::limits::{LOCK_WAIT_MAX, REQUEST_DELAYED_AFTER};

/// Only a client that has half-closed its connection can receive this error.
pub(crate) const CLIENT_LEFT: &str =
    "TRYAGAIN the client closed its connection while the command was delayed; the command was not executed";

/// No read is dropped sooner. A late read does no harm, and a client that has closed only its sending side wants it.
const READ_WAIT_MIN: Duration = Duration::from_secs(1);

const ON_TIME: u8 = 0;
/// The client was seen waiting. The server may just be slow.
const AWAITED: u8 = 1;
/// The request hit a fault or was dropped. If the client hangs up, its later requests are dropped too.
const DISRUPTED: u8 = 2;
/// The request runs to completion even if the client hangs up.
const UNSTOPPABLE: u8 = 3;

tokio::task_local! {
    static CURRENT: Option<Arc<Requester>>;
}

pub(crate) struct Requester {
    socket: Mutex<Option<RawFd>>,
    state: AtomicU8,
    /// When the current requests were read, as given by `clock::steady_us`.
    began_us: AtomicI64,
    delayed: Notify,
}

impl Requester {
    /// The caller must [`disconnect`](Self::disconnect) before it closes the socket.
    pub(crate) fn new(socket: RawFd) -> Arc<Self> {
        let (state, began_us) = (ON_TIME.into(), i64::MAX.into());
        Arc::new(Self { socket: Mutex::new(Some(socket)), state, began_us, delayed: Notify::new() })
    }

    pub(crate) fn disconnect(&self) {
        *self.socket.lock() = None;
    }

    #[inline]
    pub(crate) fn begin(&self, now_us: i64) {
        self.began_us.store(now_us, Relaxed);
        self.state.store(ON_TIME, Relaxed);
    }

    pub(crate) fn note_awaited(&self) {
        self.delay(AWAITED);
    }

    pub(crate) fn note_fault(&self) {
        self.delay(DISRUPTED);
    }

    fn delay(&self, state: u8) {
        if self.state.fetch_max(state, Relaxed) == ON_TIME {
            self.delayed.notify_waiters();
        }
    }

    /// Marks the request as disrupted if it was read by `at_us`, the time of the last failure of a shard that it needs.
    #[inline]
    pub(crate) fn note_failure(&self, at_us: i64) {
        if at_us >= self.began_us.load(Relaxed) {
            self.note_fault();
        }
    }

    /// Returns whether the client has abandoned the request, so that no further attempt may begin. Only a delayed
    /// request costs a system call.
    #[inline]
    pub(crate) fn has_given_up(&self) -> bool {
        matches!(self.state.load(Relaxed), AWAITED | DISRUPTED) && self.has_hung_up()
    }

    /// Like `has_given_up`, for a caller that then drops a write. The connection's later writes are then dropped too.
    #[inline]
    pub(crate) fn drops_write(&self) -> bool {
        self.has_given_up().then(|| self.note_fault()).is_some()
    }

    /// Returns whether to drop a read that has waited this long. If the client has abandoned it, the connection's later
    /// writes are dropped too. They are still executed for a client that has sent and closed at once.
    pub(crate) fn drops_read(&self, waited: Duration) -> bool {
        match self.state.load(Relaxed) {
            ON_TIME => waited > LOCK_WAIT_MAX && self.has_hung_up(),
            _ => waited >= READ_WAIT_MIN && self.drops_write(),
        }
    }

    /// Returns whether the rest of the connection's input must be dropped.
    #[inline]
    pub(crate) fn drops_input(&self) -> bool {
        self.state.load(Relaxed) == DISRUPTED && self.has_hung_up()
    }

    async fn wait_delayed(&self) {
        let delayed = self.delayed.notified();
        if self.state.load(Relaxed) == ON_TIME {
            delayed.await;
        }
    }

    pub(crate) async fn wait_given_up(&self) {
        self.wait_delayed().await;
        while !self.has_given_up() {
            Box::pin(tokio::time::sleep(REQUEST_DELAYED_AFTER)).await;
        }
    }

    /// Like `wait_given_up`, for a read in flight, which the caller then drops.
    pub(crate) async fn wait_read_dropped(&self) {
        self.wait_delayed().await;
        loop {
            Box::pin(tokio::time::sleep(READ_WAIT_MIN)).await;
            if self.drops_write() {
                return;
            }
        }
    }

    /// Makes a request with several writes run to completion. Returns false if the client has already abandoned it.
    pub(crate) fn make_unstoppable(&self) -> bool {
        let may_begin = !self.drops_write();
        if may_begin {
            self.state.store(UNSTOPPABLE, Relaxed);
        }
        may_begin
    }

    /// Returns whether the client has closed its sending side. Unlike a read, `POLLRDHUP` sees past unread requests.
    #[cold]
    pub(crate) fn has_hung_up(&self) -> bool {
        let socket = self.socket.lock();
        let Some(raw) = *socket else { return true };
        #[expect(unsafe_code, reason = "a duplicate of the descriptor would halve the number of clients")]
        // SAFETY: the socket stays open until `disconnect`, which waits for the lock that is held here.
        let mut polled = [PollFd::from_borrowed_fd(unsafe { BorrowedFd::borrow_raw(raw) }, PollFlags::RDHUP)];
        rustix::io::retry_on_intr(|| poll(&mut polled, Some(&Timespec::default()))) == Ok(1)
    }

    /// Runs a command with `requester` as a task-local. Writes to the cluster metadata have no mailbox to find it in.
    pub(crate) fn scope<F: Future>(requester: Option<Arc<Self>>, command: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(requester, command)
    }

    /// Returns the requester of the enclosing [`scope`](Self::scope).
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::Shutdown;
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn only_a_delayed_request_is_given_up() {
        let (mut client, socket) = UnixStream::pair().unwrap();
        let requester = Requester::new(socket.as_raw_fd());
        client.write_all(b"unread").unwrap();
        requester.note_fault();
        assert!(!requester.has_given_up());

        client.shutdown(Shutdown::Write).unwrap();
        requester.begin(10);
        assert!(requester.make_unstoppable());
        requester.note_fault();
        assert!(!requester.has_given_up());

        requester.begin(15);
        requester.note_awaited();
        assert!(requester.has_given_up() && !requester.drops_input());
        assert!(requester.drops_write() && requester.drops_input());

        requester.begin(20);
        requester.note_failure(19);
        assert!(!requester.has_given_up());
        requester.note_failure(21);
        assert!(requester.has_given_up() && !requester.make_unstoppable());
    }

    #[test]
    fn a_dropped_read_takes_later_writes_with_it_only_if_it_was_delayed() {
        let (client, socket) = UnixStream::pair().unwrap();
        let (requester, long) = (Requester::new(socket.as_raw_fd()), 2 * LOCK_WAIT_MAX);
        assert!(!requester.drops_read(long));

        drop(client);
        assert!(!requester.drops_read(READ_WAIT_MIN));
        assert!(requester.drops_read(long) && !requester.drops_input());

        requester.note_awaited();
        assert!(!requester.drops_read(READ_WAIT_MIN / 2) && !requester.drops_input());
        assert!(requester.drops_read(READ_WAIT_MIN) && requester.drops_input());

        requester.begin(0);
        assert!(requester.make_unstoppable() && !requester.drops_read(long));
    }
}
