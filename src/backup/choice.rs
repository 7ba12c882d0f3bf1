//! Chooses the mark for a restore, and the objects that lead to it.

use super::archive::Archive;
use super::catalog::Chain;
use super::error::{ArchiveError, Result};
use super::marks::name_key;
use super::names::{FLUSH_KEY, ImageRef, Name};
use super::objects::{ChainId, Manifest, Mark};
use super::segments::ShardPlan;
use super::time::utc;
use crate::types::{ShardId, UnixMs};

/// Which state to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest restorable mark.
    Latest,
    /// The last mark at or before a time.
    At(UnixMs),
    /// The newest mark with this name.
    Named(String),
    /// The newest mark that was taken before a flush.
    BeforeFlush,
}

/// A mark, and all that is needed to restore it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The mark's chain.
    pub chain: ChainId,
    /// The mark.
    pub mark: Mark,
    /// The newest full backup that is not later.
    pub manifest: Manifest,
    /// One for each shard of the mark, in order.
    pub shards: Vec<ShardPlan>,
    /// Why the state may be older than the operator expects.
    pub warnings: Vec<String>,
}

impl Archive {
    /// Finds the mark, and checks that all objects exist that it needs. An older mark than the one asked for comes with a warning.
    pub async fn choose(&self, target: &Target) -> Result<Plan> {
        let (chains, mut warnings) = (self.outline().await?.chains, Vec::new());
        let Some(newest) = chains.iter().rfind(|chain| !chain.fulls.is_empty()) else {
            return Err(ArchiveError::NoMark(format!("{} has no complete full backup", self.url())));
        };
        let found = match target {
            Target::Latest => self.newest_mark(newest).await?.map(|mark| (newest, mark)),
            Target::At(time) => self.mark_at(&chains, newest, *time, None, &mut warnings).await?,
            Target::Named(name) => self.labelled(&chains, name_key(name)).await?,
            Target::BeforeFlush => self.labelled(&chains, FLUSH_KEY).await?,
        };
        let Some((chain, mut mark)) = found else { return Err(self.no_mark(target).await?) };
        let Some(manifest) = chain.fulls.iter().rfind(|full| full.mark.time <= mark.time).cloned() else {
            return Err(ArchiveError::not_restorable(mark.time, "its chain has no full backup before it"));
        };
        if let Some(end) = chain.broken.as_ref().filter(|_| mark.time > chain.limit()) {
            return Err(ArchiveError::not_restorable(
                mark.time,
                format_args!("its chain broke before: {}", end.reason),
            ));
        }
        if *target == Target::Latest {
            warnings.extend(chain.broken.iter().map(|end| format!("the newest chain has ended: {}", end.reason)));
            warnings.extend(self.unreached(chain, &mark).await?);
            for other in chains.iter().filter(|chain| chain.fulls.is_empty()) {
                if let Some(batch) = self.batches(other.id, mark.time).await?.last() {
                    warnings.push(format!(
                        "chain {} has marks up to {}, but no full backup",
                        other.id,
                        utc(batch.last)
                    ));
                }
            }
        }
        while let Some(shard) = self.shard_without_image(chain.id, &manifest, &mark).await? {
            let why = format!("shard {} was new and had no image yet", shard.0);
            let earlier = self.mark_at(&chains, newest, mark.time, Some(shard), &mut Vec::new()).await?;
            let is_by_time = matches!(target, Target::Latest | Target::At(_));
            let Some((_, earlier)) = earlier.filter(|(of, _)| is_by_time && of.id == chain.id) else {
                let why = format!("{why}; pass that time to --at for the last point before it");
                return Err(ArchiveError::not_restorable(mark.time, why));
            };
            warnings.push(ArchiveError::not_restorable(mark.time, why).to_string());
            mark = earlier;
        }
        let planned = self.plan_shards(chain.id, &manifest, &mark).await;
        if let Err(missing @ ArchiveError::Missing(_)) = &planned
            && let Some(last) = self.newest_mark(chain).await?.filter(|last| last.time < mark.time)
        {
            let why = format!("{missing}, or is not uploaded yet; the newest restorable point is {}", utc(last.time));
            return Err(ArchiveError::not_restorable(mark.time, why));
        }
        Ok(Plan { chain: chain.id, mark, manifest, shards: planned?, warnings })
    }

    /// A warning if the chain has marks after its newest restorable one. Nothing records that the very last objects were uploaded.
    async fn unreached(&self, chain: &Chain, newest: &Mark) -> Result<Option<String>> {
        let (batch, label) = (self.batches(chain.id, newest.time).await?.pop(), self.labels(chain.id).await?.pop());
        let last = batch.map(|it| it.last).max(label.map(|it| it.time));
        Ok(last.filter(|last| *last > newest.time && chain.broken.is_none()).map(|last| {
            format!(
                "the marks after {}, up to {}, cannot be restored: an object that they need is lost or not uploaded yet",
                utc(newest.time),
                utc(last)
            )
        }))
    }

