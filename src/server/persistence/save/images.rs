//! Takes point-in-time images of several shards, on this node and on others.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};

use super::error::ImageError;
use super::fetching::Source;
use crate::cluster::node::router::{Router, Target};
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::ordered::IntoTree;
use crate::server::Server;
use crate::settings::Setting;
use crate::shard::locks::Phase;
use crate::shard::{Feed, Shard, ShardImage};
use crate::types::{SLOT_COUNT, ShardId, Slot, SlotSet};
use crate::{clock, runtime};

/// How long a stopping node tries to take images without locks.
const STOPPING_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to keep retrying if the routing table changes during each attempt.
const MOVING_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

pub(in crate::server) enum Scope {
    All,
    /// The shards of which this node should have a replica.
    Node,
    /// Like `Node`, but without locks if possible: nodes that stop together would lose their majorities while waiting.
    StoppingNode,
    Only(Vec<ShardId>),
}

/// A set of images in which no slot occurs twice.
#[derive(Default)]
pub(super) struct Images {
    pub(super) local: Vec<ShardImage>,
    /// The other nodes that supply images, each with the slots that it must leave out because they are already covered.
    pub(super) remote: Vec<(Arc<Source>, SlotSet)>,
    pub(super) covered: SlotSet,
}

impl Server {
    /// Returns whether saves and `INFO keyspace` include other nodes' shards, for clients that are not redirected.
    pub(in crate::server) fn covers_other_nodes(&self) -> bool {
        self.cluster.as_ref().is_some_and(|node| node.state().is_some())
            && self.settings.word(Setting::ClusterDataScope) == "cluster"
            && self.settings.word(Setting::ClusterRouting) != "redirect"
    }

    /// Returns whether this server should have a complete replica of the shard.
    pub(in crate::server) fn keeps(&self, target: &Target) -> bool {
        self.cluster.as_ref().is_none_or(|node| target.is_kept_by(node.number))
    }

    /// Returns the local replicas of the shards, once they have applied all acknowledged writes.
    pub(super) async fn complete_replicas(&self, ids: &[ShardId]) -> Result<Vec<Arc<Shard>>, ImageError> {
        let router = &self.router();
        let caught_up = ids.iter().map(|&id| async move {
            let target = router.targets().iter().find(|target| target.id() == id && self.keeps(target));
            let shard = target.and_then(Target::local).ok_or(ImageError::Incomplete(id.0))?;
            let is_complete = self.cluster.is_none()
                || tokio::time::timeout(FORWARD_TIMEOUT, shard.catch_up()).await.unwrap_or(false);
            if is_complete { Ok(Arc::clone(shard)) } else { Err(ImageError::Incomplete(id.0)) }
        });
        try_join_all(Vec::from_iter(caught_up)).await
    }

    /// Takes an image of each replica, one after the other.
    pub(super) async fn images(&self, shards: Vec<Arc<Shard>>, feed: Option<Arc<Feed>>) -> Result<Images, ImageError> {
        let taking =
            move || shards.iter().map(|shard| ShardImage::of(shard, feed.as_ref())).collect::<Result<Vec<_>, _>>();
        let mut local = runtime::run_blocking(taking).await.map_err(io::Error::other)?.map_err(io::Error::other)?;
        let mut covered = SlotSet::all();
        if self.may_migrate_slots() {
            covered = SlotSet::new();
            local.iter_mut().for_each(|image| image.cover(&mut covered));
        }
        Ok(Images { local, remote: Vec::new(), covered })
    }

    /// Takes images without locks. Retries until no cross-shard transaction was partly applied while they were taken.
    async fn images_between_commits(&self, shards: Vec<Arc<Shard>>, patience: Duration) -> Result<Images, ImageError> {
        let commits = || shards.iter().map(|shard| shard.locks.commits()).sum::<u64>();
        let own = Vec::from_iter(shards.iter().map(|shard| shard.id()));
        let deadline = clock::instant() + patience;
        while clock::instant() < deadline {
            let before = commits();
            // After catching up, any transaction that one replica has committed is at least prepared on the others.
            self.complete_replicas(&own).await?;
            let open = Vec::from_iter(shards.iter().flat_map(|shard| shard.locks.open_transactions(Duration::ZERO)));
            let ids = |is_in: fn(Phase) -> bool| open.iter().filter(|it| is_in(it.phase)).map(|it| it.id).into_set();
            let images = self.images(shards.clone(), None).await?;
            if commits() == before && ids(Phase::is_prepared).is_disjoint(&ids(Phase::is_committed)) {
                return Ok(images);
            }
            tokio::time::sleep(FORWARD_RETRY).await;
        }
        Err(ImageError::Unlocked)
    }

