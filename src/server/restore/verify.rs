//! Verifies that an archive can be replayed: replaying the log from each image must yield the next image.

use std::collections::BTreeSet;
use std::path::Path;

use super::replay::{Opened, Replayer, on_large_stack};
use super::{Progress, RestoreError};
use crate::backup::{Archive, ArchiveError, ChainId, ImageRef};
use crate::shard::resolution::Standing;
use crate::storage::digest::Digest;
use crate::types::ShardId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replayed {
    /// The number of images that were compared with a replay from the previous image.
    pub(crate) compared: usize,
    pub(crate) entries: u64,
    pub(crate) warnings: Vec<String>,
}

/// For each shard in a full backup, loads the images from the oldest full backup on, and replays the log up to the next
/// image or to its end. Fails if the resulting keys, slots or transactions differ from the next image's. Blocking.
pub(crate) async fn verify_replay(
    archive: &Archive,
    work_dir: &Path,
    progress: &(dyn Fn(Progress) + Send + Sync),
) -> Result<Replayed, RestoreError> {
    let mut shards = BTreeSet::new();
    for chain in archive.chains().await? {
        for manifest in archive.manifests(chain).await? {
            shards.extend(manifest.images.into_keys().map(|shard| (chain, shard)));
        }
    }
    let (mut replayer, mut compared) = (Replayer::new(archive, work_dir, shards.len(), progress)?, 0);
    for (chain, shard) in shards {
        compared += loop {
            let oldest = images_with_log(archive, chain, shard).await?.into_iter().next();
            let outcome = verify_shard(archive, &mut replayer, chain, shard).await;
            // Retry if retention has deleted the oldest image and its log in the meantime.
            let is_missing = matches!(outcome, Err(RestoreError::Archive(ArchiveError::Missing(_))));
            if !is_missing || images_with_log(archive, chain, shard).await?.first() == oldest.as_ref() {
                break outcome?;
            }
        };
        replayer.shards_done += 1;
    }
    Ok(Replayed { compared, entries: replayer.entries, warnings: replayer.warnings.into_iter().collect() })
}

/// Returns the images from the oldest full backup on. Older ones only serve kept restore points, and have log gaps.
async fn images_with_log(archive: &Archive, chain: ChainId, shard: ShardId) -> Result<Vec<ImageRef>, ArchiveError> {
    let first = archive.manifests(chain).await?.first().and_then(|full| full.images.get(&shard).copied());
    Ok(archive.images(chain, shard).await?.into_iter().filter(|image| Some(image.index) >= first).collect())
}

/// Returns the number of images compared.
async fn verify_shard(
    archive: &Archive,
    replayer: &mut Replayer<'_>,
    chain: ChainId,
    shard: ShardId,
) -> Result<usize, RestoreError> {
    let (images, log_end) = (images_with_log(archive, chain, shard).await?, archive.log_end(chain, shard).await?);
    let (mut replayed, mut compared) = (None, 0);
    for (position, &image) in images.iter().enumerate() {
        let mut opened = replayer.load(image).await?;
        if let Some((from, state)) = replayed.take() {
            if state != state_of(&opened)? {
                return Err(RestoreError::Diverged { chain, shard, from, to: image.index });
            }
            compared += 1;
        }
        let Some(log_end) = log_end.filter(|end| end.index > image.index) else { continue };
        // The archived log may not have reached the image of a running backup yet.
        let next = images.get(position + 1).filter(|next| next.index <= log_end.index);
        let end = if let Some(&next) = next { archive.image_header(next).await?.last } else { log_end };
        replayer.replay(&mut opened, &archive.plan_shard(image, end).await?).await?;
        if next.is_some() {
            replayed = Some((image.index, state_of(&opened)?));
        }
    }
    Ok(compared)
}

fn state_of(opened: &Opened) -> Result<(Digest, Standing), RestoreError> {
    let digest = on_large_stack(|| opened.shard.digest());
    Ok((
        digest.map_err(RestoreError::of_shard(opened.header.shard, opened.header.last.index))?,
        opened.shard.standing(),
    ))
}
