//! `kvorum import`: the keys of an RDB file, sent to a server or a cluster.
//!
//! Each key is a RESTORE with the very bytes of the file, and the server checks them. Any node of a cluster takes
//! any key. Two batches are under way at a time, so that neither side waits for the other.

mod tally;

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::tally::Tally;
use super::pipeline::Pipeline;
use super::{AdminError, Node};
use crate::clock;
use crate::limits::BULK_MAX_BYTES_DEFAULT;
use crate::resp::client::{Value, push_request};
use crate::storage::rdb;
use crate::storage::rdb::file::{Entry, FileError, FileReader, Record, aof};
use crate::types::{Db, human};

type Reader = FileReader<BufReader<Box<dyn Read>>>;

/// Bytes of requests that are sent together.
const BATCH_BYTES: usize = 1 << 20;
/// Keys that are sent together.
const BATCH_KEYS: usize = 512;
/// How often a request is repeated that the server could not take for the moment.
const ATTEMPTS_MAX: usize = 50;
/// How long it is waited between.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);
/// Bytes read from the file at a time.
const READ_BYTES: usize = 1 << 20;

const STOPPED: &str = "INCOMPLETE: the import stopped here, and the rest of the file was not imported";

/// What to import, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportOptions {
    /// The file; `-` is the standard input.
    pub file: PathBuf,
    /// Where to.
    pub node: Node,
    /// Only this database of the file.
    pub db: Option<u16>,
    /// Whether keys that are there already are replaced.
    pub replace: bool,
    /// Only look at the file: every value is read, and no server is asked.
    pub check: bool,
}

/// A request whose reply is awaited.
struct Sent {
    /// The key; `None` for a SELECT.
    key: Option<Vec<u8>>,
    db: Db,
    request: Vec<u8>,
}

/// What an error says about repeating the request.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The key is there already.
    Busy,
    /// It surely was not executed, and may be soon.
    Again,
    /// It is pointless to go on.
    Stop,
    /// This key cannot be stored.
    Failed,
}

fn verdict(message: &str, replace: bool) -> Verdict {
    let code = message.split(' ').next().unwrap_or_default();
    match code {
        "BUSYKEY" => Verdict::Busy,
        "CLUSTERDOWN" | "LOADING" | "TRYAGAIN" => Verdict::Again,
        "OOM" | "MISCONF" | "NOAUTH" | "NOPERM" | "WRONGPASS" | "READONLY" | "MOVED" => Verdict::Stop,
        // It may have been executed; to do it twice does no harm if it replaces.
        _ if message.starts_with("ERR outcome unknown") && replace => Verdict::Again,
        _ => Verdict::Failed,
    }
}

/// An import under way.
struct Import {
    node: Pipeline,
    replace: bool,
    selected: Db,
    /// The databases that were tried, with the reason if the server refuses one.
    databases: BTreeMap<u16, Option<String>>,
    /// Batches that were sent, the oldest first.
    sent: VecDeque<Vec<Sent>>,
    batch: Vec<Sent>,
    again: Vec<Sent>,
    value_bytes_max: usize,
    tally: Tally,
}

/// Imports a file.
///
/// # Errors
/// When the file or the server fails. The answer is what to print, and whether everything was stored.
pub fn import(options: &ImportOptions) -> Result<(String, bool), AdminError> {
    let in_file = |message| AdminError::File { path: options.file.clone(), message };
    let (mut reader, size) = open(&options.file)?;
    let mut tally = Tally::new(size, aof::has_base_name(&options.file));
    if options.check {
        let checked = check(&mut reader, &mut tally, options.db);
        tally.progress.end();
        checked.map_err(|error| in_file(format!("{error}{}", tally.notes())))?;
        let found = format!("RDB version {}, {} keys{}\n", reader.version(), tally.read, tally.notes());
        return Ok((found, tally.is_complete()));
    }
    let mut node = Pipeline::open(&options.node.address, &options.node.credentials)?;
    let value_bytes_max = value_bytes_max(&mut node)?;
    let mut import = Import {
        node,
        replace: options.replace,
        selected: Db(0),
        databases: BTreeMap::from([(0, None)]),
        sent: VecDeque::new(),
        batch: Vec::new(),
        again: Vec::new(),
        value_bytes_max,
        tally,
    };
    let ended = import.run(&mut reader, options.db);
    import.tally.progress.end();
    let summary = import.tally.summary();
    match ended? {
        Ok(()) => Ok((summary + "\n", import.tally.is_complete())),
        Err(error) => Err(in_file(format!("{error}\n{STOPPED}\n{summary}"))),
    }
}

