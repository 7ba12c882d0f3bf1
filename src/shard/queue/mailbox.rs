//! The mailbox through which a connection gets its replies and is woken.

use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::requester::Requester;
use crate::command::CommandOutcome;
use crate::pubsub::TrackerId;
use crate::resp::ReplyBuffer;
use crate::stats::command_log::{Origin, Relay, Relayed};
use crate::types::LogIndex;

/// Delivers a batch's replies to its connection, and lets other tasks wake the connection.
///
/// The fields that every batch uses come first, here and in the state, so that they occupy few cache lines.
#[derive(Default)]
#[repr(C)]
pub struct Mailbox {
    /// The number of batches abandoned so far; see [`Turn`]. Changed only with `state` locked.
    turn: AtomicU64,
    /// The number of requests at the end of the last batch that have no reply.
    handed_back: AtomicUsize,
    /// Size limit for a batch's replies; 0 means no limit.
    replies_max_bytes: AtomicUsize,
    worked_ns: AtomicU64,
    tracker: AtomicU64,
    /// Set for a client of this node.
    requester: OnceLock<Arc<Requester>>,
    state: Mutex<MailboxState>,
    origin: Arc<Mutex<Origin>>,
    /// `Some` if entries for the slow log and other command logs are relayed to the client's node. Allocated lazily.
    relay: Option<OnceLock<Relay>>,
    /// Set if a transaction's lock may be the reason why the last batch was not executed.
    met_lock: AtomicBool,
    /// The index that [`Mailbox::take_lost`] returns, plus one; 0 if the batch is not lost.
    lost: AtomicU64,
    /// For a forwarded batch: whether the bus connection on which it arrived has closed.
    sender_has_left: Option<Arc<watch::Sender<bool>>>,
}

/// A counter that is incremented when the mailbox's owner abandons a batch. Replies for an earlier turn are dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Turn(u64);

#[derive(Default)]
#[repr(C)]
struct MailboxState {
    done: bool,
    /// Set when the connection must recheck its state, for example because it was killed or unpaused.
    poked: bool,
    waker: Option<Waker>,
    replies: ReplyBuffer,
    /// The outcome of the finished batch's last command. `None` if the batch was not executed or is lost.
    outcome: Option<CommandOutcome>,
    /// The end offset of each reply, if requested.
    ends: Vec<usize>,
}

impl Mailbox {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Creates a mailbox for a batch that arrived on a bus connection. It collects entries for the
    /// command logs of the client's node.
    pub(crate) fn of_connection(has_ended: Arc<watch::Sender<bool>>) -> Arc<Self> {
        Arc::new(Self { relay: Some(OnceLock::new()), sender_has_left: Some(has_ended), ..Self::default() })
    }

    /// Returns whether the node that sent the batch has stopped waiting for it.
    pub(in crate::shard) fn is_abandoned(&self) -> bool {
        self.sender_has_left.as_ref().is_some_and(|has_left| *has_left.borrow())
    }

    pub(in crate::shard) fn is_forwarded(&self) -> bool {
        self.sender_has_left.is_some()
    }

    /// Associates the mailbox, and siblings created later, with a client's socket.
    pub(crate) fn connect(&self, socket: RawFd) -> Arc<Requester> {
        Arc::clone(self.requester.get_or_init(|| Requester::new(socket)))
    }

    #[inline]
    pub(crate) fn requester(&self) -> Option<&Arc<Requester>> {
        self.requester.get()
    }

    /// See [`Requester::drops_write`].
    #[inline]
    pub(crate) fn drops_write(&self) -> bool {
        self.requester().is_some_and(|requester| requester.drops_write())
    }

    #[inline]
    pub(crate) fn turn(&self) -> Turn {
        Turn(self.turn.load(Ordering::Relaxed))
    }

