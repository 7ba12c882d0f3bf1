//! `kvorum export`: writes all keys of a server or a cluster to an RDB file.
//!
//! The server sends a snapshot in reply to SYNC. The command re-encodes its values for the server that is to load the
//! file. An export that would lack anything writes no file, unless that loss is accepted.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::path::{Path, PathBuf};

use super::indexes::{self, Listing};
use super::keys::{Peer, Reach, reach};
use super::pipeline::Pipeline;
use super::progress::{Progress, Unit};
use super::redis_dir::RedisDir;
use super::{AdminError, Node, terminal};
use crate::clock;
use crate::resp::client::Value;
use crate::resp::error_kind::ErrorKind;
use crate::settings::inherit_permissions;
use crate::storage::rdb::file::{Entry, FileError, FileReader, FileWriter, Record};
use crate::storage::rdb::{self, Dialect, value_of};
use crate::types::{human, text};

const RIGHTS: &str = "the user needs +sync, +replconf, %R~* and all databases";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportOptions {
    /// The file to write; `-` is stdout.
    pub(crate) file: PathBuf,
    /// If set, `file` is a Redis server's directory, which gets an RDB file and append-only files.
    pub(crate) is_redis_dir: bool,
    pub(crate) node: Node,
    /// Export only this database.
    pub(crate) db: Option<u16>,
    /// Overwrite an existing file.
    pub(crate) force: bool,
    /// The kind of server that will load the file.
    pub(crate) dialect: Dialect,
    /// Also write the values that only kvorum can load.
    pub(crate) is_for_kvorum: bool,
    /// Write the file even if it lacks data.
    pub(crate) accepts_loss: bool,
}

struct Export<'o> {
    options: &'o ExportOptions,
    writer: FileWriter<File>,
    progress: Progress,
    indexes: Vec<indexes::Command>,
    keys: u64,
    losses: u64,
    /// The modules that Redis needs to load the file.
    modules: BTreeSet<&'static str>,
}

/// Runs the export. Returns the text to print, and `true`.
///
/// # Errors
/// If the server or the file system fails, or the file would lack data. Existing files are not touched until the new
/// one is complete.
pub fn export(options: &ExportOptions) -> Result<(String, bool), AdminError> {
    let in_file = |error| options.in_file(error);
    let is_piped = options.file.as_os_str() == "-" && !options.is_redis_dir;
    if is_piped && io::stdout().is_terminal() {
        return Err(in_file(io::Error::other("the standard output is a terminal; redirect it to a file or a pipe")));
    }
    if !is_piped && !options.is_redis_dir && options.file.exists() && !options.force {
        let message = "the file already exists; use --force to overwrite it".to_owned();
        return Err(AdminError::File { path: options.file.clone(), message });
    }
    let mut node = Pipeline::open(&options.node.address, &options.node.credentials)?;
    let redis_dir = options.is_redis_dir.then(|| RedisDir::new(&options.file, &mut node, options.force)).transpose()?;
    if is_piped {
        // Use a temporary file, because the RDB version in the header is known only at the end.
        let (mut file, summary) = write(node, tempfile::tempfile().map_err(in_file)?, options)?;
        let mut out = io::stdout().lock();
        file.rewind().and_then(|()| io::copy(&mut file, &mut out)).and_then(|_| out.flush()).map_err(in_file)?;
        terminal::print_error(summary);
        return Ok((String::new(), true));
    }
    let directory = options.file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let directory = if options.is_redis_dir { &options.file } else { directory };
    if options.is_redis_dir {
        crate::disk::create_dir_all(directory).map_err(in_file)?;
    }
    // The temporary file is created exclusively with mode 0600, and removed on an error.
    let part = tempfile::Builder::new().prefix("kvorum-export-").suffix(".part").tempfile_in(directory);
    let (file, part) = part.map_err(in_file)?.into_parts();
    let (file, summary) = write(node, file, options)?;
    inherit_permissions(&file, &options.file).and_then(|()| file.sync_all()).map_err(in_file)?;
    if let Some(redis_dir) = redis_dir {
        return Ok((summary + &redis_dir.install(part).map_err(in_file)?, true));
    }
    let renamed = if options.force { part.persist(&options.file) } else { part.persist_noclobber(&options.file) };
    renamed.map_err(|error| in_file(error.error))?;
    match crate::disk::sync_dir(directory) {
        // A directory that can be written but not read cannot be synced.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        synced => synced.map_err(in_file)?,
    }
    Ok((summary, true))
}

