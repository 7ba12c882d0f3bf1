//! Opens the data directory of a starting server.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use anyhow::Context as _;

use super::runtime_files;
use crate::datadir::DataDir;
use crate::settings::{Setting, Settings};
use crate::types::tag_prefixes::TagPrefixes;

/// Opens the data directory. A cache that cannot write to `dir` gets a temporary directory instead, because Redis also
/// runs in that case. Blocking.
pub(super) fn open(settings: &Settings) -> anyhow::Result<DataDir> {
    let dir = settings.dir();
    if rustix::process::geteuid().is_root() && dir.metadata().is_ok_and(|found| found.uid() != 0) {
        tracing::warn!("running as root: the owner of {} will not be able to read the new files", dir.display());
    }
    match settings.instance().open() {
        Err(error) if matches!(error.io_kind(), Some(ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)) => {
            if settings.is_durable() {
                let advice = "the server's user must own its files in 'dir', also those that a start as root has left";
                return Err(anyhow::Error::from(error).context(advice));
            }
            let path = runtime_files::temporary_directory()
                .with_context(|| format!("{error}, and cannot create a temporary directory instead; set TMPDIR"))?;
            tracing::warn!("{error}; this cache keeps its working files in {}", path.display());
            Ok(DataDir::open(&path)?)
        }
        opened => Ok(opened?),
    }
}

/// Applies `hash-tag-prefixes`. Must be called before any slot is computed.
pub(super) fn enforce_tag_prefixes(settings: &Settings) -> anyhow::Result<()> {
    let rules = TagPrefixes::parse(&settings.string(Setting::HashTagPrefixes))?;
    assert!(rules.enforce(), "a process starts one server");
    Ok(())
}
