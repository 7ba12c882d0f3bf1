//! Finds and reads configuration files, with limits on their size and number.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::disk::text;
use crate::ordered::ColdSort;
use crate::types::glob;

/// Maximum size of one configuration file, and of all included files together.
pub(in crate::settings) const TEXT_MAX_BYTES: usize = 16 << 20;
const DEPTH_MAX: usize = 16;
/// Maximum number of included files. A file that is included twice counts twice.
const FILES_MAX: usize = 4096;
/// Maximum number of directory entries that all wildcards together may examine.
const ENTRIES_MAX: usize = 100_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum IncludeError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the file includes itself, directly or through another file (an include cycle)")]
    Cycle,
    #[error("includes are nested deeper than the limit of {DEPTH_MAX} levels")]
    Depth,
    #[error("the limit of {FILES_MAX} included files is exceeded")]
    Files,
    #[error("the included files together are larger than the limit of {} MiB", TEXT_MAX_BYTES >> 20)]
    Bytes,
    #[error("the wildcards cover more than the limit of {ENTRIES_MAX} directory entries")]
    Entries,
}

/// The stack of files being included, and the usage of each limit.
#[derive(Default)]
pub(super) struct Includes {
    /// The device and inode of each open file, outermost first.
    open: Vec<(u64, u64)>,
    files: usize,
    bytes: usize,
    entries: usize,
}

impl Includes {
    /// Returns whether the current line is in an included file.
    pub(super) fn is_inside(&self) -> bool {
        !self.open.is_empty()
    }

    /// Expands a name to a sorted list of files. A name with wildcards may match none.
    pub(super) fn expand(&mut self, base: &Path, name: &Path) -> Result<Vec<PathBuf>, IncludeError> {
        let has_wildcard = |name: &OsStr| name.as_bytes().iter().any(|byte| b"*?[".contains(byte));
        if !has_wildcard(name.as_os_str()) {
            return Ok(vec![base.join(name)]);
        }
        let mut paths = vec![base.to_owned()];
        for part in name {
            if has_wildcard(part) {
                paths = self.matching(&paths, part.as_bytes())?;
            } else {
                paths.iter_mut().for_each(|path| path.push(part));
            }
        }
        paths.retain(|path| path.symlink_metadata().is_ok() && !path.is_dir());
        paths.cold_sort_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
        Ok(paths)
    }

    /// Returns the directories' entries whose names match a pattern, by the shell's globbing rules.
    fn matching(&mut self, directories: &[PathBuf], pattern: &[u8]) -> Result<Vec<PathBuf>, IncludeError> {
        let mut pattern = pattern.to_vec();
        for at in 1..pattern.len() {
            if pattern[at - 1..=at] == *b"[!" {
                pattern[at] = b'^';
            }
        }
        let (finds_hidden, pattern) = (pattern.starts_with(b"."), glob::Pattern::new(&pattern, false));
        let mut found = Vec::new();
        for directory in directories.iter().filter(|path| path.is_dir()) {
            for entry in fs::read_dir(directory)? {
                self.entries += 1;
                if self.entries > ENTRIES_MAX {
                    return Err(IncludeError::Entries);
                }
                let name = entry?.file_name();
                if (finds_hidden || !name.as_bytes().starts_with(b".")) && pattern.matches(name.as_bytes()) {
                    found.push(directory.join(name));
                }
            }
        }
        Ok(found)
    }

    /// Reads a file, which counts as open until [`Self::leave`].
    pub(super) fn enter(&mut self, path: &Path) -> Result<Vec<u8>, IncludeError> {
        let file = File::open(path)?;
        let identity = file.metadata().map(|metadata| (metadata.dev(), metadata.ino()))?;
        if self.open.contains(&identity) {
            return Err(IncludeError::Cycle);
        }
        self.open.push(identity);
        self.files += 1;
        let text = text::read(file, TEXT_MAX_BYTES)?;
        self.bytes += text.len();
        match () {
            () if self.open.len() > DEPTH_MAX => Err(IncludeError::Depth),
            () if self.files > FILES_MAX => Err(IncludeError::Files),
            () if self.bytes > TEXT_MAX_BYTES => Err(IncludeError::Bytes),
            () => Ok(text),
        }
    }

    pub(super) fn leave(&mut self) {
        self.open.pop();
    }
}
