//! Serves the connections of a thread in the order in which their input arrived.
//!
//! The kernel reports sockets in that order, but tokio runs the task that it woke last before the others. That task therefore
//! goes to the back of the queue once.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    /// How many connections this thread has woken since one ran here, and the address of the last one's [`Counting`].
    static WOKEN: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

struct Counting(Waker);

impl Wake for Counting {
    fn wake(self: Arc<Self>) {
        WOKEN.set((WOKEN.get().0 + 1, Arc::as_ptr(&self).addr()));
        crate::runtime::note_readable(WOKEN.get().0);
        self.0.wake_by_ref();
    }
}

/// The waker for a connection's input, with the address of its [`Counting`]. A connection keeps its task.
#[derive(Default)]
pub(super) struct Arrival(Option<(Waker, usize)>);

impl Arrival {
    /// Ready with that waker, unless earlier input of other connections waits on this thread.
    #[inline]
    pub(super) fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<&Waker> {
        let (waker, address) = self.0.get_or_insert_with(|| {
            let counting = Arc::new(Counting(cx.waker().clone()));
            let address = Arc::as_ptr(&counting).addr();
            (counting.into(), address)
        });
        if matches!(WOKEN.take(), (2.., last) if last == *address) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(waker)
    }
}
