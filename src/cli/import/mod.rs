//! `kvorum import`: sends the keys from Redis's files, or from a running server, to a server or a cluster.

mod copy;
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
use super::{AdminError, Node};
use crate::server::dispatch;
use crate::storage::rdb;
use crate::storage::rdb::file::{Entry, FileError, Record};

const STOPPED: &str = "INCOMPLETE: the import stopped here, and the rest of the file was not imported";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportOptions {
    /// The file or directory; `-` is stdin.
    pub file: PathBuf,
    /// A server to copy from, instead of `file`.
    pub source: Option<Node>,
    /// The target.
    pub node: Node,
    /// Import only this database.
    pub db: Option<u16>,
    /// Overwrite existing keys.
    pub replace: bool,
    /// Only validate the source and all its values, without connecting to the target.
    pub check: bool,
    /// Redis's `rename-command` lines: each command, with the name that it has in the append-only files.
    pub renames: Vec<(String, String)>,
}

/// Imports a file, a directory, or the keys of a server. Returns the text to print, and whether everything was
/// imported.
///
/// # Errors
/// If a file cannot be read, or a server fails.
pub fn import(options: &ImportOptions) -> Result<(String, bool), AdminError> {
    if let Some(source) = &options.source {
        return copy::copy(source, options);
    }
    dispatch::renames::enforce_pairs(&options.renames).map_err(|(name, error)| AdminError::File {
        path: options.file.clone(),
        message: format!("--rename-command {name}: {error}"),
    })?;
    let (mut tally, mut format) = (Tally::new(), String::new());
    for path in input::files(&options.file)? {
        let in_file = |message| AdminError::File { path: path.clone(), message };
        let input = Input::open(&path, &mut tally).map_err(|error| in_file(error.to_string()))?;
        let is_append_only = input.is_append_only();
        if is_append_only && !options.check {
            // Connect once now, so that a wrong address or password is reported before the long replay.
            Pipeline::open(&options.node.address, &options.node.credentials)?;
        }
        let reader = input.into_reader(&mut tally);
        tally.progress.end();
        let mut reader = reader.map_err(|error| in_file(error.to_string()))?;
        format =
            if is_append_only { "append-only file".to_owned() } else { format!("RDB version {}", reader.version()) };
        if options.check {
            let checked = check(&mut reader, &mut tally, options.db);
            tally.progress.end();
            checked.map_err(|error| in_file(format!("{error}{}", tally.notes())))?;
        } else {
            let sent = send(&mut reader, &mut Sender::open(&options.node, options.replace, &mut tally)?, options.db);
            tally.progress.end();
            sent?.map_err(|error| in_file(format!("{error}\n{STOPPED}\n{}", tally.summary())))?;
        }
    }
    let text = if options.check { format!("{format}, {} keys{}", tally.read, tally.notes()) } else { tally.summary() };
    Ok((text + "\n", tally.is_complete()))
}

/// Returns whether a record is a key outside the selected database.
fn is_excluded(record: &Record<'_>, only: Option<u16>) -> bool {
    let (Record::Key(Entry { db, .. }) | Record::Unsupported(db, ..)) = record else { return false };
    only.is_some_and(|only| only != db.0)
}

/// Sends a whole file. The inner error is a read error of the file; the keys before it are still stored.
fn send(reader: &mut Reader, sender: &mut Sender<'_>, only: Option<u16>) -> Result<Result<(), FileError>, AdminError> {
    let read = loop {
        match reader.next_record() {
            Ok(Some(record)) if is_excluded(&record, only) => {}
            Ok(Some(Record::Key(entry))) => sender.key(entry)?,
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
                if let Err(error) = rdb::decode(entry.value) {
                    tally.fail(entry.db, &entry.key, &error.to_string());
                }
            }
            Record::Functions(_) => tally.functions += 1,
            other => tally.skip(&other),
        }
        tally.progress.update(reader.offset(), tally.read);
    }
    Ok(())
}
