//! Loads Redis's files into a standalone server, before its clients can access any data. Each key goes through the log
//! as a RESTORE. For a large collection or string, the RESTORE carries only the first part, and ordinary commands add
//! the rest.
//!
//! As in Redis, `maxmemory` does not limit the load. [`check_fits`] then keeps a first start from evicting it.

use std::fmt;
use std::fs::File;
use std::io::{BufReader, Seek};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::mpsc;

use super::progress::Progress;
use super::replay::{AofFiles, Observer, Replay, ReplayError};
use crate::clock;
use crate::cluster::node::router::Target;
use crate::command::find;
use crate::limits::{IMPORT_CHUNK_BYTES, IMPORT_CHUNKS_MAX};
use crate::resp::{Protocol, ReplyReader};
use crate::runtime::{self, join_all};
use crate::server::Server;
use crate::server::commands::scripts::LibraryChange;
use crate::server::dispatch::driven::execute_batch;
use crate::server::import::indexes;
use crate::server::replies::lossy;
use crate::settings::{Setting, Settings};
use crate::shard::{CommandBatch, ExecuteOptions, Mailbox, Step};
use crate::stats::budget::{bytes_in, slack_bytes};
use crate::storage::rdb::file::{FileError, FileReader, Record};
use crate::storage::rdb::pieces::{Command, Pieces};
use crate::storage::{EngineKind, Object, aof, rdb};
use crate::types::slot::slot_of;
use crate::types::{Db, ReadPolicy, human, text};

const NAMED_MAX: usize = 20;
pub(super) const ACCEPT: &str = "pass '--accept-data-loss yes' to load the rest";
const OPTIONS: ExecuteOptions =
    ExecuteOptions { protocol: Protocol::Resp2, touch: false, policy: ReadPolicy::Lease, count: false };

#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum LoadError {
    #[error("{0}")]
    File(#[from] FileError),
    #[error("{0}")]
    Replay(#[from] ReplayError),
    #[error(
        "it is only the base of an append-only file, without the later writes; put all append-only files into 'dir' under \
         their own names, and set 'appendonly yes'"
    )]
    AofBase,
    #[error("it has keys in database {0}; set 'databases' to at least {needed}", needed = u32::from(*.0) + 1)]
    Database(u16),
    #[error("kvorum cannot store {0}; {ACCEPT}")]
    Unsupported(Losses),
    #[error(
        "keys would be evicted, because {scope} needs {} here and its maxmemory is {}; raise that to {}mb or more, or \
         pass '--accept-data-loss yes'",
        human::bytes(*used_bytes),
        human::bytes(*max_bytes),
        (used_bytes + used_bytes / 10).div_ceil(1 << 20) + 1
    )]
    Eviction { scope: String, used_bytes: u64, max_bytes: u64 },
    #[error("{0}")]
    Store(String),
}

/// The data that a file has and kvorum cannot store.
#[derive(Debug, Default)]
pub(in crate::server) struct Losses {
    named: Vec<String>,
    count: usize,
}

impl Losses {
    fn push(&mut self, what: String) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push(what);
        }
    }

    fn of(what: String) -> Self {
        Self { named: vec![what], count: 1 }
    }

    /// Fails if there is any loss, or only logs it if it is accepted.
    fn check(self, is_accepted: bool) -> Result<(), LoadError> {
        match self.count {
            0 => {}
            _ if is_accepted => tracing::warn!("kvorum cannot store {self}"),
            _ => return Err(LoadError::Unsupported(self)),
        }
        Ok(())
    }
}

impl fmt::Display for Losses {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.named.join("; "))?;
        match self.count - self.named.len() {
            0 => Ok(()),
            more => write!(out, "; and {more} more, which 'kvorum import --check' lists"),
        }
    }
}

fn describe(db: Db, key: &[u8]) -> String {
    format!("key {} in database {}", text::key(key), db.0)
}

/// A command on one key, with its database.
type Restore = (Db, Vec<Vec<u8>>);

enum Piece {
    /// Commands, and the file offset after their keys.
    Keys(Vec<Restore>, u64),
    Library(Vec<u8>),
    Index(Vec<Vec<u8>>),
}

