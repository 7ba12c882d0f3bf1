//! Opens the replicas assigned to this node, each independently.
//!
//! A replica that fails to open does not block the others. It is recorded with the reason (`closed`), shown in `cluster
//! status`, and retried with backoff. A replica that stops with an error is closed and reopened in the same way. It is
//! rebuilt from another replica (`recovery`) if its files are corrupt, if it has diverged from the leader, or if it
//! stops again soon after opening, with an error that a rebuild may fix.

use std::sync::Arc;
use std::time::Duration;

use super::error::ReplicaError;
use super::membership;
use crate::clock;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::closed::Stop;
use crate::cluster::node::shard_factory::{check_databases, shared};
use crate::cluster::restore;
use crate::raft::note_damage;
use crate::raft::rebuild::{self, Promise};
use crate::runtime;
use crate::shard::{Remedy, Shard, ShardError};
use crate::storage::KeyspaceRules;
use crate::types::{NodeId, ShardId, SlotSet};

/// When several replicas of one shard must close for a rebuild, each waits this much longer than the previous one.
const REBUILD_STAGGER: Duration = Duration::from_secs(1);
/// How long `is_founded` waits for the metadata's leader, which a node that has just joined may not know yet.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
const ELECTION_POLL: Duration = Duration::from_millis(50);

/// Closes failed replicas, and opens missing ones whose retry is due. The work runs in background tasks.
pub(super) fn follow(node: &Arc<ClusterNode>, state: &ClusterState) {
    let is_over = |shard: &Arc<Shard>| shard.has_failed() || (has_diverged(shard) && node.keeps(state, shard.id()));
    let over: Vec<Arc<Shard>> = node.shards.all().into_iter().filter(|shard| is_over(shard)).collect();
    for shard in over {
        let id = shard.id();
        if !node.closed.begin(id) {
            continue;
        }
        if shard.has_failed() {
            node.shards.remove(id);
            runtime::spawn(close(Arc::clone(node), shard));
        } else {
            runtime::spawn(close_for_rebuild(Arc::clone(node), shard, state.holders(id)));
        }
    }
    if node.metadata().is_some_and(|metadata| metadata.began_as_one_shard()) {
        // This must be set before a replica applies any entry.
        node.factory.settings.note_one_shard();
    }
    let mine: Vec<ShardId> = state.held_by(node.number).filter(|id| node.keeps(state, *id)).collect();
    // A new node has few replicas yet, so assume that it will get the average number per node.
    let share = state.shards.values().map(|record| record.replicas.len()).sum::<usize>() / state.nodes.len().max(1);
    let count = mine.len().max(share);
    let first = state.keyspaces.as_ref().map_or(&node.factory.rules, |(first, _)| first);
    for id in &mine {
        if node.shard(*id).is_none() && node.closed.begin(*id) {
            let wanted = Wanted {
                id: *id,
                first: (Arc::clone(first), state.first_ring.slots_of(*id)),
                count,
                replicas: state.holders(*id),
                is_arriving: is_arriving(node, state, *id),
                take_keeps_failing: node.closed.take_keeps_failing(*id),
            };
            runtime::spawn(open(Arc::clone(node), wanted));
        }
    }
}

fn is_arriving(node: &ClusterNode, state: &ClusterState, id: ShardId) -> bool {
    state.moves.get(&id).is_some_and(|record| record.planned.to == Some(node.number))
}

/// Returns whether the replica has diverged from the shard's leader and must be rebuilt.
fn has_diverged(shard: &Shard) -> bool {
    shard.group().is_contradicted() || shard.wants_rebuild()
}

/// Closes a replica that must be rebuilt, once the others form a majority without it. Until then it stays open: it
/// serves no clients, but its leader may need its acknowledgements.
async fn close_for_rebuild(node: Arc<ClusterNode>, shard: Arc<Shard>, replicas: Vec<NodeId>) {
    let id = shard.id();
    // Stagger the replicas, so that the later ones see that the first has closed.
    let place = replicas.iter().position(|one| *one == node.number).unwrap_or(0);
    tokio::time::sleep(REBUILD_STAGGER * u32::try_from(place).unwrap_or(0)).await;
    let may_go = node.can_do_without(id, &replicas).await && has_diverged(&shard) && !node.is_ending();
    if may_go && node.shards.remove(id).is_some() {
        close(node, shard).await;
    } else {
        node.closed.keep(id);
    }
}

async fn close(node: Arc<ClusterNode>, shard: Arc<Shard>) {
    let id = shard.id();
    let is_foreign = has_diverged(&shard);
    // Wake the controller to replace the routing table, which still refers to this replica.
    node.closed.changed.notify_one();
    shard.close().await;
    let why = if is_foreign {
        Stop::Diverged
    } else if node.log.failure().is_some() {
        // The shared log has failed, which stops all groups on the node. This replica's files are not at fault.
        Stop::Failed(Remedy::TryAgain)
    } else {
        Stop::Failed(Remedy::of(&shard))
    };
    node.closed.stopped(id, why);
    const WHY: &str = "it stopped after an error (see this node's log)";
    if node.closed.failed(id, WHY) {
        tracing::error!(shard = id.0, "a replica stopped after an error; reopening it");
    }
}

struct Wanted {
    id: ShardId,
    /// The shard's initial keyspace rules and slots.
    first: (Arc<KeyspaceRules>, SlotSet),
    /// The expected total number of replicas on this node.
    count: usize,
    /// All nodes that hold a replica of the shard, including this one.
    replicas: Vec<NodeId>,
    /// Whether the replica is the target of a move.
    is_arriving: bool,
    take_keeps_failing: bool,
}

