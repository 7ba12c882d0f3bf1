//! Writes the state at a mark (restore point) into an RDB file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::output::{Expiries, Output, Selection};
use super::replay::{Opened, Replayer, on_large_stack};
use super::{Progress, RestoreError, Stage};
use crate::backup::{Archive, Plan};
use crate::ordered::IntoTree;
use crate::shard::resolution::{Share, Standing, resolve};
use crate::types::UnixMs;

#[derive(Clone, Debug)]
pub(crate) struct RdbOptions {
    /// The file, which must not exist.
    pub(crate) path: PathBuf,
    /// An existing directory for temporary files.
    pub(crate) work_dir: PathBuf,
    pub(crate) selection: Selection,
    /// The restore point's time, by the source's expiry clock. Keys that had expired by then are left out.
    pub(crate) expiry_time: UnixMs,
    /// Added to the expiry times of keys and hash fields.
    pub(crate) shift_expiry_ms: i64,
    /// The source code of the function libraries.
    pub(crate) libraries: Vec<Vec<u8>>,
    /// The commands that create the search indexes and their aliases.
    pub(crate) indexes: Vec<Vec<Vec<u8>>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// One more than the highest database number that has a key.
    pub(crate) databases: u16,
    /// The number of prepared transactions that were committed.
    pub(crate) committed: usize,
    /// The number of prepared transactions that were dropped because a shard's vote was missing.
    pub(crate) dropped: usize,
    /// Warnings for the operator, in addition to those of the plan.
    pub(crate) warnings: Vec<String>,
    /// The reason why Redis and Valkey cannot load the file, if there is one.
    pub(crate) portability_warning: Option<String>,
}

/// Writes the keys that were live at the plan's mark. Blocks the calling task. An error leaves no partial file.
pub(crate) async fn write_rdb(
    archive: &Archive,
    plan: &Plan,
    options: &RdbOptions,
    progress: &(dyn Fn(Progress) + Send + Sync),
) -> Result<Written, RestoreError> {
    let expiries = Expiries { now: options.expiry_time, shift_ms: options.shift_expiry_ms };
    let output = Output::create(&options.path, &options.libraries, &options.indexes, expiries);
    let mut output = output.map_err(RestoreError::of_file(&options.path))?;
    output.selection = options.selection.clone();
    let mut replayer = Replayer::new(archive, &options.work_dir, plan.shards.len(), progress)?;
    let (mut standings, mut waiting) = (BTreeMap::new(), Vec::new());
    for shard_plan in &plan.shards {
        let mut opened = replayer.load(shard_plan.image).await?;
        replayer.replay(&mut opened, shard_plan).await?;
        let (id, standing) = (opened.header.shard, opened.shard.standing());
        if let Some(share) = standing.certain_share() {
            write_share(&mut replayer, opened, &share, &mut output)?;
        } else {
            let body = replayer.body_of(id);
            on_large_stack(|| opened.shard.save(&body)).map_err(RestoreError::of_file(&body))?;
            waiting.push(opened.header.clone());
        }
        standings.insert(id, standing);
    }
    let shares = resolve(&standings)?;
    for header in waiting {
        let share = &shares[&header.shard];
        let opened = replayer.open(header)?;
        write_share(&mut replayer, opened, share, &mut output)?;
    }
    let prepared = standings.values().flat_map(Standing::prepared).into_set();
    let committed = shares.values().flat_map(|share| &share.commits).map(|(id, _)| id).into_set();
    Ok(Written {
        keys: output.keys,
        databases: output.databases,
        portability_warning: output.portability_warning(),
        bytes: on_large_stack(|| output.finish()).map_err(RestoreError::of_file(&options.path))?,
        committed: committed.len(),
        dropped: prepared.len() - committed.len(),
        warnings: replayer.warnings.into_iter().filter(|warning| !plan.warnings.contains(warning)).collect(),
    })
}

fn write_share(
    replayer: &mut Replayer<'_>,
    opened: Opened,
    share: &Share,
    output: &mut Output,
) -> Result<(), RestoreError> {
    let Opened { shard, header, files } = opened;
    let written = on_large_stack(|| {
        let (image, keys) = shard.into_image(share)?;
        let report = |done| replayer.report(header.shard, Stage::Keys, done, keys);
        report(0);
        output.add(image, &report)
    });
    drop(files);
    replayer.shards_done += 1;
    written.map_err(RestoreError::of_shard(header.shard, header.last.index))
}
