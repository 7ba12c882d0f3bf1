//! Finds the append-only files that Redis would load.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::{ReplayError, in_file};
use crate::storage::aof::manifest;

/// Append-only files, all of which exist.
#[derive(Debug)]
pub struct AofFiles {
    /// The manifest, or the only file.
    pub path: PathBuf,
    /// Their size.
    pub bytes: u64,
    /// In the order of their replay.
    pub parts: Vec<PathBuf>,
}

impl AofFiles {
    /// The files in a directory, given `appenddirname` and `appendfilename`.
    ///
    /// # Errors
    /// When there are files, but they are incomplete. The path is the one that the error is about.
    pub fn find(dir: &Path, dirname: &str, filename: &str) -> Result<Option<Self>, (PathBuf, ReplayError)> {
        let (folder, single, manifest_name) = (dir.join(dirname), dir.join(filename), format!("{filename}.manifest"));
        let manifest = folder.join(&manifest_name);
        // What cannot be ruled out counts as present, so that an I/O error is reported.
        let exists = |path: &Path| !matches!(path.try_exists(), Ok(false));
        let parts =
            if exists(&manifest) { listed(&manifest).map_err(|cause| (manifest.clone(), cause))? } else { Vec::new() };
        // Redis 7 adopts the file of an older version by listing it, and then moving it. It may have stopped in between.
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

    /// The files that a manifest lists.
    ///
    /// # Errors
    /// When it is invalid, or a file is missing.
    pub fn of_manifest(path: &Path) -> Result<Self, ReplayError> {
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