impl ExportOptions {
    fn in_file(&self, error: io::Error) -> AdminError {
        AdminError::File { path: self.file.clone(), message: error.to_string() }
    }

    /// Returns whether the export covers the database whose keys are indexed.
    fn has_indexes(&self) -> bool {
        self.db.unwrap_or(0) == 0
    }
}

/// Prepares the connection for SYNC. Returns the search indexes that the snapshot will not contain.
fn prepare(node: &mut Pipeline, options: &ExportOptions) -> Result<Option<Listing>, AdminError> {
    match node.call_with_retry(&[b"REPLCONF", b"kvorum-export", b"1"], true) {
        Err(AdminError::Refused { message, .. }) if ErrorKind::of(&message) == ErrorKind::Generic => {}
        reply => return reply.map(|_| None),
    }
    // Redis, Valkey and earlier releases send only the keys that the port serves.
    let mut peer = Peer::open(options.node.clone())?;
    if peer.is_stale_replica() || reach(&mut peer)? != Reach::All {
        let problem =
            "it may send only its own keys, or be a replica that lacks some; use 'kvorum import URL' on its primary";
        return Err(node.refused(problem.to_owned()));
    }
    node.ask(&[b"REPLCONF", b"capa", b"eof"])?;
    node.ask(&[b"REPLCONF", b"rdb-only", b"1"])?;
    if !peer.is_kvorum() {
        // Valkey sends expiring fields only to a replica of this version.
        node.ask(&[b"REPLCONF", b"version", b"9.0.0"])?;
    }
    Ok(Some(if options.has_indexes() { indexes::list(node)? } else { Listing::default() }))
}

/// Writes the RDB file. Returns the file, and the text to print.
fn write(mut node: Pipeline, file: File, options: &ExportOptions) -> Result<(File, String), AdminError> {
    let in_file = |error| options.in_file(error);
    let with_rights = |error| match error {
        AdminError::Refused { address, message } if ErrorKind::of(&message) == ErrorKind::NoPermission => {
            AdminError::Refused { address, message: format!("{message}; {RIGHTS}") }
        }
        other => other,
    };
    let mut export = Export {
        options,
        writer: FileWriter::new(file, true).map_err(in_file)?,
        progress: Progress::begin(None, Unit::Keys),
        indexes: Vec::new(),
        keys: 0,
        losses: 0,
        modules: BTreeSet::new(),
    };
    export.about(&mut node).map_err(in_file)?;
    let listing = prepare(&mut node, options).map_err(with_rights)?;
    let copied = export.copy(node.sync().map_err(with_rights)?, listing);
    export.progress.end();
    copied?;
    if export.losses > 0 && !options.accepts_loss {
        let other = if options.is_for_kvorum { "" } else { "use --format kvorum, or " };
        let message =
            format!("not written, because it would lack what is listed above; {other}pass --accept-data-loss");
        return Err(AdminError::File { path: options.file.clone(), message });
    }
    let (notes, Export { writer, progress, keys, .. }) = (export.notes(), export);
    let file = writer.finish().map_err(in_file)?;
    let bytes = human::bytes(file.metadata().map_err(in_file)?.len());
    let elapsed = human::duration(progress.elapsed().as_secs_f64());
    Ok((file, format!("exported {keys} keys, {bytes}, in {elapsed}\n{notes}")))
}

/// Returns a line that says which servers can load this RDB version. Empty if Redis 7.0 can.
fn version_note(version: u16) -> String {
    const NOT_VALKEY: &str = "Valkey cannot load it; for Valkey, use --format valkey";
    let (needed, advice) = match version {
        ..=rdb::VERSION => return String::new(),
        11 => ("Redis 7.2 or Valkey", "For Redis 7.0, use --format redis"),
        12 => ("Redis 7.4", NOT_VALKEY),
        13 => ("Redis 8.6", NOT_VALKEY),
        rdb::VALKEY_VERSION => ("Valkey 9", "Redis cannot load it"),
        _ => ("Redis 8.8", NOT_VALKEY),
    };
    format!("the file has RDB version {version} and needs at least {needed}. {advice}\n")
}

