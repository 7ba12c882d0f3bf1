//! Append requests in flight to one follower: entries, commit notices and heartbeats.
//!
//! Requests are pipelined, and the bus preserves their order. Heartbeats use a different connection than entries, so a
//! saturated link delays writes but causes no election. All groups share one flow-control window per peer, which bounds
//! the memory use of a follower whose disk hangs.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use openraft::errors::Unreachable;
use openraft::raft::AppendError;
use tokio::time::{Instant, Sleep};

use super::{Peer, RpcError, rpc_error};
use crate::bus::{BusError, Class, PendingCall, Urgency, services};
use crate::limits::{APPENDS_IN_FLIGHT_MAX, APPENDS_IN_FLIGHT_MAX_BYTES, BUS_REQUESTS_IN_FLIGHT_MAX};
use crate::raft::clock::boottime_ns;
use crate::raft::notices::announced_commit;
use crate::raft::types::LogId;
use crate::raft::wire;

/// The interval between checks for an unresponsive follower that blocks a purge. Its requests fail after one to two
/// intervals of silence. openraft purges no entry that is in flight, so the leader's disk would otherwise fill up.
const PURGE_DELAY_MAX: Duration = Duration::from_secs(5);
/// The extra time allowed per byte of a request, which corresponds to an 80 Mbit/s link.
const BYTE_NS: u64 = 100;
/// The minimum share of the window that a request takes, so that a full window stays below the connection's limit on
/// requests in flight.
const REQUEST_MIN_BYTES: usize = 2 * APPENDS_IN_FLIGHT_MAX_BYTES / BUS_REQUESTS_IN_FLIGHT_MAX;

/// A request that has been sent. It occupies its share of the window until it is dropped.
struct InFlight<'a> {
    term: u64,
    sent_ns: u64,
    before: Option<LogId>,
    last: Option<LogId>,
    call: PendingCall,
    window: &'a AtomicUsize,
    bytes: usize,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.window.fetch_sub(self.bytes, Relaxed);
    }
}

impl Peer {
    fn append_class(&self) -> Class {
        if self.heartbeats { Class::Raft } else { Class::Append }
    }

    fn start_append(&self, mut request: wire::Append) -> Result<InFlight<'_>, BusError> {
        self.check_screen()?;
        let applied = self.gate.applied_id();
        request.leader_commit = announced_commit(&request, applied);
        self.gate.quorum.note_request(&request, applied);
        let (term, sent_ns) = (request.vote.leader_id.term, boottime_ns());
        let can_wait = self.heartbeats && self.urgent.load(Relaxed) == 0;
        let (service, urgency) =
            if can_wait { (services::HEARTBEAT, Urgency::Gather) } else { (services::APPEND, Urgency::Now) };
        let body = wire::append(&request);
        let bytes = if self.heartbeats { 0 } else { body.len().max(REQUEST_MIN_BYTES) };
        let call = self.bus.start_call(&self.target, self.append_class(), service, self.group, body, urgency)?;
        self.window.fetch_add(bytes, Relaxed);
        let (before, last) = (request.prev_log_id, request.last_log_id());
        Ok(InFlight { term, sent_ns, before, last, call, window: &self.window, bytes })
    }

    /// Decodes a response. It counts for the lease unless the follower has a higher vote.
    fn append_answer(&self, request: &InFlight<'_>, answer: &[u8]) -> Result<wire::AppendAnswer, RpcError> {
        let answer = wire::read_append_answer(answer, request.before, request.last);
        let answer = answer.map_err(|error| RpcError::from(Unreachable::from_string(error)))?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.gate.acknowledged.record_ack(request.term, self.node, request.sent_ns);
        }
        Ok(answer)
    }
}

/// Sends a stream of requests, and yields the responses in the same order.
pub(super) struct Appends<'a, S> {
    peer: &'a Peer,
    /// `None` when there is nothing more to send.
    input: Option<S>,
    /// A request that is waiting for space in the window or the connection.
    next: Option<wire::Append>,
    in_flight: VecDeque<InFlight<'a>>,
    /// The error that stopped sending. Reported after the outstanding responses.
    failed: Option<RpcError>,
    /// Whether the follower has responded since `purge_check` was set.
    has_answered: bool,
    purge_check: Pin<Box<Sleep>>,
}

