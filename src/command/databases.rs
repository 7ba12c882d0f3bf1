//! Commands on whole databases: DBSIZE, FLUSHDB, FLUSHALL and SWAPDB.

use smallvec::SmallVec;

use super::context::{ReadContext, WriteContext};
use super::error::{CommandError, CommandResult, SYNTAX};
use super::keys::database;
use super::spec::{Arg, Arity, Combine, CommandSpec, Databases, Flags, Group, Handler, Holds, Shards};
use super::text::reply_len;
use crate::limits::DATABASES_MAX;
use crate::ordered::ColdSort;
use crate::resp::Reply;
use crate::storage::store::Store;
use crate::storage::{EngineKind, KeyspaceRules, StorageResult};
use crate::types::number::{parse_i64, parse_u64};
use crate::types::{Db, SlotSet};

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "DBSIZE",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::exactly(1),
        flags: Flags::READONLY.or(Flags::FAST).or(Flags::KEYSPACE),
        shards: Shards::All(Combine::Sum),
        summary: "Returns the number of keys in the database.",
        complexity: "O(1)",
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        handler: Handler::Read(dbsize),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "FLUSHALL",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::WRITE.or(Flags::KEYSPACE).or(Flags::DANGEROUS),
        databases: Databases::All,
        shards: Shards::All(Combine::Ok),
        summary: "Deletes all keys in all databases.",
        complexity: "O(N)",
        args: &[Arg::one_of("flush-type", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")]).optional()],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        holds: Holds::Arguments,
        handler: Handler::Write(flushall),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "FLUSHDB",
        since: "1.0.0",
        group: Group::Server,
        arity: Arity::at_least(1),
        flags: Flags::WRITE.or(Flags::KEYSPACE).or(Flags::DANGEROUS),
        databases: Databases::Whole(|db, _| SmallVec::from_slice(&[db])),
        shards: Shards::All(Combine::Ok),
        summary: "Deletes all keys in the database.",
        complexity: "O(N)",
        args: &[Arg::one_of("flush-type", &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")]).optional()],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        holds: Holds::Arguments,
        handler: Handler::Write(flushdb),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SWAPDB",
        since: "4.0.0",
        group: Group::Server,
        arity: Arity::exactly(3),
        flags: Flags::WRITE.or(Flags::FAST).or(Flags::KEYSPACE).or(Flags::DANGEROUS),
        databases: Databases::Whole(swapped),
        shards: Shards::All(Combine::Ok),
        summary: "Swaps two databases.",
        complexity: "O(N)",
        args: &[Arg::integer("index1"), Arg::integer("index2")],
        holds: Holds::Arguments,
        handler: Handler::Write(swapdb),
        ..CommandSpec::BASE
    },
];

impl CommandSpec {
    pub fn is_flush(&self) -> bool {
        matches!(self.name, "FLUSHDB" | "FLUSHALL")
    }

    /// Returns whether this is SWAPDB, which must take effect on all slots atomically.
    pub(crate) fn is_swap(&self) -> bool {
        self.name == "SWAPDB"
    }
}

fn dbsize(ctx: &ReadContext<'_>, _: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply_len(ctx.key_count(), reply);
    Ok(())
}

fn swapped(_: Db, args: &[&[u8]]) -> SmallVec<[Db; 2]> {
    let named = args.iter().skip(1).filter_map(|arg| u16::try_from(parse_u64(arg)?).ok());
    named.map(Db).collect()
}

/// `FLUSHDB [ASYNC|SYNC]`
fn flushdb(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    check_mode(args)?;
    flush(ctx, Some(ctx.db))?;
    reply.ok();
    Ok(())
}

/// `FLUSHALL [ASYNC|SYNC]`
fn flushall(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    check_mode(args)?;
    flush(ctx, None)?;
    reply.ok();
    Ok(())
}

/// Validates `ASYNC` or `SYNC`. The mode is otherwise ignored: the database is emptied before the reply, and the engine
/// decides when to free the memory.
fn check_mode(args: &[&[u8]]) -> CommandResult {
    match &args[1..] {
        [] => Ok(()),
        [mode] if mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC") => Ok(()),
        _ => Err(SYNTAX),
    }
}

/// Returns whether a flush that is limited to `scope` drops whole databases, instead of clearing slots key by key.
pub(crate) fn flushes_whole_databases(store: &Store, scope: Option<&SlotSet>) -> bool {
    store.is_whole(scope.unwrap_or(store.owned())) && !store.has_arrivals()
}

/// Removes the keys in scope from `db`, or from all databases if it is `None`.
fn flush(ctx: &mut WriteContext<'_>, db: Option<Db>) -> StorageResult<()> {
    if !flushes_whole_databases(ctx.store, ctx.scope) {
        let slots = ctx.scope.unwrap_or(ctx.store.owned()).clone();
        ctx.dirty += ctx.store.clear_slots(&slots, db, usize::MAX)? as u64;
        return Ok(());
    }
    match db {
        Some(db) => flush_whole(ctx, db),
        // Includes databases beyond the current `databases` setting.
        None => (0..DATABASES_MAX).try_for_each(|number| flush_whole(ctx, Db(number))),
    }
}

fn flush_whole(ctx: &mut WriteContext<'_>, db: Db) -> StorageResult<()> {
    let mut removed = 0;
    ctx.store.note_replacement(db);
    ctx.store.for_each_engine(|_, engine| {
        let keys = engine.len(db);
        removed += keys;
        if keys > 0 { engine.flush_db(db) } else { Ok(()) }
    })?;
    ctx.dirty += removed;
    Ok(())
}

pub(crate) enum Replacement {
    /// Empties the databases in this range.
    Flush(std::ops::Range<u16>),
    /// Swaps two distinct databases.
    Swap(Db, Db),
}

impl Replacement {
    /// Returns `None` for other commands, for invalid arguments, and for swapping a database with itself.
    pub(crate) fn of((spec, db, args): (&CommandSpec, Db, &[&[u8]]), databases: u16) -> Option<Self> {
        match spec.name {
            "SWAPDB" => parse_pair(args, databases).ok().filter(|(a, b)| a != b).map(|(a, b)| Self::Swap(a, b)),
            "FLUSHDB" => check_mode(args).ok().map(|()| Self::Flush(db.0..db.0 + 1)),
            "FLUSHALL" => check_mode(args).ok().map(|()| Self::Flush(0..databases)),
            _ => None,
        }
    }
}

fn parse_pair(args: &[&[u8]], databases: u16) -> Result<(Db, Db), CommandError> {
    const FIRST: CommandError = CommandError::Static("ERR invalid first DB index");
    const SECOND: CommandError = CommandError::Static("ERR invalid second DB index");
    let number = |arg: &[u8]| parse_i64(arg).filter(|&number| i32::try_from(number).is_ok());
    let first = number(args[1]).ok_or(FIRST)?;
    let second = number(args[2]).ok_or(SECOND)?;
    Ok((database(first, databases)?, database(second, databases)?))
}

/// `SWAPDB index1 index2`
fn swapdb(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (a, b) = parse_pair(args, ctx.shared.databases)?;
    ctx.store.placement().lists().try_for_each(|rules| check_swap(rules, a, b))?;
    if a != b {
        ctx.store.note_replacement(a.min(b));
        ctx.store.for_each_engine(|_, engine| engine.swap_db(a, b))?;
    }
    ctx.dirty += 1;
    reply.ok();
    Ok(())
}

/// Fails if swapping two databases would leave keys in other engines than `rules` name.
fn check_swap(rules: &KeyspaceRules, a: Db, b: Db) -> CommandResult {
    if placement(rules, a) == placement(rules, b) {
        return Ok(());
    }
    Err(CommandError::Text(format!(
        "ERR databases {} and {} cannot be swapped: their keyspaces keep keys in different engines",
        a.0, b.0
    )))
}

/// Returns the sorted mapping from key prefix to engine for a database.
fn placement(rules: &KeyspaceRules, db: Db) -> Vec<(&[u8], EngineKind)> {
    let of_db = rules.rules().iter().filter(|rule| rule.db == db);
    let mut placement: Vec<_> = of_db.map(|rule| (rule.prefix.as_slice(), rule.engine)).collect();
    if !placement.iter().any(|(prefix, _)| prefix.is_empty()) {
        placement.push((&[], rules.default_engine()));
    }
    placement.cold_sort();
    placement
}
