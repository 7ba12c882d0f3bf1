//! Repairs a replica whose files are unusable by copying it from the leader, without an operator.
//!
//! `raft::rebuild` explains why this is safe. This file has the steps that need other nodes: checking that they have a leader and
//! all data before the local copy is discarded, and recovering the votes that this node has lost. If a node that is needed for this
//! never returns, an operator accepts the loss ([`ClusterNode::accept_losses`]).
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
use crate::cluster::restore::{self, Lack, NoSource};
use crate::level::Level;
use crate::ordered::{IntoTree, VecMap};
use crate::raft::log::OnlyVoter;
use crate::raft::note_damage;
use crate::raft::rebuild::{self, Promise, UNHEARD_TERMS};
use crate::runtime::join_all;
use crate::types::{NodeId, ShardId};

/// How long the others are waited for.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the others may take to get what only the leader and this node have.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often they are looked at meanwhile.
const CATCH_UP_LOOK: Duration = Duration::from_millis(200);
/// Pause between two attempts to open the metadata.
const RETRY: Duration = Duration::from_secs(1);
/// For how long it counts that an operator has accepted losses.
const LOSSES_ACCEPTED_FOR: Duration = Duration::from_secs(60);
/// Pause between two looks at whether the metadata is open.
const LOOK: Duration = Duration::from_millis(20);

