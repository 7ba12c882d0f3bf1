//! Detects the format of the input, and converts it to an RDB file if necessary.

use std::fs::{self, File};
use std::io::{self, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use super::super::{AdminError, terminal};
use super::tally::Tally;
use crate::ordered::ColdSort;
use crate::server::persistence::save::replay::{AofFiles, Replay, ReplayError};
use crate::storage::rdb::file::{FileReader, Record};
use crate::storage::{EncodingSettings, aof};

pub(super) type Reader = FileReader<BufReader<Box<dyn Read>>>;

const READ_BYTES: usize = 1 << 20;
/// The auxiliary fields that mark an append-only file are within this many bytes of its start.
const HEADER_BYTES: u64 = 4096;

/// Returns the files to import for a path: the path itself, or the data files in a directory.
pub(super) fn files(path: &Path) -> Result<Vec<PathBuf>, AdminError> {
    if path.as_os_str() == "-" || !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let chosen =
        choose(path).map_err(|error| AdminError::File { path: path.to_owned(), message: error.to_string() })?;
    chosen.iter().for_each(|file| terminal::print(format_args!("reading {}\n", file.display())));
    Ok(chosen)
}

fn choose(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let named = |dir: &Path, prefix: &str, suffix: &str| -> io::Result<Vec<PathBuf>> {
        let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.retain(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(prefix)
                && name.ends_with(suffix)
                && !name.starts_with("temp-")
                && !aof::has_part_name(path)
        });
        paths.cold_sort();
        Ok(paths)
    };
    // `redis-cli --cluster backup` writes one file per master.
    let backups = named(dir, "redis-node-", ".rdb")?;
    if !backups.is_empty() && dir.join("nodes.json").is_file() {
        return Ok(backups);
    }
    let mut manifests = named(dir, "", ".manifest")?;
    for folder in named(dir, "", "")?.iter().filter(|path| path.is_dir()) {
        // Ignore an unreadable folder, such as lost+found, unless it is Redis's `appendonlydir`.
        match named(folder, "", ".manifest") {
            Err(_) if !folder.ends_with("appendonlydir") => {}
            found => manifests.extend(found?),
        }
    }
    if manifests.is_empty() && fs::read_dir(dir.join("appendonlydir")).is_ok_and(|mut it| it.next().is_some()) {
        return Err(io::Error::other("appendonlydir has no manifest; name the file to import"));
    }
    let logs = if manifests.is_empty() { named(dir, "", ".aof")? } else { manifests };
    let dumps = named(dir, "", ".rdb")?;
    // Do not pick the newer file: Redis writes the RDB file last at shutdown even if it loads the append-only file.
    if let ([log, ..], [dump, ..]) = (&logs[..], &dumps[..]) {
        return Err(io::Error::other(format!(
            "it holds both {} and {}, and either may be outdated; name the first if Redis ran with 'appendonly yes', and \
             otherwise the second",
            log.display(),
            dump.display()
        )));
    }
    match [logs, dumps].into_iter().find(|found| !found.is_empty()) {
        Some(found) if found.len() == 1 => Ok(found),
        Some(found) => {
            let names: Vec<_> = found.iter().take(5).map(|path| path.display().to_string()).collect();
            Err(io::Error::other(format!("it holds several data sets; name one: {}", names.join(", "))))
        }
        None => Err(io::Error::other("the directory holds no manifest, append-only file or RDB file")),
    }
}

/// An open input, with its size if known.
pub(super) enum Input {
    Rdb(Box<dyn Read>, Option<u64>),
    Aof(Box<dyn Read>, Option<u64>),
    Manifest(AofFiles),
}

impl Input {
    /// Opens a file or stdin. Records in `tally` if it is only one of several append-only files.
    pub(super) fn open(path: &Path, tally: &mut Tally) -> Result<Self, ReplayError> {
        let has_extension = |wanted: &str| path.extension().is_some_and(|it| it.eq_ignore_ascii_case(wanted));
        let (mut input, size): (Box<dyn Read>, _) = if path.as_os_str() == "-" {
            (Box::new(io::stdin()), None)
        } else {
            let file = File::open(path)?;
            let found = file.metadata()?;
            (Box::new(file), found.is_file().then_some(found.len()))
        };
        let mut header = Vec::new();
        input.by_ref().take(HEADER_BYTES).read_to_end(&mut header)?;
        if has_extension("manifest") || header.starts_with(b"file ") {
            size.ok_or_else(|| io::Error::other("a manifest cannot come from a pipe: name the file or its directory"))?;
            return Ok(Self::Manifest(AofFiles::of_manifest(path)?));
        }
        let mut is_append_only = has_extension("aof") || aof::has_text_start(&header);
        tally.is_aof_part |= aof::has_part_name(path);
        if let Ok(mut reader) = FileReader::new(&header[..]) {
            while let Ok(Some(Record::Aux(name, value))) = reader.next_record() {
                is_append_only |= aof::marks_start(&name, &value);
                // A base file renamed to, say, `appendonly.aof` is complete: Redis 7 loads it without a manifest.
                tally.is_aof_part |= aof::marks_base(&name, &value) && !has_extension("aof");
            }
        }
        let input = Box::new(Cursor::new(header).chain(input));
        Ok(if is_append_only { Self::Aof(input, size) } else { Self::Rdb(input, size) })
    }

    pub(super) fn is_append_only(&self) -> bool {
        !matches!(self, Self::Rdb(..))
    }

    /// Returns an RDB reader. Append-only files are replayed into a temporary RDB file first.
    pub(super) fn into_reader(self, tally: &mut Tally) -> Result<Reader, ReplayError> {
        let (input, size) = match self {
            Self::Rdb(input, size) => (input, size),
            Self::Aof(input, size) => replayed(tally, size, |replay| replay.file(input, true))?,
            Self::Manifest(files) => replayed(tally, Some(files.bytes), |replay| replay.files(&files))?,
        };
        tally.begin(size);
        Ok(FileReader::new(BufReader::with_capacity(READ_BYTES, input))?)
    }
}

fn replayed(
    tally: &mut Tally,
    size: Option<u64>,
    read: impl FnOnce(&mut Replay<'_>) -> Result<(), ReplayError>,
) -> Result<(Box<dyn Read>, Option<u64>), ReplayError> {
    tally.begin(size);
    let mut replay = Replay::new(&EncodingSettings::default(), true, tally)?;
    read(&mut replay)?;
    let file = replay.finish(&std::env::temp_dir())?;
    let size = file.metadata()?.len();
    Ok((Box::new(file), Some(size)))
}
