//! How openraft reaches the other replicas of a group: over the [`Bus`].
//!
//! A group without a bus has one member, this node, so openraft never asks for a connection. It may get a bus
//! later (`joining`).
//!
//! A group with a bus sends append requests without waiting for the answers of those before
//! ([`APPENDS_IN_FLIGHT_MAX`]); the bus keeps their order. Heartbeats may wait for others, see
//! [`Urgency::Gather`].

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::StreamExt;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use tokio::time::Instant;

use super::blocking::blocking;
use super::clock::boottime_ns;
use super::lease::Gate;
use super::notices::{Paced, is_long, told_commit};
use super::peers::{DAMAGED, Member, Registry};
use super::screen::Screen;
use super::send::{SendError, Sender};
use super::snapshot::SnapshotFile;
use super::tally::{Election, Standing, Tally, Word};
use super::types::{LogId, PeerNode, TypeConfig, Vote};
use super::wire;
use crate::bus::{Body, Bus, BusError, Class, PendingCall, Target, Urgency, services};
use crate::limits::{APPENDS_IN_FLIGHT_MAX, APPENDS_IN_FLIGHT_MAX_BYTES};
use crate::types::{NodeId, ShardId};

/// How long the answer to an append request may take: the follower's disk may be slow. That a peer is gone is
/// noticed by the bus.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest connection for which a long request still has time, in bytes per microsecond.
const BYTES_PER_US_MIN: u64 = 10;

type RpcError = RPCError<TypeConfig>;

fn rpc_error(error: &BusError) -> RpcError {
    match error {
        // It replied, or still may: an immediate retry is fine.
        BusError::Timeout | BusError::TooLarge => NetworkError::from_string(error).into(),
        BusError::Unreachable(_)
        | BusError::NoAddress(_)
        | BusError::Stranger(_)
        | BusError::Disconnected
        | BusError::Refused(_)
        | BusError::Panicked
        | BusError::Unserved(_)
        | BusError::Closed => Unreachable::from_string(error).into(),
    }
}

/// Makes connections over the bus.
#[derive(Clone)]
pub(super) struct BusPeers {
    /// Set before the group has a second member.
    pub(super) bus: Arc<OnceLock<Arc<Bus>>>,
    pub(super) group: ShardId,
    /// Where answers are booked.
    pub(super) gate: Arc<Gate>,
    /// Not zero while a task waits for heartbeat responses.
    pub(super) urgent: Arc<AtomicUsize>,
}

impl BusPeers {
    fn client(&self, target: u64, node: &PeerNode, heartbeats: bool) -> Peer {
        let node_id = NodeId(target);
        let bus = self.bus.get().expect("a group without a bus has no other members");
        bus.suggest_address(node_id, &node.bus_address);
        let (bus, gate, urgent) = (Arc::clone(bus), Arc::clone(&self.gate), Arc::clone(&self.urgent));
        let screen = Screen::of(&bus);
        Peer { bus, screen, group: self.group.0, node: target, target: Target::Node(node_id), heartbeats, gate, urgent }
    }
}

impl RaftNetworkFactory<TypeConfig> for BusPeers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> Peer {
        self.client(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerNode) -> Peer {
        self.client(target, node, true)
    }
}

/// Another replica of a group.
pub(super) struct Peer {
    bus: Arc<Bus>,
    screen: Screen,
    group: u32,
    node: u64,
    target: Target,
    /// What it is asked can wait for others, unless it is urgent.
    heartbeats: bool,
    gate: Arc<Gate>,
    urgent: Arc<AtomicUsize>,
}

impl Peer {
    /// A snapshot of the state as it is now, made for another replica, where the group's own rests on files of this
    /// node. What it has beyond the group's own is sent again as entries, which are known then.
    async fn whole_snapshot(&self) -> io::Result<Option<SnapshotFile>> {
        let Some(member) = Registry::of(&self.bus).member(self.group) else { return Ok(None) };
        let begun = member.raft.with_state_machine(|machine| {
            let begun = machine.begin_whole_snapshot();
            Box::pin(std::future::ready(begun))
        });
        let Some((meta, job)) = begun.await.map_err(io::Error::other)?? else { return Ok(None) };
        let write = move || {
            member.votes.log().sync_before_snapshot()?;
            super::snapshot::write_outgoing(&member.dir, &meta, job)
        };
        blocking(write).await?.map(Some)
    }

