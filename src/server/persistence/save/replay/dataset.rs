//! The in-memory dataset of a replay, and the execution of commands on it.
//!
//! No key or field may expire before the end of the replay: a later command may extend its TTL, and Redis has logged
//! every deletion. So commands run at the time [`FROZEN`]. A command that needs the real time gets it, and its already
//! expired keys are *parked* while it runs: their expiry is temporarily set to `FAR_FUTURE`.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::lua::Lua;
use crate::clock;
use crate::command::error::CommandResult;
use crate::command::events::EventFilter;
use crate::command::{
    CommandError, CommandSpec, Databases, Flags, Group, Handler, ReadContext, Shared, WriteContext, find, keys_of,
};
use crate::level::Level;
use crate::limits::BULK_MAX_BYTES_MAX;
use crate::resp::error_kind::ErrorKind;
use crate::resp::{Protocol, Reply, ReplyReader};
use crate::search::Catalog;
use crate::server::import::arguments::refusal;
use crate::storage::rdb::file::{Entry, FileWriter};
use crate::storage::rdb::{self, SaveOptions};
use crate::storage::store::Store;
use crate::storage::{Address, EncodingSettings, Engine, EngineKind, KeyspaceRules, ScanCursor};
use crate::types::number::parse_i64;
use crate::types::rng::Rng;
use crate::types::{ClockStep, Db, UnixMs};

/// A time before every expiry.
const FROZEN: UnixMs = UnixMs(0);
/// The expiry of a parked key. Also the latest field expiry that a command accepts.
const FAR_FUTURE: UnixMs = UnixMs((1 << 46) - 1);
const STEP_KEYS: usize = 1024;

/// The reason why a command had no effect, or only a partial one.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// Redis gets the same error when it loads the file, and continues.
    #[error("{0}")]
    AsInRedis(String),
    /// Redis might execute the command, so data would be lost.
    #[error("{0}")]
    Lost(String),
}

impl Failure {
    pub(super) fn lost(why: impl ToString) -> Self {
        Self::Lost(why.to_string())
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        let why = error.to_string();
        if ErrorKind::of(&why) == ErrorKind::WrongType { Self::AsInRedis(why) } else { Self::Lost(why) }
    }
}

pub(super) struct Dataset {
    store: Store,
    rng: Rng,
    /// `databases` grows to include the highest database number seen.
    pub(super) shared: Shared,
    pub(super) db: Db,
    pub(super) lua: Lua,
    pub(super) catalog: Catalog,
}

impl Dataset {
    pub(super) fn new(encoding: &EncodingSettings) -> io::Result<Self> {
        let rules = Arc::new(KeyspaceRules::new(EngineKind::Hash, Vec::new()));
        let store = Store::open(Path::new(""), rules, encoding, &Default::default()).map_err(io::Error::other)?;
        let shared = Shared {
            databases: 16,
            bulk_max_bytes: BULK_MAX_BYTES_MAX,
            one_shard: true,
            events: EventFilter::OFF,
            clock_step: ClockStep::NONE,
        };
        Ok(Self { store, rng: Rng::new(0), shared, db: Db(0), lua: Lua::default(), catalog: Catalog::default() })
    }

    fn databases(&self) -> impl Iterator<Item = Db> + use<> {
        (0..self.shared.databases).map(Db)
    }

    pub(super) fn key_count(&self) -> u64 {
        self.databases().map(|db| self.store.len(db)).sum()
    }

    fn admit(&mut self, number: i64) -> Option<Db> {
        let number = u16::try_from(number).ok()?;
        self.shared.databases = self.shared.databases.max(number.checked_add(1)?);
        Some(Db(number))
    }

    /// Stores a key of an RDB file, even if it has expired.
    pub(super) fn put(&mut self, entry: &Entry<'_>) -> Result<(), Failure> {
        let db = self.admit(entry.db.0.into()).ok_or_else(|| Failure::lost("the database number is too high"))?;
        let object = rdb::decode(entry.value).map_err(Failure::lost)?;
        let stored = self.store.hash_engine_mut().put_object(Address::new(db, &entry.key), object, entry.expires_at);
        stored.map_err(Failure::lost)
    }

