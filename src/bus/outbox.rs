//! The bounded queue of frames that wait for a connection's writer.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::frame::OutFrame;
use crate::limits::{BUS_GATHER_US, BUS_QUEUE_MAX_BYTES};

/// The maximum number of slices per vectored write. The operating system accepts at most 1024.
const SLICES_MAX: usize = 512;

/// How soon a frame must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    Now,
    /// With the next urgent frame, or after at most `BUS_GATHER_US`. This lets the heartbeats of many groups, and their
    /// responses, share one write.
    Gather,
}

#[derive(Default)]
struct Inner {
    frames: VecDeque<OutFrame>,
    bytes: usize,
    urgent: bool,
    closed: bool,
    /// The tasks that are waiting for free space.
    waiting: Vec<Waker>,
}

pub(super) struct Outbox {
    /// The soft limit on queued bytes.
    max_bytes: usize,
    inner: Mutex<Inner>,
    work: Notify,
}

impl Default for Outbox {
    fn default() -> Self {
        Self::new(BUS_QUEUE_MAX_BYTES)
    }
}

impl Outbox {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, inner: Mutex::default(), work: Notify::new() }
    }

    /// Queues a frame even above the size limit; callers that can wait use `poll_room` first. False if closed.
    pub(super) fn push(&self, frame: OutFrame, urgency: Urgency) -> bool {
        let mut inner = self.inner.lock();
        if inner.closed {
            return false;
        }
        inner.bytes += frame.len();
        let is_first = inner.frames.is_empty();
        inner.frames.push_back(frame);
        let became_urgent = urgency == Urgency::Now && !inner.urgent;
        inner.urgent |= became_urgent;
        drop(inner);
        if is_first || became_urgent {
            self.work.notify_one();
        }
        true
    }

    /// Returns `Ready` when the queue is below its size limit, or closed.
    pub(super) fn poll_room(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut inner = self.inner.lock();
        if inner.bytes < self.max_bytes || inner.closed {
            return Poll::Ready(());
        }
        if !inner.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            inner.waiting.push(context.waker().clone());
        }
        Poll::Pending
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.inner.lock().bytes
    }

    /// Waits until frames are due, and takes all queued frames. Returns `None` if the outbox is closed.
    ///
    /// Normally the tasks that are ready run first, to add their frames. On the workers that wakes an idle thread, so a
    /// single frame is taken at once if `expects_no_more` returns true.
    pub(super) async fn take(&self, expects_no_more: impl Fn() -> bool) -> Option<VecDeque<OutFrame>> {
        let mut gathered_at = None;
        loop {
            let is_empty = {
                let mut inner = self.inner.lock();
                if inner.closed {
                    return None;
                }
                let is_due = gathered_at.is_some_and(|at| at <= Instant::now());
                if inner.urgent || (is_due && !inner.frames.is_empty()) {
                    return Some(inner.take_all());
                }
                inner.frames.is_empty()
            };
            if is_empty {
                gathered_at = None;
                self.work.notified().await;
                let is_single = self.inner.lock().frames.len() == 1;
                if !(is_single && expects_no_more()) {
                    // tokio runs the most recently woken task next, so each frame would get its own system call.
                    crate::runtime::yield_to_ready().await;
                }
            } else {
                let at = *gathered_at.get_or_insert_with(|| Instant::now() + Duration::from_micros(BUS_GATHER_US));
                // Check the queue again after either a timeout or a notification.
                drop(tokio::time::timeout_at(at, self.work.notified()).await);
            }
        }
    }

    pub(super) fn clear(&self) {
        drop(self.inner.lock().take_all());
    }

    /// Discards the queued frames, and rejects later ones.
    pub(super) fn close(&self) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        drop(inner.take_all());
        drop(inner);
        self.work.notify_one();
    }
}

impl Inner {
    fn take_all(&mut self) -> VecDeque<OutFrame> {
        self.bytes = 0;
        self.urgent = false;
        self.waiting.drain(..).for_each(Waker::wake);
        std::mem::take(&mut self.frames)
    }
}