    async fn call(&self, service: u8, body: impl Into<Body>, timeout: Duration) -> Result<Bytes, RpcError> {
        self.check_screen().map_err(|error| rpc_error(&error))?;
        let call = self.bus.call(&self.target, Class::Raft, service, self.group, body, timeout);
        call.await.map_err(|error| rpc_error(&error))
    }

    fn check_screen(&self) -> Result<(), BusError> {
        self.screen.check(NodeId(self.node))
    }

    /// Sends a request. Returns its length, what its answer is to be booked on, and what waits for the answer.
    fn start_append(&self, mut request: wire::Append) -> Result<(usize, Sent, PendingCall), BusError> {
        self.check_screen()?;
        request.leader_commit = told_commit(&request, self.gate.applied_id());
        let sent = Sent {
            term: request.vote.leader_id.term,
            at_ns: boottime_ns(),
            before: request.prev_log_id,
            last: request.last_log_id(),
        };
        let can_wait = self.heartbeats && self.urgent.load(Relaxed) == 0;
        let (service, urgency) =
            if can_wait { (services::HEARTBEAT, Urgency::Gather) } else { (services::APPEND, Urgency::Now) };
        // Heartbeats and votes of all groups do not wait for a long entry.
        let class = if is_long(&request) { Class::Bulk } else { Class::Raft };
        let body = wire::append(&request);
        let bytes = body.len();
        let call = self.bus.start_call(&self.target, class, service, self.group, body, urgency)?;
        Ok((bytes, sent, call))
    }

    /// Reads an answer, and books it when it says that the other has heard this leader.
    fn append_answer(&self, sent: Sent, answer: &[u8]) -> Result<wire::AppendAnswer, RpcError> {
        let answer = decoded(wire::read_append_answer(answer, sent.before, sent.last))?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.gate.acknowledged.book(sent.term, self.node, sent.at_ns);
        }
        Ok(answer)
    }
}

/// How a candidate asks for votes.
struct Asking {
    service: u8,
    /// The service of nodes that have no other.
    older: u8,
    tally: fn(&Member) -> &Tally,
}

const VOTES: Asking = Asking { service: services::BALLOT, older: services::VOTE, tally: |member| &member.tally };
const PRE_VOTES: Asking =
    Asking { service: services::PRE_BALLOT, older: services::PRE_VOTE, tally: |member| &member.pre_tally };

fn not_granted(why: impl ToString) -> RpcError {
    Unreachable::from_string(why).into()
}

impl Peer {
    /// Asks for this voter's vote, and answers that it is granted only when it elects, together with others (`tally`).
    async fn stand(
        &self,
        asking: &Asking,
        request: &VoteRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let deadline = Instant::now() + timeout;
        let member = Registry::of(&self.bus).member(self.group);
        let member = member.ok_or_else(|| not_granted("the group is not open yet"))?;
        let voting = self.gate.quiescence.begin_vote(request.leadership_transfer_from);
        let _voting = voting.ok_or_else(|| not_granted("this voter has heard its leader"))?;
        let own = Word::Granted { standing: member.votes.standing(), accepts_loss: member.votes.accepts_loss() };
        let voters = member.raft.with_raft_state(|state| state.membership_state.effective().get_joint_config().clone());
        let voters = voters.await.map_err(not_granted)?;
        let election = Election { vote: request.vote, voters, own };
        let tally = (asking.tally)(&member);
        tally.ask(&election, self.node);
        let answered = self.ask_for_vote(asking, request, deadline).await;
        let word = match &answered {
            Ok(ballot) if ballot.answer.vote_granted => {
                Some(Word::Granted { standing: ballot.standing, accepts_loss: ballot.accepts_loss })
            }
            Ok(_) => Some(Word::Refused),
            Err(BusError::Refused(why)) if why == DAMAGED => Some(Word::Damaged),
            Err(BusError::Refused(_)) => Some(Word::Refused),
            // The others wait no longer for it than for their own answers.
            Err(_) => None,
        };
        if let Some(word) = word {
            tally.note(&election, self.node, word);
        }
        let answer = answered.map_err(|error| rpc_error(&error))?.answer;
        if !answer.vote_granted {
            return Ok(answer);
        }
        let is_there = |node| self.bus.is_connected(NodeId(node));
        if !tally.elects(&election, deadline, is_there).await {
            return Err(not_granted("not enough votes, because some voters may have lost entries"));
        }
        if asking.service == services::BALLOT && tally.may_lose(&election) {
            tracing::warn!(
                group = self.group,
                "voters have lost the end of their logs; electing the replica with the longest log: the last \
                 acknowledged writes may be missing"
            );
        }
        Ok(answer)
    }