impl Wanted {
    async fn open(&self, node: &ClusterNode) -> Result<Arc<Shard>, ShardError> {
        let _turn = node.closed.turns.acquire().await;
        node.factory.open_replica(node.number, self.id, self.first.clone(), self.count, node.raft_options()).await
    }

    /// Whether the shard has had a leader, according to the *current* metadata. A node that is replaying lost metadata
    /// would otherwise mistake an old shard for a new one and vote, or query former replicas.
    async fn is_founded(&mut self, node: &ClusterNode) -> Result<bool, ReplicaError> {
        let deadline = clock::instant() + ELECTION_WAIT;
        let state = loop {
            match node.current_state().await {
                Ok(state) => break state,
                Err(_) if clock::instant() < deadline && !node.is_ending() => tokio::time::sleep(ELECTION_POLL).await,
                Err(why) => return Err(ReplicaError::FoundingUnknown(why)),
            }
        };
        (self.replicas, self.is_arriving) = (state.holders(self.id), is_arriving(node, &state, self.id));
        if !self.replicas.contains(&node.number) {
            return Err(ReplicaError::Moved);
        }
        Ok(state.founded.contains(&self.id))
    }

    /// Returns the initial vote of an empty replica that is the target of a move. The replica is treated as having lost
    /// all entries, so it cannot help elect a leader before it has caught up.
    async fn first_promise(&self, node: &ClusterNode) -> Option<Promise> {
        if !self.is_arriving {
            return None;
        }
        if rebuild::is_known(&node.log, self.id) {
            // This node held the replica before, and has kept its vote.
            return node.log.view(self.id).is_blank().then(Promise::default);
        }
        // No election depends on a non-voter's votes, so the leader's vote can be adopted even if a voter is down.
        let membership = membership::ask_leader(node, self.id).await?;
        (!membership.may_vote).then_some(membership.promise)
    }

    /// Opens the replica, and rebuilds it if that is necessary and safe.
    async fn open_or_rebuild(&mut self, node: &ClusterNode) -> Result<Arc<Shard>, ReplicaError> {
        let dir = node.factory.dir_of(self.id);
        rebuild::finish_removal(&node.log, self.id, &dir).await?;
        restore::recover_if_restored(node, self.id).await?;
        let is_forgotten = !rebuild::is_known(&node.log, self.id) && self.is_founded(node).await?;
        let log = node.log.view(self.id);
        if (is_forgotten || log.may_lack_entries())
            && node.has_only_copy(self.id).await.ok_or(ReplicaError::CopiesUnknown)?
        {
            log.miss();
            return Err(ReplicaError::OnlyCopyLost);
        }
        // Stale metadata may list a replica that this node has deleted.
        let was_deleted = rebuild::is_known(&node.log, self.id) && log.is_blank() && !dir.exists();
        if let Some(promise) = self.first_promise(node).await.or(was_deleted.then(Promise::default)) {
            rebuild::adopt_promise(&node.log, self.id, &dir, promise).await?;
        } else if is_forgotten {
            node.recover_votes(self.id, &dir, &self.replicas).await?;
        }
        if rebuild::is_half_empty(&node.log, self.id, &dir).await? {
            note_damage(&node.bus, self.id, true);
            node.finish_emptying(self.id, &dir, &self.replicas).await?;
        }
        if self.take_keeps_failing
            && let Err(why) = node.empty_replica(self.id, &dir, &self.replicas).await
        {
            tracing::warn!(shard = self.id.0, %why, "cannot rebuild a replica that keeps failing; keeping its data");
        }
        let error = match self.open(node).await {
            Ok(shard) => return Ok(shard),
            Err(error) => error,
        };
        let has_others = self.replicas.len() > 1;
        let is_damaged = error.remedy() == Remedy::Rebuild && (!has_others || node.closed.is_damaged_again(self.id));
        note_damage(&node.bus, self.id, is_damaged);
        if !is_damaged {
            return Err(error.into());
        }
        let emptied = node.empty_replica(self.id, &dir, &self.replicas).await;
        emptied.map_err(|why| ReplicaError::DamagedShard(error, why))?;
        self.open(node).await.map_err(ReplicaError::from)
    }
}

async fn open(node: Arc<ClusterNode>, mut wanted: Wanted) {
    let id = wanted.id;
    let opening = {
        let node = Arc::clone(&node);
        // Run in a separate task, so that a panic is handled like any other failure.
        runtime::spawn(async move { wanted.open_or_rebuild(&node).await })
    };
    let why = match opening.await {
        Ok(Ok(shard)) if node.is_ending() => return shard.close().await,
        Ok(Ok(shard)) => {
            if let Err(error) = check_databases(&node.factory.settings, std::slice::from_ref(&shard)) {
                // Only log this. The replicas stay identical anyway, because log entries carry the number of databases.
                tracing::error!(%error, "some data is inaccessible to this node's clients");
            }
            if node.controller.accepts_losses() {
                shard.trust_log();
            }
            node.shards.insert(id, Arc::clone(&shard));
            // Apply the settings that changed while the replica was opening.
            shard.set_shared(shared(&node.factory.settings));
            return node.closed.opened(id);
        }
        Ok(Err(why)) => why.to_string(),
        Err(error) => error.to_string(),
    };
    if node.closed.failed(id, &why) && !node.is_ending() {
        tracing::error!(
            shard = id.0,
            error = %why,
            "cannot open this node's replica of a shard; other shards are not affected"
        );
    }
    // The corruption may have been found after an operator accepted the loss.
    if node.controller.accepts_losses()
        && node.log.damaged().contains(&id)
        && node.has_only_copy(id).await == Some(true)
    {
        match node.accept_damage(id).await {
            Ok(()) => node.closed.hurry(),
            Err(error) => tracing::error!(shard = id.0, %error, "cannot repair a shard's damaged log"),
        }
    }
}
