//! What concerns all shards of the process at once.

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

/// How often a running snapshot is polled by a caller that waits to take the next.
const SNAPSHOT_POLL: Duration = Duration::from_millis(5);
/// For so long a snapshot waits for the replicas of a node that starts.
const SNAPSHOT_WAITS_FOR_START: Duration = Duration::from_secs(60);

/// Keys, and those among them that expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    /// All keys.
    pub keys: u64,
    /// Those with an expiry.
    pub expires: u64,
}

/// A shard cannot be read now.
#[derive(Debug, thiserror::Error)]
#[error("a shard is currently unavailable for reads")]
pub struct CannotRead;

impl Server {
    /// The shards as they are now.
    pub fn router(&self) -> Arc<Router> {
        self.routing.current()
    }

    /// The open replicas of this process. The table of routes lacks those of shards without slots.
    pub fn replicas(&self) -> Vec<Arc<Shard>> {
        match self.cluster.as_ref() {
            Some(node) => node.shards.all(),
            None => self.router().shards().cloned().collect(),
        }
    }

    /// Waits until it is known who leads each shard.
    pub async fn knows_leaders(&self) {
        let is_known = |router: &Router| {
            !router.is_empty() && router.targets().iter().all(|target| target.known_leader().is_some())
        };
        while !is_known(&self.router()) {
            tokio::time::sleep(FORWARD_RETRY).await;
        }
    }

    /// The settings that command handlers use.
    pub fn shared(&self) -> Shared {
        crate::cluster::node::shard_factory::shared(&self.settings)
    }

    /// Numbers of all databases.
    pub fn databases(&self) -> impl Iterator<Item = Db> {
        (0..self.shared().databases).map(Db)
    }

    /// Asks the leader of a shard, whoever that is. For a shard that is deleted the reply is `Moved`.
    ///
    /// # Errors
    /// When there is none for too long, or the leader fails.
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

    /// Number of keys of a database, in the replicas of this process.
    ///
    /// # Errors
    /// When a standalone server's shard cannot be read.
    pub fn count_keys(&self, db: Db) -> Result<KeyCount, CannotRead> {
        let mut count = KeyCount::default();
        for shard in self.router().shards() {
            let (keys, expires) =
                if shard.is_replicated() { shard.replica_keys_about(db) } else { shard.keys(db).ok_or(CannotRead)? };
            count.keys += keys;
            count.expires += expires;
        }
        Ok(count)
    }

    /// Number of keys in all databases.
    pub fn key_count(&self) -> u64 {
        self.databases().map(|db| self.count_keys(db).unwrap_or_default().keys).sum()
    }

    /// By engine that is in use: keys of all databases, bytes of memory and of disk.
    pub fn engine_usage(&self) -> Vec<(EngineKind, KeyCount, crate::storage::value::EngineUsage)> {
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

    /// Adds up something over all shards.
    pub fn sum(&self, of: impl Fn(&Shard) -> u64) -> u64 {
        self.replicas().iter().map(|shard| of(shard)).sum()
    }

    /// Log entries that all shards have applied together; grows with every write.
    pub fn applied_total(&self) -> u64 {
        self.sum(|shard| shard.applied_index().0)
    }

    /// Bytes of commands that wait for the next log entries.
    pub fn waiting_bytes(&self) -> u64 {
        self.sum(|shard| shard.waiting_bytes() as u64)
    }

    /// Whether a snapshot of any shard is being taken.
    pub fn snapshot_running(&self) -> bool {
        self.is_saving() || self.is_rewriting() || self.replicas().iter().any(|shard| shard.snapshots.is_running())
    }

    /// Takes a snapshot of every shard, one after the other. After a start it waits until the replicas have replayed their logs.
    ///
    /// # Errors
    /// When one is being taken already, or a file cannot be written.
    pub async fn snapshot(&self) -> Result<(), SnapshotError> {
        let _rewriting = self.snapshot_flags.begin_rewriting()?;
        let deadline = clock::instant() + SNAPSHOT_WAITS_FOR_START;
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

    /// Whether somebody has asked for an RDB file that is still being written.
    pub fn is_saving(&self) -> bool {
        self.snapshot_flags.is_saving()
    }

    /// Whether somebody has asked for a snapshot of all shards that is still being taken.
    pub fn is_rewriting(&self) -> bool {
        self.snapshot_flags.is_rewriting()
    }

    /// Notes that a file is being written, until what is answered is dropped. Snapshots are not in the way.
    ///
    /// # Errors
    /// When a file is being written already.
    pub(in crate::server) fn begin_saving(&self) -> Result<Saving<'_>, SnapshotError> {
        self.snapshot_flags.begin_saving()
    }

    pub(in crate::server) async fn snapshot_shards(&self) -> Result<(), SnapshotError> {
        for shard in self.replicas() {
            // The shard may have begun one by itself, which need not hold what was written since.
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

    /// The digest of all data; it does not depend on how the keys are divided over shards.
    ///
    /// # Errors
    /// When an engine or a shard cannot be read.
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

    /// Ends all shards at the same time.
    pub async fn shut_down_shards(&self) {
        let ends: Vec<_> =
            self.replicas().into_iter().map(|shard| runtime::spawn(async move { shard.shutdown().await })).collect();
        for end in ends {
            if let Err(error) = end.await {
                tracing::error!(%error, "a shard failed to shut down");
            }
        }
    }
}
