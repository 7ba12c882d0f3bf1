//! Chooses the mark for a restore, and the objects needed to reach it.

use super::archive::Archive;
use super::catalog::{Catalog, Chain, Reach};
use super::error::{ArchiveError, Result};
use super::marks::name_key;
use super::names::{FLUSH_KEY, ImageRef, Name};
use super::objects::{Break, ChainId, Manifest, Mark};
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
    /// The mark that was taken before the last flush.
    BeforeFlush,
}

/// Narrows what a restore reads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope {
    /// Considers only this chain.
    pub(crate) chain: Option<ChainId>,
    /// Users, functions and settings are not needed.
    pub(crate) is_keys_only: bool,
}

/// The requested time is ambiguous, and the restore fails, if a second chain has a full backup before that time and a
/// mark or its break this soon after it. A later mark or break gives only a warning, because that chain's clock may
/// have jumped past the requested time.
const OVERLAP_CERTAIN_MS: i64 = 3_600_000;

/// A mark, and everything needed to restore it.
#[derive(Clone, Debug)]
pub struct Plan {
    pub chain: ChainId,
    pub mark: Mark,
    /// The full backup from which the restore starts.
    pub manifest: Manifest,
    /// One plan for each shard of the mark, in shard order.
    pub shards: Vec<ShardPlan>,
    /// Reasons why the restored state may not be the one that the operator expects.
    pub(crate) warnings: Vec<String>,
}

impl Archive {
    /// Finds the mark for `target`, and checks that all objects that it needs exist. Adds warnings if the state may
    /// not be the one that the operator expects.
    pub(crate) async fn choose(&self, target: &Target) -> Result<Plan> {
        self.choose_in(target, Scope::default()).await
    }

    pub(crate) async fn choose_in(&self, target: &Target, scope: Scope) -> Result<Plan> {
        let Catalog { mut chains, locked, .. } = self.outline().await?;
        chains.retain(|chain| scope.chain.is_none_or(|only| only == chain.id));
        if let Some(only) = scope.chain.filter(|_| chains.is_empty()) {
            return Err(ArchiveError::NoMark(format!("{} has no chain {only}", self.url())));
        }
        let is_wanted = |kept: &&Manifest| matches!(target, Target::Named(name) if kept.is_named(name));
        let kept = chains.iter().find_map(|chain| Some((chain.id, chain.kept.iter().find(is_wanted)?)));
        let plan = match kept {
            Some((chain, manifest)) => {
                let (shards, mark) = (self.plan_shards(chain, manifest, &manifest.mark).await?, manifest.mark.clone());
                Plan { chain, mark, manifest: manifest.clone(), shards, warnings: Vec::new() }
            }
            None => {
                let planned = self.plan(&chains, target).await;
                // Do not silently fall back to an older backup if the right one cannot be decrypted.
                let base = planned.as_ref().ok().map(|plan| plan.manifest.started);
                let is_later = |started| match target {
                    Target::Latest => Some(started) > base,
                    Target::At(time) => Some(started) > base && started <= *time,
                    Target::Named(_) | Target::BeforeFlush => false,
                };
                if matches!(planned, Ok(_) | Err(ArchiveError::NoMark(_))) {
                    locked.check(|name| match name {
                        Name::Manifest(chain, started) => {
                            scope.chain.is_none_or(|only| only == chain) && is_later(started)
                        }
                        Name::Kept(_, key) => matches!(target, Target::Named(name) if name_key(name) == key),
                        _ => false,
                    })?;
                }
                match (planned, locked.check(|_| true)) {
                    (Err(ArchiveError::NoMark(why)), Err(no_key)) => {
                        return Err(ArchiveError::NoMark(format!("{why}; {no_key}")));
                    }
                    (planned, _) => planned?,
                }
            }
        };
        match self.store.require(Name::Meta(plan.chain, plan.mark.meta)).await {
            _ if scope.is_keys_only => Ok(plan),
            Err(error @ ArchiveError::Missing(_)) => {
                let why = format!("{error}; --keys-only restores it without users, functions and settings");
                Err(ArchiveError::not_restorable(plan.mark.time, why))
            }
            found => found.map(|()| plan),
        }
    }

