//! Decides which RDB files the server may overwrite: only those that it wrote from this data directory.
//!
//! A saved file carries the directory's ID in the auxiliary field `kvorum-dir`. Redis ignores the field and does not
//! write it back. Builds of feature level 4 and below wrote no ID. Their files count as the directory's own unless it
//! has the marker `RDB-IDS`, which is created in every new directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::datadir::DataDir;
use crate::settings::inherit_permissions;
use crate::storage::rdb::file::{FileReader, Record};

/// The auxiliary field with the directory's ID. Empty in a file for a Redis replica, whose copy must not count as ours.
pub(super) const ID_FIELD: &[u8] = b"kvorum-dir";
/// Marks a directory in which the server has never saved a file without an ID.
pub(super) const IDS_MARKER: &str = "RDB-IDS";
/// The auxiliary fields that kvorum writes are within this many bytes of the start of the file.
const HEADER_MAX_BYTES: u64 = 4096;
/// The directory's ID omits these leading digits of the node ID, which change in a conversion to a cluster.
const NODE_NUMBER_DIGITS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    Nobody,
    ThisServer,
    /// Another program or server, or the file is unreadable.
    Other,
}

/// The RDB files of a data directory. All methods block.
#[derive(Clone)]
pub(super) struct RdbFiles {
    pub(super) dir: PathBuf,
    pub(super) id: String,
    cluster_id: Option<u128>,
    ids_marker: PathBuf,
}

/// Returns the name to save under while a file that this server did not write has the configured name.
pub(super) fn fallback_name(name: &str) -> String {
    format!("kvorum-{name}")
}

/// Reads the auxiliary fields at the start of an RDB file. The result is empty for any other file.
fn header(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut fields = BTreeMap::new();
    if let Ok(file) = File::open(path)
        && let Ok(mut reader) = FileReader::new(BufReader::new(file.take(HEADER_MAX_BYTES)))
    {
        while let Ok(Some(Record::Aux(name, value))) = reader.next_record() {
            fields.insert(name, value);
        }
    }
    fields
}

/// Returns whether any kvorum server saved the file. Several servers may share a `dbfilename`.
pub(super) fn is_from_kvorum(path: &Path) -> bool {
    let fields = header(path);
    // `kvorum export` does not write `used-mem`.
    ["kvorum-ver", "used-mem"].iter().all(|name| fields.contains_key(name.as_bytes()))
}

impl RdbFiles {
    pub(super) fn of(dir: PathBuf, data_dir: &DataDir) -> Self {
        Self {
            dir,
            cluster_id: data_dir.cluster_id().ok().flatten(),
            ids_marker: data_dir.path().join(IDS_MARKER),
            id: data_dir.node_id()[NODE_NUMBER_DIGITS..].to_owned(),
        }
    }

    pub(super) fn writer(&self, name: &str) -> Writer {
        let path = self.dir.join(name);
        match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Writer::Nobody,
            // A file cannot replace a directory, so the save will report the error.
            Ok(found) if found.is_dir() => Writer::Nobody,
            _ if path.is_file() && self.is_own(&path) => Writer::ThisServer,
            _ => Writer::Other,
        }
    }

    fn is_own(&self, path: &Path) -> bool {
        match header(path).get(ID_FIELD) {
            Some(id) => id == self.id.as_bytes(),
            None => is_from_kvorum(path) && matches!(self.ids_marker.try_exists(), Ok(false)),
        }
    }

    /// Returns whether `kvorum export` created the file from this server or its cluster. Returns `None` for an export
    /// that does not name its source.
    pub(super) fn is_own_export(&self, path: &Path) -> Option<bool> {
        let fields = header(path);
        let Some(source) = fields.get(&b"kvorum-source"[..]).map(|it| String::from_utf8_lossy(it)) else {
            return (!fields.contains_key(&b"kvorum-ver"[..])).then_some(false);
        };
        let (node, cluster) = source.split_once(' ')?;
        Some(node.ends_with(&self.id) || self.cluster_id.is_some_and(|id| format!("{id:032x}") == cluster))
    }

    /// Returns the name of any file that this server has saved.
    pub(super) fn any_own(&self) -> Option<String> {
        let mut names =
            fs::read_dir(&self.dir).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        names.find(|name| self.writer(name) == Writer::ThisServer)
    }

    /// Renames a finished file to `name`, or to the fallback if another writer's file has it. Returns the name used.
    pub(super) fn install(&self, file: File, temporary: &Path, name: &str) -> io::Result<String> {
        let fallback = fallback_name(name);
        let used = if self.rename_unless_taken(&file, temporary, name)? {
            name
        } else if self.rename_unless_taken(&file, temporary, &fallback)? {
            &fallback
        } else {
            let problem = format!(
                "neither this file nor {fallback} was written by this server; move one away, or change dbfilename"
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, problem));
        };
        File::open(&self.dir)?.sync_all()?;
        // Remove the stale fallback file, so that it is not mistaken for the current one.
        if used == name && self.writer(&fallback) == Writer::ThisServer {
            fs::remove_file(self.dir.join(&fallback))?;
        }
        Ok(used.to_owned())
    }

    fn rename_unless_taken(&self, file: &File, temporary: &Path, name: &str) -> io::Result<bool> {
        let path = self.dir.join(name);
        match self.writer(name) {
            Writer::Other => return Ok(false),
            Writer::ThisServer => {
                inherit_permissions(file, &path)?;
                fs::rename(temporary, &path)?;
            }
            // Use NOREPLACE, because a Redis in the same directory may be saving right now.
            Writer::Nobody => match renameat_with(CWD, temporary, CWD, &path, RenameFlags::NOREPLACE) {
                Err(Errno::EXIST) if !path.is_dir() => return Ok(false),
                // Some file systems, including NFS, do not support the flag.
                Err(Errno::INVAL | Errno::NOSYS) => fs::rename(temporary, &path)?,
                renamed => renamed?,
            },
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::rdb::file::FileWriter;

    #[test]
    fn only_files_saved_in_this_directory_are_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let files = RdbFiles {
            dir: dir.path().to_owned(),
            id: "ab".to_owned(),
            cluster_id: None,
            ids_marker: dir.path().join(IDS_MARKER),
        };
        let writer_of = |fields: &[(&str, &str)]| {
            let mut file = FileWriter::new(File::create(dir.path().join("dump.rdb")).unwrap(), true).unwrap();
            fields.iter().for_each(|(name, value)| file.aux(name.as_bytes(), value.as_bytes()).unwrap());
            file.finish().unwrap();
            files.writer("dump.rdb")
        };
        let (memory, version) = (("used-mem", "1"), ("kvorum-ver", "0.1.0"));
        assert_eq!(files.writer("dump.rdb"), Writer::Nobody);
        assert_eq!(writer_of(&[memory, version, ("kvorum-dir", "ab")]), Writer::ThisServer);
        assert_eq!(writer_of(&[memory, version, ("kvorum-dir", "cd")]), Writer::Other);
        assert_eq!(writer_of(&[memory, version, ("kvorum-dir", "")]), Writer::Other, "a replica's copy");
        assert_eq!(writer_of(&[memory]), Writer::Other, "Redis's");
        assert_eq!(writer_of(&[version]), Writer::Other, "an export");
        assert_eq!(writer_of(&[memory, version]), Writer::ThisServer, "an older build's");
        File::create(dir.path().join(IDS_MARKER)).unwrap();
        assert_eq!(writer_of(&[memory, version]), Writer::Other, "no older build has used the directory");
    }
}
