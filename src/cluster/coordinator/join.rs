//! Creates a cluster, and handles invitations to join one.
//!
//! `kvorum cluster create` sends the list of nodes to one of them. That node chooses the cluster ID, stores it in its
//! data directory, invites the others, bootstraps the metadata group, and commits the layout as the first transaction.
//! Every step is idempotent, so repeating the command completes the creation after a failure or crash at any point.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::error::JoinError;
use crate::bus::Answer;
use crate::bus::{BusError, Class, Target};
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::keyspace_records::{first_values, wanted_value};
use crate::cluster::metadata::records::{Choice, NodeRecord, ShardCount, SplitCause};
use crate::cluster::metadata::state::{ClusterState, lay_out, level_value, node_number};
use crate::cluster::node::errors::NodeError;
use crate::cluster::node::reports::Reports;
use crate::cluster::node::{ClusterNode, services};
use crate::cluster::plan::{METADATA_VOTERS_MAX, fewest_shards};
use crate::cluster::shared::levels;
use crate::cluster::shared::users::{first_list, has_users, own_users};
use crate::codec::{Decode, Encode};
use crate::datadir;
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::raft::MembershipError;
use crate::runtime;
use crate::settings::Setting;
use crate::types::{NodeId, ShardId};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long creation waits for nodes and elections.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Encode, Decode)]
struct Invitation {
    cluster: u128,
    name: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub nodes: Vec<NodeRecord>,
    /// `None` chooses the number automatically.
    pub shards: Option<usize>,
    /// The number of replicas per shard.
    pub replicas: usize,
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let identify = |node: Arc<ClusterNode>, _, ()| async move {
        let is_willing = node.state().is_none() && node.replaces_wiped_nodes();
        is_willing.then(|| node.name.clone()).ok_or(JoinError::NoReplacement)
    };
    node.bus.serve_guests(services::IDENTIFY, node.try_handler(identify));
    node.bus.serve_guests(
        services::JOIN,
        node.frame_handler(|node, incoming| async move {
            let invitation: Invitation = crate::codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
            node.check_invitation(&invitation).map_err(|error| error.to_string())?;
            // Joining resets all connections, so it runs in the background, and the caller retries until it is done.
            if node.bus.cluster() == invitation.cluster && node.metadata().is_some() {
                return Answer::Ok(Vec::new().into());
            }
            if node.bus.cluster() == invitation.cluster {
                // This node has lost its metadata, and will reopen it once it has recovered its votes.
                return Err(STILL_JOINING.to_owned());
            }
            runtime::spawn(async move {
                if let Err(error) = node.enter(invitation.cluster).await {
                    tracing::error!(%error, "failed to join the cluster");
                }
            });
            Err(STILL_JOINING.to_owned())
        }),
    );
}

/// The response of a node that is still joining. The caller should retry.
const STILL_JOINING: &str = "joining; ask again";

impl ClusterNode {
    /// Returns whether an empty node may replace a wiped one without an operator. This is refused if clients need
    /// passwords and the bus is unauthenticated, because it would be a way around the passwords.
    pub(in crate::cluster) fn replaces_wiped_nodes(&self) -> bool {
        let settings = &self.factory.settings;
        settings.bool(Setting::ReplaceWipedNodes) && (self.bus.is_guarded() || !has_users(self))
    }

    /// Returns the name of the node at a bus address, if that node is empty and may replace another.
    pub(super) async fn empty_node_at(&self, address: String) -> Option<String> {
        if !self.replaces_wiped_nodes() {
            return None;
        }
        self.call(Target::Address(address), services::IDENTIFY, &()).await.ok()
    }

    fn check_invitation(&self, invitation: &Invitation) -> Result<(), JoinError> {
        if invitation.name != self.name {
            // Do not reveal this node's name: anyone who knows it could make the node join.
            return Err(JoinError::WrongNode(invitation.name.clone()));
        }
        match self.bus.cluster() {
            0 => Ok(()),
            cluster if cluster == invitation.cluster => Ok(()),
            _ => Err(JoinError::InviteeInOtherCluster(self.name.clone())),
        }
    }

    /// Joins a cluster. The membership lasts for the lifetime of the data directory.
    async fn enter(&self, cluster: u128) -> Result<(), JoinError> {
        let _one_at_a_time = self.coordinator.joining.lock().await;
        match self.bus.cluster() {
            0 if self.must_stop().is_none() => {}
            own if own == cluster && self.metadata().is_some() => return Ok(()),
            own if own == cluster => {
                return Err(JoinError::MetadataLost);
            }
            _ => return Err(JoinError::InOtherCluster),
        }
        let dir = self.factory.dir.clone();
        let written = runtime::run_blocking(move || datadir::set_cluster_id(&dir, cluster, &[])).await;
        written??;
        self.open_metadata().await?;
        self.bus.set_identity(cluster, self.number);
        tracing::info!(cluster = format!("{cluster:032x}"), "this node has joined a cluster");
        Ok(())
    }