impl<'a, S: Stream<Item = wire::Append> + Unpin> Appends<'a, S> {
    pub(super) fn new(peer: &'a Peer, input: S) -> Self {
        let (in_flight, purge_check) = (VecDeque::new(), Box::pin(tokio::time::sleep(PURGE_DELAY_MAX)));
        Self { peer, input: Some(input), next: None, in_flight, failed: None, has_answered: true, purge_check }
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<wire::Append>> {
        match (self.next.take(), &mut self.input) {
            (Some(next), _) => Poll::Ready(Some(next)),
            (None, Some(input)) => Pin::new(input).poll_next(context),
            (None, None) => Poll::Ready(None),
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) {
        let peer = self.peer;
        // Poll the input even if the window is full. Otherwise its log read could stay unfinished and block a purge,
        // which would block the core.
        while let Poll::Ready(request) = self.poll_request(context) {
            let Some(request) = request else {
                self.input = None;
                return;
            };
            // A group may always send one request, and the response wakes it. So groups never need to wake each other.
            let has_room = self.in_flight.is_empty()
                || (self.in_flight.len() < APPENDS_IN_FLIGHT_MAX
                    && peer.window.load(Relaxed) < APPENDS_IN_FLIGHT_MAX_BYTES);
            if !has_room || peer.bus.poll_room(&peer.target, peer.append_class(), context).is_pending() {
                self.next = Some(request);
                return;
            }
            match peer.start_append(request) {
                Ok(request) => self.in_flight.push_back(request),
                Err(error) => (self.input, self.failed) = (None, Some(rpc_error(&error))),
            }
        }
    }

    /// Returns `Ready` when the follower has been silent for too long and the entries after `before` are blocking a
    /// purge. Silence before `arrival_ns` does not count, because the request may still be in transit.
    fn poll_holds_up_purge(&mut self, before: Option<LogId>, arrival_ns: u64, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.purge_check.as_mut().poll(context));
            let is_in_the_way = self.peer.gate.purge_before.load(Relaxed) > before.map_or(0, |id| id.index + 1);
            let is_silent = !std::mem::take(&mut self.has_answered) && boottime_ns() > arrival_ns;
            if is_silent && is_in_the_way && !self.peer.heartbeats {
                return Poll::Ready(());
            }
            self.purge_check.as_mut().reset(Instant::now() + PURGE_DELAY_MAX);
        }
    }

    fn end(&mut self) {
        (self.input, self.next, self.failed) = (None, None, None);
        self.in_flight.clear();
    }
}

impl<S: Stream<Item = wire::Append> + Unpin> Stream for Appends<'_, S> {
    type Item = Result<wire::AppendAnswer, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.poll_send(context);
        let Some(first) = this.in_flight.front_mut() else {
            return match (this.failed.take(), &this.input) {
                (Some(error), _) => Poll::Ready(Some(Err(error))),
                (None, None) => Poll::Ready(None),
                (None, Some(_)) => Poll::Pending,
            };
        };
        let (before, arrival_ns) = (first.before, first.sent_ns + first.bytes as u64 * BYTE_NS);
        let answered = match Pin::new(&mut first.call).poll(context) {
            Poll::Ready(answered) => answered,
            Poll::Pending => {
                ready!(this.poll_holds_up_purge(before, arrival_ns, context));
                Err(BusError::Timeout)
            }
        };
        this.has_answered = true;
        let first = this.in_flight.pop_front().expect("it was there");
        let answer = answered.map_err(|error| rpc_error(&error));
        let answer = answer.and_then(|answer| this.peer.append_answer(&first, &answer));
        if !matches!(answer, Ok(Ok(_))) {
            // The later requests cannot succeed either.
            this.end();
        }
        Poll::Ready(Some(answer))
    }
}
