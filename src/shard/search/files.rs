//! Saves and loads vector graphs. The files only speed up a restart, so they are not fsynced, and errors are logged.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::disk::own_files;
use crate::search::Index;

fn path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("graphs-{id:016x}.kvg"))
}

fn warn(what: &str, path: &Path, result: io::Result<()>) {
    if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(file = %path.display(), %error, "cannot {what} the graphs of a search index");
    }
}

pub(super) fn load(dir: &Path, index: &mut Index) {
    let path = path(dir, index.definition.id);
    warn("load", &path, fs::read(&path).and_then(|bytes| index.load_graphs(&bytes)));
}

/// Saves an index's graphs. Also removes the files of indexes not in `defined`, such as those dropped during downtime.
pub(super) fn save(dir: &Path, id: u64, bytes: io::Result<Vec<u8>>, defined: &[u64]) {
    let (file, kept) = (path(dir, id), Vec::from_iter(defined.iter().map(|&id| path(dir, id))));
    let partial = file.with_extension("tmp");
    warn("save", &file, bytes.and_then(|bytes| fs::write(&partial, bytes)).and_then(|()| fs::rename(&partial, &file)));
    for other in own_files::list(dir, own_files::is_graph_file).unwrap_or_default() {
        if !kept.contains(&other) {
            warn("remove", &other, fs::remove_file(&other));
        }
    }
}

pub(super) fn remove(dir: &Path, id: u64) {
    warn("remove", &path(dir, id), fs::remove_file(path(dir, id)));
}
