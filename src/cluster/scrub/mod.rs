//! The background scrub, which finds corruption before a client does, and triggers its repair.
//!
//! In a pass, a node reads the engine files and the newest snapshot of each of its replicas (`snapshots`), and compares
//! the replicas of each shard that it leads (`compare`). A standalone server does the same without the comparison. The
//! engine files are also read once after a replica is opened. All scrub reads on a node share one rate limit.
//!
//! | finding | repair |
//! |---|---|
//! | corrupt engine files | the replica is rebuilt from another, if there is one |
//! | a corrupt snapshot | a new snapshot replaces it |
//! | a replica differs from a majority | the replica is rebuilt |
//! | replicas differ, and no majority agrees | none: the conflict is reported, and the comparison is repeated |

mod compare;
mod messages;
mod snapshots;

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock;
use crate::cluster::metadata::{METADATA_GROUP, Metadata};
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, OptionalNode};
use crate::settings::{Setting, Settings};
use crate::shard::Shard;
use crate::stats::Counters;
use crate::stats::scrub::Topic;
pub(super) use messages::serve;
pub(crate) use messages::start_everywhere;
use snapshots::{DamagedSnapshots, Owner};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// Caps `scrub-interval` before the first pass, so that a server that restarts often is still scrubbed.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(3600);
/// The delay before replicas with a conflict are compared again.
const CONFLICT_RETRY: Duration = Duration::from_secs(10);

/// The read rate at which a pass takes a day, capped to leave bandwidth for clients. A pass reads data up to 3 times.
fn rate_for(data_bytes: u64) -> u64 {
    const MAX_BYTES_PER_SECOND: u64 = 64 << 20;
    (data_bytes / (86_400 / 3)).min(MAX_BYTES_PER_SECOND)
}

pub(crate) struct Scrubber {
    settings: Arc<Settings>,
    counters: Arc<Counters>,
    cluster: OptionalNode,
    /// The metadata of a standalone server.
    alone: Option<Weak<Metadata>>,
    server: Weak<dyn Subscriber>,
    damaged_snapshots: DamagedSnapshots,
}

impl Scrubber {
    pub(crate) fn new(
        (settings, counters): (Arc<Settings>, Arc<Counters>),
        cluster: OptionalNode,
        alone: Option<&Arc<Metadata>>,
        server: Weak<dyn Subscriber>,
    ) -> Self {
        let alone = alone.map(Arc::downgrade);
        Self { settings, counters, cluster, alone, server, damaged_snapshots: DamagedSnapshots::default() }
    }

    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            () = self.follow_settings() => {}
            () = self.scrub_forever() => {}
            () = self.repair_forever() => {}
        }
    }

    fn node(&self) -> Option<&ClusterNode> {
        self.cluster.as_deref()
    }

    fn replicas(&self) -> Vec<Arc<Shard>> {
        match self.node() {
            Some(node) => node.shards.all(),
            None => self.server.upgrade().map(|server| server.router().shards().cloned().collect()).unwrap_or_default(),
        }
    }

    /// Iterates over the replicas without keeping them alive during a long pass.
    fn each_replica(&self) -> impl Iterator<Item = Arc<Shard>> + use<> {
        let replicas: Vec<_> = self.replicas().iter().map(Arc::downgrade).collect();
        replicas.into_iter().flat_map(|shard| shard.upgrade())
    }

    fn metadata(&self) -> Option<Owner> {
        let metadata = match self.node() {
            Some(node) => Arc::clone(node.metadata()?),
            None => self.alone.as_ref()?.upgrade()?,
        };
        let dir = metadata.group().dir().to_owned();
        Some(Owner::Metadata(metadata, dir))
    }

    async fn follow_settings(&self) {
        while self.server.strong_count() > 0 {
            let is_running = self.counters.scrub.is_running.load(Relaxed);
            let data_bytes = if is_running { self.replicas().iter().map(|shard| shard.bytes_about()).sum() } else { 0 };
            let rate = self.settings.at_least_unless_pinned(Setting::ScrubBytesPerSecond, rate_for(data_bytes));
            self.counters.scrub.set_rate(rate);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn scrub_forever(&self) {
        let stats = &self.counters.scrub;
        let (mut passed_at, mut compared_at) = (clock::instant(), clock::instant());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let interval = Duration::from_secs(self.settings.unsigned(Setting::ScrubInterval));
            let pause = if stats.passes.load(Relaxed) == 0 { interval.min(FIRST_PASS_AFTER) } else { interval };
            if stats.is_requested.load(SeqCst) || (!interval.is_zero() && passed_at.elapsed() >= pause) {
                // Set `is_running` first, so that INFO shows no gap between the request and the pass.
                stats.is_running.store(true, SeqCst);
                stats.is_requested.store(false, SeqCst);
                self.pass().await;
                stats.last_pass_ms.store(clock::now().0, Relaxed);
                stats.passes.fetch_add(1, Relaxed);
                stats.is_running.store(false, SeqCst);
                (passed_at, compared_at) = (clock::instant(), clock::instant());
            } else if compared_at.elapsed() >= CONFLICT_RETRY {
                for shard in self.each_replica() {
                    if stats.has_problem(shard.id(), Topic::Conflict) {
                        self.compare(&shard).await;
                    }
                }
                compared_at = clock::instant();
            } else if !interval.is_zero() {
                for shard in self.each_replica() {
                    if !stats.is_requested.load(SeqCst) && shard.recovery.take_unverified() {
                        shard.verify_engines().await;
                    }
                }
            }
        }
    }

    async fn pass(&self) {
        // Without persistence, no restart reads a snapshot.
        let needs_snapshots = self.settings.is_durable();
        if let Some(metadata) = self.metadata().filter(|_| needs_snapshots) {
            self.damaged_snapshots.verify(&metadata, &self.counters).await;
        }
        for shard in self.each_replica() {
            shard.recovery.take_unverified();
            shard.verify_engines().await;
            if needs_snapshots {
                self.damaged_snapshots.verify(&Owner::Shard(Arc::clone(&shard)), &self.counters).await;
            }
            self.compare(&shard).await;
        }
    }

    async fn compare(&self, shard: &Arc<Shard>) {
        if let Some(node) = self.node() {
            compare::compare(node, shard).await;
        }
    }

    async fn repair_forever(&self) {
        loop {
            tokio::time::sleep(REPAIR_INTERVAL).await;
            let replicas = self.replicas();
            let is_here = |id| id == METADATA_GROUP || replicas.iter().any(|shard| shard.id() == id);
            self.counters.scrub.retain_problems(is_here);
            self.damaged_snapshots.retain(is_here);
            for owner in replicas.into_iter().map(Owner::Shard).chain(self.metadata()) {
                self.damaged_snapshots.repair(&owner, self.node(), &self.counters).await;
            }
        }
    }
}