/// Writes frames with vectored writes, and returns the number of bytes. Calls `go_on` after each partial write.
pub(super) async fn write_frames(
    stream: &mut (impl AsyncWrite + Unpin),
    frames: &VecDeque<OutFrame>,
    go_on: impl Fn(),
) -> io::Result<u64> {
    let mut slices = SmallVec::<[IoSlice<'_>; 8]>::new();
    for frame in frames {
        slices.push(IoSlice::new(&frame.head));
        slices.extend(frame.body.0.iter().map(|piece| IoSlice::new(piece)));
    }
    let (mut left, mut total) = (&mut slices[..], 0);
    while !left.is_empty() {
        let written = stream.write_vectored(&left[..left.len().min(SLICES_MAX)]).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        total += written as u64;
        IoSlice::advance_slices(&mut left, written);
        if !left.is_empty() {
            go_on();
        }
    }
    stream.flush().await?;
    Ok(total)
}

#[cfg(test)]
mod tests {
    use std::future::Future;

    use super::super::frame::{Header, Kind};
    use super::*;

    fn frame(payload: &'static [u8]) -> OutFrame {
        OutFrame::new(&Header::plain(Kind::OneWay), bytes::Bytes::from_static(payload).into())
    }

    #[tokio::test]
    async fn frames_that_can_wait_leave_together_or_with_an_urgent_one() {
        let outbox = Outbox::default();
        let begun = tokio::time::Instant::now();
        outbox.push(frame(b"a"), Urgency::Gather);
        outbox.push(frame(b"b"), Urgency::Gather);
        assert_eq!(outbox.take(|| false).await.expect("open").len(), 2);
        let waited = begun.elapsed();
        let gather = Duration::from_micros(BUS_GATHER_US);
        assert!(waited >= gather, "waited {waited:?}");
        outbox.push(frame(b"c"), Urgency::Gather);
        outbox.push(frame(b"d"), Urgency::Now);
        let mut taking = std::pin::pin!(outbox.take(|| false));
        let taken = taking.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(taken, Poll::Ready(Some(frames)) if frames.len() == 2), "at once");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn frames_of_tasks_that_are_ready_leave_together() {
        let outbox = std::sync::Arc::new(Outbox::default());
        let writer = tokio::spawn(async move {
            for outbox in std::iter::repeat_n(outbox.clone(), 10) {
                tokio::spawn(async move { outbox.push(frame(b"a"), Urgency::Now) });
            }
            outbox.take(|| false).await.expect("open").len()
        });
        assert_eq!(writer.await.expect("no panic"), 10);
    }

    #[tokio::test]
    async fn a_single_frame_does_not_wait_for_other_tasks_unless_more_are_expected() {
        for (frames, expects_no_more, is_taken_at_once) in [(1, true, true), (2, true, false), (1, false, false)] {
            let (outbox, mut context) = (Outbox::default(), Context::from_waker(Waker::noop()));
            let mut taking = std::pin::pin!(outbox.take(|| expects_no_more));
            assert!(taking.as_mut().poll(&mut context).is_pending());
            for _ in 0..frames {
                outbox.push(frame(b"a"), Urgency::Now);
            }
            assert_eq!(taking.poll(&mut context).is_ready(), is_taken_at_once);
        }
    }

    #[tokio::test]
    async fn a_full_outbox_has_no_room_until_it_is_taken_from() {
        let outbox = Outbox::default();
        let mut context = Context::from_waker(Waker::noop());
        assert!(outbox.poll_room(&mut context).is_ready());
        let large = bytes::Bytes::from(vec![0; BUS_QUEUE_MAX_BYTES]);
        outbox.push(OutFrame::new(&Header::plain(Kind::OneWay), large.into()), Urgency::Now);
        assert!(outbox.poll_room(&mut context).is_pending());
        assert_eq!(outbox.take(|| false).await.expect("open").len(), 1);
        assert!(outbox.poll_room(&mut context).is_ready());
        outbox.close();
        assert!(outbox.take(|| false).await.is_none());
        assert!(!outbox.push(frame(b"late"), Urgency::Now));
    }
}
