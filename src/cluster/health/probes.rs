//! Each node probes each peer one to four times a second, and the two exchange their `Condition` and `Listing`. The
//! results go into `reachability` and `listings`.
//!
//! Probes run on the bus's threads, so a long command does not make a node look unreachable.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::bus::{Body, BusError, Class};
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::node::listings::Listing;
use crate::cluster::node::reports::Disk;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::reachability::{Condition, Gossip, Timing};
use crate::codec::{Decode, Encode};
use crate::limits::DISK_STALLED_AFTER;
use crate::ordered::{IntoTree, VecMap};
use crate::raft::Screen;
use crate::runtime::{self, spawn_on};
use crate::settings::Setting;
use crate::types::NodeId;
use crate::{clock, codec};

const TIMEOUT: Duration = Duration::from_secs(1);
/// A disk is nearly full if its free space is below both this and its size divided by [`LOW_DISK_DIVISOR`].
const LOW_DISK_BYTES: u64 = 16 << 20;
const LOW_DISK_DIVISOR: u64 = 64;

#[derive(Encode, Decode)]
struct Probe {
    /// The sender's client port.
    port: u16,
    gossip: Gossip,
    /// `None` until the sender has first listed itself, with or without member ports.
    listing: Option<Listing>,
}

impl Probe {
    fn encode_for(node: &ClusterNode, peer: NodeId) -> std::io::Result<Vec<u8>> {
        let gossip = node.reachability.lock().gossip_for(peer, clock::instant());
        codec::encode(&Self { port: node.port, gossip, listing: node.listings.of(node.number) })
    }

    fn note(self, node: &ClusterNode, sender: NodeId) {
        node.reachability.lock().note_gossip(sender, self.gossip, clock::instant());
        node.peers.note_heard(sender);
        // Ignore the listing until the sender's history is verified, so that a node's clone cannot attract its clients.
        if let Some(listing) = self.listing.filter(|_| sender != node.number && Screen::of(&node.bus).admits(sender)) {
            node.listings.note(sender, listing);
        }
    }
}

pub(in crate::cluster) fn start(node: &Arc<ClusterNode>) {
    let handler = node.frame_handler(|node, incoming| async move {
        let probe: Probe = codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
        node.reachability.lock().note_process(incoming.node, incoming.address.ip(), probe.port, clock::instant());
        probe.note(&node, incoming.node);
        Probe::encode_for(&node, incoming.node).map(Body::from).map_err(|error| error.to_string())
    });
    node.bus.serve(services::PROBE, handler);
    spawn_on(node.bus.runtime(), probe_forever(Arc::downgrade(node)));
}

async fn probe_forever(node: Weak<ClusterNode>) {
    let mut in_flight = VecMap::<NodeId, JoinHandle<()>>::new();
    let mut timing = Timing::default();
    loop {
        tokio::time::sleep(timing.interval).await;
        let Some(node) = node.upgrade() else { return };
        let Some(state) = node.state().filter(|_| !node.is_removed()) else { continue };
        let members: BTreeSet<NodeId> = state.nodes.keys().copied().into_set();
        let node_timeout = Duration::from_millis(node.factory.settings.unsigned(Setting::NodeTimeout));
        timing = Timing::new(node_timeout, members.len());
        let own = (node.number, condition(&node));
        node.reachability.lock().update(own, &members, timing, clock::instant());
        in_flight.retain(|_, probing| !probing.is_finished());
        for peer in members.into_iter().filter(|peer| *peer != node.number) {
            in_flight.entry(peer).or_insert_with(|| runtime::spawn(probe(Arc::clone(&node), peer)));
        }
    }
}

fn condition(node: &ClusterNode) -> Condition {
    let (is_stalled, is_slow) = (node.log.is_disk_stalled(), node.log.disk_delay() >= DISK_STALLED_AFTER / 2);
    let shards = node.shards.all();
    let mut refusing = shards.iter().filter(|it| is_stalled || it.space.is_full()).map(|it| it.id()).into_set();
    // Give up leading the metadata as soon as the disk is full: a stalled log cannot even record a successor's term.
    refusing.extend((is_stalled || node.log.is_disk_full()).then_some(METADATA_GROUP));
    let is_low = |disk: Disk| disk.free_bytes < LOW_DISK_BYTES.min(disk.total_bytes / LOW_DISK_DIVISOR);
    Condition { refusing, is_low_on_disk: is_slow || Disk::of(node).is_some_and(is_low), ..Condition::default() }
}

async fn probe(node: Arc<ClusterNode>, peer: NodeId) {
    let Ok(payload) = Probe::encode_for(&node, peer) else { return };
    let sent_at = clock::instant();
    let answer = node.bus.call(&peer.into(), Class::Raft, services::PROBE, 0, payload, TIMEOUT).await;
    // An error response counts as success: a starting node accepts connections before it has registered its services.
    let has_succeeded = matches!(answer, Ok(_) | Err(BusError::Unserved(_) | BusError::Refused(_)));
    // The connection for log entries must work too, or a leader that can send only heartbeats would stay in office.
    let has_succeeded = has_succeeded && !node.bus.is_losing_requests(peer, Class::Append);
    node.reachability.lock().note_probe(peer, has_succeeded, clock::instant());
    if let Some(answer) = answer.ok().and_then(|bytes| codec::decode::<Probe>(&bytes).ok()) {
        node.reachability.lock().note_round_trip(peer, sent_at.elapsed());
        answer.note(&node, peer);
    }
}
