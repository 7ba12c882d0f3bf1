//! Finds the append-only files that Redis would load.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::{ReplayError, in_file};
use crate::storage::aof::manifest;

/// A set of append-only files, all of which exist.
#[derive(Debug)]
pub(crate) struct AofFiles {
    /// The manifest, or the only file.
    pub(crate) path: PathBuf,
    /// The total size of the files.
    pub(crate) bytes: u64,
    /// The files, in replay order.
    pub(crate) parts: Vec<PathBuf>,
}

impl AofFiles {
    /// Finds the files in a directory, given `appenddirname` and `appendfilename`. Fails if the set is incomplete.
    pub(crate) fn find(dir: &Path, dirname: &str, filename: &str) -> Result<Option<Self>, (PathBuf, ReplayError)> {
        let (folder, single, manifest_name) = (dir.join(dirname), dir.join(filename), format!("{filename}.manifest"));
        let manifest = folder.join(&manifest_name);
        // A path that cannot be checked counts as present, so that the I/O error is reported.
        let exists = |path: &Path| !matches!(path.try_exists(), Ok(false));
        let parts =
            if exists(&manifest) { listed(&manifest).map_err(|cause| (manifest.clone(), cause))? } else { Vec::new() };
        // Redis 7 adopts an older version's file by adding it to the manifest and then moving it. It may have stopped
        // in between.
        let is_adopting = parts == [folder.join(filename)] && !exists(&parts[0]);
        let (path, parts) = if exists(&single) && (parts.is_empty() || is_adopting) {
            (single.clone(), vec![single])
        } else if !parts.is_empty() {
            (manifest, parts)
        } else if !exists(&manifest) && fs::read_dir(&folder).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err((folder, ReplayError::NoManifest(manifest_name)));
        } else {
            return Ok(None);
        };
        Self::measured(&path, parts).map(Some).map_err(|cause| (path, cause))
    }

    /// Returns the files that a manifest lists. Fails if one is missing.
    pub(crate) fn of_manifest(path: &Path) -> Result<Self, ReplayError> {
        Self::measured(path, listed(path)?)
    }

    fn measured(path: &Path, parts: Vec<PathBuf>) -> Result<Self, ReplayError> {
        let size = |part: &PathBuf| match fs::metadata(part) {
            Ok(found) if found.is_file() => Ok(found.len()),
            Ok(_) => Err(in_file(part, io::Error::other("it is not a regular file").into())),
            Err(error) => Err(in_file(part, error.into())),
        };
        Ok(Self { path: path.to_owned(), bytes: parts.iter().map(size).sum::<Result<_, _>>()?, parts })
    }
}

fn listed(path: &Path) -> Result<Vec<PathBuf>, ReplayError> {
    let mut text = Vec::new();
    File::open(path)?.take(manifest::MAX_BYTES as u64 + 1).read_to_end(&mut text)?;
    Ok(manifest::parse(&text)?.iter().map(|name| path.with_file_name(OsStr::from_bytes(name))).collect())
}