    async fn atomic_images(
        self: &Arc<Self>,
        router: &Router,
        (scope, wanted): (&Scope, &[ShardId]),
        feed: Option<&Arc<Feed>>,
    ) -> Result<Images, ImageError> {
        let targets = router.targets().iter().filter(|target| wanted.contains(&target.id()));
        let (own, others): (Vec<_>, Vec<_>) = targets.partition(|target| self.keeps(target));
        let own = Vec::from_iter(own.into_iter().map(Target::id));
        // Check before locking: locks that wait for an unavailable shard would block the clients of all other shards.
        let (shards, sources) = try_join(self.complete_replicas(&own), Source::find(self, &others)).await?;
        if matches!(scope, Scope::StoppingNode)
            && let Ok(images) = self.images_between_commits(shards.clone(), STOPPING_TIMEOUT).await
        {
            return Ok(images);
        }
        if let Some(hold) = self.hold_shards(wanted, &shards).await {
            feed.inspect(|feed| feed.begin(wanted));
            let remote = try_join_all(Vec::from_iter(sources.iter().map(|source| source.open(feed))));
            let taken = try_join(self.images(shards.clone(), feed.cloned()), remote).await;
            if hold.release().await {
                let (mut images, slots) = taken?;
                for (source, slots) in sources.into_iter().zip(slots) {
                    images.remote.push((source, images.covered.clone()));
                    images.covered.insert_all(&slots);
                }
                return Ok(images);
            }
        }
        if feed.is_some() || !sources.is_empty() {
            return Err(ImageError::Unlocked);
        }
        self.images_between_commits(shards, FORWARD_TIMEOUT).await
    }

    /// Takes point-in-time images that cover every slot that the routing table assigns to the shards in `scope`. The
    /// feed receives all later changes.
    pub(super) async fn complete_images(
        self: &Arc<Self>,
        scope: &Scope,
        feed: Option<&Arc<Feed>>,
    ) -> Result<Images, ImageError> {
        let begun = clock::instant();
        loop {
            let router = self.router();
            if router.is_empty() {
                return Err(ImageError::NoShards);
            }
            let is_wanted = Vec::from_iter(router.targets().iter().map(|target| match scope {
                Scope::All => true,
                Scope::Node | Scope::StoppingNode => self.keeps(target),
                Scope::Only(ids) => ids.contains(&target.id()),
            }));
            let wanted = Vec::from_iter(router.targets().iter().zip(&is_wanted).filter(|it| *it.1).map(|it| it.0.id()));
            let mut slots = (0..SLOT_COUNT).map(Slot).filter(|&slot| is_wanted[router.position_of(slot)]);
            let error = match self.atomic_images(&router, (scope, &wanted), feed).await {
                Ok(images) if slots.all(|slot| images.covered.contains(slot)) => return Ok(images),
                // At the end of a slot migration, a slot briefly belongs to no replica.
                Ok(_) => ImageError::Migrating,
                Err(error) => error,
            };
            let patience = match error {
                ImageError::Unreadable(_) => Duration::ZERO,
                _ if self.router().epoch() != router.epoch() => MOVING_RETRY_TIMEOUT,
                ImageError::Migrating | ImageError::Unavailable(..) => FORWARD_TIMEOUT,
                _ => Duration::ZERO,
            };
            // Do not retry once the replication stream has begun: it cannot restart. The Redis replica will sync again.
            if begun.elapsed() >= patience || feed.is_some_and(|feed| feed.has_begun()) {
                return Err(error);
            }
            tokio::time::sleep(FORWARD_RETRY).await;
        }
    }
}
