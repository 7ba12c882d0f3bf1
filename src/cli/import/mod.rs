//! `kvorum import`: sends the keys from Redis's files, or from a running server, to a server or a cluster.

mod copy;
mod evictions;
mod input;
mod large;
mod sender;
mod source;
mod tally;
pub(super) mod url;
mod whole;

use std::path::PathBuf;

use self::input::{Input, Reader};
use self::sender::Sender;
use self::tally::Tally;
pub(super) use self::whole::{Loaded, load};
use super::pipeline::Pipeline;
use super::{AdminError, Node, indexes};
use crate::server::dispatch;
use crate::storage::rdb;
use crate::storage::rdb::file::{Entry, FileError, Record};

const STOPPED: &str = "INCOMPLETE: the import stopped here, and the rest of the file was not imported";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportOptions {
    /// The file or directory; `-` is stdin.
    pub(crate) file: PathBuf,
    /// A server to copy from, instead of `file`.
    pub(crate) source: Option<Node>,
    /// The target.
    pub(crate) node: Node,
    /// Import only this database.
    pub(crate) db: Option<u16>,
    /// Overwrite existing keys.
    pub(crate) replace: bool,
    /// Only validate the source and all its values, without connecting to the target.
    pub(crate) check: bool,
    /// Succeed even if some data is not imported.
    pub(crate) accepts_loss: bool,
    /// Redis's `rename-command` lines: each command, with the name that it has in the append-only files.
    pub(crate) renames: Vec<(String, String)>,
}

impl ImportOptions {
    pub(super) fn of_file(file: PathBuf, node: Node, replace: bool) -> Self {
        Self { file, source: None, node, db: None, replace, check: false, accepts_loss: false, renames: Vec::new() }
    }
}

/// Imports a file, a directory, or the keys of a server. Returns the text to print, and whether everything was
/// imported or its loss is accepted.
///
/// # Errors
/// If a file cannot be read, or a server fails.
pub fn import(options: &ImportOptions) -> Result<(String, bool), AdminError> {
    let mut tally = Tally::new();
    tally.accepts_loss = options.accepts_loss;
    let (text, is_complete) = match &options.source {
        Some(source) => copy::copy(source, options, &mut tally)?,
        None => (import_files(options, &mut tally)?, true),
    };
    Ok(match (is_complete && tally.is_complete(), options.accepts_loss) {
        (true, _) => (text, true),
        (false, true) => (text + "INCOMPLETE: the losses listed above are accepted\n", true),
        (false, false) => (
            text + "INCOMPLETE: fix the causes listed above, or accept them with 'kvorum import --accept-data-loss'\n",
            false,
        ),
    })
}

/// Returns the text to print.
fn import_files(options: &ImportOptions, tally: &mut Tally) -> Result<String, AdminError> {
    dispatch::renames::enforce_pairs(&options.renames).map_err(|(name, error)| AdminError::File {
        path: options.file.clone(),
        message: format!("--rename-command {name}: {error}"),
    })?;
    let mut format = String::new();
    for path in input::files(&options.file)? {
        let in_file = |message| AdminError::File { path: path.clone(), message };
        let input = Input::open(&path, tally).map_err(|error| in_file(error.to_string()))?;
        let is_append_only = input.is_append_only();
        if is_append_only && !options.check {
            // Connect once now, so that a wrong address or password is reported before the long replay.
            Pipeline::open(&options.node.address, &options.node.credentials)?;
        }
        let reader = input.into_reader(tally);
        tally.progress.end();
        let mut reader = reader.map_err(|error| in_file(error.to_string()))?;
        format =
            if is_append_only { "append-only file".to_owned() } else { format!("RDB version {}", reader.version()) };
        if options.check {
            let checked = check(&mut reader, tally, options.db);
            tally.progress.end();
            checked.map_err(|error| in_file(format!("{error}{}", tally.notes())))?;
        } else {
            let sent = send(&mut reader, &mut Sender::open(&options.node, options.replace, tally)?, options.db);
            tally.progress.end();
            sent?.map_err(|error| in_file(format!("{error}\n{STOPPED}\n{}", tally.summary())))?;
        }
    }
    if let Some(keys) = tally.stored_keys.take() {
        Sender::open(&options.node, options.replace, tally)?.find_evicted(keys)?;
    }
    let text = if options.check { format!("{format}, {} keys{}", tally.read, tally.notes()) } else { tally.summary() };
    Ok(text + "\n")
}

/// Returns whether a record is outside the selected database. Search indexes belong to database 0.
fn is_excluded(record: &Record<'_>, only: Option<u16>) -> bool {
    let db = match record {
        Record::Key(Entry { db, .. }) | Record::Unsupported(db, ..) => db.0,
        Record::Index(_) => 0,
        Record::ModuleData(data) if data.has_indexes() => 0,
        _ => return false,
    };
    only.is_some_and(|only| only != db)
}

/// Sends a whole file. The inner error is a read error of the file; the keys before it are still stored.
fn send(reader: &mut Reader, sender: &mut Sender<'_>, only: Option<u16>) -> Result<Result<(), FileError>, AdminError> {
    sender.watch_evictions()?;
    let read = loop {
        match reader.next_record() {
            Ok(Some(record)) if is_excluded(&record, only) => {}
            Ok(Some(Record::Key(entry))) if sender.tally.admits(entry.db, &entry.key, entry.value) => {
                sender.key(entry)?
            }
            Ok(Some(Record::Index(command))) => sender.index(&command)?,
            Ok(Some(Record::Functions(text))) => sender.library(&text)?,
            Ok(Some(other)) => sender.tally.skip(&other),
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
        sender.tally.progress.update(reader.offset(), sender.tally.read);
    };
    sender.finish()?;
    Ok(read)
}

/// Reads a file to its end, and decodes every value.
fn check(reader: &mut Reader, tally: &mut Tally, only: Option<u16>) -> Result<(), FileError> {
    while let Some(record) = reader.next_record()? {
        match record {
            _ if is_excluded(&record, only) => {}
            Record::Key(entry) => {
                tally.read += 1;
                if tally.admits(entry.db, &entry.key, entry.value)
                    && let Err(error) = rdb::decode(entry.value)
                {
                    tally.fail(entry.db, &entry.key, &error.to_string());
                }
            }
            Record::Functions(_) => tally.functions += 1,
            Record::Index(command) => tally.index(&command, indexes::check(&command).map_err(|why| why.to_string())),
            other => tally.skip(&other),
        }
        tally.progress.update(reader.offset(), tally.read);
    }
    Ok(())
}
