//! Decides whether a restored replica is rebuilt from the others, kept, or left closed for now.

use std::collections::BTreeSet;
use std::io;

use super::error::NoSource;
use super::exchange::{self, PeerReplica};
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::ask::{Question, Reply};
use crate::ordered::VecMap;
use crate::raft::rebuild::{self, Promise, UNHEARD_TERMS};
use crate::raft::restored::{self, LogEnd};
use crate::runtime::join_all;
use crate::types::{NodeId, ShardId};

#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum RecoverError {
    #[error(
        "the data directory was restored from a copy, and {0} may have newer data: start it, or accept the loss with \
         'CLUSTER FAILOVER TAKEOVER' on this node. If it runs at another address, pass that to 'kvorum cluster add-node'"
    )]
    Absent(String),
    #[error(
        "the data directory was restored from a copy that knows no other node: start the other nodes, or send \
         'CLUSTER FAILOVER TAKEOVER' to this node if there are none"
    )]
    NoPeers,
    #[error("the data directory was restored from a copy, and the replica will be rebuilt as soon as possible: {0}")]
    NoSource(NoSource),
    #[error("the data directory was restored from a copy, and cannot be updated: {0}")]
    Io(#[from] io::Error),
    #[error("it was restored from a copy, and has since moved to another node")]
    Moved,
    #[error("its directory cannot be read: {0}")]
    Unreadable(io::Error),
}

struct Answers {
    replicas: VecMap<NodeId, PeerReplica>,
    greatest_vote: Promise,
    voters: BTreeSet<NodeId>,
    /// Whether another member has the group open.
    is_open_elsewhere: bool,
}

impl Answers {
    async fn gather(node: &ClusterNode, group: ShardId, holders: &[NodeId]) -> Self {
        let votes = node.ask_all(holders, &Question::Promise { group: group.0 }).await;
        let asking =
            votes.keys().map(|&peer| async move { Some((peer, exchange::ask_replica(node, peer, group).await?)) });
        let replicas = join_all(asking).await.into_iter().flatten().collect();
        let (mut greatest_vote, mut voters) = (Promise::default(), BTreeSet::new());
        for reply in votes.into_values() {
            if let Reply::Promise { promise, voters: known } = reply {
                greatest_vote = greatest_vote.max(promise);
                voters.extend(known.into_iter().map(NodeId));
            }
        }
        let is_open_elsewhere = !voters.is_empty();
        match node.state().as_ref().and_then(|state| state.shards.get(&group)) {
            // The target of a move holds a replica, but counts as a voter only if the others report it as one.
            Some(record) => voters.extend(&record.replicas),
            // Only nodes that have the metadata group open know its voters.
            None if is_open_elsewhere => {}
            None => voters.extend(holders.iter().chain([&node.number])),
        }
        Self { replicas, greatest_vote, voters, is_open_elsewhere }
    }

    /// Gives the bus the addresses that the peers reported, because those in the restored directory may be missing or
    /// outdated. Returns whether any node was unknown.
    fn learn_addresses(&self, node: &ClusterNode) -> bool {
        let (dialled, mut has_new) = (node.bus.dialled(), false);
        for (other, address) in self.replicas.values().flat_map(|replica| &replica.addresses) {
            if *other != node.number && !dialled.contains_key(other) {
                has_new |= node.bus.address(*other).is_none();
                node.bus.set_address(*other, address);
            }
        }
        has_new
    }
}

/// Whether `trusted` intact replicas are enough to hold all committed entries. With two voters, either has them all.
fn have_enough_trusted(trusted: usize, voters: usize) -> bool {
    trusted * 2 > voters || (voters, trusted) == (2, 1)
}

/// Prepares this node's replica of a group for opening, if it is marked as restored.
pub(in crate::cluster) async fn recover_if_restored(node: &ClusterNode, group: ShardId) -> Result<(), RecoverError> {
    if !restored::is_marked(&node.factory.dir_of_group(group)).map_err(RecoverError::Unreadable)? {
        return Ok(());
    }
    if group == METADATA_GROUP {
        return recover(node, group, &node.bus.known_nodes(), true).await;
    }
    let state = node.current_state().await.map_err(|why| RecoverError::NoSource(why.into()))?;
    let holders = state.holders(group);
    if !holders.contains(&node.number) {
        return Err(RecoverError::Moved);
    }
    recover(node, group, &holders, state.founded.contains(&group)).await
}

/// `holders` are the nodes that have a replica now. `is_founded` is false for a group that may never have had a leader.
async fn recover(node: &ClusterNode, group: ShardId, holders: &[NodeId], is_founded: bool) -> Result<(), RecoverError> {
    let dir = node.factory.dir_of_group(group);
    if holders.iter().all(|holder| *holder == node.number) {
        if group == METADATA_GROUP && !node.controller.accepts_losses() {
            return Err(RecoverError::NoPeers);
        }
        tracing::warn!(group = group.0, "the only replica was restored from a copy: later writes are lost");
        return Ok(restored::keep(&dir, false).await?);
    }
    let answers = Answers::gather(node, group, holders).await;
    if group == METADATA_GROUP && answers.learn_addresses(node) {
        return Err(RecoverError::NoSource(NoSource::NodesJoined));
    }
    let others = answers.voters.iter().copied().filter(|voter| *voter != node.number);
    let (present, absent): (Vec<NodeId>, Vec<NodeId>) = others.partition(|voter| answers.replicas.contains_key(voter));
    let trusted = present.iter().filter(|voter| !answers.replicas[*voter].is_untrusted).count();
    let is_overruled = node.controller.accepts_losses() && !absent.iter().any(|voter| node.is_connected(*voter));
    // The trusted voters overlap every election quorum, so their greatest vote can replace the one that this node lost.
    if is_founded && have_enough_trusted(trusted, answers.voters.len()) {
        restored::raise_vote(&node.log, group, answers.greatest_vote).await?;
        match node.empty_replica(group, &dir, holders).await {
            Ok(()) => return Ok(()),
            Err(why) if !is_overruled => return Err(RecoverError::NoSource(why)),
            Err(_) => {}
        }
    }
    let vote = match absent.first() {
        None => answers.greatest_vote,
        Some(_) if is_overruled => {
            // Skip ahead in terms, so that no replica follows the absent voters' history if they return.
            Promise { term: answers.greatest_vote.term.saturating_add(UNHEARD_TERMS), node: node.number.0 }
        }
        Some(voter) => {
            let address = node.bus.address(*voter).unwrap_or_default();
            return Err(RecoverError::Absent(format!("node {:016x} (bus {address})", voter.0)));
        }
    };
    restored::raise_vote(&node.log, group, vote).await?;
    let has_log = |voter: &NodeId| answers.replicas[voter].log_end > LogEnd::default();
    if restored::was_alone(&dir)? && present.iter().any(has_log) && (answers.is_open_elsewhere || !is_overruled) {
        tracing::warn!(group = group.0, "discarding a restored replica that predates the other replicas");
        return Ok(rebuild::empty_replica(&node.log, group, &dir).await?);
    }
    let own_end = restored::log_end(&node.log, group);
    let is_outdated = present.iter().any(|voter| answers.replicas[voter].log_end > own_end);
    tracing::warn!(
        group = group.0,
        "too few intact replicas are left to rebuild a restored one: the replica with the longest log wins"
    );
    Ok(restored::keep(&dir, is_outdated).await?)
}
