//! The messages with which nodes verify each other's data directories.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::error::ClaimError;
use super::history::{History, Position};
use super::verifier::Stop;
use crate::bus::{BusError, Class, Target};
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::records::{self, Endpoint};
use crate::cluster::node::{ClusterNode, addresses, services};
use crate::codec::{Decode, Encode};
use crate::raft::restored::{self, LogEnd};
use crate::raft::{Screen, rebuild};
use crate::runtime::{self, join_all};
use crate::types::{NodeId, ShardId};
use crate::{clock, codec, datadir};

/// The timeout for a request. The peer may have to call back before it responds.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout for that callback.
const CALLBACK_TIMEOUT: Duration = Duration::from_millis(500);

/// One node's side of a history comparison.
#[derive(Debug, Encode, Decode)]
struct Claim {
    process: u64,
    history: History,
    /// The newest position of the receiver that the sender has seen.
    remembered: Option<Position>,
}

#[derive(Debug, Encode, Decode)]
enum Request {
    Compare(Claim, Endpoint),
    /// Asks which process is running at an address.
    Identify,
    Replica(ShardId),
}

#[derive(Debug, Encode, Decode)]
enum Reply {
    Compared(Claim),
    /// Another process of the requesting node responds at this address.
    Duplicate(String),
    /// The requesting node was removed, and is running at the address of the member that replaced it.
    Replaced,
    Process(u64),
    Replica(PeerReplica),
}

/// A peer's report on its replica of a group, open or not.
#[derive(Debug, Encode, Decode)]
pub(super) struct PeerReplica {
    pub(super) log_end: LogEnd,
    /// Whether the replica may lack entries that it has acknowledged.
    pub(super) is_untrusted: bool,
    /// The nodes that the peer is connected to, with their bus addresses.
    pub(super) addresses: BTreeMap<NodeId, String>,
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.frame_handler(|node, incoming| async move {
        let request = codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
        let reply = match request {
            Request::Compare(claim, endpoint) => {
                // Health probes normally record the caller's address, but a node without metadata sends no probes.
                let (ip, now) = (incoming.address.ip(), crate::clock::instant());
                node.reachability.lock().note_process(incoming.node, ip, endpoint.port, now);
                let address = bus_address(&endpoint, ip);
                answer_claim(&node, incoming.node, &address, &claim).await.map_err(|error| error.to_string())?
            }
            Request::Identify => Reply::Process(node.process),
            Request::Replica(group) => Reply::Replica(own_replica(&node, group)),
        };
        Ok(codec::encode(&reply).map_err(|error| error.to_string())?.into())
    });
    node.bus.serve(services::VERIFY, handler);
}

/// Compares histories with a peer. Returns whether it responded.
pub(super) async fn compare(node: &ClusterNode, peer: NodeId) -> bool {
    let request = Request::Compare(own_claim(node, peer), addresses::endpoint(node));
    match call(node, &peer.into(), &request, TIMEOUT).await {
        Ok(Reply::Compared(claim)) => take_claim(node, peer, &claim).await,
        Ok(Reply::Duplicate(address)) => stop(node, Stop::Duplicate(address)),
        Ok(Reply::Replaced) => rejoin(node).await,
        Ok(Reply::Process(_) | Reply::Replica(_)) | Err(_) => return false,
    }
    true
}

/// Asks a peer about its replica of a group.
pub(super) async fn ask_replica(node: &ClusterNode, peer: NodeId, group: ShardId) -> Option<PeerReplica> {
    match call(node, &peer.into(), &Request::Replica(group), TIMEOUT).await {
        Ok(Reply::Replica(replica)) => Some(replica),
        _ => None,
    }
}

/// Disconnects raft from all peers, and requests that the process stop.
pub(super) fn stop(node: &ClusterNode, why: Stop) {
    node.verifier.stop(why, || Screen::of(&node.bus).close());
}

async fn call(node: &ClusterNode, target: &Target, request: &Request, timeout: Duration) -> Result<Reply, BusError> {
    let invalid = |error: std::io::Error| BusError::Refused(error.to_string());
    let payload = codec::encode(request).map_err(invalid)?;
    codec::decode(&node.bus.call(target, Class::Raft, services::VERIFY, 0, payload, timeout).await?).map_err(invalid)
}

fn own_claim(node: &ClusterNode, peer: NodeId) -> Claim {
    let (history, remembered) = node.verifier.tell(peer);
    Claim { process: node.process, history, remembered }
}

