//! Reads every object of an archive's chains, and checks that no needed one is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures_util::{StreamExt, stream};

use super::archive::Archive;
use super::catalog::{Chain, Reach};
use super::error::{ArchiveError, Result};
use super::locked::Locked;
use super::marks::{Batch, label_of};
use super::names::{ImageRef, Name};
use super::objects::{ArchiveId, Break, ChainId, EntryId, Manifest, Mark, Segment};
use super::segments::{FETCHES_MAX, cover};
use super::store::Listed;
use crate::ordered::VecMap;
use crate::types::{LogIndex, ShardId, UnixMs};

const PROBLEMS_MAX: usize = 100;

/// The result of [`Archive::verify`]. The archive is intact if there are no problems.
#[derive(Debug, Default)]
pub(crate) struct Verified {
    /// Number of objects read.
    pub(crate) objects: u64,
    /// Their total size.
    pub(crate) bytes: u64,
    /// The first `PROBLEMS_MAX` problems.
    pub(crate) problems: Vec<ArchiveError>,
    /// Number of further problems.
    pub(crate) more_problems: u64,
}

impl Verified {
    fn note(&mut self, problem: ArchiveError) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        } else {
            self.more_problems += 1;
        }
    }
}

/// The references between the objects of one chain, collected while reading them.
#[derive(Default)]
struct Links {
    fulls: Vec<Manifest>,
    needed: BTreeSet<Name>,
    /// For each shard, the highest index that its log is known to have reached.
    reached: VecMap<ShardId, LogIndex>,
    /// The last entry of each image.
    images: BTreeMap<ImageRef, EntryId>,
    /// The last entry of the most recently read segment.
    previous: Option<(ShardId, EntryId)>,
}

impl Links {
    fn is_restorable(&self, time: UnixMs) -> bool {
        self.fulls.first().is_some_and(|full| full.mark.time <= time)
    }

    fn note_reached(&mut self, shard: ShardId, index: LogIndex) {
        self.reached.entry(shard).and_modify(|known| *known = index.max(*known)).or_insert(index);
    }
}

/// The prefetched content of a segment or batch, the two most numerous kinds of object.
#[derive(Default)]
struct Fetched {
    segment: Option<Segment>,
    batch: Option<Batch>,
}

impl Archive {
    /// Verifies all checksums, and that no object needed for a restore is missing. `progress` receives the bytes read
    /// and the total. Corruption is reported in the result, not as an error. The loss of a manifest or of the newest
    /// batch of marks is not detected.
    pub(crate) async fn verify(&self, progress: impl Fn(u64, u64) + Send + Sync) -> Result<Verified> {
        let mut verified = Verified::default();
        match self.existing_id().await {
            Err(error) if error.is_damage() => verified.note(error),
            other => drop(other?),
        }
        let mut chains = Vec::new();
        for chain in self.chains().await? {
            chains.push((chain, self.store.list(chain.to_string(), 0).await?));
        }
        let total = chains.iter().flat_map(|(_, objects)| objects).map(|object| object.bytes).sum();
        for (chain, objects) in &chains {
            let mut links = Links::default();
            // Names sort by kind, so manifests and images are read before the segments and marks checked against them.
            let mut ahead = stream::iter(objects).map(|object| self.fetch(object.name)).buffered(FETCHES_MAX);
            for object in objects {
                let (before, fetched) = (verified.bytes, ahead.next().await.expect("there is one for each object"));
                let report = |done, _| progress(before + done, total);
                match async { self.verify_object(object.name, fetched?, &mut links, &report).await }.await {
                    // Retention has deleted the object since the listing.
                    Ok(()) | Err(ArchiveError::Missing(_)) => {}
                    Err(error @ ArchiveError::Storage { .. }) => return Err(error),
                    Err(error) => verified.note(error),
                }
                (verified.objects, verified.bytes) = (verified.objects + 1, before + object.bytes);
                progress(verified.bytes, total);
            }
            self.verify_links(*chain, objects, links, &mut verified).await?;
        }
        Ok(verified)
    }

    /// Prefetches a segment or batch in its own task. Otherwise the request would stall while an image is being read.
    async fn fetch(&self, name: Name) -> Result<Fetched> {
        let archive = self.clone();
        let fetching = crate::runtime::spawn(async move {
            Ok(match name {
                Name::Segment(it) => Fetched { segment: Some(archive.segment(it).await?.0), batch: None },
                Name::Batch(chain, it) => Fetched { segment: None, batch: Some(archive.batch(chain, it).await?) },
                _ => Fetched::default(),
            })
        });
        fetching.await.map_err(|error| self.store.failed("read", name, &error))?
    }