    /// Executes a command from an append-only file.
    pub(super) fn apply(&mut self, args: &[&[u8]]) -> Result<(), Failure> {
        let unknown = "kvorum does not have this command; if Redis renamed it, pass --rename-command NAME NEW";
        let spec = find(args[0]).ok_or_else(|| Failure::lost(unknown))?;
        if !spec.arity.accepts(args.len()) {
            return Err(Failure::lost("wrong number of arguments"));
        }
        match (spec.name, spec.handler) {
            ("SELECT", _) => {
                let db = parse_i64(args[1]).and_then(|number| self.admit(number));
                self.db = db.ok_or_else(|| Failure::lost("invalid database number"))?;
                Ok(())
            }
            ("FUNCTION", _) => self.lua.function(&args[1..]),
            ("SCRIPT", _) => {
                args.get(2).inspect(|code| self.lua.remember(code));
                Ok(())
            }
            _ if spec.flags.has(Flags::SCRIPT) => self.run_script(spec, args),
            ("PFCOUNT", _) if args.len() == 2 => Ok(self.cache_count(spec, args)?),
            ("PING" | "PUBLISH" | "SPUBLISH" | "REPLCONF", _) | (_, Handler::Read(_)) => Ok(()),
            (_, Handler::Server(_)) => Err(Failure::lost("kvorum cannot execute this command from a file")),
            (_, Handler::Write(_)) => {
                let executed = self.execute(spec, self.db, args, &mut Reply::new(&mut Vec::new(), Protocol::Resp2));
                Ok(executed?)
            }
        }
    }