fn own_replica(node: &ClusterNode, group: ShardId) -> PeerReplica {
    let is_marked = restored::is_marked(&node.factory.dir_of_group(group)).unwrap_or(true);
    PeerReplica {
        log_end: restored::log_end(&node.log, group),
        is_untrusted: is_marked || node.log.view(group).is_untrusted() || !rebuild::is_known(&node.log, group),
        addresses: node.bus.dialled(),
    }
}

fn bus_address(endpoint: &Endpoint, source: IpAddr) -> String {
    let host = endpoint.announced_host.clone().or_else(|| Some(endpoint.ip.clone()).filter(|ip| !ip.is_empty()));
    let host = host.unwrap_or_else(|| source.to_canonical().to_string());
    records::address(&host, endpoint.announced_bus_port.unwrap_or(endpoint.bus_port))
}

async fn answer_claim(node: &ClusterNode, peer: NodeId, address: &str, claim: &Claim) -> Result<Reply, ClaimError> {
    if !node.verifier.knows(peer, claim.process) {
        match call(node, &peer.into(), &Request::Identify, CALLBACK_TIMEOUT).await {
            Ok(Reply::Process(other)) if other != claim.process => {
                let original = node.bus.address(peer).unwrap_or_default();
                tracing::error!(
                    "refused a second process of node {:016x} at {address}; the first is at {original}",
                    peer.0
                );
                return Ok(Reply::Duplicate(original));
            }
            Err(BusError::Timeout) if node.bus.dialled().contains_key(&peer) => {
                return Err(ClaimError::MayRunTwice);
            }
            // The original process may be unreachable, but still calling this node.
            Err(_) if node.verifier.is_calling_from_elsewhere(peer, address, clock::instant()) => {
                return Err(ClaimError::MayRunTwice);
            }
            _ => {}
        }
    }
    node.verifier.note_call(peer, address, clock::instant());
    if has_displaced_successor(node, peer, claim.process).await {
        return Ok(Reply::Replaced);
    }
    // Learn the caller's address, because the addresses in a restored directory may be incomplete or outdated.
    let is_recovering = || restored::is_marked(&node.factory.dir_of_group(METADATA_GROUP)).unwrap_or(false);
    if node.metadata().is_none()
        && (node.bus.address(peer).is_none() || (is_recovering() && !node.bus.dialled().contains_key(&peer)))
    {
        node.bus.set_address(peer, address);
    }
    take_claim(node, peer, claim).await;
    Ok(Reply::Compared(own_claim(node, peer)))
}

/// Returns whether `peer` is a removed node whose process responds at the address of a member that is suspected to be
/// down. Always false while an operator has paused replica moves, or if wiped nodes are not replaced automatically.
async fn has_displaced_successor(node: &ClusterNode, peer: NodeId, process: u64) -> bool {
    let Some(state) = node.state().filter(|state| state.removed.contains(&peer) && !state.is_paused) else {
        return false;
    };
    let is_silent = |member: NodeId| state.details(member).suspect_since_ms.is_some() && !state.is_leaving(member);
    let asking = state.nodes.iter().filter(|(member, _)| is_silent(**member)).map(|(_, record)| async move {
        let reply = call(node, &Target::Address(record.bus_address()), &Request::Identify, CALLBACK_TIMEOUT).await;
        matches!(reply, Ok(Reply::Process(found)) if found == process)
    });
    node.replaces_wiped_nodes() && join_all(asking).await.contains(&true)
}

/// Restarts this removed node as an empty one, so that it can replace the member at its address. Does nothing until all
/// local replicas are deleted, which requires the consent of their shards' leaders.
async fn rejoin(node: &ClusterNode) {
    if !node.closed.known().is_empty() || !node.replaces_wiped_nodes() || node.must_stop().is_some() {
        return;
    }
    let dir = node.factory.dir.clone();
    match runtime::run_blocking(move || datadir::note_replaced(&dir)).await {
        Ok(Ok(())) => stop(node, Stop::Replaced),
        Ok(Err(error)) => tracing::error!(%error, "this node was replaced: restart it with an empty data directory"),
        Err(_) => {}
    }
}

async fn take_claim(node: &ClusterNode, peer: NodeId, claim: &Claim) {
    node.verifier.note_peer(peer, claim.process, &claim.history);
    let screen = Screen::of(&node.bus);
    if node.verifier.judge(peer, claim.remembered, || screen.admit(peer)) {
        return;
    }
    screen.close();
    tracing::error!("node {:016x} has seen a later state of this data directory", peer.0);
    let dir = node.factory.dir.clone();
    if let Ok(Err(error)) = runtime::run_blocking(move || datadir::note_restored(&dir, true)).await {
        tracing::error!(
            %error,
            "cannot mark the data directory as restored; the next start relies on other nodes to detect the restore"
        );
    }
    stop(node, Stop::RolledBack);
}