    /// Restarts this empty node with the identity of the lost member `name`. `members` must include that member.
    pub(crate) async fn adopt(&self, cluster: u128, name: String, members: &[NodeRecord]) -> Result<(), JoinError> {
        let _one_at_a_time = self.coordinator.joining.lock().await;
        if self.bus.cluster() != 0 || self.must_stop().is_some() {
            return Err(JoinError::InOtherCluster);
        }
        if !members.iter().any(|record| record.name == name) {
            return Err(JoinError::NotListed(name));
        }
        let peer = |record: &NodeRecord| {
            let number = node_number(&record.name).filter(|_| datadir::is_node_id(&record.name));
            number
                .map(|number| (number, record.bus_address()))
                .ok_or_else(|| JoinError::InvalidName(record.name.clone()))
        };
        let (peers, dir) = (members.iter().map(peer).collect::<Result<Vec<_>, _>>()?, self.factory.dir.clone());
        runtime::block_in_place(|| datadir::adopt_identity(&dir, &name, cluster, &peers))?;
        self.restart_as_adopted();
        Ok(())
    }

    /// Creates a cluster of the nodes in `plan`, which must include this one. Returns once every shard has a leader.
    /// After an error, a retry resumes the creation.
    pub async fn create(&self, plan: Plan) -> Result<Arc<ClusterState>, JoinError> {
        if !plan.nodes.iter().any(|record| record.name == self.name) {
            return Err(JoinError::NotListed(self.name.clone()));
        }
        let mut numbers = BTreeMap::new();
        for record in &plan.nodes {
            let number = node_number(&record.name).ok_or_else(|| JoinError::InvalidName(record.name.clone()))?;
            if numbers.insert(number, record.bus_address()).is_some() {
                return Err(JoinError::DuplicateNode(record.name.clone()));
            }
        }
        let id = match self.bus.cluster() {
            0 => fresh_id(),
            id => id,
        };
        let nodes = plan.nodes.len();
        let shards = plan.shards.unwrap_or_else(|| fewest_shards(nodes, plan.replicas));
        let mut layout = lay_out(id, plan.nodes.clone(), shards, plan.replicas)?;
        if plan.shards.is_none() {
            let cause = (shards > 1).then_some(SplitCause::Nodes);
            layout.set_shard_count(ShardCount::Chosen(Choice { shards, nodes, cause, ..Choice::default() }));
        }
        if let Some(state) = self.state() {
            same_cluster(&state, &layout, plan.shards)?;
            return self.wait_for_leaders().await;
        }
        self.enter(id).await?;
        let deadline = Instant::now() + CREATE_TIMEOUT;
        for record in plan.nodes.iter().filter(|record| record.name != self.name) {
            self.invite(id, record, deadline).await?;
        }
        self.place(numbers.iter().map(|(node, address)| (*node, address.clone())));
        let level = self.common_level(&layout, deadline).await?;
        let metadata = self.metadata().ok_or(JoinError::MetadataNotOpen)?;
        // The initial voters are this node, then the others in the order listed.
        let others = plan.nodes.iter().filter(|record| record.name != self.name).map(|record| &record.name);
        let voters: BTreeMap<NodeId, String> = std::iter::once(&self.name)
            .chain(others)
            .take(METADATA_VOTERS_MAX)
            .filter_map(|name| node_number(name))
            .map(|number| (number, numbers[&number].clone()))
            .into_map();
        match metadata.group().initialize(&voters).await {
            Ok(()) | Err(MembershipError::Initialized) => {}
            Err(error) => return Err(error.into()),
        }
        let mut changes = layout.creation()?;
        // Every node supports this level. A higher one must first be recorded in all data directories (`levels`).
        let values = [level_value(Level::LAST_RELEASE), wanted_value(&self.factory.rules)];
        let values = first_values(&self.factory.rules).into_iter().chain(values);
        changes.extend(values.map(|(name, value)| (name, Some(value))));
        if level >= Level::SHARED_ACCESS
            && let Some(users) = own_users(self)?
        {
            changes.push(first_list(Some(&users))?);
        }
        self.commit(Transaction::new(Some(0), changes), deadline).await?;
        let state = self.wait_for_state(deadline).await?;
        same_cluster(&state, &layout, plan.shards)?;
        self.wait_for_leaders().await
    }