    /// A shard that a resharding had added at the mark, and whose history in the archive begins later.
    async fn shard_without_image(&self, chain: ChainId, full: &Manifest, mark: &Mark) -> Result<Option<ShardId>> {
        for (&shard, id) in mark.shards.iter().filter(|(shard, _)| !full.images.contains_key(shard)) {
            // Segments begin at the first image, so an earlier one shows that an image is lost.
            if let Some(image) = self.images(chain, shard).await?.first().filter(|image| image.index > id.index)
                && self.segments(chain, shard, id.index).await?.iter().all(|segment| segment.first > image.index)
            {
                return Ok(Some(shard));
            }
        }
        Ok(None)
    }

    async fn no_mark(&self, target: &Target) -> Result<ArchiveError> {
        Ok(ArchiveError::NoMark(match target {
            Target::Latest => "the archive has no restorable mark".to_owned(),
            Target::Named(name) => format!("the archive has no mark named {name:?}"),
            Target::BeforeFlush => "the archive has no mark that was taken before a flush".to_owned(),
            Target::At(time) => {
                let ranges = self.catalog().await?.chains.into_iter().filter_map(|chain| chain.restorable);
                let ranges: Vec<_> = ranges.map(|(from, to)| format!("{} to {}", utc(from), utc(to))).collect();
                format!("{} is not in a restorable range; the archive covers {}", utc(*time), ranges.join(", "))
            }
        }))
    }

    async fn labelled<'a>(&self, chains: &'a [Chain], key: u64) -> Result<Option<(&'a Chain, Mark)>> {
        let mut found = Vec::new();
        for chain in chains {
            found.extend(self.labels(chain.id).await?.into_iter().rfind(|it| it.key == key).map(|it| (it, chain)));
            if let Some((oldest, newest)) = chain.fulls.first().zip(chain.fulls.last()).filter(|_| key == FLUSH_KEY)
                && let Some(last) = self.batches(chain.id, newest.mark.time).await?.pop()
            {
                // If the newest label's object is lost, an earlier flush must not take its place.
                let flush = self.batch(chain.id, last).await?.trail.flush;
                found.extend(flush.filter(|it| it.time >= oldest.mark.time).map(|it| (it, chain)));
            }
        }
        let Some((label, chain)) = found.into_iter().max_by_key(|(label, _)| *label) else { return Ok(None) };
        Ok(Some((chain, self.store.value(Name::Label(chain.id, label)).await?)))
    }

    /// The last mark at or before a time. Marks that have the shard `without` do not count.
    async fn mark_at<'a>(
        &self,
        chains: &'a [Chain],
        newest: &Chain,
        time: UnixMs,
        without: Option<ShardId>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<(&'a Chain, Mark)>> {
        let fulls = chains.iter().flat_map(|chain| chain.fulls.iter().map(move |full| (chain, full)));
        let base = fulls.filter(|(_, full)| full.mark.time <= time).max_by_key(|(_, full)| full.mark.time);
        let Some((chain, full)) = base.filter(|(chain, _)| time <= chain.limit()) else { return Ok(None) };
        let (batches, mut best) = (self.batches(chain.id, full.mark.time).await?, full.mark.clone());
        let next = batches.iter().find(|batch| batch.last > time).copied();
        for name in batches.iter().rev() {
            if name.last < best.time {
                break;
            }
            if name.first > time && Some(*name) != next {
                continue;
            }
            let batch = self.batch(chain.id, *name).await?;
            if let Some(before) = batch.trail.batch.filter(|it| it.last >= best.time && it.first <= time)
                && Some(*name) == next
                && name.first > time
                && batches.binary_search(&before).is_err()
            {
                return Err(self.store.missing(Name::Batch(chain.id, before)));
            }
            let counts = |mark: &Mark| mark.time <= time && without.is_none_or(|it| !mark.shards.contains_key(&it));
            let marks = batch.marks.into_iter().filter(counts);
            // Of two marks in one millisecond, only the labelled one is certain to precede its flush.
            let rank = |mark: &Mark| (mark.time, mark.label.is_some());
            best = marks.fold(best, |best, mark| if rank(&mark) > rank(&best) { mark } else { best });
        }
        if best.time < time && next.is_none() && chain.fulls.iter().all(|full| full.mark.time <= time) {
            if chain.id != newest.id {
                return Ok(None);
            }
            // An idle cluster takes no marks, and neither does a lost one.
            warnings.push(format!("the archive ends at {}; any later write is not in it", utc(best.time)));
        }
        Ok(Some((chain, best)))
    }

    pub(super) async fn plan_shards(&self, chain: ChainId, full: &Manifest, mark: &Mark) -> Result<Vec<ShardPlan>> {
        self.store.require(Name::Meta(chain, mark.meta)).await?;
        let mut plans = Vec::new();
        for (&shard, &end) in &mark.shards {
            let image = match full.images.get(&shard) {
                Some(&index) => Some(ImageRef { chain, shard, index }),
                None => self.images(chain, shard).await?.into_iter().rfind(|image| image.index <= end.index),
            };
            let Some(image) = image else {
                let folder = self.store.url_of(format_args!("{chain}/image/{}", shard.0));
                return Err(ArchiveError::Missing(format!("an image in {folder} at or before entry {}", end.index.0)));
            };
            plans.push(self.plan_shard(image, end).await?);
        }
        Ok(plans)
    }
}