/// Opens a file or the standard input. Also returns the size, if it is known.
fn open(path: &Path) -> Result<(Reader, Option<u64>), AdminError> {
    let in_file = |message| AdminError::File { path: path.to_owned(), message };
    let unreadable = |error: std::io::Error| in_file(error.to_string());
    let (input, size): (Box<dyn Read>, Option<u64>) = if path.as_os_str() == "-" {
        (Box::new(std::io::stdin()), None)
    } else if path.is_dir() {
        let problem = "it is a directory, and import takes one RDB file. If it holds append-only files";
        return Err(in_file(format!("{problem}, {}", aof::ADVICE)));
    } else {
        let file = File::open(path).map_err(unreadable)?;
        let size = file.metadata().map_err(unreadable)?.len();
        (Box::new(file), Some(size))
    };
    let mut input = BufReader::with_capacity(READ_BYTES, input);
    if aof::has_text_start(input.fill_buf().map_err(unreadable)?) {
        return Err(in_file(format!("it is not an RDB file but part of an append-only file: {}", aof::ADVICE)));
    }
    Ok((FileReader::new(input).map_err(|error| in_file(error.to_string()))?, size))
}

/// Whether a record is a key of another database than the one to import.
fn is_excluded(record: &Record<'_>, only: Option<u16>) -> bool {
    let (Record::Key(Entry { db, .. }) | Record::ModuleValue(db, _)) = record else { return false };
    only.is_some_and(|only| only != db.0)
}

/// The longest argument that the server takes.
fn value_bytes_max(node: &mut Pipeline) -> Result<usize, AdminError> {
    let default = usize::try_from(BULK_MAX_BYTES_DEFAULT).unwrap_or(usize::MAX);
    let reply = match node.call(&[b"CONFIG", b"GET", b"proto-max-bulk-len"]) {
        Ok(reply) => reply,
        // Whoever may not look at settings may have the right to store keys.
        Err(AdminError::Refused { message, .. })
            if verdict(&message, false) == Verdict::Failed || message.starts_with("NOPERM") =>
        {
            return Ok(default);
        }
        Err(error) => return Err(error),
    };
    Ok(match reply {
        Value::Array(pair) => match pair.get(1) {
            Some(Value::Bytes(text)) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()),
            _ => None,
        },
        _ => None,
    }
    .unwrap_or(default))
}

