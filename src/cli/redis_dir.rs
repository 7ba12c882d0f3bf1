//! `kvorum export --redis-dir`: installs an export in a directory so that Redis loads it, with or without `appendonly`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use tempfile::TempPath;

use super::AdminError;
use super::pipeline::Pipeline;
use crate::disk::sync_dir;
use crate::settings::Setting;

/// A directory, and the file names under which Redis looks for its data there.
pub(super) struct RedisDir {
    dir: PathBuf,
    /// `dbfilename`, `appenddirname` and `appendfilename`.
    names: [String; 3],
}

impl RedisDir {
    /// Takes the names from the server's settings. Fails if the directory already has such files, unless `may_move` is
    /// set.
    pub(super) fn new(dir: &Path, node: &mut Pipeline, may_move: bool) -> Result<Self, AdminError> {
        let mut name = |setting: Setting| {
            let spec = setting.spec();
            let Some(name) = node.setting(spec.name)? else {
                super::terminal::print_error(format_args!(
                    "warning: cannot read {}; assuming {}\n",
                    spec.name, spec.default
                ));
                return Ok(spec.default.to_owned());
            };
            let is_name = Path::new(&name).file_name().is_some_and(|last| *last == *name);
            if is_name { Ok(name) } else { Err(node.strange(&format!("{} is not a file name", spec.name))) }
        };
        let names = [name(Setting::Dbfilename)?, name(Setting::Appenddirname)?, name(Setting::Appendfilename)?];
        let this = Self { dir: dir.to_owned(), names };
        if let Some(name) = this.existing().first().filter(|_| !may_move) {
            let message = "it already exists; use --force to move Redis's files to a folder before-export-N".to_owned();
            return Err(AdminError::File { path: dir.join(name), message });
        }
        Ok(this)
    }

    /// Returns Redis's existing files. Several instances may share `appenddirname`, so only the files of this
    /// `appendfilename` count.
    fn existing(&self) -> Vec<PathBuf> {
        let [rdb, folder, aof] = &self.names;
        let entries = fs::read_dir(self.dir.join(folder)).into_iter().flatten().flatten();
        let is_part = |name: &str| {
            name.strip_prefix(aof.as_str()).is_some_and(|rest| {
                let kind = rest.trim_start_matches(|it: char| it == '.' || it.is_ascii_digit());
                rest.is_empty()
                    || rest == ".manifest"
                    || (rest.starts_with('.') && matches!(kind, "base.rdb" | "base.aof" | "incr.aof"))
            })
        };
        let parts = entries.map(|entry| entry.file_name()).filter(|name| name.to_str().is_some_and(is_part));
        let single =
            [rdb, aof].into_iter().map(PathBuf::from).filter(|name| self.dir.join(name).symlink_metadata().is_ok());
        single.chain(parts.map(|name| Path::new(folder).join(name))).collect()
    }

    /// Installs an RDB file that is already synced and in the directory. Returns the text to print.
    pub(super) fn install(&self, export: TempPath) -> io::Result<String> {
        let [rdb, folder, aof] = &self.names;
        let (existing, mut text) = (self.existing(), String::new());
        if !existing.is_empty() {
            let mut places = (1..).map(|number| self.dir.join(format!("before-export-{number}")));
            let place = places.find(|path| path.symlink_metadata().is_err()).expect("the numbers do not end");
            crate::disk::create_dir_all(&place.join(folder))?;
            existing.iter().try_for_each(|name| fs::rename(self.dir.join(name), place.join(name)))?;
            sync_dir(&place.join(folder)).and_then(|()| sync_dir(&place))?;
            text = format!("moved the earlier files to {}\n", place.display());
        }
        let (rdb, folder, base_name) = (self.dir.join(rdb), self.dir.join(folder), format!("{aof}.1.base.rdb"));
        let (base, manifest) = (folder.join(&base_name), folder.join(format!("{aof}.manifest")));
        export.persist_noclobber(&rdb)?;
        crate::disk::create_dir_all(&folder)?;
        // A hard link is safe: Redis replaces both files, and never modifies them in place.
        fs::hard_link(&rdb, &base).or_else(|_| create(&base, &mut File::open(&rdb)?))?;
        create(&manifest, &mut format!("file \"{}\" seq 1 type b\n", base_name.as_bytes().escape_ascii()).as_bytes())?;
        if rustix::process::geteuid().is_root() {
            let owner = self.dir.metadata()?;
            for path in [&rdb, &base, &manifest, &folder] {
                lchown(path, Some(owner.uid()), Some(owner.gid()))?;
            }
        }
        sync_dir(&folder).and_then(|()| sync_dir(&self.dir))?;
        Ok(format!("{text}wrote {} and {}\n", rdb.display(), manifest.display()))
    }
}

fn create(path: &Path, content: &mut dyn io::Read) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    io::copy(content, &mut file)?;
    file.sync_all()
}
