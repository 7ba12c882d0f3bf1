//! Recognises the files that kvorum creates in the folders `log`, `metadata` and `shard-N`.
//!
//! These folder names are common, and the folders may contain other people's files. So kvorum deletes only the files
//! that it recognises, and a folder only once it is empty.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::ordered::ColdSort;

/// The names of marker files and other small files. Each may also exist with the suffix `.tmp`.
const RECORDS: &str = "DAMAGED FORGOTTEN LOCK MOUNT OTHER-HISTORY OUTDATED REBUILD RESTORED RESTORED-ALONE UNTRUSTED \
                       failed-parts last-departure lasting-no-sweeps panics reserve slow-scripts";

/// Returns whether `name` is a log segment, including a temporary, spare or damaged one.
pub(crate) fn is_segment(name: &str) -> bool {
    let Some((number, "log" | "tmp" | "spare.tmp" | "damaged")) = name.split_once('.') else { return false };
    number.len() == 16 && number.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether `name` is the graph file of a search index, including a temporary one.
pub(crate) fn is_graph_file(name: &str) -> bool {
    let Some((id, "kvg" | "tmp")) = name.strip_prefix("graphs-").and_then(|it| it.split_once('.')) else {
        return false;
    };
    id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether the log, a raft group or an engine creates a file or directory with this name.
pub(crate) fn is_own(name: &str) -> bool {
    let (stem, extension) = name.split_once('.').unwrap_or((name, ""));
    if let Some(index) = stem.strip_prefix("snapshot-") {
        let is_index = index.len() == 20 && index.bytes().all(|byte| byte.is_ascii_digit());
        return is_index && (extension == "kvs" || extension.ends_with("tmp"));
    }
    is_graph_file(name)
        || matches!((stem, extension), ("lsm" | "btree", "" | "new" | "old" | "dead"))
        || (matches!(extension, "" | "tmp") && RECORDS.split(' ').any(|record| record == stem))
        || is_segment(name)
}

/// Returns the sorted entries of `dir` whose names match `is_wanted`. A missing directory has no entries.
pub(crate) fn list(dir: &Path, is_wanted: fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_wanted) {
            found.push(entry.path());
        }
    }
    found.cold_sort();
    Ok(found)
}

/// Durably deletes the entries of `dir` whose names match `is_wanted`.
pub(crate) fn remove(dir: &Path, is_wanted: fn(&str) -> bool) -> io::Result<()> {
    let paths = list(dir, is_wanted)?;
    for path in &paths {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    if paths.is_empty() { Ok(()) } else { super::sync_dir(dir) }
}