fn open(file: File) -> Result<FileReader<BufReader<File>>, FileError> {
    let reader = FileReader::new(BufReader::with_capacity(IMPORT_CHUNK_BYTES, file))?;
    Ok(reader.in_parts(IMPORT_CHUNK_BYTES).with_stream_entries_apart())
}

/// Validates the whole file, including its checksum, so that most errors are found before anything is stored. Blocking.
pub(super) fn check(path: &Path, settings: &Settings) -> Result<(), LoadError> {
    if aof::has_part_name(path) {
        return Err(LoadError::AofBase);
    }
    check_file(File::open(path).map_err(FileError::from)?, settings)
}

fn check_file(file: File, settings: &Settings) -> Result<(), LoadError> {
    let mut reader = open(file)?;
    let (mut losses, mut last_db) = (Losses::default(), 0);
    while let Some(record) = reader.next_record()? {
        record.loss().into_iter().for_each(|lost| losses.push(lost));
        match record {
            Record::Aux(name, value) if aof::marks_start(&name, &value) => return Err(LoadError::AofBase),
            Record::Key(entry) => last_db = entry.db.0.max(last_db),
            _ => {}
        }
    }
    losses.check(settings.bool(Setting::AcceptDataLoss))?;
    if u64::from(last_db) >= settings.unsigned(Setting::Databases) {
        return Err(LoadError::Database(last_db));
    }
    Ok(())
}

/// Stores every key and library of a file that [`check`] has accepted.
pub(super) async fn load_rdb(server: &Server, path: &Path) -> Result<(), LoadError> {
    let file = File::open(path).map_err(FileError::from)?;
    let progress = Progress::begin(path, file.metadata().map_err(FileError::from)?.len(), "loading an RDB file");
    store(server, file, progress, "loaded the RDB file").await
}

/// Replays the append-only files, and stores the resulting keys and libraries.
pub(super) async fn load_aof(server: &Server, files: AofFiles) -> Result<(), LoadError> {
    const REPLAY_SHARE: f64 = 0.5;
    let settings = std::sync::Arc::clone(&server.settings);
    let replaying = runtime::run_blocking(move || -> Result<_, LoadError> {
        let failed = |error| LoadError::File(FileError::Io(error));
        let mut progress = Progress::begin(&files.path, files.bytes, "loading append-only files");
        progress.accepts_loss = settings.bool(Setting::AcceptDataLoss);
        progress.begin_step(0.0..REPLAY_SHARE, files.bytes);
        let tolerates_truncation = settings.bool(Setting::AofLoadTruncated);
        let mut replay = Replay::new(&settings.encoding(), tolerates_truncation, &mut progress).map_err(failed)?;
        replay.files(&files)?;
        let mut file = replay.finish(&settings.dir())?;
        check_file(file.try_clone().map_err(failed)?, &settings)?;
        file.rewind().map_err(failed)?;
        progress.begin_step(REPLAY_SHARE..1.0, file.metadata().map_err(failed)?.len());
        Ok((file, progress))
    });
    let (file, progress) = replaying.await.map_err(|error| LoadError::Store(error.to_string()))??;
    store(server, file, progress, "loaded the append-only files").await
}

async fn store(server: &Server, file: File, mut progress: Progress, last_message: &str) -> Result<(), LoadError> {
    let (pieces, mut received) = mpsc::channel(IMPORT_CHUNKS_MAX);
    let reader = open(file)?;
    let accepts_loss = server.settings.bool(Setting::AcceptDataLoss);
    let reading = runtime::run_blocking(move || read(reader, &pieces, accepts_loss));
    let mut keys = 0;
    while let Some(piece) = received.recv().await {
        match piece {
            Piece::Library(code) => match change_libraries(server, &[b"FUNCTION", b"LOAD", &code]).await {
                Err(error) if accepts_loss => tracing::warn!("{error}"),
                loaded => loaded?,
            },
            Piece::Index(command) => {
                if let Err(error) = indexes::apply(server, &Vec::from_iter(command.iter().map(Vec::as_slice))).await {
                    let lost = format!("the search index or alias {}: {error}", text::key(&command[1]));
                    Losses::of(lost).check(accepts_loss)?;
                }
            }
            Piece::Keys(restores, offset) => {
                keys += restores.iter().filter(|(_, args)| args[0] == b"RESTORE").count() as u64;
                restore(server, restores).await?;
                server.limit_memory_logs();
                progress.progress(offset, keys);
            }
        }
    }
    let expired = reading.await.map_err(|error| LoadError::Store(error.to_string()))??;
    server.saves.loaded_keys.store(keys, Relaxed);
    server.saves.expired_keys.store(expired, Relaxed);
    server.saves.changes.store(server.sum(|shard| shard.stats.dirty.load(Relaxed)), Relaxed);
    progress.end(keys, expired, last_message);
    Ok(())
}

