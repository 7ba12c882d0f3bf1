//! Decides which RDB files the server may overwrite: only its own last saves (`last_saves`).
//!
//! Backup jobs copy `dbfilename`, so a save must end up under that name. Another file with the name is set aside if the
//! start has loaded it or was told to ignore it. A file that arrived later may be a backup for the next start, or a
//! running server's, so it stays, and the save gets a fallback name.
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

use super::known;
use super::last_saves::LastSaves;
use crate::datadir::{DataDir, DataDirError, data_directories};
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
    /// Another program or server, or the file is a backup or unreadable.
    Other,
}

/// The RDB files of a data directory. All methods block.
pub(super) struct RdbFiles<'d> {
    pub(super) dir: PathBuf,
    pub(super) id: String,
    cluster_id: Option<u128>,
    data_dir: &'d DataDir,
    /// Without the record, the ID alone identifies this server's files.
    saves: Option<LastSaves>,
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

impl<'d> RdbFiles<'d> {
    pub(super) fn of(dir: PathBuf, data_dir: &'d DataDir) -> Result<Self, DataDirError> {
        Ok(Self {
            dir,
            cluster_id: data_dir.cluster_id().ok().flatten(),
            id: data_dir.node_id()[NODE_NUMBER_DIGITS..].to_owned(),
            data_dir,
            saves: LastSaves::read(data_dir)?,
        })
    }

    pub(super) fn knows_last_saves(&self) -> bool {
        self.saves.is_some()
    }

    pub(super) fn writer(&self, name: &str) -> Writer {
        let path = self.dir.join(name);
        match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Writer::Nobody,
            // Only a cache runs with a `dir` that it may not enter. It has warned of that, and its saves fail.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Writer::Nobody,
            // A file cannot replace a directory, so the save will report the error.
            Ok(found) if found.is_dir() => Writer::Nobody,
            _ if path.is_file() && self.is_last_save(name, &path) => Writer::ThisServer,
            _ => Writer::Other,
        }
    }

    fn is_last_save(&self, name: &str, path: &Path) -> bool {
        let is_own = match header(path).get(ID_FIELD) {
            Some(id) => id == self.id.as_bytes(),
            None => is_from_kvorum(path) && matches!(self.data_dir.path().join(IDS_MARKER).try_exists(), Ok(false)),
        };
        is_own && self.saves.as_ref().is_none_or(|saves| saves.has(name, path))
    }

    /// Returns whether another server with a data directory in the same `dir` saved the file.
    pub(super) fn is_from_sibling(&self, path: &Path) -> bool {
        let Some(id) = header(path).remove(ID_FIELD).filter(|id| !id.is_empty() && id != self.id.as_bytes()) else {
            return false;
        };
        let has_id = |directory: &PathBuf| {
            fs::read(directory.join("node-id")).is_ok_and(|node_id| node_id.trim_ascii().ends_with(&id))
        };
        data_directories(&self.dir).iter().any(has_id)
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

    /// Returns the names of this server's last saves.
    pub(super) fn all_own(&self) -> impl Iterator<Item = String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| self.writer(name) == Writer::ThisServer)
    }

    /// Records the last saves with their current times. Called at every start.
    pub(super) fn record_last_saves(&self) -> Result<(), DataDirError> {
        let mut saves = LastSaves::default();
        // A file that has vanished meanwhile needs no line.
        self.all_own().for_each(|name| drop(saves.add(&name, &self.dir.join(&name))));
        saves.write(self.data_dir)
    }

    /// Renames a finished file to `name`, or to the fallback if a file that must stay has it. Returns the name used.
    pub(super) fn install(mut self, file: File, temporary: &Path, name: &str) -> io::Result<String> {
        let fallback = fallback_name(name);
        // After a crash at any step, the start must recognise the old save or the new one.
        self.edit_saves(|saves| saves.add(name, temporary).and_then(|()| saves.add(&fallback, temporary)))?;
        let used = if self.rename_unless_taken(&file, temporary, name)? {
            name
        } else if !self.rename_unless_taken(&file, temporary, &fallback)? {
            let problem = format!(
                "neither this file nor {fallback} was written by this server; move one away, or change dbfilename"
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, problem));
        } else if self.set_aside(name, &file)? && self.rename_unless_taken(&file, &self.dir.join(&fallback), name)? {
            name
        } else {
            &fallback
        };
        File::open(&self.dir)?.sync_all()?;
        if used == name {
            known::forget(self.data_dir, name).map_err(io::Error::other)?;
            // Remove the stale fallback file, so that it is not mistaken for the current one.
            if self.writer(&fallback) == Writer::ThisServer {
                fs::remove_file(self.dir.join(&fallback))?;
            }
        }
        let path = self.dir.join(used);
        self.edit_saves(|saves| {
            [name, &fallback].into_iter().for_each(|name| saves.remove(name));
            saves.add(used, &path)
        })?;
        Ok(used.to_owned())
    }

    fn edit_saves(&mut self, edit: impl FnOnce(&mut LastSaves) -> io::Result<()>) -> io::Result<()> {
        let Some(saves) = &mut self.saves else { return Ok(()) };
        edit(saves).and_then(|()| saves.write(self.data_dir).map_err(io::Error::other))
    }

    /// Renames the file `name` to `NAME.kept-N` if the start has seen it, and gives its permissions to its `successor`.
    /// Returns whether it did.
    fn set_aside(&self, name: &str, successor: &File) -> io::Result<bool> {
        if !known::is_known(self.data_dir, &self.dir, name).map_err(io::Error::other)? {
            return Ok(false);
        }
        let mut places = (1..).map(|number| self.dir.join(format!("{name}.kept-{number}")));
        let place = places.find(|path| path.symlink_metadata().is_err()).expect("the numbers do not end");
        inherit_permissions(successor, &self.dir.join(name))?;
        fs::rename(self.dir.join(name), &place)?;
        tracing::info!("renamed the earlier {name} to {}, because saves need its name", place.display());
        Ok(true)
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
        let data_dir = DataDir::open(dir.path()).unwrap();
        let files = RdbFiles { id: "ab".to_owned(), ..RdbFiles::of(dir.path().to_owned(), &data_dir).unwrap() };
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