impl Export<'_> {
    /// Returns notes on which servers can load the file, and on what it lacks.
    fn notes(&self) -> String {
        let lacks = if self.losses > 0 { "INCOMPLETE: the file lacks what is listed above\n" } else { "" };
        if self.options.is_for_kvorum {
            return lacks.to_owned();
        }
        let modules = self.modules.iter().map(|name| format!("the target needs its {name} module to load the file\n"));
        version_note(self.writer.version()) + &String::from_iter(modules) + lacks + &indexes::note(&self.indexes)
    }

    fn about(&mut self, node: &mut Pipeline) -> io::Result<()> {
        // Record the node and cluster IDs, so that a server that finds this file in its `dir` knows it as its own.
        if let Ok(Value::Array(fields)) = node.call(&[b"CLUSTER", b"DESCRIBE"])
            && let [_, node, _, cluster, ..] = &fields[..]
        {
            self.writer.aux(b"kvorum-source", format!("{} {}", node.text(), cluster.text()).as_bytes())?;
        }
        self.writer.aux(b"redis-ver", crate::server::version::REDIS_VERSION.as_bytes())?;
        self.writer.aux(b"redis-bits", b"64")?;
        self.writer.aux(b"ctime", (clock::now().0 / 1000).to_string().as_bytes())?;
        self.writer.aux(b"kvorum-ver", crate::server::version::KVORUM_VERSION.as_bytes())
    }

    fn lose(&mut self, what: impl Display) {
        self.losses += 1;
        self.progress.end();
        terminal::print_error(format_args!("{what}\n"));
    }

    /// Copies the snapshot into the file. `listing` has the search indexes of a server that does not send them.
    fn copy(&mut self, snapshot: impl Read, listing: Option<Listing>) -> Result<(), AdminError> {
        let (options, is_listed) = (self.options, listing.is_some());
        let unreadable = |error: FileError| AdminError::Strange {
            address: options.node.address.clone(),
            message: format!("cannot read the snapshot: {error}; the server's log may have the cause"),
        };
        let Listing { commands, missing } = listing.unwrap_or_default();
        missing.iter().for_each(|what| self.lose(what));
        commands.into_iter().try_for_each(|command| self.index(command)).map_err(|error| options.in_file(error))?;
        // The connection may stay open after the checksum.
        let mut reader = FileReader::preamble(snapshot).map_err(unreadable)?;
        while let Some(record) = reader.next_record().map_err(unreadable)? {
            let written = match record {
                Record::Key(Entry { db, .. }) | Record::Unsupported(db, ..)
                    if options.db.is_some_and(|it| it != db.0) =>
                {
                    Ok(())
                }
                Record::Key(entry) => self.key(&entry),
                Record::Functions(code) => self.writer.library(&code),
                Record::Index(command) if options.has_indexes() && !is_listed => self.index(command),
                Record::ModuleData(data) if data.has_indexes() => Ok(()),
                other => {
                    other.loss().inspect(|what| self.lose(format_args!("skipped {what}")));
                    Ok(())
                }
            };
            written.map_err(|error| options.in_file(error))?;
        }
        Ok(())
    }

    fn index(&mut self, command: indexes::Command) -> io::Result<()> {
        if !self.options.is_for_kvorum && command[0] == b"FT.CREATE" {
            self.lose(format_args!("only kvorum can load the search index {}", text::key(&command[1])));
        }
        self.writer.index(&command)?;
        self.indexes.push(command);
        Ok(())
    }

    fn key(&mut self, &Entry { db, ref key, expires_at, value, .. }: &Entry<'_>) -> io::Result<()> {
        let dialect = self.options.dialect;
        if let Some(identity) = rdb::extension_of(value).filter(|_| !self.options.is_for_kvorum) {
            let can_load = identity.is_portable() || (dialect == Dialect::Valkey && rdb::is_valkey_filter(value));
            if !can_load {
                self.lose(format_args!("skipped {}", rdb::describe_unportable(db, key, identity)));
                return Ok(());
            }
            self.modules.insert(identity.title);
        }
        let shown = text::key(key);
        if dialect == Dialect::Valkey && rdb::exceeds_valkey(value) {
            self.lose(format_args!("skipped the XNACK and IDMP state of stream {shown} in database {}", db.0));
        }
        let invalid = |error| io::Error::other(format!("the server sent an invalid value of key {shown}: {error}"));
        let converted = rdb::convert(&rdb::payload(value), dialect).map_err(invalid)?;
        self.writer.select(db)?;
        self.writer.encoded(key, expires_at, converted.as_deref().and_then(value_of).unwrap_or(value))?;
        self.keys += 1;
        self.progress.update(self.keys, self.keys);
        Ok(())
    }
}