/// Sends the file's keys and libraries to `pieces` unless that is closed. Skips expired keys, and returns their number.
fn read(
    mut reader: FileReader<BufReader<File>>,
    pieces: &mpsc::Sender<Piece>,
    accepts_loss: bool,
) -> Result<u64, LoadError> {
    let (mut restores, mut sent_offset, mut expired) = (Vec::new(), 0, 0);
    let (now, send) = (clock::wall(), |piece| drop(pieces.blocking_send(piece)));
    while !pieces.is_closed()
        && let Some(record) = reader.next_record()?
    {
        // A running Redis may have replaced the file since the check.
        if !accepts_loss && let Some(lost) = record.loss() {
            return Err(LoadError::Unsupported(Losses::of(lost)));
        }
        match record {
            Record::Key(entry) if entry.expires_at.is_some_and(|at| at < now) => expired += 1,
            // Only decoding shows whether a document or a filter is within kvorum's limits.
            Record::Key(entry)
                if accepts_loss
                    && rdb::extension_of(entry.value).is_some()
                    && let Err(cause) = rdb::decode(entry.value) =>
            {
                tracing::warn!("{}", unstorable(entry.db, &entry.key, &cause));
            }
            Record::Key(entry) => {
                let (db, mut restore) = (entry.db, entry.into_restore(false));
                if reader.has_part() || reader.skipped_entries().is_some() {
                    // Set the expiry last: if the key expired between two parts, the next part would recreate it.
                    let (key, expiry) = (restore[1].clone(), std::mem::replace(&mut restore[2], "0".into()));
                    send(Piece::Keys(vec![(db, restore)], reader.offset()));
                    send_parts(&mut reader, (db, &key), pieces)?;
                    restores.extend((expiry != b"0").then(|| (db, vec!["PEXPIREAT".into(), key, expiry])));
                } else {
                    restores.push((db, restore));
                }
            }
            Record::Functions(code) => send(Piece::Library(code)),
            Record::Index(command) => send(Piece::Index(command)),
            Record::Unsupported(..) | Record::Aux(..) | Record::Sizes(_) | Record::ModuleData(_) => {}
        }
        if reader.offset() - sent_offset >= IMPORT_CHUNK_BYTES as u64 {
            sent_offset = reader.offset();
            send(Piece::Keys(std::mem::take(&mut restores), sent_offset));
        }
    }
    send(Piece::Keys(restores, reader.offset()));
    Ok(expired)
}

/// Sends the commands that add the rest of a large value, after the RESTORE of its first part.
fn send_parts(
    reader: &mut FileReader<BufReader<File>>,
    (db, key): (Db, &[u8]),
    pieces: &mpsc::Sender<Piece>,
) -> Result<(), LoadError> {
    let send = |commands: Vec<Command>, offset| {
        drop(pieces.blocking_send(Piece::Keys(commands.into_iter().map(|args| (db, args)).collect(), offset)));
    };
    while !pieces.is_closed()
        && let Some(commands) = reader.next_stream_commands(key)?
    {
        send(commands, reader.offset());
    }
    while !pieces.is_closed()
        && let Some(part) = reader.next_part()?
    {
        let object = rdb::decode(part).map_err(|error| unstorable(db, key, &error))?;
        let (additions, expiries) = match Pieces::of(key, object) {
            Ok(pieces) => (pieces.additions, pieces.expiries),
            Err(Object::String(bytes)) => (vec![vec!["APPEND".into(), key.to_vec(), bytes]], Vec::new()),
            Err(_) => unreachable!("only collections and strings have parts"),
        };
        for commands in additions.into_iter().map(|args| vec![args]).chain([expiries]) {
            send(commands, reader.offset());
        }
    }
    Ok(())
}

