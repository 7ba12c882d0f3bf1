//! Builds the catalog of what an archive can restore, and finds out which encryption keys are still needed.

use std::collections::{BTreeMap, BTreeSet};

use super::archive::Archive;
use super::error::{ArchiveError, Result};
use super::locked::Locked;
use super::marks::name_key;
use super::names::{ImageRef, Name};
use super::objects::{ArchiveId, Break, ChainId, Label, Manifest, Mark};
use super::segments::cover;
use crate::ordered::ColdSort;
use crate::runtime::join_all;
use crate::types::{LogIndex, ShardId, UnixMs};

/// Maximum number of labelled marks shown per chain. A restore can still find all of them.
const LABELLED_MAX: usize = 100;

/// An overview of an archive.
#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    /// `None` if the `id` object is lost.
    pub(crate) id: Option<ArchiveId>,
    /// Oldest first. Chains without a full backup come last.
    pub(crate) chains: Vec<Chain>,
    pub(super) locked: Locked,
}

/// The parts of an archive that depend on one encryption key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyNeed {
    /// The writer currently encrypts with this key.
    pub(crate) is_current: bool,
    /// Number of full backups that need the key.
    pub(crate) fulls: usize,
    /// Number of kept marks (exempt from retention) that need the key.
    pub(crate) kept: usize,
    /// Some segments, marks or metadata need the key.
    pub(crate) has_log: bool,
}

/// An overview of a chain.
#[derive(Clone, Debug)]
pub(crate) struct Chain {
    pub(crate) id: ChainId,
    /// The full backups, oldest first.
    pub(crate) fulls: Vec<Manifest>,
    /// The times of the first and last restorable mark.
    pub(crate) restorable: Option<(UnixMs, UnixMs)>,
    /// When and why the chain broke. `None` if it is intact, even if it has ended because archiving is not continuous.
    pub(crate) broken: Option<Break>,
    /// The newest restorable marks with a label, oldest first.
    pub(crate) labelled: Vec<Mark>,
    /// The marks that are exempt from retention.
    pub(crate) kept: Vec<Manifest>,
}

impl Catalog {
    /// Returns the time ranges between chains that cannot be restored.
    pub(crate) fn gaps(&self) -> Vec<(UnixMs, UnixMs)> {
        let ranges: Vec<_> = self.chains.iter().filter_map(|chain| chain.restorable).collect();
        ranges.windows(2).map(|pair| (pair[0].1, pair[1].0)).filter(|(from, to)| from < to).collect()
    }
}

impl Chain {
    /// Returns the time after which no mark of this chain may be restored.
    pub(super) fn limit(&self) -> UnixMs {
        let newest_full = self.fulls.last().map_or(UnixMs(i64::MIN), |full| full.mark.time);
        self.broken.as_ref().map_or(UnixMs(i64::MAX), |end| end.time.max(newest_full))
    }
}

/// For each shard, the index of its first usable image and the last index that a replay can reach. `None` if it has no
/// image.
type Ends = BTreeMap<ShardId, Option<(LogIndex, LogIndex)>>;

/// Whether a mark counts as reached by the log if a segment before it is missing. With `Now`, it does not.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// The mark counts, so that a restore reports the lost segment instead of silently returning an older state.
    Ever,
    Now,
}

impl Archive {
    /// Lists the chains with only their full backups, kept marks and breaks.
    pub(super) async fn outline(&self) -> Result<Catalog> {
        let (id, mut chains, mut locked) = (self.existing_id().await?, Vec::new(), Locked::default());
        for id in self.chains().await? {
            let (number, mut fulls) = self.numbered_manifests(id, &mut locked).await?;
            let (kept, end) = (self.kept(id, &mut locked).await?, self.store.optional(Name::Break(id)).await);
            if let Err(ArchiveError::NoKey(text)) = &end {
                // Without the break, it is unknown which marks are valid, so treat the full backups as unreadable too.
                locked.0.extend(fulls.drain(..).map(|full| (Name::Manifest(id, full.started), text.clone())));
            }
            let broken = locked.skip(Name::Break(id), end)?;
            chains.push((number, Chain { id, fulls, kept, broken, restorable: None, labelled: Vec::new() }));
        }
        chains.cold_sort_by_key(|(number, it)| {
            (it.fulls.is_empty(), *number, it.fulls.first().map(|full| full.mark.time))
        });
        Ok(Catalog { id, chains: chains.into_iter().map(|(_, chain)| chain).collect(), locked })
    }

    /// Returns what depends on each encryption key, by key ID.
    pub(crate) async fn needed_keys(&self, catalog: &Catalog) -> Result<BTreeMap<String, KeyNeed>> {
        let mut needs = BTreeMap::<String, KeyNeed>::new();
        let mut owners = vec![(Name::Id, None)];
        owners.extend(catalog.locked.0.iter().map(|(name, _)| (*name, None)));
        for Chain { id, fulls, kept, .. } in &catalog.chains {
            owners.extend(fulls.iter().map(|full| (Name::Manifest(*id, full.started), Some((*id, full)))));
            owners.extend(kept.iter().filter_map(|it| match &it.mark.label {
                Some(Label::Named(name)) => Some((Name::Kept(*id, name_key(name)), Some((*id, it)))),
                _ => None,
            }));
        }
        for (owner, manifest) in owners {
            let images = manifest.into_iter().flat_map(|(chain, it): (ChainId, &Manifest)| {
                it.images.iter().map(move |(&shard, &index)| Name::Image(ImageRef { chain, shard, index }))
            });
            let mut ids = BTreeSet::new();
            for found in join_all(images.chain([owner]).map(|name| self.key_of(name))).await {
                ids.extend(found?);
            }
            for id in ids {
                let need = needs.entry(id).or_default();
                need.is_current |= owner == Name::Id;
                need.fulls += usize::from(matches!(owner, Name::Manifest(..)));
                need.kept += usize::from(matches!(owner, Name::Kept(..)));
            }
        }
        for chain in catalog.chains.iter().filter(|_| !self.key_ids().is_empty()) {
            for id in self.keys_of_log(chain.id).await? {
                needs.entry(id).or_default().has_log = true;
            }
        }
        Ok(needs)
    }

