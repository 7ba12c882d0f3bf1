//! Automatically rebuilds a replica with unusable files from the leader.
//!
//! `raft::rebuild` explains why this is safe. This file has the steps that involve other nodes: checking that they have
//! a leader and all data before the local copy is discarded, and recovering the votes that this node has lost. If a
//! required node never returns, an operator must accept the loss ([`ClusterNode::accept_losses`]).
//!
//! A node that has lost everything but its identity finds its peers by the addresses stored with the cluster ID
//! (`datadir`), and rebuilds its metadata and shards in the same way.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::error::ReplicaError;
use crate::clock;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::metadata::{METADATA_GROUP, MetadataError};
use crate::cluster::node::reports::Report;
use crate::cluster::node::{ClusterNode, ask, services};
use crate::cluster::restore::{self, NoSource, StillNeeded};
use crate::ordered::{IntoTree, VecMap};
use crate::raft::log::OnlyVoter;
use crate::raft::note_damage;
use crate::raft::rebuild::{self, Promise, UNHEARD_TERMS};
use crate::runtime::join_all;
use crate::types::{NodeId, ShardId};

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other voters may take to receive the entries that only the leader and this node have.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval during that wait.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay between attempts to open the metadata.
const RETRY: Duration = Duration::from_secs(1);
/// How long an operator's acceptance of data loss stays in effect.
const LOSSES_ACCEPTED_FOR: Duration = Duration::from_secs(60);
/// The polling interval while waiting for the metadata to open.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ClusterNode {
    /// Accepts the loss of acknowledged writes for a limited time. Elections and vote recovery proceed without
    /// unreachable nodes, and log corruption is tolerated in shards that have no other replica. Waits for the metadata,
    /// which lists this node's replicas, until `deadline`.
    pub(crate) async fn accept_losses(&self, deadline: Instant) -> anyhow::Result<()> {
        *self.controller.losses_accepted_until.lock() = Some(clock::instant() + LOSSES_ACCEPTED_FOR);
        if let Some(metadata) = self.metadata() {
            metadata.group().trust_log();
        }
        self.shards.all().iter().for_each(|shard| shard.trust_log());
        while self.state().is_none() {
            if self.bus.cluster() == 0 {
                return Ok(());
            }
            anyhow::ensure!(
                clock::instant() < deadline,
                "the metadata is not available yet: {}",
                self.troubles().join("; ")
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Any shards left at the deadline are handled when their replicas are next opened.
        for id in self.log.damaged().into_iter().take_while(|_| clock::instant() < deadline) {
            if self.has_only_copy(id).await == Some(true) {
                self.accept_damage(id).await?;
            }
        }
        self.closed.hurry();
        Ok(())
    }

    /// Returns whether this node has the only copy of a shard's data, or `None` if that is not known yet. A move's
    /// target counts as a copy once it is a voter. After `accept_losses`, a target that is down does not count.
    pub(super) async fn has_only_copy(&self, shard: ShardId) -> Option<bool> {
        let is_alone =
            |state: &ClusterState| state.shards.get(&shard).is_some_and(|record| record.replicas == [self.number]);
        let ends_alone = |state: &ClusterState| {
            let current_move = state.moves.get(&shard).zip(state.shards.get(&shard));
            current_move.is_some_and(|(it, record)| it.planned.applied_to(&record.replicas) == [self.number])
        };
        // Confirm with the current metadata: a stale copy may date from when the cluster had one node.
        let state = match self.state()? {
            state if is_alone(&state) || ends_alone(&state) => self.current_state().await.ok()?,
            state => state,
        };
        if ends_alone(&state) {
            // The voters may have changed before the metadata records it.
            let voters = self.voters(shard, &state.holders(shard)).await;
            return (!voters.is_empty() || self.controller.accepts_losses()).then(|| voters == [self.number].into());
        }
        if !is_alone(&state) {
            return Some(false);
        }
        let Some(to) = state.moves.get(&shard).and_then(|record| record.planned.to) else { return Some(true) };
        let is_open = matches!(
            self.ask(to, &ask::Question::Replicas).await,
            Ok(ask::Reply::Replicas(replicas)) if replicas.get(&shard.0).is_some_and(|replica| !replica.stopped)
        );
        match self.ask(to, &ask::Question::Promise { group: shard.0 }).await {
            Ok(ask::Reply::Promise { promise, voters }) => {
                (promise.term == 0 || is_open).then(|| !voters.contains(&to.0))
            }
            _ => (self.controller.accepts_losses() && !self.is_connected(to)).then_some(true),
        }
    }

    /// Accepts the loss of the corrupt log entries of a shard that has no other replica.
    pub(super) async fn accept_damage(&self, shard: ShardId) -> std::io::Result<()> {
        // The engines' rows may reflect entries of any past term, so derive a higher term from the clock. This assumes
        // fewer than about 1,000 elections per millisecond.
        let later_term = u64::try_from(clock::now().0).unwrap_or(0) << 10;
        let state = self.state();
        let own = state.as_ref().and_then(|state| state.nodes.get(&self.number));
        let voter = OnlyVoter {
            node: self.number,
            bus_address: own.map_or_else(String::new, |own| own.bus_address()),
            later_term,
        };
        self.log.group_when_free(shard).await?.accept_loss(Some(voter)).await
    }

    pub(in crate::cluster) async fn ask_all(
        &self,
        nodes: &[NodeId],
        question: &ask::Question,
    ) -> VecMap<NodeId, ask::Reply> {
        let asking = nodes.iter().filter(|node| **node != self.number).map(|&node| async move {
            let asked = tokio::time::timeout(TIMEOUT, self.ask(node, question)).await;
            asked.ok()?.ok().map(|reply| (node, reply))
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    /// Discards this node's data of a group, once the other replicas can do without it.
    pub(in crate::cluster) async fn empty_replica(
        &self,
        group: ShardId,
        dir: &Path,
        replicas: &[NodeId],
    ) -> Result<(), NoSource> {
        if !replicas.iter().any(|node| *node != self.number) {
            return Err(NoSource::OnlyReplica);
        }
        if let Some(why) = self.log.failure() {
            // The node's shared log has failed, so discarding this replica's files would not help.
            return Err(NoSource::LogFailed(why));
        }
        let voters = self.voters(group, replicas).await;
        let source = match self.wait_for_others(group, replicas, &voters).await {
            Err(StillNeeded::Leader) if self.controller.accepts_losses() => {
                self.other_voter_if_all_intact(group, &voters).await.ok_or(StillNeeded::Leader)
            }
            Err(StillNeeded::Leader) => self.other_of_two(group, &voters).await.ok_or(StillNeeded::Leader),
            found => found,
        };
        let source = source?;
        tracing::warn!(group = group.0, from = %self.name_of(source), "rebuilding a replica from another node");
        Ok(rebuild::empty_replica(&self.log, group, dir).await?)
    }

    /// Returns one of the other voters, if all of them are intact and have data. During joint consensus they may be
    /// unable to elect a leader without this node's vote.
    async fn other_voter_if_all_intact(&self, group: ShardId, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let others: Vec<NodeId> = voters.iter().copied().filter(|node| *node != self.number).collect();
        let answers = self.ask_all(&others, &ask::Question::Replicas).await;
        let with_data = answers.values().filter_map(|reply| sound(reply, group)).filter(|replica| replica.last_log > 0);
        (with_data.count() == others.len()).then_some(*others.first()?)
    }

    /// Returns the other of two voters, if its replica is intact. Neither can lead alone, and each has every committed
    /// entry. The other node must confirm the list of voters: no membership change can have begun without that node.
    async fn other_of_two(&self, group: ShardId, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let other = *voters.iter().find(|node| **node != self.number)?;
        let replicas = self.ask_all(&[other], &ask::Question::Replicas).await.remove(&other)?;
        // The other node may have missed the end of joint consensus, after which this node committed entries alone.
        if !self.call::<_, Report>(other, services::REPORT, &()).await.ok()?.uniform.contains(&group) {
            return None;
        }
        let promise = self.ask_all(&[other], &ask::Question::Promise { group: group.0 }).await.remove(&other)?;
        let are_two =
            matches!(promise, ask::Reply::Promise { voters, .. } if voters == [self.number.0, other.0].into());
        (voters.len() == 2 && are_two && sound(&replicas, group).is_some()).then_some(other)
    }

    /// Returns whether the other replicas serve the shard and have all its entries without this node. A leader that is
    /// not serving does not count, because it may still be determining whose state is authoritative.
    pub(super) async fn can_do_without(&self, shard: ShardId, replicas: &[NodeId]) -> bool {
        let voters = self.voters(shard, replicas).await;
        self.wait_for_others(shard, replicas, &voters).await.is_ok()
    }

    fn is_moving(&self, shard: ShardId) -> bool {
        self.state().is_some_and(|state| state.moves.contains_key(&shard))
    }

    /// Returns a group's voters, as far as they can be determined.
    async fn voters(&self, group: ShardId, replicas: &[NodeId]) -> BTreeSet<NodeId> {
        if group != METADATA_GROUP && !self.is_moving(group) {
            return replicas.iter().copied().into_set();
        }
        // Some of these replicas may be learners, so ask them for the voters.
        let answers = self.ask_all(replicas, &ask::Question::Promise { group: group.0 }).await;
        let known = answers.into_values().filter_map(|reply| match reply {
            ask::Reply::Promise { voters, .. } => Some(voters),
            _ => None,
        });
        known.flatten().map(NodeId).into_set()
    }

    /// Waits until enough other voters have every entry that the group has committed so far, and returns their leader.
    async fn wait_for_others(
        &self,
        group: ShardId,
        replicas: &[NodeId],
        voters: &BTreeSet<NodeId>,
    ) -> Result<NodeId, StillNeeded> {
        let begun = clock::instant();
        // The end of the leader's log at the first poll. A replica is closed before its data is discarded, so later
        // entries are then committed without its acknowledgement, and the others have them anyway.
        let mut end = None;
        loop {
            let answers = self.ask_all(replicas, &ask::Question::Replicas).await;
            let others: Others<'_> =
                answers.iter().filter_map(|(node, reply)| Some((*node, sound(reply, group)?))).collect();
            let Some((leader, status)) = others.iter().find(|(_, replica)| replica.leads) else {
                return Err(StillNeeded::Leader);
            };
            if have_everything(&others, *end.get_or_insert(status.last_log), voters, self.number) {
                return Ok(*leader);
            }
            if begun.elapsed() >= CATCH_UP_TIMEOUT {
                return Err(StillNeeded::Entries);
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Completes an [`Self::empty_replica`] that was interrupted after the log was reset. The other nodes had all data
    /// then. If none of them has an intact replica now, this fails, because the remaining files may be valuable.
    pub(super) async fn finish_emptying(
        &self,
        group: ShardId,
        dir: &Path,
        replicas: &[NodeId],
    ) -> Result<(), ReplicaError> {
        let answers = self.ask_all(replicas, &ask::Question::Replicas).await;
        if !answers.values().any(|reply| sound(reply, group).is_some()) {
            return Err(ReplicaError::HalfDeleted);
        }
        rebuild::finish_emptying(&self.log, group, dir).await.map_err(ReplicaError::from)
    }

    /// Recovers this node's vote in a group that its log no longer has any record of. `replicas` are the nodes to ask.
    /// For a shard they are also treated as its voters.
    pub(super) async fn recover_votes(
        &self,
        group: ShardId,
        dir: &Path,
        replicas: &[NodeId],
    ) -> Result<(), ReplicaError> {
        if replicas == [self.number] {
            // No other node depends on a sole replica's votes.
            tracing::warn!(
                group = group.0,
                "the log of the only replica was deleted; continuing with its remaining data"
            );
            return Ok(());
        }
        let answers = self.ask_all(replicas, &ask::Question::Promise { group: group.0 }).await;
        let mut greatest = Promise::default();
        let mut told = BTreeSet::new();
        let mut voters = BTreeSet::new();
        if group != METADATA_GROUP {
            voters.extend(replicas);
        }
        for (node, reply) in answers {
            let ask::Reply::Promise { promise, voters: known } = reply else { continue };
            greatest = greatest.max(promise);
            told.insert(node);
            voters.extend(known.into_iter().map(NodeId));
        }
        let is_complete = !voters.is_empty() && greatest.term > 0;
        // A learner has cast no votes, so it need not hear from every voter. But trust that this node is a learner only
        // if a leader responded, because followers may have missed a change of voters.
        let is_voter = voters.contains(&self.number) || !self.is_led_by_any(group, &told).await;
        if voters.is_empty() {
            voters.extend(replicas);
        }
        voters.remove(&self.number);
        let silent: Vec<NodeId> = voters.difference(&told).copied().collect();
        if is_complete && (!is_voter || silent.is_empty()) {
            tracing::warn!(
                group = group.0,
                term = greatest.term,
                "recovered this node's lost votes from the other voters"
            );
            if is_voter && self.controller.is_adopted.load(Relaxed) {
                // Skip ahead in terms, so that the lost nodes' logs cannot win against new writes if they return.
                greatest = Promise { term: greatest.term.saturating_add(UNHEARD_TERMS), node: self.number.0 };
            }
        } else if self.controller.accepts_losses()
            && !told.is_empty()
            && !silent.iter().any(|node| self.is_connected(*node))
        {
            tracing::warn!(group = group.0, "TAKEOVER: continuing without the lost votes");
            // Skip ahead in terms, so that no replica follows the unreachable voters' history if they return. The node
            // votes for itself, because no other node knows this term.
            greatest = Promise { term: greatest.term.saturating_add(UNHEARD_TERMS), node: self.number.0 };
        } else {
            return Err(ReplicaError::ForgottenVotes(silent.iter().map(|node| self.name_of(*node)).collect()));
        }
        rebuild::adopt_promise(&self.log, group, dir, greatest).await.map_err(ReplicaError::from)
    }

    async fn is_led_by_any(&self, group: ShardId, nodes: &BTreeSet<NodeId>) -> bool {
        let answers = self.ask_all(&Vec::from_iter(nodes.iter().copied()), &ask::Question::Replicas).await;
        answers.values().filter_map(|reply| sound(reply, group)).any(|replica| replica.leads)
    }

    fn name_of(&self, node: NodeId) -> String {
        self.state().unwrap_or_default().address(node)
    }
}

/// Returns a node's reported replica status, if the replica is open and has lost no entries.
fn sound(reply: &ask::Reply, group: ShardId) -> Option<&ask::ReplicaStatus> {
    match reply {
        ask::Reply::Replicas(replicas) => replicas.get(&group.0).filter(|replica| replica.is_sound()),
        _ => None,
    }
}

/// The other nodes' intact replicas.
type Others<'a> = VecMap<NodeId, &'a ask::ReplicaStatus>;

/// Returns whether enough voters besides `left_out` have the leader's log up to `end`: a majority of all voters, or the
/// other one of two. Otherwise, entries acknowledged only by the leader and `left_out` would be left on a single disk.
fn have_everything(others: &Others<'_>, end: u64, voters: &BTreeSet<NodeId>, left_out: NodeId) -> bool {
    let leader = others.values().find(|replica| replica.leads);
    let has_it = |node: &&NodeId| {
        let matched = leader.and_then(|leader| leader.matched.get(&node.0));
        others.get(node).is_some_and(|replica| replica.leads || matched.is_some_and(|index| *index >= end))
    };
    let count = voters.iter().filter(|node| **node != left_out).filter(has_it).count();
    count * 2 > voters.len() || (voters.len() == 2 && count == 1)
}

/// Opens metadata that is lost, corrupt or restored from a copy, retrying until the other nodes make recovery possible.
pub(in crate::cluster) async fn open_metadata(node: Arc<ClusterNode>) {
    let dir = node.factory.dir.join("metadata");
    let mut was_damaged = false;
    while !node.is_ending() {
        // Includes nodes that joined while this one was down, once a peer has announced them (see `addresses`).
        let peers = node.bus.known_nodes();
        let attempt = async {
            restore::recover_if_restored(&node, METADATA_GROUP).await?;
            if !rebuild::is_known(&node.log, METADATA_GROUP) {
                node.recover_votes(METADATA_GROUP, &dir, &peers).await?;
            }
            match node.open_metadata().await {
                Ok(()) => Ok(()),
                // Rebuild only on the second failure, because a disk error may be transient.
                Err(MetadataError::Open(error)) if error.is_damage() && std::mem::replace(&mut was_damaged, true) => {
                    note_damage(&node.bus, METADATA_GROUP, true);
                    node.empty_replica(METADATA_GROUP, &dir, &peers)
                        .await
                        .map_err(|why| ReplicaError::DamagedMetadata(error, why))?;
                    node.open_metadata().await.map_err(ReplicaError::from)
                }
                Err(error) => Err(error.into()),
            }
        };
        let trouble = match attempt.await {
            Ok(()) => {
                if let Some(metadata) = node.metadata().filter(|_| node.controller.accepts_losses()) {
                    metadata.group().trust_log();
                }
                return node.controller.troubles.lock().clear();
            }
            Err(why) => format!("the metadata cannot be opened: {why}"),
        };
        let is_news = !node.controller.troubles.lock().contains(&trouble);
        if is_news {
            tracing::error!(%trouble, "waiting for the other nodes");
            *node.controller.troubles.lock() = vec![trouble];
        }
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_given_up_only_when_a_majority_of_the_others_has_everything() {
        // Node 1 leads and node 3 is to be rebuilt. `matched` has the log positions of the followers.
        let decide = |matched: &[(u64, u64)], away: u64, voters: u64| {
            let leader =
                ask::ReplicaStatus { leads: true, matched: matched.iter().copied().collect(), ..Default::default() };
            let follower = ask::ReplicaStatus::default();
            let there = (2..=voters).filter(|node| *node != away).map(|node| (NodeId(node), &follower));
            let others = there.chain([(NodeId(1), &leader)]).collect();
            have_everything(&others, 9, &(1..=voters).map(NodeId).collect(), NodeId(3))
        };
        assert!(decide(&[(2, 9), (3, 4)], 0, 3));
        assert!(!decide(&[(2, 8), (3, 9)], 0, 3), "what the second lacks is on the leader's disk alone then");
        assert!(!decide(&[(2, 9), (3, 9)], 2, 3), "the second is away");
        assert!(!decide(&[(2, 9)], 0, 5));
        assert!(decide(&[(2, 9), (5, 9)], 0, 5));
        let leader = ask::ReplicaStatus { leads: true, ..Default::default() };
        let of_two = [1, 3].map(NodeId).into();
        assert!(have_everything(&VecMap::from([(NodeId(1), &leader)]), 9, &of_two, NodeId(3)), "there is nobody else");
    }
}