    async fn ask_for_vote(
        &self,
        asking: &Asking,
        request: &VoteRequest<TypeConfig>,
        deadline: Instant,
    ) -> Result<wire::Ballot, BusError> {
        self.check_screen()?;
        let damaged = |error: crate::codec::DecodeError| BusError::Unreachable(error.to_string());
        let call = |service| {
            let left = deadline.saturating_duration_since(Instant::now());
            self.bus.call(&self.target, Class::Raft, service, self.group, wire::vote(request), left)
        };
        match call(asking.service).await {
            Err(BusError::Unserved(_)) => {
                // It votes only if it has everything that it has confirmed.
                let answer = wire::read_vote_answer(&call(asking.older).await?).map_err(damaged)?;
                Ok(wire::Ballot { standing: Standing::Whole, accepts_loss: false, answer })
            }
            answered => wire::read_ballot(&answered?).map_err(damaged),
        }
    }
}

/// An append request in flight: its leader's term, when it was sent, and the range of its entries.
#[derive(Clone, Copy)]
struct Sent {
    term: u64,
    at_ns: u64,
    before: Option<LogId>,
    last: Option<LogId>,
}

fn decoded<T>(read: Result<T, crate::codec::DecodeError>) -> Result<T, RpcError> {
    read.map_err(|error| Unreachable::from_string(error).into())
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<wire::AppendAnswer, RpcError> {
        let (_, sent, call) = self.start_append(rpc).map_err(|error| rpc_error(&error))?;
        let answered = tokio::time::timeout(option.soft_ttl(), call).await.unwrap_or(Err(BusError::Timeout));
        self.append_answer(sent, &answered.map_err(|error| rpc_error(&error))?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<wire::AppendAnswer, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let stream: BoxStream<'s, _> = if self.heartbeats {
            Box::pin(Appends::new(self, input, option.soft_ttl()))
        } else {
            let input = Paced::new(input, Arc::clone(&self.gate), NodeId(self.node));
            // openraft reads a closed stream to its end, and holds the group's log meanwhile. A slow peer must not delay a reopening.
            Box::pin(Appends::new(self, input, APPEND_TIMEOUT).take_until(self.gate.wait_stopped()))
        };
        Box::pin(std::future::ready(Ok(stream)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.stand(&VOTES, &rpc, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.stand(&PRE_VOTES, &rpc, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // openraft goes on behind this entry, whatever the copy that is made for the other has besides.
        let contained = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let member = Registry::of(&self.bus).member(self.group);
        let sending = member.map(|member| member.copies.send(self.node, contained));
        let sender = Sender { bus: &self.bus, target: &self.target, group: self.group, sending: sending.as_ref() };
        let sent = tokio::select! {
            sent = async {
                self.check_screen()?;
                let whole = self.whole_snapshot().await.map_err(SendError::Read)?;
                sender.send(vote, whole.as_ref().unwrap_or(&snapshot.snapshot)).await
            } => sent,
            closed = cancel => return Err(closed.into()),
        };
        match sent {
            Ok(vote) => {
                if let Some(sending) = sending {
                    sending.installed();
                }
                Ok(SnapshotResponse::new(vote))
            }
            Err(error @ (SendError::Bus(_) | SendError::Read(_) | SendError::Answer(_))) => {
                tracing::warn!(group = self.group, target = %self.target, %error, "a snapshot was not sent");
                Err(Unreachable::from_string(error).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.call(services::TRANSFER_LEADER, wire::transfer(&req), option.hard_ttl()).await?;
        Ok(Ok(()))
    }
}

struct UnderWay {
    bytes: usize,
    since: Instant,
    sent: Sent,
    call: PendingCall,
}

/// Append requests in flight, and their responses in request order.
struct Appends<'a, S> {
    peer: &'a Peer,
    /// `None`: there is nothing more to send.
    input: Option<S>,
    /// A request that waits for room.
    next: Option<wire::Append>,
    under_way: VecDeque<UnderWay>,
    bytes: usize,
    /// Why nothing more can be sent; told after the answers.
    failed: Option<RpcError>,
    timeout: Duration,
    timer: Pin<Box<tokio::time::Sleep>>,
}

impl<'a, S: Stream<Item = wire::Append> + Unpin> Appends<'a, S> {
    fn new(peer: &'a Peer, input: S, timeout: Duration) -> Self {
        let (under_way, timer) = (VecDeque::new(), Box::pin(tokio::time::sleep(timeout)));
        Self { peer, input: Some(input), next: None, under_way, bytes: 0, failed: None, timeout, timer }
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<wire::Append>> {
        match (self.next.take(), &mut self.input) {
            (Some(next), _) => Poll::Ready(Some(next)),
            (None, Some(input)) => Pin::new(input).poll_next(context),
            (None, None) => Poll::Ready(None),
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) {
        // The input is polled without room too: its unfinished read of the log would block a purge, and with it the raft core.
        loop {
            let request = match self.poll_request(context) {
                Poll::Ready(Some(request)) => request,
                Poll::Ready(None) => {
                    self.input = None;
                    return;
                }
                Poll::Pending => return,
            };
            let (bus, target) = (&self.peer.bus, &self.peer.target);
            let has_room = self.under_way.len() < APPENDS_IN_FLIGHT_MAX
                && self.bytes < APPENDS_IN_FLIGHT_MAX_BYTES
                && bus.poll_room(target, Class::Raft, context).is_ready();
            // On its own connection, a long request could overtake those in flight.
            let mut has_way = || self.under_way.is_empty() && bus.poll_room(target, Class::Bulk, context).is_ready();
            if !has_room || (is_long(&request) && !has_way()) {
                self.next = Some(request);
                return;
            }
            match self.peer.start_append(request) {
                Ok((bytes, sent, call)) => {
                    self.bytes += bytes;
                    self.under_way.push_back(UnderWay { bytes, since: Instant::now(), sent, call });
                }
                Err(error) => {
                    self.input = None;
                    self.failed = Some(rpc_error(&error));
                }
            }
        }
    }

    /// Nothing more is sent, and no answer is waited for.
    fn end(&mut self) {
        self.input = None;
        self.next = None;
        self.failed = None;
        self.under_way.clear();
    }
}

impl<S: Stream<Item = wire::Append> + Unpin> Stream for Appends<'_, S> {
    type Item = Result<wire::AppendAnswer, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.poll_send(context);
        let Some(first) = this.under_way.front_mut() else {
            return match (this.failed.take(), &this.input) {
                (Some(error), _) => Poll::Ready(Some(Err(error))),
                (None, None) => Poll::Ready(None),
                (None, Some(_)) => Poll::Pending,
            };
        };
        let answered = match Pin::new(&mut first.call).poll(context) {
            Poll::Ready(answered) => answered,
            Poll::Pending => {
                let due = first.since + this.timeout + Duration::from_micros(first.bytes as u64 / BYTES_PER_US_MIN);
                if this.timer.deadline() != due {
                    this.timer.as_mut().reset(due);
                }
                match this.timer.as_mut().poll(context) {
                    Poll::Ready(()) => Err(BusError::Timeout),
                    Poll::Pending => return Poll::Pending,
                }
            }
        };
        let first = this.under_way.pop_front().expect("it was there");
        this.bytes -= first.bytes;
        let answer = answered.map_err(|error| rpc_error(&error));
        let answer = answer.and_then(|answer| this.peer.append_answer(first.sent, &answer));
        if !matches!(answer, Ok(Ok(_))) {
            // What was sent behind it cannot succeed either.
            this.end();
        }
        Poll::Ready(Some(answer))
    }
}