    /// Returns the key IDs that a chain's log uses. The log has too many objects to read them all, but those of one
    /// kind sort by age, so bisection finds each key rotation. It can miss a rotation that was later reverted.
    async fn keys_of_log(&self, chain: ChainId) -> Result<BTreeSet<String>> {
        let mut names = Vec::from_iter(self.store.list(chain.to_string(), 0).await?.iter().map(|object| object.name));
        names.retain(|name| !matches!(name, Name::Manifest(..) | Name::Image(_) | Name::Kept(..)));
        let mut ranges = Vec::from_iter(names.chunk_by(|one, next| match (one, next) {
            (Name::Segment(one), Name::Segment(next)) => one.shard == next.shard,
            _ => std::mem::discriminant(one) == std::mem::discriminant(next),
        }));
        let mut ids = BTreeSet::new();
        while let Some(range) = ranges.pop() {
            let (first, last) = tokio::try_join!(self.key_of(range[0]), self.key_of(range[range.len() - 1]))?;
            if first != last && range.len() > 2 {
                ranges.extend([&range[..=range.len() / 2], &range[range.len() / 2..]]);
            }
            ids.extend(first.into_iter().chain(last));
        }
        Ok(ids)
    }

    async fn key_of(&self, name: Name) -> Result<Option<String>> {
        // Retention may have deleted the object since the listing.
        self.store.key_id_of(name).await.or_else(|error| if error.is_damage() { Ok(None) } else { Err(error) })
    }

    /// Builds the catalog. It trusts the names of images and segments; [`Archive::verify`] checks their contents.
    pub(crate) async fn catalog(&self) -> Result<Catalog> {
        let mut catalog = self.outline().await?;
        for chain in &mut catalog.chains {
            let newest = match self.newest_mark(chain, Reach::Now).await {
                Err(ArchiveError::NoKey(_)) => chain.fulls.last().map(|full| full.mark.clone()),
                found => found?,
            };
            let Some(newest) = newest else { continue };
            let range = chain.fulls[0].mark.time..=newest.time;
            let mut labels = self.labels(chain.id).await?;
            labels.retain(|label| range.contains(&label.time));
            for label in labels.split_off(labels.len().saturating_sub(LABELLED_MAX)) {
                let name = Name::Label(chain.id, label);
                chain.labelled.extend(catalog.locked.skip(name, self.store.optional::<Mark>(name).await)?);
            }
            chain.restorable = Some(range.into_inner());
        }
        Ok(catalog)
    }

    /// Returns the newest mark that the segments reach, or `None` if the chain has no full backup.
    pub(super) async fn newest_mark(&self, chain: &Chain, reach: Reach) -> Result<Option<Mark>> {
        let Some(full) = chain.fulls.last() else { return Ok(None) };
        let (mut best, mut reached, mut ends) = (full.mark.clone(), None, Ends::new());
        for name in self.batches(chain.id, full.mark.time).await?.into_iter().rev() {
            if name.last <= best.time {
                break;
            }
            let batch = self.batch(chain.id, name).await?;
            reached = reached.max(batch.reached.filter(|_| reach == Reach::Ever));
            for mark in batch.marks.into_iter().rev() {
                if mark.time > best.time
                    && mark.time <= chain.limit()
                    && (Some(mark.time) <= reached || self.reaches(chain.id, full, &mark, reach, &mut ends).await?)
                {
                    best = mark;
                }
            }
        }
        Ok(Some(best))
    }

    async fn reaches(
        &self,
        chain: ChainId,
        full: &Manifest,
        mark: &Mark,
        reach: Reach,
        ends: &mut Ends,
    ) -> Result<bool> {
        for (&shard, id) in &mark.shards {
            let range = match ends.get(&shard).copied() {
                Some(known) => known,
                None => self.range_of(chain, full, shard, reach).await?,
            };
            ends.insert(shard, range);
            if !range.is_some_and(|(first, last)| (first..=last).contains(&id.index)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn range_of(
        &self,
        chain: ChainId,
        full: &Manifest,
        shard: ShardId,
        reach: Reach,
    ) -> Result<Option<(LogIndex, LogIndex)>> {
        let images = match full.images.get(&shard) {
            Some(index) => vec![*index],
            None => self.images(chain, shard).await?.iter().map(|image| image.index).collect(),
        };
        let (Some(&first), Some(&last)) = (images.first(), images.last()) else { return Ok(None) };
        let segments = self.segments(chain, shard, last).await?;
        let end = segments.last().map_or(last, |segment| segment.last);
        let hole = cover(&segments, last, end).err().filter(|_| reach == Reach::Now);
        Ok(Some((first, hole.map_or(end, |(missing, _)| LogIndex(missing - 1)))))
    }
}
