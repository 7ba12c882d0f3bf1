//! Deletes the objects that no restore within the retention window needs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::archive::Archive;
use super::catalog::{Catalog, Chain};
use super::error::Result;
use super::names::Name;
use super::objects::{ChainId, Manifest};
use super::store::Listed;
use crate::ordered::IntoTree;
use crate::types::{LogIndex, ShardId, UnixMs};

/// Number of full backups that are kept regardless of age.
const FULLS_MIN: usize = 2;
/// An upper bound on the skew between the storage's clock and the cluster's. S3 rejects requests at 15 minutes of skew.
const SKEW_MS: i64 = 3_600_000;

/// Counts of what retention has deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    pub(crate) fulls: u64,
    /// Includes the manifests.
    pub objects: u64,
}

/// How much history stays restorable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// The setting `backup-retention`.
    pub(crate) length: Duration,
    /// The most that one interval between full backups, or since the last, adds to their age. This keeps an outage or a
    /// clock jump from counting in full.
    pub(crate) step_max: Duration,
}

/// Returns how many of the oldest full backups have expired. `times` must be in the order in which the backups were
/// taken.
pub(super) fn count_expired(times: &[UnixMs], now: UnixMs, window: Window) -> usize {
    let (mut age, mut later) = (Duration::ZERO, now);
    let covering = times.iter().rposition(|time| {
        age += Duration::from_millis(later.0.saturating_sub(time.0).max(0).unsigned_abs()).min(window.step_max);
        later = later.min(*time);
        age >= window.length
    });
    covering.unwrap_or(0).min(times.len().saturating_sub(FULLS_MIN))
}

/// The point in a chain before which objects are no longer needed.
struct Floor {
    started: UnixMs,
    marks: UnixMs,
    meta: UnixMs,
    images: BTreeMap<ShardId, LogIndex>,
}

impl Floor {
    /// `kept` must be sorted, oldest first.
    fn of(kept: &[Manifest]) -> Option<Self> {
        let base = kept.first()?;
        let lowest = |shard| kept.iter().filter_map(|full| full.images.get(shard).copied()).min();
        let mut images = base.images.keys().filter_map(|it| Some((*it, lowest(it)?))).into_map();
        // For a shard that was created after the base backup, keep everything.
        for shard in kept.iter().flat_map(|full| full.images.keys()) {
            images.entry(*shard).or_insert(LogIndex(0));
        }
        let meta = kept.iter().map(|full| full.mark.meta.time).min()?;
        Some(Self { started: base.started.min(base.mark.time), marks: base.mark.time, meta, images })
    }

    /// Returns the objects that can be deleted. `objects` must be one folder of marks, labels or meta objects, or the
    /// images and segments of one shard.
    fn unneeded(&self, objects: &[Listed]) -> Vec<Name> {
        // A shard that is in no remaining backup is either retired, so that its objects can go, or new. A new shard has
        // an object that was written after the oldest remaining backup started.
        let is_retired = objects.iter().all(|object| object.modified.0 < self.started.0.saturating_sub(SKEW_MS));
        let is_before = |shard, index| self.images.get(&shard).map_or(is_retired, |floor| index < *floor);
        let is_unneeded = |name: &Name| match *name {
            Name::Image(image) => is_before(image.shard, image.index),
            Name::Segment(segment) => is_before(segment.shard, segment.last),
            Name::Batch(_, batch) => batch.last < self.marks,
            Name::Label(_, label) => label.time < self.marks,
            Name::Meta(_, meta) => meta.time < self.meta,
            Name::Id
            | Name::Renewal(_)
            | Name::TakeOverAfter(..)
            | Name::Manifest(..)
            | Name::Break(_)
            | Name::Kept(..) => false,
        };
        objects.iter().map(|object| object.name).filter(is_unneeded).collect()
    }
}

impl Archive {
    /// Applies retention: keeps the newest full backup that is older than `window`, all later ones, and always the last
    /// two. `current` is the chain being written. A later run completes an interrupted one.
    pub(crate) async fn retain(&self, now: UnixMs, window: Window, current: Option<ChainId>) -> Result<Removed> {
        let Catalog { chains, locked, .. } = self.outline().await?;
        let start = UnixMs(now.0.saturating_sub(i64::try_from(window.length.as_millis()).unwrap_or(i64::MAX)));
        let times: Vec<_> = chains.iter().flat_map(|chain| &chain.fulls).map(|full| full.mark.time).collect();
        let (mut removed, mut left) = (Removed::default(), count_expired(&times, now, window));
        // A full backup that cannot be decrypted expires once the later ones cover the window.
        let is_covered = count_expired(&[&[UnixMs(0)], &times[..]].concat(), now, window) > 0;
        let oldest_kept = times.get(left).copied().filter(|_| is_covered);
        for chain in chains.iter().filter(|_| !times.is_empty()) {
            let id = chain.id;
            // The current chain keeps one full backup, as the base for its next marks.
            let expiring = chain.fulls.len().saturating_sub(usize::from(current == Some(id)));
            let (expired, kept) = chain.fulls.split_at(expiring.min(left));
            left = left.saturating_sub(chain.fulls.len());
            let (outdated, unread): (Vec<_>, Vec<_>) = locked.fulls_of(id).partition(|at| Some(*at) < oldest_kept);
            let expired = Vec::from_iter(outdated.into_iter().chain(expired.iter().map(|full| full.started)));
            for started in &expired {
                removed.objects += self.remove(chain, vec![Name::Manifest(id, *started)]).await?;
                removed.fulls += 1;
            }
            // A manifest that cannot be decrypted may need any object of its chain.
            if !unread.is_empty() || locked.check(|name| matches!(name, Name::Kept(of, _) if of == id)).is_err() {
                continue;
            }
            if let Some(floor) = Floor::of(kept) {
                removed.objects += self.trim(chain, &floor).await?;
            } else if current != Some(id) {
                // A chain without a full backup may be new. Delete it only if it is old or its backups just expired.
                let objects = self.store.list(id.to_string(), 0).await?;
                let is_abandoned = objects.iter().all(|it| it.modified.0 < start.0.saturating_sub(SKEW_MS));
                let has_manifest = objects.iter().any(|it| matches!(it.name, Name::Manifest(..)));
                if !has_manifest && (is_abandoned || !expired.is_empty()) {
                    removed.objects += self.remove(chain, objects.iter().map(|it| it.name).collect()).await?;
                }
            }
        }
        locked.check(|name| matches!(name, Name::Kept(..))).map(|()| removed)
    }

    async fn trim(&self, chain: &Chain, floor: &Floor) -> Result<u64> {
        let (store, id, mut count) = (&self.store, chain.id, 0);
        for folder in ["labels", "marks", "meta"] {
            count += self.remove(chain, floor.unneeded(&store.list(format!("{id}/{folder}"), 0).await?)).await?;
        }
        let mut shards = store.folders(format!("{id}/image")).await?.into_set();
        shards.extend(store.folders(format!("{id}/log")).await?);
        for shard in shards {
            let mut objects = store.list(format!("{id}/image/{shard}"), 0).await?;
            objects.extend(store.list(format!("{id}/log/{shard}"), 0).await?);
            count += self.remove(chain, floor.unneeded(&objects)).await?;
        }
        Ok(count)
    }

    async fn remove(&self, chain: &Chain, mut names: Vec<Name>) -> Result<u64> {
        names.retain(|name| !chain.kept.iter().any(|kept| kept.needs(*name)));
        self.store.delete(&chain.id.to_string(), &names).await.map(|()| names.len() as u64)
    }
}
