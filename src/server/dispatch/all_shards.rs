//! Operations on all shards of the process.

use std::sync::Arc;
use std::time::Duration;

use crate::clock;
use crate::cluster::forwarding::confirm;
use crate::cluster::node::ask;
use crate::cluster::node::leader::{LeaderSearch, NoLeader, Replica};
use crate::cluster::node::router::{Router, Target};
use crate::command::Shared;
use crate::limits::FORWARD_RETRY;
use crate::raft::SnapshotError;
use crate::runtime;
use crate::server::Server;
use crate::server::persistence::snapshot_flags::Saving;
use crate::shard::{Moved, SentTo, Shard};
use crate::storage::EngineKind;
use crate::types::{Db, NodeId, ReadPolicy, SlotSet};

/// Poll interval while a snapshot waits for a running snapshot or for startup.
const SNAPSHOT_POLL: Duration = Duration::from_millis(5);
/// How long a snapshot waits for the replicas of a starting node.
const SNAPSHOT_STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCount {
    pub(crate) keys: u64,
    pub(crate) expires: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("a shard is currently unavailable for reads")]
pub struct CannotRead;

impl Server {
    pub fn router(&self) -> Arc<Router> {
        self.routing.current()
    }

    /// Returns this process's open replicas, including those without slots, which the routing table omits.
    pub fn replicas(&self) -> Vec<Arc<Shard>> {
        match self.cluster.as_ref() {
            Some(node) => node.shards.all(),
            None => self.router().shards().cloned().collect(),
        }
    }

    pub(crate) async fn knows_leaders(&self) {
        let is_known = |router: &Router| {
            !router.is_empty() && router.targets().iter().all(|target| target.known_leader().is_some())
        };
        while !is_known(&self.router()) {
            tokio::time::sleep(FORWARD_RETRY).await;
        }
    }

    pub fn shared(&self) -> Shared {
        crate::cluster::node::shard_factory::shared(&self.settings)
    }

    pub fn databases(&self) -> impl Iterator<Item = Db> {
        (0..self.shared().databases).map(Db)
    }

    /// Sends a request to a shard's leader, on whichever node it is. The reply is `Moved` if the shard has been
    /// deleted.
    pub(in crate::server) async fn ask_leader(
        &self,
        target: &Target,
        question: &ask::Question,
    ) -> Result<ask::Reply, CannotRead> {
        self.ask_with_policy(target, question, ReadPolicy::Lease).await
    }

    pub(super) async fn ask_with_policy(
        &self,
        target: &Target,
        question: &ask::Question,
        policy: ReadPolicy,
    ) -> Result<ask::Reply, CannotRead> {
        let Some(node) = self.cluster.as_ref() else {
            let shard = target.local().ok_or(CannotRead)?;
            return ask::answer_for(shard, question).await.map_err(|_| CannotRead);
        };
        let ask = |replica: Replica| async move {
            confirm(Some(node), target, &replica, policy).await?;
            match node.ask(if let Replica::At(leader) = replica { leader } else { node.number }, question).await {
                Ok(ask::Reply::NotLeader(other)) => Err((other != 0).then_some(NodeId(other))),
                Ok(reply) => Ok(reply),
                Err(error) => {
                    tracing::debug!(%error, "request to a shard leader failed");
                    Err(None)
                }
            }
        };
        match LeaderSearch::for_client(Some(node), target).call_leader(ask).await {
            Err(NoLeader::Moved) => Ok(ask::Reply::Moved(SentTo(None))),
            answered => answered.map_err(|_| CannotRead),
        }
    }

    /// Counts the keys of a database in this process's replicas. Fails if a standalone server's shard cannot be read.
    pub(crate) fn count_keys(&self, db: Db) -> Result<KeyCount, CannotRead> {
        let mut count = KeyCount::default();
        for shard in self.router().shards() {
            let (keys, expires) =
                if shard.is_replicated() { shard.replica_keys_about(db) } else { shard.keys(db).ok_or(CannotRead)? };
            count.keys += keys;
            count.expires += expires;
        }
        Ok(count)
    }

    pub(crate) fn key_count(&self) -> u64 {
        self.databases().map(|db| self.count_keys(db).unwrap_or_default().keys).sum()
    }