    /// Returns the highest feature level that all nodes of a layout support. Fails if a node does not respond in time.
    async fn common_level(&self, layout: &ClusterState, deadline: Instant) -> Result<Level, JoinError> {
        let mut common = Level::newest();
        for &node in layout.nodes.keys() {
            // The handshake of any connection carries the peer's level, so make a dummy call.
            while self.newest_level_of(node).is_none() && Instant::now() < deadline {
                let (peer, empty) = (Target::Node(node), crate::bus::Body::default());
                if self.bus.call(&peer, Class::Raft, services::PRESENCE, 0, empty, CALL_TIMEOUT).await.is_err() {
                    tokio::time::sleep(RETRY).await;
                }
            }
            let level = self.newest_level_of(node).ok_or_else(|| JoinError::LevelUnknown(layout.label(node)))?;
            common = common.min(level);
        }
        Ok(common)
    }

    /// Invites a node, and retries until it has joined.
    pub(super) async fn invite(&self, cluster: u128, record: &NodeRecord, deadline: Instant) -> Result<(), JoinError> {
        let payload = crate::codec::encode(&Invitation { cluster, name: record.name.clone() });
        let payload = payload?;
        let target = Target::Address(record.bus_address());
        // Do not reuse the result of an earlier failed connection: the operator may have fixed its cause.
        self.bus.dial_again(&target);
        loop {
            let asked = self.bus.call(&target, Class::Forward, services::JOIN, 0, payload.clone(), CALL_TIMEOUT).await;
            let problem = match asked {
                Ok(_) => return Ok(()),
                Err(BusError::Refused(reason)) if reason != STILL_JOINING => return Err(JoinError::Refused(reason)),
                // Retrying cannot fix a failed handshake.
                Err(error @ BusError::Stranger(_)) => {
                    return Err(JoinError::NotAdmitted(record.name.clone(), record.bus_address(), error));
                }
                Err(error) => error,
            };
            if Instant::now() >= deadline {
                return Err(JoinError::TimedOut(record.name.clone(), record.bus_address(), problem));
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn wait_for_state(&self, deadline: Instant) -> Result<Arc<ClusterState>, JoinError> {
        loop {
            if let Some(state) = self.state() {
                return Ok(state);
            }
            if Instant::now() >= deadline {
                return Err(JoinError::MetadataLate);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Waits until every shard has a serving leader and is recorded as founded, and the highest common feature level is
    /// active. Also waits for slower replicas, but succeeds without them at the deadline.
    async fn wait_for_leaders(&self) -> Result<Arc<ClusterState>, JoinError> {
        let deadline = Instant::now() + CREATE_TIMEOUT;
        loop {
            let state = self.state().ok_or(NodeError::NoCluster)?;
            let reports = Reports::gather(self, &state).await;
            let is_led = |shard: &ShardId| reports.leader(*shard).is_some() && state.founded.contains(shard);
            let missing = state.shards.keys().filter(|shard| !is_led(shard)).count();
            let have_reported = !state.details.is_empty();
            let is_late = Instant::now() >= deadline;
            let is_ready = |node: &NodeId| state.held_by(*node).all(|shard| reports.is_healthy(shard, *node));
            let are_ready = reports.nodes.keys().all(is_ready);
            if missing == 0 && self.next_level(&state).is_none() && have_reported && (are_ready || is_late) {
                levels::follow(self, &state).await?;
                self.wait_for_peers_to_apply(&state).await;
                return Ok(state);
            }
            if is_late {
                return Err(match missing {
                    0 => JoinError::LevelLate,
                    _ => JoinError::LeadersLate(missing, state.shards.len()),
                });
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

pub(in crate::cluster) fn fresh_id() -> u128 {
    use crate::clock::entropy;
    // 0 means no cluster.
    (u128::from(entropy()) << 64 | u128::from(entropy())).max(1)
}

/// Checks that the existing cluster matches the requested one.
fn same_cluster(existing: &ClusterState, wanted: &ClusterState, shards: Option<usize>) -> Result<(), JoinError> {
    if existing.id != wanted.id {
        return Err(JoinError::OtherClusterExists);
    }
    // Nodes may have joined and left since.
    if !wanted.nodes.keys().all(|node| existing.nodes.contains_key(node) || existing.removed.contains(node)) {
        return Err(JoinError::OtherNodes(existing.nodes.values().map(NodeRecord::client_address).collect()));
    }
    let has = existing.staying_shards();
    if shards.is_some_and(|shards| shards != has) {
        return Err(JoinError::OtherShardCount(has));
    }
    Ok(())
}
