//! `kvorum export`: writes all keys of a server or a cluster to an RDB file.
//!
//! Keys are listed with SCAN and read with DUMP while clients keep writing. Each key is consistent in itself: its
//! expiry is read before and after its value, and the key is read again if the expiry changed. The file as a whole is
//! not a point-in-time snapshot; SAVE writes one that is.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{IsTerminal, Seek, Write};
use std::path::{Path, PathBuf};

use super::keys::{Batch, Peer, Reach, Scan, Sizer, databases, number, reach};
use super::progress::{Progress, Unit};
use super::redis_dir::RedisDir;
use super::{AdminError, Node, terminal};
use crate::clock;
use crate::resp::client::Value;
use crate::settings::inherit_permissions;
use crate::storage::rdb::file::FileWriter;
use crate::storage::rdb::{self, Dialect, value_of};
use crate::types::{Db, UnixMs, human, text};

/// Maximum number of attempts to read a key whose expiry keeps changing.
const ATTEMPTS_MAX: usize = 100;
/// The commands that read one key.
const READS: [&[u8]; 3] = [b"PEXPIRETIME", b"DUMP", b"PEXPIRETIME"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportOptions {
    /// The file to write; `-` is stdout.
    pub file: PathBuf,
    /// If set, `file` is a Redis server's directory, which gets an RDB file and append-only files.
    pub is_redis_dir: bool,
    pub node: Node,
    /// Export only this database.
    pub db: Option<u16>,
    /// Overwrite an existing file.
    pub force: bool,
    /// The kind of server that will load the file.
    pub dialect: Dialect,
    /// Also write the values that only kvorum can load.
    pub is_for_kvorum: bool,
}

struct Export<W: Write> {
    peer: Peer,
    sizer: Sizer,
    writer: FileWriter<W>,
    path: PathBuf,
    dialect: Dialect,
    is_for_kvorum: bool,
    selected: Db,
    keys: u64,
    skipped: u64,
    /// The modules that Redis needs to load the file.
    modules: BTreeSet<&'static str>,
}

/// Runs the export. Returns the text to print, and `true` if no key was skipped.
///
/// # Errors
/// If the server or the file system fails. Existing files are not touched until the new one is complete.
pub fn export(options: &ExportOptions) -> Result<(String, bool), AdminError> {
    let in_file = |error: std::io::Error| AdminError::File { path: options.file.clone(), message: error.to_string() };
    let is_piped = options.file.as_os_str() == "-" && !options.is_redis_dir;
    if is_piped && std::io::stdout().is_terminal() {
        return Err(in_file(std::io::Error::other(
            "the standard output is a terminal; redirect it to a file or a pipe",
        )));
    }
    if !is_piped && !options.is_redis_dir && options.file.exists() && !options.force {
        let message = "the file already exists; use --force to overwrite it".to_owned();
        return Err(AdminError::File { path: options.file.clone(), message });
    }
    let mut peer = Peer::open(options.node.clone())?;
    let redis_dir =
        options.is_redis_dir.then(|| RedisDir::new(&options.file, &mut peer.connection, options.force)).transpose()?;
    let databases = match databases(&mut peer, options.db) {
        // Treat a database that the server lacks as empty, so that a shell script can loop over all `--db` numbers.
        Err(AdminError::Refused { message, .. })
            if message.contains("out of range") || message.contains("in cluster mode") =>
        {
            Vec::new()
        }
        found => found?,
    };
    // Select the fullest database: `check_lists_all_keys` needs a key that the user may read.
    databases.iter().max_by_key(|(_, keys)| keys).map_or(Ok(()), |&(db, _)| peer.select(db))?;
    check_lists_all_keys(&mut peer)?;
    let total: u64 = databases.iter().map(|(_, keys)| keys).sum();
    let mut progress = Progress::begin(Some(total), Unit::Keys);
    if is_piped {
        // Use a temporary file, because the RDB version in the header is known only at the end.
        let (mut file, summary, is_complete) =
            write(peer, tempfile::tempfile().map_err(in_file)?, options, &databases, &mut progress)?;
        let mut out = std::io::stdout().lock();
        file.rewind().and_then(|()| std::io::copy(&mut file, &mut out)).and_then(|_| out.flush()).map_err(in_file)?;
        terminal::print_error(summary);
        return Ok((String::new(), is_complete));
    }
    let directory = options.file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let directory = if options.is_redis_dir { &options.file } else { directory };
    if options.is_redis_dir {
        crate::disk::create_dir_all(directory).map_err(in_file)?;
    }
    // The temporary file is created exclusively with mode 0600, and removed on an error.
    let part = tempfile::Builder::new().prefix("kvorum-export-").suffix(".part").tempfile_in(directory);
    let (file, part) = part.map_err(in_file)?.into_parts();
    let (file, summary, is_complete) = write(peer, file, options, &databases, &mut progress)?;
    inherit_permissions(&file, &options.file).and_then(|()| file.sync_all()).map_err(in_file)?;
    if let Some(redis_dir) = redis_dir {
        return Ok((summary + &redis_dir.install(part).map_err(in_file)?, is_complete));
    }
    let renamed = if options.force { part.persist(&options.file) } else { part.persist_noclobber(&options.file) };
    renamed.map_err(|error| in_file(error.error))?;
    match crate::disk::sync_dir(directory) {
        // A directory that can be written but not read cannot be synced.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {}
        synced => synced.map_err(in_file)?,
    }
    Ok((summary, is_complete))
}

/// Fails unless SCAN on this node covers all keys. A node that is configured to redirect clients lists only its own.
fn check_lists_all_keys(peer: &mut Peer) -> Result<(), AdminError> {
    let mut has = |name, value| peer.connection.setting(name).map(|found| found.is_some_and(|found| found == value));
    let redirects = has("cluster-routing", "redirect")? && has("cluster-enabled", "yes")?;
    let problem = match if redirects { Reach::Part } else { reach(peer)? } {
        Reach::All => return Ok(()),
        Reach::Part => {
            "this node lists only its own keys. Use kvorum's main port; with cluster-routing redirect, export after \
            'CONFIG SET cluster-routing proxy', and set it back afterwards. For a Redis Cluster, use 'kvorum import URL'"
        }
        Reach::Unknown => "cannot tell whether this node lists all keys of its cluster; the user needs +@read and %R~*",
    };
    Err(peer.connection.refused(problem.to_owned()))
}

/// Writes the RDB file. Returns the file, the text to print, and `true` if no key was skipped.
fn write(
    peer: Peer,
    file: File,
    options: &ExportOptions,
    databases: &[(Db, u64)],
    progress: &mut Progress,
) -> Result<(File, String, bool), AdminError> {
    let path = options.file.clone();
    let in_file = |error: std::io::Error| AdminError::File { path: path.clone(), message: error.to_string() };
    let (writer, dialect) = (FileWriter::new(file, true).map_err(in_file)?, options.dialect);
    let mut export = Export {
        peer,
        sizer: Sizer::default(),
        writer,
        path: path.clone(),
        dialect,
        is_for_kvorum: options.is_for_kvorum,
        selected: Db(0),
        keys: 0,
        skipped: 0,
        modules: BTreeSet::new(),
    };
    export.about().map_err(in_file)?;
    export.peer.connection.libraries()?.iter().try_for_each(|text| export.writer.library(text)).map_err(in_file)?;
    let indexes = super::indexes::definitions(&mut export.peer.connection).map_or_else(
        |error| format!("the file has no search indexes, and they cannot be listed: {error}\n"),
        |commands| super::indexes::note(&commands),
    );
    let written = databases.iter().try_for_each(|&(db, _)| export.database(db, progress));
    progress.end();
    written?;
    let note = export.notes() + &indexes;
    let file = export.writer.finish().map_err(in_file)?;
    let bytes = human::bytes(file.metadata().map_err(in_file)?.len());
    let elapsed = human::duration(progress.elapsed().as_secs_f64());
    Ok((file, format!("exported {} keys, {bytes}, in {elapsed}\n{note}", export.keys), export.skipped == 0))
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

impl<W: Write + Seek> Export<W> {
    /// Returns notes on which servers can load the file, and on skipped keys.
    fn notes(&self) -> String {
        if self.is_for_kvorum {
            return String::new();
        }
        let modules = self.modules.iter().map(|name| format!("the target needs its {name} module to load the file\n"));
        let skipped = (self.skipped > 0)
            .then(|| format!("INCOMPLETE: {} keys were skipped; --format kvorum includes them\n", self.skipped));
        std::iter::once(version_note(self.writer.version())).chain(modules).chain(skipped).collect()
    }

    fn about(&mut self) -> std::io::Result<()> {
        // Record the node and cluster IDs, so that a server that finds this file in its `dir` knows it as its own.
        if let Ok(Value::Array(fields)) = self.peer.connection.call(&[b"CLUSTER", b"DESCRIBE"])
            && let [_, node, _, cluster, ..] = &fields[..]
        {
            self.writer.aux(b"kvorum-source", format!("{} {}", node.text(), cluster.text()).as_bytes())?;
        }
        self.writer.aux(b"redis-ver", crate::server::version::REDIS_VERSION.as_bytes())?;
        self.writer.aux(b"redis-bits", b"64")?;
        self.writer.aux(b"ctime", (clock::now().0 / 1000).to_string().as_bytes())?;
        self.writer.aux(b"kvorum-ver", crate::server::version::KVORUM_VERSION.as_bytes())
    }

    fn in_file(&self, error: std::io::Error) -> AdminError {
        AdminError::File { path: self.path.clone(), message: error.to_string() }
    }

    fn database(&mut self, db: Db, progress: &mut Progress) -> Result<(), AdminError> {
        self.peer.select(db)?;
        self.writer.select(db).map_err(|error| self.in_file(error))?;
        self.selected = db;
        let mut scan = Scan::begin(&mut self.peer)?;
        while let Some(keys) = scan.step(&mut self.peer)? {
            for batch in self.sizer.batches(&mut self.peer, &Vec::from_iter(keys.iter().map(Vec::as_slice)))? {
                self.dump(batch)?;
                progress.update(self.keys, self.keys);
            }
        }
        // Only a warning: clients may have deleted keys during the scan.
        if let Some(shortfall) = scan.finish(&mut self.peer)? {
            terminal::print_error(format_args!("warning: {shortfall}\n"));
        }
        Ok(())
    }

    fn dump(&mut self, batch: Batch<'_>) -> Result<(), AdminError> {
        let (keys, replies) = match batch {
            Batch::Small(keys) => {
                let replies = self.read(&keys)?;
                (keys, replies)
            }
            Batch::Large(key, bytes) => {
                self.peer.require_room(bytes, &format!("key {}", text::key(key)))?;
                (vec![key], vec![self.read_alone(key)?])
            }
            Batch::Unmeasured(key) => (vec![key], vec![self.read_alone(key)?]),
        };
        for (key, replies) in keys.into_iter().zip(replies) {
            if !self.store(key, replies)? {
                self.reread_until_stable(key)?;
            }
        }
        Ok(())
    }

    fn read(&mut self, keys: &[&[u8]]) -> Result<Vec<[Value; 3]>, AdminError> {
        let connection = &mut self.peer.connection;
        for key in keys {
            READS.iter().for_each(|command| connection.push(&[command, key]));
        }
        connection.send()?;
        keys.iter().map(|_| Ok([connection.reply()?, connection.reply()?, connection.reply()?])).collect()
    }

    /// Reads a key without pipelining. Redis evicts before a command, so none may run while a large reply is buffered.
    fn read_alone(&mut self, key: &[u8]) -> Result<[Value; 3], AdminError> {
        let mut ask = |command| {
            self.peer.connection.push(&[command, key]);
            self.peer.connection.send().and_then(|()| self.peer.connection.reply())
        };
        Ok([ask(READS[0])?, ask(READS[1])?, ask(READS[2])?])
    }

    /// Writes a key from its replies to [`READS`]. Returns `false`, and writes nothing, if its expiry changed during
    /// the read.
    fn store(&mut self, key: &[u8], [before, value, after]: [Value; 3]) -> Result<bool, AdminError> {
        for reply in [&before, &value, &after] {
            if let Value::Error(message) = reply {
                return Err(self.peer.connection.strange(&format!("{}: {message}", key.escape_ascii())));
            }
        }
        if before != after {
            return Ok(false);
        }
        let Value::Bytes(value) = value else { return Ok(true) };
        if let Some(identity) = rdb::extension_of(&value).filter(|_| !self.is_for_kvorum) {
            let can_load = identity.is_portable() || (self.dialect == Dialect::Valkey && rdb::is_valkey_filter(&value));
            if !can_load {
                let what = rdb::describe_unportable(self.selected, key, identity);
                terminal::print_error(format_args!("skipped {what}\n"));
                self.skipped += 1;
                return Ok(true);
            }
            self.modules.insert(identity.title);
        }
        let invalid = |error| self.peer.connection.strange(&format!("the value of key {}: {error}", text::key(key)));
        let converted = rdb::convert(&value, self.dialect).map_err(invalid)?;
        if self.dialect == Dialect::Valkey && rdb::exceeds_valkey(&value) {
            let key = text::key(key);
            terminal::print_error(format_args!("warning: stream {key} is written without its XNACK and IDMP state\n"));
        }
        let Some(value) = value_of(converted.as_ref().unwrap_or(&value)) else {
            return Err(self.peer.connection.strange("the reply to DUMP is not a valid payload"));
        };
        let expires_at = number(&before).and_then(|at| i64::try_from(at).ok()).map(UnixMs);
        self.writer.encoded(key, expires_at, value).map_err(|error| self.in_file(error))?;
        self.keys += 1;
        Ok(true)
    }

    fn reread_until_stable(&mut self, key: &[u8]) -> Result<(), AdminError> {
        for _ in 0..ATTEMPTS_MAX {
            let replies = self.read_alone(key)?;
            if self.store(key, replies)? {
                return Ok(());
            }
        }
        Err(self
            .peer
            .connection
            .strange(&format!("the expiry of key {} changed during every attempt to read it", key.escape_ascii())))
    }
}