fn unstorable(db: Db, key: &[u8], cause: &dyn fmt::Display) -> LoadError {
    LoadError::Store(format!("{} cannot be stored: {cause}", describe(db, key)))
}

async fn restore(server: &Server, restores: Vec<Restore>) -> Result<(), LoadError> {
    let router = server.router();
    let mut parts = vec![Vec::new(); router.len()];
    for (db, args) in restores {
        if db.0 >= server.shared().databases {
            return Err(LoadError::Database(db.0));
        }
        parts[router.position_of(slot_of(&args[1]))].push((db, args));
    }
    let parts = router.targets().iter().zip(parts).filter(|(_, part)| !part.is_empty());
    let executing = parts.map(|(target, part)| async move {
        let mut batch = CommandBatch::default();
        for (db, args) in part {
            let spec = find(&args[0]).expect("it is in the table");
            batch.push_write(spec, db, &args.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
        execute(server, target, &mut batch).await.map_err(|(position, error)| {
            let Step { db, args, .. } = &batch.requests()[position].steps[0];
            // RESTORE's error does not say what is wrong with the payload, so decode it here to find out.
            let cause = (args[0] == b"RESTORE").then(|| rdb::restore(&args[3]).err()).flatten();
            unstorable(*db, &args[1], &cause.map_or(error, |cause| cause.to_string()))
        })
    });
    join_all(executing).await.into_iter().collect()
}

/// Deletes all keys and libraries.
pub(super) async fn discard(server: &Server) -> Result<(), LoadError> {
    let router = server.router();
    for target in router.targets() {
        let mut batch = CommandBatch::default();
        batch.push_write(find(b"FLUSHALL").expect("it is in the table"), Db(0), &[b"FLUSHALL"]);
        execute(server, target, &mut batch).await.map_err(|(_, error)| LoadError::Store(error))?;
    }
    server.drop_all_indexes().await.map_err(|error| LoadError::Store(error.to_string()))?;
    change_libraries(server, &[b"FUNCTION", b"FLUSH"]).await
}

/// Fails if the memory limits, which are still suspended, would evict some of the loaded keys.
pub(super) fn check_fits(server: &Server) -> Result<(), LoadError> {
    server.sample_memory();
    let (budget, policy) = (&server.counters.budget, server.settings.eviction_policy());
    let (usage, mut evicts, mut scopes) = (budget.usage(), policy.order().is_some(), Vec::new());
    for (number, keyspace) in budget.keyspaces().iter().enumerate() {
        if keyspace.limit.policy.unwrap_or(policy).order().is_some() {
            scopes.push((
                format!("the keyspace {}", keyspace.name),
                bytes_in(&usage, number),
                keyspace.limit.max_bytes,
            ));
            evicts = true;
        }
    }
    // Only the hash engine's keys are evicted.
    if evicts && (server.keyspace_rules().default_engine() == EngineKind::Hash || !budget.keyspaces().is_empty()) {
        scopes.push(("the server".to_owned(), budget.used_bytes(), server.settings.unsigned(Setting::Maxmemory)));
    }
    match scopes.into_iter().find(|&(_, used, max)| max > 0 && used + slack_bytes(max) > max) {
        Some((scope, used_bytes, max_bytes)) => Err(LoadError::Eviction { scope, used_bytes, max_bytes }),
        None => Ok(()),
    }
}

/// Fails with the position and text of the first error reply.
async fn execute(server: &Server, target: &Target, batch: &mut CommandBatch) -> Result<(), (usize, String)> {
    let replies = execute_batch(server, target, batch, &Mailbox::new(), OPTIONS).await.bytes.into_vec();
    let error_of = |(position, reply)| Some((position, lossy(ReplyReader::new(reply).error()?).into_owned()));
    ReplyReader::new(&replies).enumerate().find_map(error_of).map_or(Ok(()), Err)
}

async fn change_libraries(server: &Server, args: &[&[u8]]) -> Result<(), LoadError> {
    let failed = |error| LoadError::Store(format!("a function library cannot be stored: {error}"));
    let change = LibraryChange::parse(server, args).map_err(failed)?;
    server.change_libraries(|all| change.select(all), |libraries| change.apply(libraries)).await.map_err(failed)
}