    #[inline]
    fn state_in(&self, turn: Turn) -> Option<MutexGuard<'_, MailboxState>> {
        Some(self.state.lock()).filter(|_| self.turn() == turn)
    }

    /// Stops waiting for the submitted batch, which [is lost](Self::is_lost) unless its replies have already arrived.
    /// Replies are delivered before their entry counts as applied, so no entry up to `applied` has executed a lost
    /// batch.
    pub(in crate::shard) fn give_up(&self, applied: LogIndex) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.done, true) {
            self.turn.fetch_add(1, Ordering::Relaxed);
            self.lost.store(applied.0 + 1, Ordering::Relaxed);
            self.hand_back(0);
            (state.outcome, state.ends) = (None, Vec::new());
        }
    }

    /// Returns whether the last batch is lost: it finished without replies, and this replica does not know its outcome.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed) != 0
    }

    /// Clears the lost state. If it was set, returns an index up to which the log does not contain the batch.
    pub(crate) fn take_lost(&self) -> Option<LogIndex> {
        self.lost.swap(0, Ordering::Relaxed).checked_sub(1).map(LogIndex)
    }

    /// Removes and returns the [collected](Self::of_connection) command log entries.
    pub(crate) fn take_relayed(&self) -> VecDeque<Relayed> {
        let relay = self.relay.as_ref().and_then(OnceLock::get);
        relay.map(|relay| std::mem::take(&mut *relay.lock())).unwrap_or_default()
    }

    /// Creates another mailbox for the same client, for a batch on a different shard.
    pub(crate) fn sibling(&self) -> Arc<Self> {
        let (origin, requester) = (Arc::clone(&self.origin), self.requester.clone());
        let replies_max_bytes = self.replies_max_bytes.load(Ordering::Relaxed).into();
        Arc::new(Self { origin, requester, replies_max_bytes, tracker: self.tracker().0.into(), ..Self::default() })
    }

    /// Sets the size limit for a batch's replies, beyond which they are truncated; 0 means no limit.
    #[inline]
    pub(crate) fn limit_replies(&self, bytes: usize) {
        self.replies_max_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns and resets the execution time of the last batch. A remote leader reports that time only if it was long.
    pub(crate) fn take_work_ns(&self) -> u64 {
        self.worked_ns.swap(0, Ordering::Relaxed)
    }

    /// Records a batch's execution time. Must be called before its replies are delivered.
    pub(crate) fn note_work(&self, time: Duration) {
        self.worked_ns.store(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Sets the client's ID for client-side caching, so that NOLOOP can suppress invalidations for its own writes.
    pub(crate) fn set_tracker(&self, tracker: TrackerId) {
        self.tracker.store(tracker.0, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn tracker(&self) -> TrackerId {
        TrackerId(self.tracker.load(Ordering::Relaxed))
    }

    pub(crate) fn set_origin(&self, origin: Origin) {
        *self.origin.lock() = origin;
    }

    pub fn origin(&self) -> Origin {
        let relay = self.relay.as_ref().map(|relay| Arc::clone(relay.get_or_init(Relay::default)));
        Origin { relay, ..self.origin.lock().clone() }
    }

    /// Wakes the connection so that it rechecks its state.
    pub(crate) fn poke(&self) {
        let waker = {
            let mut state = self.state.lock();
            state.poked = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns `Ready` if the connection was poked, and otherwise registers the task's waker.
    pub(crate) fn poll_poked(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.poked) {
            return Poll::Ready(());
        }
        register(&mut state.waker, cx);
        Poll::Pending
    }

    /// Returns `Ready` when the submitted batch has finished. See [`wait_done`](crate::shard::wait_done).
    pub(crate) fn poll_done(&self, cx: &mut Context<'_>, out: &mut ReplyBuffer) -> Poll<Option<CommandOutcome>> {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.done) {
            out.append(&mut state.replies);
            return Poll::Ready(state.outcome.take());
        }
        register(&mut state.waker, cx);
        Poll::Pending
    }

    /// Returns the end offset of each reply of the last finished batch, if the batch requested them.
    pub(crate) fn take_ends(&self) -> Vec<usize> {
        std::mem::take(&mut self.state.lock().ends)
    }

    /// Finishes the batch without replies, and returns the waker to wake. If `lost_after` is `None`, the batch was not
    /// executed and never will be. Otherwise it may be in the log after that index.
    pub(super) fn bounce(&self, turn: Turn, lost_after: Option<LogIndex>) -> Option<Waker> {
        let mut state = self.state_in(turn)?;
        lost_after.inspect(|after| self.lost.store(after.0 + 1, Ordering::Relaxed));
        state.outcome = None;
        state.done = true;
        state.waker.take()
    }

    /// Records that a lock may have prevented the batch's execution. Must be called before the batch is bounced.
    pub(in crate::shard) fn note_lock(&self) {
        self.met_lock.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(in crate::shard) fn take_met_lock(&self) -> bool {
        self.met_lock.load(Ordering::Relaxed) && self.met_lock.swap(false, Ordering::Relaxed)
    }

    /// Records how many requests at the end of the batch have no reply. Must be called before `deliver`.
    #[inline]
    pub(in crate::shard) fn hand_back(&self, requests: usize) {
        self.handed_back.store(requests, Ordering::Relaxed);
    }

    pub(super) fn hand_back_in(&self, turn: Turn, requests: usize) {
        self.state_in(turn).inspect(|_| self.hand_back(requests));
    }

    /// Returns and resets the number of requests at the end of the last batch that were not executed because a script
    /// accessed other slots. It is 1 after [`serve_read`](crate::shard::Shard::serve_read) of such a script.
    #[inline]
    pub(crate) fn take_handed_back(&self) -> usize {
        let requests = self.handed_back.load(Ordering::Relaxed);
        self.hand_back(0);
        requests
    }

    /// Stores the end offset of each reply. Must be called before the replies are delivered.
    pub(crate) fn put_ends(&self, turn: Turn, ends: Vec<usize>) {
        if let Some(mut state) = self.state_in(turn) {
            state.ends = ends;
        }
    }

    /// Returns an empty reply buffer for the batch's executor, reusing the mailbox's allocation.
    pub(crate) fn take_buffer(&self) -> ReplyBuffer {
        let mut state = self.state.lock();
        // A batch that was abandoned may still be executed, and must not take the unread replies of a later batch.
        let mut replies = if state.done { ReplyBuffer::default() } else { std::mem::take(&mut state.replies) };
        replies.limit(self.replies_max_bytes.load(Ordering::Relaxed));
        replies
    }

    /// Delivers the batch's replies. Returns the waker, so that the caller can wake it after releasing its locks.
    pub(crate) fn deliver(&self, turn: Turn, replies: ReplyBuffer, outcome: CommandOutcome) -> Option<Waker> {
        let mut state = self.state_in(turn)?;
        state.replies = replies;
        state.outcome = Some(outcome);
        state.done = true;
        state.waker.take()
    }
}

fn register(slot: &mut Option<Waker>, cx: &Context<'_>) {
    match slot {
        Some(waker) if waker.will_wake(cx.waker()) => {}
        _ => *slot = Some(cx.waker().clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Protocol;

    fn answer(mailbox: &Mailbox, turn: Turn, number: i64) {
        let mut replies = mailbox.take_buffer();
        replies.reply(Protocol::Resp2).integer(number);
        mailbox.put_ends(turn, vec![replies.len()]);
        mailbox.deliver(turn, replies, CommandOutcome::Done);
    }

    fn take_replies(mailbox: &Mailbox) -> Poll<Option<Vec<u8>>> {
        let mut out = ReplyBuffer::default();
        mailbox.poll_done(&mut Context::from_waker(Waker::noop()), &mut out).map(|it| it.map(|_| out.into_vec()))
    }

    #[test]
    fn a_late_answer_to_a_batch_that_was_given_up_does_not_reach_the_next() {
        let mailbox = Mailbox::new();
        let late = mailbox.turn();
        mailbox.give_up(LogIndex(5));
        assert_eq!((take_replies(&mailbox), mailbox.take_lost()), (Poll::Ready(None), Some(LogIndex(5))));
        mailbox.bounce(late, Some(LogIndex(7)));
        assert_eq!(take_replies(&mailbox), Poll::Pending);

        answer(&mailbox, mailbox.turn(), 1);
        mailbox.hand_back_in(late, 3);
        answer(&mailbox, late, 222);
        mailbox.give_up(LogIndex(8));
        assert_eq!(take_replies(&mailbox), Poll::Ready(Some(b":1\r\n".to_vec())));
        assert_eq!((mailbox.take_ends(), mailbox.take_handed_back(), mailbox.is_lost()), (vec![4], 0, false));
    }
}