    /// Returns the key count of all databases and the memory and disk usage, for each engine in use.
    pub(crate) fn engine_usage(&self) -> Vec<(EngineKind, KeyCount, crate::storage::value::EngineUsage)> {
        let mut all: Vec<(EngineKind, KeyCount, crate::storage::value::EngineUsage)> = Vec::new();
        for engine in self.router().shards().flat_map(|shard| shard.engines_about(self.shared().databases)) {
            let index = all.iter().position(|&(kind, ..)| kind == engine.kind).unwrap_or_else(|| {
                all.push((engine.kind, KeyCount::default(), Default::default()));
                all.len() - 1
            });
            let (_, count, usage) = &mut all[index];
            count.keys += engine.keys;
            count.expires += engine.expires;
            usage.memory_bytes += engine.usage.memory_bytes;
            usage.disk_bytes += engine.usage.disk_bytes;
        }
        all
    }

    pub fn sum(&self, of: impl Fn(&Shard) -> u64) -> u64 {
        self.replicas().iter().map(|shard| of(shard)).sum()
    }

    /// Returns the sum of all replicas' applied indexes, which grows with every write.
    pub(crate) fn applied_total(&self) -> u64 {
        self.sum(|shard| shard.applied_index().0)
    }

    /// Returns the size of the commands that are queued for the next log entries.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.sum(|shard| shard.waiting_bytes() as u64)
    }

    pub(crate) fn snapshot_running(&self) -> bool {
        self.is_saving() || self.is_rewriting() || self.replicas().iter().any(|shard| shard.snapshots.is_running())
    }

    /// Snapshots the shards one after the other. On a starting node, first waits for the replicas to replay their logs.
    /// Fails if such a snapshot is already in progress.
    pub async fn snapshot(&self) -> Result<(), SnapshotError> {
        let _rewriting = self.snapshot_flags.begin_rewriting()?;
        let deadline = clock::instant() + SNAPSHOT_STARTUP_TIMEOUT;
        while self.cluster.as_ref().is_some_and(|node| node.is_starting()) {
            if clock::instant() >= deadline {
                tracing::warn!(
                    "some replicas are not open yet or have no leader; the snapshot will not include their latest log \
                     entries"
                );
                break;
            }
            tokio::time::sleep(SNAPSHOT_POLL).await;
        }
        self.snapshot_shards().await
    }

    /// Returns whether a requested RDB file is being written.
    pub(crate) fn is_saving(&self) -> bool {
        self.snapshot_flags.is_saving()
    }

    /// Returns whether a requested snapshot of all shards is in progress.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.snapshot_flags.is_rewriting()
    }

    /// Marks an RDB save as in progress until the guard is dropped, unless one already is. Snapshots may run meanwhile.
    pub(in crate::server) fn begin_saving(&self) -> Result<Saving<'_>, SnapshotError> {
        self.snapshot_flags.begin_saving()
    }

    pub(in crate::server) async fn snapshot_shards(&self) -> Result<(), SnapshotError> {
        for shard in self.replicas() {
            // A snapshot that the shard started by itself may lack later writes, so wait for it and take another.
            loop {
                match shard.snapshot().await {
                    Ok(_) => break,
                    Err(SnapshotError::InProgress) => tokio::time::sleep(SNAPSHOT_POLL).await,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Returns a digest of all data. It does not depend on how the keys are distributed over shards.
    pub async fn digest(&self) -> Result<[u8; 20], CannotRead> {
        let mut answers = Vec::new();
        if self.may_migrate_slots() && !self.router().is_empty() {
            let part = |target: Target, slots| async move {
                let question = ask::Question::DigestOfSlots { shard: target.id().0, slots };
                match self.ask_leader(&target, &question).await {
                    Ok(ask::Reply::Moved(_)) => Err(Moved { shard: target.id(), slots: Vec::new() }),
                    answer => Ok(answer),
                }
            };
            for (_, answer) in self.each_slot_once(SlotSet::all(), part).await {
                answers.push(answer.ok_or(CannotRead)??);
            }
        } else {
            for target in self.router().targets() {
                let question = ask::Question::Digest { shard: target.id().0, of_leader: true };
                answers.push(self.ask_leader(target, &question).await?);
            }
        }
        let mut all = [0; 20];
        for answer in answers {
            let ask::Reply::Digest(_, digest) = answer else { return Err(CannotRead) };
            all.iter_mut().zip(digest).for_each(|(byte, other)| *byte ^= other);
        }
        Ok(all)
    }

    pub(crate) async fn shut_down_shards(&self) {
        let ends: Vec<_> =
            self.replicas().into_iter().map(|shard| runtime::spawn(async move { shard.shutdown().await })).collect();
        for end in ends {
            if let Err(error) = end.await {
                tracing::error!(%error, "a shard failed to shut down");
            }
        }
    }
}