    /// Executes a PFCOUNT and caches the result. Redis logs PFCOUNT because it stores the count in the string's header.
    fn cache_count(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> CommandResult {
        const CACHE: Range<usize> = 8..16;
        let (at, mut reply) = (Address::new(self.db, args[1]), Vec::new());
        self.call(spec, (at.db, FROZEN), args, &mut Reply::new(&mut reply, Protocol::Resp2))?;
        let (count, engine) = (ReplyReader::new(&reply).integer().to_le_bytes(), self.store.hash_engine_mut());
        if engine.meta(at, FROZEN)?.is_some() {
            engine.edit_string(at, FROZEN, &mut |bytes| bytes[CACHE].copy_from_slice(&count))?;
        }
        Ok(())
    }

    pub(super) fn execute(
        &mut self,
        spec: &CommandSpec,
        db: Db,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if let Some(why) = refusal(spec, args) {
            return Err(CommandError::Text(format!("ERR {why}")));
        }
        self.admit(db.0.into());
        if spec.is_flush() && (db == Db(0) || matches!(spec.databases, Databases::All)) {
            self.catalog = Catalog::default();
        }
        if spec.is_swap() || matches!(spec.databases, Databases::Destination(_)) {
            let destinations = &args[if spec.is_swap() { 1 } else { 2 }..];
            destinations.iter().filter_map(|arg| parse_i64(arg)).for_each(|number| _ = self.admit(number));
        }
        if let Some(position) = distant_field_expiry(spec, args) {
            return self.execute_with_distant_expiry(spec, db, (args, position), reply);
        }
        if !needs_clock(spec, args) {
            return self.call(spec, (db, FROZEN), args, reply);
        }
        let (now, mut parked) = (clock::wall(), Vec::new());
        for &(position, _) in &keys_of(spec, args)? {
            let (at, engine) = (Address::new(db, args[position]), self.store.hash_engine_mut());
            if let Some(expiry) = engine.meta(at, FROZEN)?.and_then(|meta| meta.expires_at).filter(|&it| it <= now) {
                engine.set_expiry(at, Some(FAR_FUTURE), FROZEN)?;
                parked.push((at, expiry));
            }
        }
        let result = self.call(spec, (db, now), args, reply);
        let engine = self.store.hash_engine_mut();
        for (at, expiry) in parked {
            if engine.meta(at, FROZEN)?.is_some_and(|meta| meta.expires_at == Some(FAR_FUTURE)) {
                engine.set_expiry(at, Some(expiry), FROZEN)?;
            }
        }
        result
    }

    /// Executes a command whose field expiry Valkey accepts but kvorum's handlers reject as too late. Sets `FAR_FUTURE`
    /// first, and then corrects the expiry in the engine.
    fn execute_with_distant_expiry(
        &mut self,
        spec: &CommandSpec,
        db: Db,
        (args, (position, expiry)): (&[&[u8]], (usize, UnixMs)),
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let (latest, mut accepted) = (FAR_FUTURE.0.to_string(), args.to_vec());
        accepted[position] = latest.as_bytes();
        self.call(spec, (db, FROZEN), &accepted, reply)?;
        let (at, engine) = (Address::new(db, args[1]), self.store.engine_mut(db, args[1]));
        for field in &args[position + 1..] {
            let found = engine.hash(at, FROZEN)?.map(|hash| hash.field_expiry(field)).transpose()?;
            if found.flatten().flatten() == Some(FAR_FUTURE) {
                engine.set_field_expiry(at, field, Some(expiry), FROZEN)?;
            }
        }
        Ok(())
    }

    fn call(
        &mut self,
        spec: &CommandSpec,
        (db, now): (Db, UnixMs),
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let (level, shared) = (Level::newest(), &self.shared);
        match spec.handler {
            Handler::Write(write) => {
                write(&mut WriteContext::new(&mut self.store, db, now, level, shared, &mut self.rng), args, reply)
            }
            Handler::Read(read) => {
                let (rng, (hits, misses, found_nothing)) = (Rng::new(self.rng.next_u64()).into(), Default::default());
                let (store, touch, scope, known) = (&self.store, false, None, None);
                read(
                    &ReadContext {
                        store,
                        db,
                        now,
                        level,
                        shared,
                        rng,
                        hits,
                        misses,
                        touch,
                        found_nothing,
                        scope,
                        known,
                    },
                    args,
                    reply,
                )
            }
            Handler::Server(_) => Err(CommandError::Static("ERR kvorum cannot execute this command from a file")),
        }
    }

    /// Writes the libraries, the search indexes, and the keys and fields that have not expired.
    pub(super) fn write(&self, file: File) -> io::Result<File> {
        let (engine, now) = (self.store.hash_engine(), clock::wall());
        let options = SaveOptions { encoding: self.store.encoding(), compress: false };
        let mut writer = FileWriter::new(file, true)?;
        self.lua.libraries.iter().try_for_each(|library| writer.library(&library.source.text))?;
        self.catalog.commands().iter().try_for_each(|command| writer.index(command))?;
        for db in self.databases().filter(|&db| engine.len(db) > 0) {
            writer.select(db)?;
            let mut next = Some(ScanCursor::START);
            while let Some(cursor) = next {
                let mut keys = Vec::new();
                let mut note = |key: &[u8], _kind| {
                    keys.push(key.to_vec());
                    true
                };
                let cursor = engine.scan(db, cursor, STEP_KEYS, now, &mut note).map_err(io::Error::other)?;
                next = (cursor != ScanCursor::START).then_some(cursor);
                for key in keys {
                    if let Some((object, expiry)) =
                        engine.object(Address::new(db, &key), now).map_err(io::Error::other)?
                    {
                        writer.object(&key, expiry, &object, options)?;
                    }
                }
            }
        }
        writer.finish()
    }
}

/// Returns the position of the first option that is one of `words`. Options end at `FIELDS`.
fn option(args: &[&[u8]], from: usize, words: &[&str]) -> Option<usize> {
    let mut options = (from..args.len()).take_while(|&at| !args[at].eq_ignore_ascii_case(b"FIELDS"));
    options.find(|&at| words.iter().any(|word| args[at].eq_ignore_ascii_case(word.as_bytes())))
}

/// Returns whether a command needs the real time: it sets a relative TTL, reads a key's TTL, or is a stream command.
fn needs_clock(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    let has_ttl = |from| option(args, from, &["EX", "PX"]).is_some() && option(args, from, &["EXAT", "PXAT"]).is_none();
    match spec.name {
        "EXPIRE" | "PEXPIRE" | "SETEX" | "PSETEX" | "HEXPIRE" | "HPEXPIRE" | "TTL" | "PTTL" => true,
        "RESTORE" | "RESTORE-ASKING" => option(args, 4, &["ABSTTL"]).is_none(),
        "SET" => has_ttl(3),
        "GETEX" | "HGETEX" | "HSETEX" | "INCREX" => has_ttl(2),
        "MSETEX" => {
            parse_i64(args[1]).is_some_and(|count| has_ttl((count as usize).saturating_add(1).saturating_mul(2)))
        }
        _ => spec.group == Group::Stream,
    }
}

/// Returns the position and value of a field expiry that the engine can store but the handlers reject as too late.
fn distant_field_expiry(spec: &CommandSpec, args: &[&[u8]]) -> Option<(usize, UnixMs)> {
    let position = match spec.name {
        "HPEXPIREAT" => 2,
        "HSETEX" | "HGETEX" => option(args, 2, &["PXAT"])? + 1,
        _ => return None,
    };
    let expiry = parse_i64(args.get(position)?)?;
    (FAR_FUTURE.0 < expiry && expiry <= rdb::FIELD_EXPIRY_MAX_MS).then_some((position, UnixMs(expiry)))
}
