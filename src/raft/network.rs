//! openraft's network layer: sends requests to the other replicas of a group over the [`Bus`].
//!
//! A group without a bus has only this node as a member, so openraft never opens a connection. It may get a bus later
//! (see `joining`).
//!
//! Snapshots have no timeout, and appends have one only while they block a purge (`appends`). openraft can use late
//! responses, the lease counts from the send time, and the bus fails the calls to a dead peer. A timeout would only
//! discard slow work and repeat it.

mod appends;
mod voting;

use std::future::Future;
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::StreamExt;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::blocking::blocking;
use super::lease::Gate;
use super::notices::Paced;
use super::peers::Registry;
use super::screen::Screen;
use super::send::{SendError, Sender};
use super::snapshot::SnapshotFile;
use super::types::{PeerNode, TypeConfig, Vote};
use super::wire;
use crate::bus::{Bus, BusError, Class, Target, Urgency, services};
use crate::types::{NodeId, ShardId};
use appends::Appends;
use voting::{PRE_VOTES, VOTES};

type RpcError = RPCError<TypeConfig>;

fn rpc_error(error: &BusError) -> RpcError {
    match error {
        // The peer is reachable, so openraft may retry without backoff.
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

#[derive(Clone)]
pub(super) struct BusPeers {
    /// Set before the group has a second member.
    pub(super) bus: Arc<OnceLock<Arc<Bus>>>,
    pub(super) group: ShardId,
    /// Records acknowledgements for the lease.
    pub(super) gate: Arc<Gate>,
    /// Non-zero while a read index is waiting for a quorum. Heartbeats are then sent without batching.
    pub(super) urgent: Arc<AtomicUsize>,
}

impl BusPeers {
    fn client(&self, target: u64, node: &PeerNode, heartbeats: bool) -> Peer {
        let node_id = NodeId(target);
        let bus = self.bus.get().expect("a group without a bus has no other members");
        bus.suggest_address(node_id, &node.bus_address);
        let (bus, gate, urgent) = (Arc::clone(bus), Arc::clone(&self.gate), Arc::clone(&self.urgent));
        let (screen, window) = (Screen::of(&bus), Registry::of(&bus).window(node_id));
        let (group, node, target) = (self.group.0, target, Target::Node(node_id));
        Peer { bus, screen, group, node, target, heartbeats, gate, urgent, window }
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

pub(super) struct Peer {
    bus: Arc<Bus>,
    screen: Screen,
    group: u32,
    node: u64,
    target: Target,
    /// Whether this client carries heartbeats instead of entries.
    heartbeats: bool,
    gate: Arc<Gate>,
    urgent: Arc<AtomicUsize>,
    /// Bytes of append requests in flight to this peer, across all groups.
    window: Arc<AtomicUsize>,
}

impl Peer {
    /// Writes a self-contained snapshot of the current state for another replica. Returns `None` if the group's own
    /// snapshot does not depend on local files and can be sent instead.
    ///
    /// The new snapshot may be ahead of the group's own. openraft then sends the entries in between again, and the
    /// receiver already has them.
    async fn whole_snapshot(&self) -> io::Result<Option<SnapshotFile>> {
        let Some(member) = Registry::of(&self.bus).member(self.group) else { return Ok(None) };
        let begun = member.raft.with_state_machine(|machine| {
            let begun = machine.begin_whole_snapshot();
            Box::pin(std::future::ready(begun))
        });
        let Some((meta, job)) = begun.await.map_err(io::Error::other)?? else { return Ok(None) };
        // openraft keeps retrying a voter that is down, and each attempt would write the whole shard.
        if self.bus.is_out_of_reach(NodeId(self.node)) {
            return Err(io::Error::new(io::ErrorKind::NotConnected, "no copy is made while the node is unreachable"));
        }
        let write = move || {
            member.votes.log().sync_before_snapshot()?;
            super::snapshot::write_outgoing(&member.dir, &meta, job)
        };
        blocking(write).await?.map(Some)
    }

    /// Sends a vote or leadership transfer request. Fails if the group stops before the response arrives.
    async fn call(&self, service: u8, body: Vec<u8>) -> Result<Bytes, BusError> {
        self.check_screen()?;
        let call = self.bus.start_call(&self.target, Class::Raft, service, self.group, body.into(), Urgency::Now)?;
        tokio::select! {
            biased;
            answer = call => answer,
            () = self.gate.wait_stopped() => Err(BusError::Closed),
        }
    }

    fn check_screen(&self) -> Result<(), BusError> {
        self.screen.check(NodeId(self.node))
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<wire::AppendAnswer, RpcError> {
        let answer = Appends::new(self, futures_util::stream::iter([rpc])).next().await;
        answer.expect("each request has an outcome")
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<wire::AppendAnswer, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // openraft drains a closed stream while it still holds the group's log. End the stream with the group, so that
        // a slow peer cannot delay reopening.
        let stopped = self.gate.wait_stopped();
        let stream: BoxStream<'s, _> = if self.heartbeats {
            Box::pin(Appends::new(self, input).take_until(stopped))
        } else {
            let input = Paced::new(input, Arc::clone(&self.gate), NodeId(self.node));
            Box::pin(Appends::new(self, input).take_until(stopped))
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
        // openraft resumes replication after this index, even if the snapshot actually sent contains more.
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
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.call(services::TRANSFER_LEADER, wire::transfer(&req)).await.map_err(|error| rpc_error(&error))?;
        Ok(Ok(()))
    }
}