impl ClusterNode {
    /// Accepts the loss of acknowledged writes for a limited time. Elections and vote recovery proceed without unreachable nodes,
    /// and log damage is tolerated in shards that have no other replica. Waits for the metadata, which lists this node's replicas.
    ///
    /// # Errors
    /// When there are none in time, or the log cannot be written.
    pub async fn accept_losses(&self, deadline: Instant) -> anyhow::Result<()> {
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
            tokio::time::sleep(LOOK).await;
        }
        // The remaining losses are accepted when their replicas are next opened.
        for id in self.log.damaged().into_iter().take_while(|_| clock::instant() < deadline) {
            if self.has_only_copy(id).await == Some(true) {
                self.accept_damage(id).await?;
            }
        }
        self.closed.hurry();
        Ok(())
    }

    /// Whether no other node has a shard's data. The target of a move has the data once it votes. `None` while the
    /// metadata or the target cannot tell, unless the target is down and an operator accepts the loss.
    pub(super) async fn has_only_copy(&self, shard: ShardId) -> Option<bool> {
        let is_alone =
            |state: &ClusterState| state.shards.get(&shard).is_some_and(|record| record.replicas == [self.number]);
        let ends_alone = |state: &ClusterState| {
            let under_way = state.moves.get(&shard).zip(state.shards.get(&shard));
            under_way.is_some_and(|(it, record)| it.planned.applied_to(&record.replicas) == [self.number])
        };
        // Old metadata may be of a time when the cluster had one node.
        let state = match self.state()? {
            state if is_alone(&state) || ends_alone(&state) => self.current_state().await.ok()?,
            state => state,
        };
        if ends_alone(&state) {
            // The voters may have changed although the metadata does not know yet.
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

    /// Accepts the entries lost to log damage in a shard that has no other replica.
    pub(super) async fn accept_damage(&self, shard: ShardId) -> std::io::Result<()> {
        // The rows may hold entries of any term that there was. Few groups have a thousand elections in a millisecond.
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

    /// Gives up what this node has of a group, once the others can do without it.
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
            // That is what ails the replica, and not its files.
            return Err(NoSource::LogFailed(why));
        }
        let voters = self.voters(group, replicas).await;
        let source = match self.wait_for_others(group, replicas, &voters).await {
            Err(Lack::Leader) if self.controller.accepts_losses() => {
                self.any_of_all_sound(group, &voters).await.ok_or(Lack::Leader)
            }
            Err(Lack::Leader) => self.other_of_two(group, &voters).await.ok_or(Lack::Leader),
            found => found,
        };
        let source = source?;
        tracing::warn!(group = group.0, from = %self.name_of(source), "rebuilding a replica from another node");
        Ok(rebuild::empty_replica(&self.log, group, dir).await?)
    }

    /// One of the other voters, if all of them are sound. In a joint change they may need this one's vote to elect.
    async fn any_of_all_sound(&self, group: ShardId, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let others: Vec<NodeId> = voters.iter().copied().filter(|node| *node != self.number).collect();
        let answers = self.ask_all(&others, &ask::Question::Replicas).await;
        let with_data = answers.values().filter_map(|reply| sound(reply, group)).filter(|replica| replica.last_log > 0);
        (with_data.count() == others.len()).then_some(*others.first()?)
    }

    /// The other of two voters, if its replica is sound. Neither can lead alone, and each has everything that was ever
    /// committed. The other must know these two as the voters: no change can have begun without it.
    async fn other_of_two(&self, group: ShardId, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let other = *voters.iter().find(|node| **node != self.number)?;
        let replicas = self.ask_all(&[other], &ask::Question::Replicas).await.remove(&other)?;
        // It may have missed the end of a joint change, after which this node committed alone.
        let may_be_joint = self.bus.newest_level_of(other)? >= Level::MEMBERSHIP;
        if may_be_joint && !self.call::<_, Report>(other, services::REPORT, &()).await.ok()?.uniform.contains(&group) {
            return None;
        }
        let promise = self.ask_all(&[other], &ask::Question::Promise { group: group.0 }).await.remove(&other)?;
        let are_two =
            matches!(promise, ask::Reply::Promise { voters, .. } if voters == [self.number.0, other.0].into());
        (voters.len() == 2 && are_two && sound(&replicas, group).is_some()).then_some(other)
    }

    /// Whether the others serve a shard, and have everything, without this node's replica. A leader that does not serve may be asking
    /// whose state counts.
    pub(super) async fn can_do_without(&self, shard: ShardId, replicas: &[NodeId]) -> bool {
        let voters = self.voters(shard, replicas).await;
        self.wait_for_others(shard, replicas, &voters).await.is_ok()
    }

    fn is_moving(&self, shard: ShardId) -> bool {
        self.state().is_some_and(|state| state.moves.contains_key(&shard))
    }

    /// Who votes in a group, as far as is known.
    async fn voters(&self, group: ShardId, replicas: &[NodeId]) -> BTreeSet<NodeId> {
        if group != METADATA_GROUP && !self.is_moving(group) {
            return replicas.iter().copied().into_set();
        }
        // Not every one of the replicas votes.
        let answers = self.ask_all(replicas, &ask::Question::Promise { group: group.0 }).await;
        let known = answers.into_values().filter_map(|reply| match reply {
            ask::Reply::Promise { voters, .. } => Some(voters),
            _ => None,
        });
        known.flatten().map(NodeId).into_set()
    }

    /// Waits until the others have everything that a group has committed so far, and returns who leads them.
    async fn wait_for_others(
        &self,
        group: ShardId,
        replicas: &[NodeId],
        voters: &BTreeSet<NodeId>,
    ) -> Result<NodeId, Lack> {
        let begun = clock::instant();
        // The end of the leader's log when it was asked first: what is committed later the others have without this node's word.
        let mut end = None;
        loop {
            let answers = self.ask_all(replicas, &ask::Question::Replicas).await;
            let others: Others<'_> =
                answers.iter().filter_map(|(node, reply)| Some((*node, sound(reply, group)?))).collect();
            let Some((leader, status)) = others.iter().find(|(_, replica)| replica.leads) else {
                return Err(Lack::Leader);
            };
            if have_everything(&others, *end.get_or_insert(status.last_log), voters, self.number) {
                return Ok(*leader);
            }
            if begun.elapsed() >= CATCH_UP_TIMEOUT {
                return Err(Lack::Entries);
            }
            tokio::time::sleep(CATCH_UP_LOOK).await;
        }
    }

    /// Completes an [`Self::empty_replica`] that was interrupted after the log was reset. The other nodes had all data then,
    /// but if none of them is left, the remaining files may still be valuable.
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

    /// Finds out what this node has promised in a group of which its log knows nothing any more. `replicas` know the
    /// group, and those of a shard are its voters.
    pub(super) async fn remember_promises(
        &self,
        group: ShardId,
        dir: &Path,
        replicas: &[NodeId],
    ) -> Result<(), ReplicaError> {
        if replicas == [self.number] {
            // Nobody counts on its votes.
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
        // A learner has promised nothing. Only a leader knows that it is one: others may have missed a change of voters.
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
                // Should the lost nodes return, their logs must not win against what is written from now on.
                greatest = Promise { term: greatest.term.saturating_add(UNHEARD_TERMS), node: self.number.0 };
            }
        } else if self.controller.accepts_losses()
            && !told.is_empty()
            && !silent.iter().any(|node| self.is_connected(*node))
        {
            tracing::warn!(group = group.0, "TAKEOVER: continuing without the lost votes");
            // Should those come back who know them, nobody follows what they began. The vote is its own: no other node knows of
            // that term.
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

/// What a node has said of its replica, if that is open and lacks nothing that it once had.
fn sound(reply: &ask::Reply, group: ShardId) -> Option<&ask::ReplicaStatus> {
    match reply {
        ask::Reply::Replicas(replicas) => replicas.get(&group.0).filter(|replica| replica.is_sound()),
        _ => None,
    }
}

/// The other nodes' sound replicas.
type Others<'a> = VecMap<NodeId, &'a ask::ReplicaStatus>;

/// Whether enough voters have the leader's log up to an entry, one of them left out: a majority, or all others where there is but one.
/// What the leader and this one alone have confirmed would be on a single disk otherwise.
fn have_everything(others: &Others<'_>, end: u64, voters: &BTreeSet<NodeId>, left_out: NodeId) -> bool {
    let leader = others.values().find(|replica| replica.leads);
    let has_it = |node: &&NodeId| {
        let matched = leader.and_then(|leader| leader.matched.get(&node.0));
        others.get(node).is_some_and(|replica| replica.leads || matched.is_some_and(|index| *index >= end))
    };
    let count = voters.iter().filter(|node| **node != left_out).filter(has_it).count();
    count * 2 > voters.len() || (voters.len() == 2 && count == 1)
}

/// Opens the metadata of a node that has lost it, as soon as the other nodes make it possible.
pub(in crate::cluster) async fn open_metadata(node: Arc<ClusterNode>) {
    let dir = node.factory.dir.join("metadata");
    let mut was_damaged = false;
    while !node.is_ending() {
        // Nodes that joined while this one was down are among them once a peer has told (`addresses`).
        let peers = node.bus.known_nodes();
        let attempt = async {
            restore::recover_if_restored(&node, METADATA_GROUP).await?;
            if !rebuild::is_known(&node.log, METADATA_GROUP) {
                node.remember_promises(METADATA_GROUP, &dir, &peers).await?;
            }
            match node.open_metadata().await {
                Ok(()) => Ok(()),
                // A disk may fail once.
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