    async fn plan(&self, chains: &[Chain], target: &Target) -> Result<Plan> {
        let mut warnings = Vec::new();
        let Some(newest) = chains.iter().rfind(|chain| !chain.fulls.is_empty()) else {
            return Err(ArchiveError::NoMark(format!("{} has no complete full backup", self.url())));
        };
        let found = match target {
            Target::Latest => self.newest_mark(newest, Reach::Ever).await?.map(|mark| (newest, mark)),
            Target::At(time) => self.mark_at(chains, newest, *time, None, &mut warnings).await?,
            Target::Named(name) => self.labelled(chains, name_key(name)).await?,
            Target::BeforeFlush => {
                let found = self.labelled(chains, FLUSH_KEY).await?;
                self.check_is_last_flush(chains, found.as_ref().map(|(chain, mark)| (chain.id, mark.time))).await?;
                found
            }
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
        let before = chains.iter().take_while(|it| it.id != chain.id);
        warnings.extend(before.filter_map(|it| {
            let end = it.broken.as_ref().filter(|end| end.reason == Break::OTHER_WRITER)?;
            Some(format!("{} at {}; for the original's data, pass --chain {}", end.reason, utc(end.time), it.id))
        }));
        if let Target::At(time) = target {
            warnings.extend(self.check_unambiguous(chains, chain.id, *time).await?);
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
            let earlier = self.mark_at(chains, newest, mark.time, Some(shard), &mut Vec::new()).await?;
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
            && let Some(last) = self.newest_mark(chain, Reach::Now).await?.filter(|last| last.time < mark.time)
        {
            let why = format!("{missing}, or is not uploaded yet; the newest restorable point is {}", utc(last.time));
            return Err(ArchiveError::not_restorable(mark.time, why));
        }
        Ok(Plan { chain: chain.id, mark, manifest, shards: planned?, warnings })
    }

    /// Checks whether another chain also covers `time`, as after the clock was set back. Returns an error if it
    /// certainly does, and a warning if it may (see `OVERLAP_CERTAIN_MS`).
    async fn check_unambiguous(&self, chains: &[Chain], chosen: ChainId, time: UnixMs) -> Result<Option<String>> {
        let mut warning = None;
        for other in chains.iter().filter(|it| it.id != chosen && time <= it.limit()) {
            if other.fulls.first().is_none_or(|full| full.mark.time > time) {
                continue;
            }
            let batches = self.batches(other.id, time).await?;
            let fulls = other.fulls.iter().map(|full| full.mark.time).filter(|at| *at >= time);
            let later = batches.iter().map(|it| if it.first >= time { it.first } else { it.last }).chain(fulls);
            let Some(next) = later.chain(other.broken.as_ref().map(|end| end.time)).min() else { continue };
            let text = format!(
                "the archive covers {} twice, because the clock was set back or the writer changed; pass --chain {} for \
                 the first time, or --chain {chosen} for the second",
                utc(time),
                other.id
            );
            if next.0 - time.0 <= OVERLAP_CERTAIN_MS {
                return Err(ArchiveError::NoMark(text));
            }
            warning = Some(text);
        }
        Ok(warning)
    }

    /// Returns a warning if the chain is not broken and has marks after its newest restorable one. This is not an
    /// error, because the objects that those marks need may simply not be uploaded yet.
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

    /// Returns a shard of the mark that resharding added, and whose first image is later than the mark.
    async fn shard_without_image(&self, chain: ChainId, full: &Manifest, mark: &Mark) -> Result<Option<ShardId>> {
        for (&shard, id) in mark.shards.iter().filter(|(shard, _)| !full.images.contains_key(shard)) {
            // Segments start at a shard's first image, so an earlier segment would mean that an image is lost instead.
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
            Target::Named(name) => {
                format!("the archive has no mark named {name:?}; without --keep, a mark expires with backup-retention")
            }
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
                // A batch names its writer's newest flush label. If that is lost, fail rather than pick an older one.
                let flush = self.batch(chain.id, last).await?.trail.flush;
                found.extend(flush.filter(|it| it.time >= oldest.mark.time).map(|it| (it, chain)));
            }
        }
        // Prefer the newest chain. One without a full backup has no known position, so it competes by label time.
        let last = found.iter().rfind(|(_, chain)| !chain.fulls.is_empty()).map(|(_, chain)| chain.id);
        found.retain(|(_, chain)| chain.fulls.is_empty() || Some(chain.id) == last);
        let Some((label, chain)) = found.into_iter().max_by_key(|(label, _)| *label) else { return Ok(None) };
        Ok(Some((chain, self.store.value(Name::Label(chain.id, label)).await?)))
    }

    /// Returns the last mark at or before `time`, ignoring marks that include the shard `without`.
    async fn mark_at<'a>(
        &self,
        chains: &'a [Chain],
        newest: &Chain,
        time: UnixMs,
        without: Option<ShardId>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<(&'a Chain, Mark)>> {
        let base = chains.iter().rev().find_map(|it| Some((it, it.fulls.iter().rfind(|full| full.mark.time <= time)?)));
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
            // Within one millisecond, prefer a labelled mark: an unlabelled one may already include the flush.
            let rank = |mark: &Mark| (mark.time, mark.label.is_some());
            best = marks.fold(best, |best, mark| if rank(&mark) > rank(&best) { mark } else { best });
        }
        if best.time < time && next.is_none() && chain.fulls.iter().all(|full| full.mark.time <= time) {
            if chain.id != newest.id {
                return Ok(None);
            }
            // Only warn: an idle cluster uploads no marks, so an archive may be complete even if it ends before `time`.
            warnings.push(format!("the archive ends at {}; any later write is not in it", utc(best.time)));
        }
        Ok(Some((chain, best)))
    }

    pub(super) async fn plan_shards(&self, chain: ChainId, full: &Manifest, mark: &Mark) -> Result<Vec<ShardPlan>> {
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
