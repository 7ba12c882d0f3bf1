//! Lets nodes with `cluster-peers` create or join their cluster without an operator.
//!
//! A node without metadata asks the listed peers for their `Stage`. If one is a member, it adds the node, as `add-node`
//! would. If all respond, all have the same list and none is a member, one of them creates the cluster, as `cluster
//! create` would.
//!
//! # Invariants
//! - A cluster is created only if *every* listed peer has said that it is not a member of one. A majority is not
//!   enough: two of three nodes that lost their disks would create an empty cluster beside the third node's data.
//! - No creation begins while the first listed name resolves to several nodes, or while an unlisted member of an
//!   existing cluster is trying to connect to the creator.
//! - An empty node at a member's address is not added. The coordinator replaces the member, if `replace-wiped-nodes`
//!   allows it.

mod decision;
mod peers;

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use self::decision::{Decision, Stage, decide};
use self::peers::{Introduction, PeerList, Standing, stage};
use super::error::{JoinError, OrderError};
use super::join::Plan;
use super::orders::Order;
use crate::bus::Target;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::records::JobKind;
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::reports::Reports;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::shared::users::has_users;
use crate::runtime::{self, join_all};
use crate::settings::Setting;
use crate::types::text::one_line;

const ROUND: Duration = Duration::from_millis(250);
/// With fewer peers than replicas, unlisted members may exist. The creator waits this many rounds for one to connect.
const LISTEN_ROUNDS: usize = 12;
/// How long a connection attempt by an unlisted member of an existing cluster blocks the creation of a new one.
const MISSED_FOR: Duration = Duration::from_secs(30);
/// The reason for waiting is logged at most this often.
const LOG_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum Waiting {
    #[error("a node with a password or users needs cluster-secret or tls-cluster to use cluster-peers")]
    Unguarded,
    #[error("shard {0} has no majority; start its nodes, or see 'kvorum cluster recover --help' if they are lost")]
    NoMajority(u32),
    #[error("{0} is not in this node's cluster-peers")]
    NotListed(String),
    #[error("no peer has admitted this node, and a new cluster needs an answer from all of cluster-peers; {0}: {1}")]
    Silent(String, NodeError),
    #[error("cluster-peers lists this node's client port; it takes cluster bus ports, and this node's is {0}")]
    ClientPort(u16),
    #[error("no peer has admitted this node, and a new cluster is created by {0} once all of cluster-peers answer")]
    Creator(String),
    #[error("{0} and {1} belong to different clusters")]
    TwoClusters(String, String),
    #[error("{0} has a different cluster-peers; a new cluster needs the same list on all its nodes")]
    OtherList(String),
    #[error("{0} in cluster-peers has the addresses of several nodes; list each node by its own name or IP address")]
    SharedName(String),
    #[error(
        "cluster-peers has only the name {0}, which other nodes may take for theirs; list every node, or set \
         cluster-initial-replicas to create a cluster of this node alone"
    )]
    OnlyName(String),
    #[error(
        "listening for members of an existing cluster, because cluster-peers has fewer nodes than a shard has replicas"
    )]
    Listening,
    #[error("an existing cluster has a member at this address; add its other nodes to cluster-peers on all nodes")]
    Missed,
    #[error("{0} has not admitted this node: {1}")]
    NotAdmitted(String, NodeError),
    #[error("an empty node replaces the member at its address after node-timeout, if replace-wiped-nodes is set")]
    Wiped,
    #[error("waiting for the cluster's metadata")]
    Metadata,
    #[error("this node is still receiving the replicas of the node that it replaces")]
    Replacing,
    #[error("shard {0} has no leader, or this node's replica has not caught up")]
    Behind(u32),
    #[error("this node's disk is full, or it has reached btree-map-bytes, so its replicas cannot catch up")]
    DiskFull,
    #[error("cannot create the cluster: {0}")]
    Creation(#[from] JoinError),
    #[error(transparent)]
    Order(#[from] OrderError),
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Serves peers' requests, and starts the task that creates or joins the cluster. A no-op without `cluster-peers`.
pub(in crate::cluster) fn start(node: &Arc<ClusterNode>) {
    if PeerList::of(node).len() == 0 {
        return;
    }
    let standing = |node: Arc<ClusterNode>, _, dialled: String| async move {
        check_guarded(&node)?;
        let list = PeerList::of(&node);
        // Refuse if the dialled address is not listed here: a stale DNS record can lead to a node of another cluster.
        if list.contains(&dialled) { Ok(Standing::of(&node, &list)) } else { Err(Waiting::NotListed(dialled)) }
    };
    node.bus.serve_guests(services::STANDING, node.try_handler(standing));
    node.bus.serve_guests(
        services::ADMIT,
        node.frame_handler(|node, incoming| async move {
            let newcomer: Introduction = crate::codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
            let (member, source) = (Arc::clone(&node), incoming.address.ip().to_canonical().to_string());
            let admitting = async move {
                admit(&member, newcomer, &source).await.map_err(|why| why.to_string())?;
                Ok(crate::codec::encode(&()).map_err(|error| error.to_string())?.into())
            };
            node.on_workers(admitting).await
        }),
    );
    *node.coordinator.waiting.lock() = Some(Waiting::Metadata.to_string());
    runtime::spawn(form(Arc::downgrade(node)));
}

impl ClusterNode {
    /// With `cluster-peers`, returns why this node does not yet count towards its shards' quorums. Once it has caught
    /// up, only its removal is reported, so that the failure of one shard does not make all nodes unready.
    pub(crate) fn why_not_caught_up(&self) -> Option<String> {
        if self.is_removed() && !self.factory.settings.string(Setting::ClusterPeers).is_empty() {
            return Some("this node was removed from its cluster; empty its data directory to add it again".to_owned());
        }
        self.coordinator.waiting.lock().clone()
    }
}

/// Fails if clients need passwords and the bus is unauthenticated, because joining would be a way around the passwords.
fn check_guarded(node: &ClusterNode) -> Result<(), Waiting> {
    if node.bus.is_guarded() || !has_users(node) { Ok(()) } else { Err(Waiting::Unguarded) }
}

/// Adds a node that requests to join. `source` is the IP address that the request came from.
async fn admit(node: &ClusterNode, newcomer: Introduction, source: &str) -> Result<(), Waiting> {
    check_guarded(node)?;
    let (state, record) = (node.current_state().await?, newcomer.record(source));
    if state.node_by_name(&record.name).is_some() {
        return Ok(());
    }
    if state.nodes.values().any(|member| member.bus_address() == record.bus_address()) {
        return Err(Waiting::Wiped);
    }
    if let Some(shard) = Reports::gather(node, &state).await.shard_without_majority(&state) {
        return Err(Waiting::NoMajority(shard.0));
    }
    let address = record.client_address();
    node.order(&Order::Add(vec![record])).await?;
    tracing::info!("added the node at {}, which has this cluster in its cluster-peers", one_line(address));
    Ok(())
}

/// Runs until the node is a member and has caught up.
async fn form(node: Weak<ClusterNode>) {
    let mut log_at = Instant::now() + ROUND * 4;
    for round in 0.. {
        let Some(node) = node.upgrade().filter(|node| !node.is_ending() && !node.is_removed()) else { return };
        let outcome = match stage(&node) {
            Stage::Member(_) => check_caught_up(&node).await,
            _ => take_step(&node, round).await.and(Err(Waiting::Metadata)),
        };
        let reason = outcome.err().map(|why| one_line(why).to_string());
        node.coordinator.waiting.lock().clone_from(&reason);
        let Some(reason) = reason else { return tracing::info!("this node has caught up with its cluster") };
        if Instant::now() >= log_at {
            tracing::info!("not ready: {reason}");
            log_at = Instant::now() + LOG_PAUSE;
        }
        drop(node);
        tokio::time::sleep(ROUND).await;
    }
}

/// Queries the peers, and creates or joins the cluster if their responses allow it.
async fn take_step(node: &ClusterNode, round: usize) -> Result<(), Waiting> {
    check_guarded(node)?;
    let list = PeerList::of(node);
    let position = list.own_position(node).await;
    // Read this node's stage before querying the peers, so that a peer that has invited it is not seen as empty.
    let own = Standing::of(node, &list);
    // A bus accepts few connections from non-members, so a node that cannot be the creator asks one peer per round.
    let may_create = position == Some(0) || (position.is_some() && own.stage != Stage::Empty);
    let in_turn = round.wrapping_add(node.number.0 as usize) % list.len();
    let asking = (0..list.len()).map(|at| {
        let (address, own) = (list.address(at), &own);
        async move {
            if position == Some(at) {
                Some(Ok(own.clone()))
            } else if may_create || at == in_turn {
                Some(node.call::<_, Standing>(Target::Address(address.clone()), services::STANDING, &address).await)
            } else {
                None
            }
        }
    });
    let mut answers = join_all(asking).await;
    let stages: Vec<_> = answers.iter().map(|answer| Some(answer.as_ref()?.as_ref().ok()?.stage)).collect();
    match decide(&stages, position) {
        Decision::Create => {
            if own.stage == Stage::Empty {
                check_only_creator(node, &list, round).await?;
            }
            create(node, &list, answers.into_iter().flatten().flatten().collect()).await
        }
        // This node has become a member in the meantime.
        Decision::Join(_) if matches!(own.stage, Stage::Member(_)) => Ok(()),
        Decision::Join(members) => {
            let member = list.address(members[round % members.len()]);
            let bound = Some(node.bus.local_address().ip()).filter(|ip| !ip.is_unspecified());
            let mut newcomer = own.node;
            let listed = position.map(|at| list.host(at).to_owned());
            newcomer.host = newcomer.host.or(listed).or(bound.map(|ip| ip.to_string()));
            let asked = node.call(Target::Address(member.clone()), services::ADMIT, &newcomer).await;
            asked.map_err(|why| Waiting::NotAdmitted(member, why))
        }
        Decision::AwaitAnswers(_) if list.mistakes_port_of(&own.node) => Err(Waiting::ClientPort(own.node.bus_port)),
        Decision::AwaitAnswers(silent) => {
            let failed = silent.into_iter().find_map(|at| Some((list.address(at), answers[at].take()?.err()?)));
            Err(failed.map_or_else(|| Waiting::Creator(list.address(0)), |(peer, why)| Waiting::Silent(peer, why)))
        }
        Decision::AwaitCreator(creator) => Err(Waiting::Creator(list.address(creator))),
        Decision::Conflict(one, other) => Err(Waiting::TwoClusters(list.address(one), list.address(other))),
    }
}

/// Fails if another node could also consider itself first in the list, or if a cluster may exist outside the list.
async fn check_only_creator(node: &ClusterNode, list: &PeerList, round: usize) -> Result<(), Waiting> {
    let (settings, first) = (&node.factory.settings, list.host(0));
    if list.first_resolves_to_other_nodes(node).await {
        return Err(Waiting::SharedName(first.to_owned()));
    }
    // A single name may be a Kubernetes headless service, which at first resolves to only the querying node's address.
    let is_announced = Introduction::of(node).host.is_some_and(|own| own.eq_ignore_ascii_case(first));
    let is_own_name = is_announced || first == "localhost" || first.parse::<std::net::IpAddr>().is_ok();
    if list.len() == 1 && !is_own_name && !settings.is_configured(Setting::ClusterInitialReplicas) {
        return Err(Waiting::OnlyName(first.to_owned()));
    }
    if node.bus.missed_at().is_some_and(|at| at.elapsed() < MISSED_FOR) {
        return Err(Waiting::Missed);
    }
    let is_short = (list.len() as u64) < settings.unsigned(Setting::ClusterInitialReplicas);
    if is_short && round < LISTEN_ROUNDS { Err(Waiting::Listening) } else { Ok(()) }
}

/// Creates the cluster. `peers` holds the response of each listed peer, in list order.
async fn create(node: &ClusterNode, list: &PeerList, peers: Vec<Standing>) -> Result<(), Waiting> {
    let digest = list.digest();
    if let Some(at) = peers.iter().position(|peer| peer.list_digest != digest) {
        return Err(Waiting::OtherList(list.address(at)));
    }
    let count = |setting| node.factory.settings.unsigned(setting) as usize;
    let records = peers.into_iter().enumerate().map(|(at, mut peer)| {
        // Use the listed port: the peer responded there, even if that port is mapped to a different one.
        peer.node.bus_port = list.bus_port(at);
        peer.node.record(list.host(at))
    });
    let plan = Plan {
        nodes: records.collect(),
        shards: Some(count(Setting::ClusterInitialShards)).filter(|shards| *shards > 0),
        replicas: count(Setting::ClusterInitialReplicas),
    };
    tracing::info!(nodes = list.len(), "all of cluster-peers answer and none has data; creating a cluster");
    node.create(plan).await?;
    Ok(())
}

/// Fails while this node is replacing another, or while one of its replicas is unhealthy or has no leader.
async fn check_caught_up(node: &ClusterNode) -> Result<(), Waiting> {
    if node.log.is_disk_full() || node.shards.all().iter().any(|shard| shard.space.is_full()) {
        return Err(Waiting::DiskFull);
    }
    node.state().ok_or(Waiting::Metadata)?;
    let state = node.current_state().await?;
    if state.running_jobs().any(|(_, job)| job.kind == JobKind::Replace(node.number)) {
        return Err(Waiting::Replacing);
    }
    let reports = Reports::gather(node, &state).await;
    let is_current = |group| reports.leader(group).is_some() && reports.is_healthy(group, node.number);
    if !is_current(METADATA_GROUP) {
        return Err(Waiting::Metadata);
    }
    let behind = state.held_by(node.number).find(|shard| !is_current(*shard));
    behind.map_or(Ok(()), |shard| Err(Waiting::Behind(shard.0)))
}