impl Import {
    /// Sends the whole file. The inner error is the file's; the keys before it are stored all the same.
    fn run(&mut self, reader: &mut Reader, only: Option<u16>) -> Result<Result<(), FileError>, AdminError> {
        let read = loop {
            match reader.next_record() {
                Ok(Some(record)) if is_excluded(&record, only) => {}
                Ok(Some(Record::Key(entry))) => self.key(entry)?,
                Ok(Some(Record::Functions(text))) => self.library(&text)?,
                Ok(Some(other)) => self.tally.skip(&other),
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
            self.tally.progress.update(reader.offset(), self.tally.read);
        };
        self.finish()?;
        Ok(read)
    }

    fn library(&mut self, text: &[u8]) -> Result<(), AdminError> {
        self.finish()?;
        let replace: &[&[u8]] = if self.replace { &[b"REPLACE"] } else { &[] };
        match self.node.call(&[&[b"FUNCTION", &b"LOAD"[..]], replace, &[text]].concat()) {
            Ok(_) => {}
            Err(AdminError::Refused { message, .. }) if verdict(&message, false) == Verdict::Failed => {
                // The files of all nodes of a cluster have the same libraries.
                if !self.node.libraries()?.iter().any(|other| other == text) {
                    self.tally.fail_library(text, &message);
                    return Ok(());
                }
            }
            Err(error) => return Err(error),
        }
        self.tally.functions += 1;
        Ok(())
    }

    fn key(&mut self, entry: Entry<'_>) -> Result<(), AdminError> {
        self.tally.read += 1;
        if entry.expires_at.is_some_and(|at| at < clock::now()) {
            self.tally.expired += 1;
            return Ok(());
        }
        let (db, key) = (entry.db, entry.key.clone());
        if let Some(reason) = self.refusal_of(db)? {
            self.tally.fail(db, &key, &reason);
            return Ok(());
        }
        let args = entry.into_restore(self.replace);
        if let Some(long) = args.iter().find(|arg| arg.len() > self.value_bytes_max) {
            let message = format!(
                "its size of {} exceeds the server's limit; raise proto-max-bulk-len",
                human::bytes(long.len() as u64)
            );
            self.tally.fail(db, &key, &message);
            return Ok(());
        }
        let mut request = Vec::new();
        push_request(&mut request, &args);
        self.select(db);
        self.node.push_raw(&request);
        self.batch.push(Sent { key: Some(key), db, request });
        if self.node.unsent_bytes() >= BATCH_BYTES || self.batch.len() >= BATCH_KEYS {
            self.send()?;
        }
        Ok(())
    }

    /// Why the server has no such database, if so. The first SELECT of each database is sent alone: were it to fail in a
    /// pipeline, the keys behind it would land in the database before.
    fn refusal_of(&mut self, db: Db) -> Result<Option<String>, AdminError> {
        if let Some(known) = self.databases.get(&db.0) {
            return Ok(known.clone());
        }
        self.finish()?;
        let refusal = match self.node.call(&[b"SELECT", db.0.to_string().as_bytes()]) {
            Ok(_) => {
                self.selected = db;
                None
            }
            Err(AdminError::Refused { message, .. }) if message.contains("out of range") => {
                Some(format!("{message}; the server's 'databases' setting must be at least {}", u32::from(db.0) + 1))
            }
            Err(AdminError::Refused { message, .. }) => Some(format!("the database cannot be selected: {message}")),
            Err(error) => return Err(error),
        };
        self.databases.insert(db.0, refusal.clone());
        Ok(refusal)
    }

    fn select(&mut self, db: Db) {
        if std::mem::replace(&mut self.selected, db) != db {
            self.node.push(&[b"SELECT", db.0.to_string().as_bytes()]);
            self.batch.push(Sent { key: None, db, request: Vec::new() });
        }
    }

    /// Sends the batch, and reads the replies of the one before it.
    fn send(&mut self) -> Result<(), AdminError> {
        self.node.send()?;
        self.sent.push_back(std::mem::take(&mut self.batch));
        if self.sent.len() > 1 {
            self.read_batch()?;
        }
        Ok(())
    }

    fn read_batch(&mut self) -> Result<(), AdminError> {
        for sent in self.sent.pop_front().into_iter().flatten() {
            let reply = self.node.reply()?;
            self.judge(sent, reply)?;
        }
        Ok(())
    }

    fn judge(&mut self, sent: Sent, reply: Value) -> Result<(), AdminError> {
        let Value::Error(message) = reply else {
            self.tally.stored += u64::from(sent.key.is_some());
            return Ok(());
        };
        let Some(key) = &sent.key else {
            let message = format!("database {} cannot be selected: {message}", sent.db.0);
            return Err(self.node.strange(&message));
        };
        match verdict(&message, self.replace) {
            Verdict::Busy => self.tally.exists(sent.db, key),
            Verdict::Again => self.again.push(sent),
            Verdict::Failed => self.tally.fail(sent.db, key, &message),
            Verdict::Stop => {
                self.tally.fail(sent.db, key, &message);
                return Err(self.node.refused(format!("{message}\n{STOPPED}\n{}", self.tally.summary())));
            }
        }
        Ok(())
    }

    /// Sends what is left and waits for all replies; repeats what the server could not take.
    fn finish(&mut self) -> Result<(), AdminError> {
        for _ in 0..ATTEMPTS_MAX {
            self.send()?;
            while !self.sent.is_empty() {
                self.read_batch()?;
            }
            let again = std::mem::take(&mut self.again);
            if again.is_empty() {
                return Ok(());
            }
            std::thread::sleep(ATTEMPT_PAUSE);
            for sent in again {
                self.select(sent.db);
                self.node.push_raw(&sent.request);
                self.batch.push(sent);
                if self.node.unsent_bytes() >= BATCH_BYTES {
                    self.send()?;
                }
            }
        }
        self.send()?;
        while !self.sent.is_empty() {
            self.read_batch()?;
        }
        for sent in std::mem::take(&mut self.again) {
            self.tally.fail(
                sent.db,
                &sent.key.unwrap_or_default(),
                "the server was still unavailable after repeated retries",
            );
        }
        Ok(())
    }
}

/// Reads a file to its end, and every value of it.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_judged_by_what_they_say() {
        assert_eq!(verdict("BUSYKEY Target key name already exists.", false), Verdict::Busy);
        assert_eq!(verdict("CLUSTERDOWN no leader", false), Verdict::Again);
        assert_eq!(verdict("OOM command not allowed", true), Verdict::Stop);
        assert_eq!(verdict("ERR outcome unknown: lost", true), Verdict::Again);
        assert_eq!(verdict("ERR outcome unknown: lost", false), Verdict::Failed);
        assert_eq!(verdict("ERR Bad data format", true), Verdict::Failed);
    }
}