    async fn verify_object(
        &self,
        name: Name,
        fetched: Fetched,
        links: &mut Links,
        progress: &(dyn Fn(u64, u64) + Send + Sync),
    ) -> Result<()> {
        let store = &self.store;
        match name {
            Name::Id => drop(store.value::<ArchiveId>(name).await?),
            Name::Break(_) => drop(store.value::<Break>(name).await?),
            Name::Label(..) => drop(store.value::<Mark>(name).await?),
            Name::Meta(..) | Name::Renewal(_) | Name::TakeOverAfter(..) => drop(store.get(name).await?),
            Name::Manifest(chain, _) => {
                let full: Manifest = store.value(name).await?;
                links.needed.insert(Name::Meta(chain, full.mark.meta));
                links
                    .needed
                    .extend(full.images.iter().map(|(&shard, &index)| Name::Image(ImageRef { chain, shard, index })));
                full.mark.shards.iter().for_each(|(shard, id)| links.note_reached(*shard, id.index));
                links.fulls.push(full);
            }
            Name::Image(image) => {
                let (header, _) = self.read_image(image, Box::new(io::sink()), progress).await?;
                links.images.insert(image, header.last);
            }
            Name::Segment(it) => {
                links.note_reached(it.shard, it.last);
                let segment = fetched.segment.expect("segments are fetched");
                let image = |index| ImageRef { chain: it.chain, shard: it.shard, index };
                let images = links.images.range(image(segment.previous.index.min(it.last))..=image(it.last));
                let previous = links.previous.filter(|(shard, _)| *shard == it.shard).map(|(_, id)| id);
                let mut known = images.map(|(_, id)| *id).chain(previous);
                let other = known.find(|id| segment.id_at(id.index).is_some_and(|own| own != *id));
                links.previous = segment.id_at(it.last).map(|id| (it.shard, id));
                if let Some(other) = other {
                    return Err(store.damaged(name, format_args!("it contradicts {other} in an image or segment")));
                }
            }
            Name::Kept(chain, _) => {
                let kept: Manifest = store.value(name).await?;
                links.needed.insert(Name::Meta(chain, kept.mark.meta));
                match self.plan_shards(chain, &kept, &kept.mark).await {
                    Err(error @ ArchiveError::Missing(_)) => {
                        return Err(ArchiveError::not_restorable(kept.mark.time, error));
                    }
                    planned => drop(planned?),
                }
            }
            Name::Batch(chain, _) => {
                let batch = fetched.batch.expect("batches are fetched");
                let before = batch.trail.batch.filter(|before| links.is_restorable(before.last));
                links.needed.extend(before.map(|before| Name::Batch(chain, before)));
                for mark in &batch.marks {
                    if links.is_restorable(mark.time) {
                        links.needed.insert(Name::Meta(chain, mark.meta));
                        links.needed.extend(label_of(mark)?.map(|label| Name::Label(chain, label)));
                    }
                }
            }
        }
        Ok(())
    }

    async fn verify_links(
        &self,
        chain: ChainId,
        objects: &[Listed],
        mut links: Links,
        verified: &mut Verified,
    ) -> Result<()> {
        for name in std::mem::take(&mut links.needed) {
            // A listing of an archive in use can miss an object although it includes a newer one, so check again.
            if objects.binary_search_by_key(&name, |object| object.name).is_err() {
                match self.store.require(name).await {
                    Err(error) if error.is_damage() => verified.note(error),
                    other => other?,
                }
            }
        }
        let (fulls, broken) = (links.fulls.clone(), self.store.optional(Name::Break(chain)).await.unwrap_or(None));
        let outline = Chain { id: chain, kept: Vec::new(), fulls, broken, restorable: None, labelled: Vec::new() };
        match self.newest_mark(&outline, Reach::Ever).await {
            Ok(mark) => {
                mark.iter().flat_map(|it| &it.shards).for_each(|(shard, id)| links.note_reached(*shard, id.index))
            }
            // The corrupt batch has already been reported.
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error),
        }
        let kept = self.kept(chain, &mut Locked::default()).await.unwrap_or_default();
        for (shard, end) in links.reached {
            let segments = self.segments(chain, shard, LogIndex(0)).await?;
            // Look for the manifest after listing the segments. Retention deletes a manifest before its segments, so if
            // the manifest still exists, a gap in the listing is real damage.
            let Some(base) = self.oldest_existing(chain, &links.fulls).await? else { break };
            // If the oldest full backup lacks the shard, check the log from the shard's first image. Skip such a shard
            // if it has no image, or is in a kept mark from before that backup.
            let image = match base.images.get(&shard) {
                Some(&index) => Some(ImageRef { chain, shard, index }),
                None if kept.iter().any(|it| it.mark.time < base.mark.time && it.images.contains_key(&shard)) => None,
                None => self.images(chain, shard).await?.first().copied(),
            };
            let Some(image) = image else { continue };
            if let Err(hole) = cover(&segments, image.index, end) {
                verified.note(self.hole(image, hole));
            }
        }
        Ok(())
    }

    async fn oldest_existing<'a>(&self, chain: ChainId, fulls: &'a [Manifest]) -> Result<Option<&'a Manifest>> {
        let listed = self.store.list(format!("{chain}/full"), 0).await?;
        Ok(fulls.iter().find(|full| listed.iter().any(|it| it.name == Name::Manifest(chain, full.started))))
    }
}
