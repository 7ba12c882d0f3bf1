//! SORT and SORT_RO.
//!
//! [`options`] parses the arguments, [`pattern`] resolves `BY` and `GET` patterns, and [`order`] compares elements.
//!
//! # Determinism
//! A stored result must be the same on all replicas, so ties are broken deterministically. Elements with equal numeric
//! weights are ordered by their bytes. Elements with equal `BY` strings keep their order in the source collection. A
//! set has no inherent order, so `BY nosort` sorts it by bytes, as Redis does with `STORE`.

pub(super) mod options;
mod order;
pub(super) mod pattern;

use std::borrow::Cow;
use std::rc::Rc;

use hashbrown::hash_map::{Entry, HashMap};

use super::context::{ReadContext, Shared, WriteContext};
use super::error::{CommandError, CommandResult};
use super::spec::{Access, Arg, Arity, CommandSpec, Flags, Group, Growth, Handler, KeySpec, MultiKey};
use super::text::reply_len;
use crate::command::events::EventClass;
use crate::level::Level;
use crate::limits::{EXPANDED_VALUE_MAX_BYTES, LOOK_AHEAD_COMMANDS_MAX};
use crate::resp::Reply;
use crate::storage::store::Store;
use crate::storage::{Address, Kind, Object, StorageError, StorageResult};
use crate::types::{Db, UnixMs};
use options::{By, Options, SortOption};

const BY: Arg = Arg::pattern("by-pattern").after("BY").optional();
const LIMIT: Arg = Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")]).after("LIMIT").optional();
const GET: Arg = Arg::pattern("get-pattern").after("GET").optional().multiple().repeated_token();
const ALPHA: Arg = Arg::word("sorting", "ALPHA").optional();

pub(super) static COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "SORT",
        since: "1.0.0",
        group: Group::Generic,
        arity: Arity::at_least(2),
        flags: Flags::WRITE
            .or(Flags::DENYOOM)
            .or(Flags::MOVABLEKEYS)
            .or(Flags::ANSWERS_VALUE)
            .or(Flags::DANGEROUS)
            .or(Flags::READS_BY_PATTERN),
        growth: Growth::Copy,
        keys: &[
            KeySpec::one(1, Access::Read),
            KeySpec::Keyword { word: "STORE", from: 2, limit: 0, access: Access::Overwrite },
        ],
        multi_key: MultiKey::Sort,
        summary: "Sorts the elements of a list, a set or a sorted set, and optionally stores the result.",
        complexity: "O(N+M*log(M))",
        args: &[
            Arg::key("key"),
            BY,
            LIMIT,
            GET,
            Arg::ORDER,
            ALPHA,
            Arg::key_at("destination", 1).after("STORE").optional(),
        ],
        handler: Handler::Write(sort),
        ..CommandSpec::BASE
    },
    CommandSpec {
        name: "SORT_RO",
        since: "7.0.0",
        group: Group::Generic,
        arity: Arity::at_least(2),
        flags: Flags::READONLY.or(Flags::MOVABLEKEYS).or(Flags::DANGEROUS).or(Flags::READS_BY_PATTERN),
        keys: &[KeySpec::one(1, Access::Read)],
        multi_key: MultiKey::Sort,
        summary: "Sorts the elements of a list, a set or a sorted set.",
        complexity: "O(N+M*log(M))",
        args: &[Arg::key("key"), BY, LIMIT, GET, Arg::ORDER, ALPHA],
        handler: Handler::Read(sort_ro),
        ..CommandSpec::BASE
    },
];

impl Shared {
    /// Returns whether the store holds all keys of its server or cluster, so that a command may access undeclared keys.
    pub(crate) fn has_all_keys(&self, store: &Store, level: Level) -> bool {
        store.owns_all() && (self.one_shard || (level >= Level::TRANSACTIONS && store.is_in_cluster()))
    }
}

impl CommandSpec {
    /// Returns the patterns through which a request accesses undeclared keys. Only SORT and SORT_RO have any.
    pub(crate) fn key_patterns<'a>(&self, args: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        SortOption::all(if self.is_sort() { args } else { &[] }).filter_map(|(option, _)| option.key_pattern())
    }

    /// Returns whether the request is a SORT whose patterns may name keys in other slots.
    #[inline]
    pub(crate) fn sorts_across_slots(&self, args: &[&[u8]]) -> bool {
        self.is_sort() && Options::may_cross_slots(args, self.is_write())
    }
}

#[derive(Clone, Copy)]
struct Source<'a> {
    store: &'a Store,
    db: Db,
    now: UnixMs,
    level: Level,
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]`
fn sort(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args, true, ctx.shared.has_all_keys(ctx.store, ctx.level))?;
    let source = Source { store: ctx.store, db: ctx.db, now: ctx.now, level: ctx.level };
    let bytes_max = if ctx.level >= Level::VALUE_CONDITIONS { EXPANDED_VALUE_MAX_BYTES } else { usize::MAX };
    let rows = sorted(source, args[1], &options, bytes_max)?;
    let Some(destination) = options.store else {
        answer(source, &rows, &options, reply)?;
        return Ok(());
    };
    let stored = if options.get.is_empty() { rows } else { named(source, &rows, &options, bytes_max)? };
    let len = stored.len();
    if stored.is_empty() {
        ctx.remove(destination)?;
    } else {
        let at = ctx.at(destination);
        ctx.engine_mut(at).put_object(at, Object::List(stored), None)?;
        ctx.changed(len as u64, EventClass::List, "sortstore", destination);
    }
    reply_len(len, reply);
    Ok(())
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]`
fn sort_ro(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(args, false, ctx.shared.has_all_keys(ctx.store, ctx.level))?;
    let source = Source { store: ctx.store, db: ctx.db, now: ctx.now, level: ctx.level };
    ctx.lookup_meta(args[1])?;
    let rows = sorted(source, args[1], &options, EXPANDED_VALUE_MAX_BYTES)?;
    answer(source, &rows, &options, reply)?;
    Ok(())
}

const TOO_LONG_TEXTS: CommandError =
    CommandError::OwnLimit("ERR the texts to sort by would take more than 4 GiB of memory");

/// Resolves the `GET` patterns for each element, and returns the list to store.
fn named(
    source: Source<'_>,
    rows: &[Vec<u8>],
    options: &Options<'_>,
    bytes_max: usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    const TOO_LONG: CommandError =
        CommandError::OwnLimit("ERR the list to be stored would take more than 4 GiB of memory");
    let (mut stored, mut bytes) = (Vec::new(), 0);
    for row in rows {
        for pattern in &options.get {
            let value = pattern.look_up(source, row)?.unwrap_or_default();
            // Bound the total size: every element may refer to the same huge string.
            bytes += size_of::<Vec<u8>>() + value.len();
            if bytes > bytes_max {
                return Err(TOO_LONG);
            }
            stored.push(value.into_owned());
        }
    }
    Ok(stored)
}

fn answer(source: Source<'_>, rows: &[Vec<u8>], options: &Options<'_>, reply: &mut Reply<'_>) -> StorageResult<()> {
    reply.array(rows.len() * options.get.len().max(1));
    for row in rows {
        if reply.check_limit() {
            break;
        }
        if options.get.is_empty() {
            reply.bulk(row);
        }
        for pattern in &options.get {
            if reply.check_limit() {
                break;
            }
            match pattern.look_up(source, row)? {
                Some(value) => reply.bulk(&value),
                None => reply.null(),
            }
        }
    }
    Ok(())
}

/// Returns the elements in the requested order, with `LIMIT` applied.
fn sorted(
    source: Source<'_>,
    key: &[u8],
    options: &Options<'_>,
    bytes_max: usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let (at, engine) = (Address::new(source.db, key), source.store.engine(source.db, key));
    let kind = match engine.meta(at, source.now)?.map(|meta| meta.kind) {
        None => return Ok(Vec::new()),
        Some(kind @ (Kind::List | Kind::Zset)) if matches!(options.by, By::Nothing) => {
            return Ok(in_stored_order(source, key, kind, options)?);
        }
        Some(kind @ (Kind::List | Kind::Zset | Kind::Set)) => kind,
        Some(_) => return Err(StorageError::WrongType.into()),
    };
    let mut elements = match engine.object(at, source.now)? {
        Some((Object::List(elements) | Object::Set(elements), _)) => elements,
        Some((Object::Zset(members), _)) => members.into_iter().map(|(member, _score)| member).collect(),
        _ => Vec::new(),
    };
    match &options.by {
        // Only sets reach this arm. They have no inherent order, so sort them by bytes.
        By::Nothing => {
            elements.sort_unstable();
            if options.descending {
                elements.reverse();
            }
        }
        By::Elements => order::by_elements(&mut elements, options, source.level)?,
        By::Pattern(pattern) if options.alpha => {
            let mut copied = 0;
            let look_up = |element: &[u8]| {
                let text = pattern.look_up(source, element)?;
                // Bound the total size of the copies that disk engines return: their data may not fit in memory.
                copied += if let Some(Cow::Owned(text)) = &text { text.len() } else { 0 };
                if copied > bytes_max { Err(TOO_LONG_TEXTS) } else { Ok(text.map(Rc::new)) }
            };
            let texts = for_each(&elements, kind, |batch| pattern.prefetch(source, batch), look_up)?;
            elements = order::by_texts(texts, elements, options);
        }
        By::Pattern(pattern) => {
            let weight = |element: &[u8]| order::weight(pattern.look_up(source, element)?.as_deref(), source.level);
            let numbers = for_each(&elements, kind, |batch| pattern.prefetch(source, batch), weight)?;
            elements = order::by_numbers(numbers, elements, options);
        }
    }
    let range = options.range(elements.len());
    elements.truncate(range.end);
    elements.drain(..range.start);
    Ok(elements)
}

/// Returns the result of `look_up` for each element. Duplicates, which only lists can have, are looked up once.
fn for_each<T: Clone>(
    elements: &[Vec<u8>],
    kind: Kind,
    prefetch: impl Fn(&[Vec<u8>]),
    mut look_up: impl FnMut(&[u8]) -> Result<T, CommandError>,
) -> Result<Vec<T>, CommandError> {
    let prefetched = elements.chunks(LOOK_AHEAD_COMMANDS_MAX).inspect(|batch| prefetch(batch)).flatten();
    if kind != Kind::List {
        return prefetched.map(|element| look_up(element)).collect();
    }
    let mut found: HashMap<&[u8], T> = HashMap::with_capacity(elements.len());
    let mut all = Vec::with_capacity(elements.len());
    for element in prefetched {
        all.push(match found.entry(element) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(look_up(element)?).clone(),
        });
    }
    Ok(all)
}

/// Reads only the requested range of a list or a sorted set, in its stored order.
fn in_stored_order(source: Source<'_>, key: &[u8], kind: Kind, options: &Options<'_>) -> StorageResult<Vec<Vec<u8>>> {
    let (at, engine, mut elements) = (Address::new(source.db, key), source.store.engine(source.db, key), Vec::new());
    let ranks_among = |len: u64| {
        let range = options.range(len as usize);
        let (start, end) = (range.start as u64, range.end as u64);
        (start < end).then(|| if options.descending { len - end..len - start } else { start..end })
    };
    if kind == Kind::List {
        if let Some(list) = engine.list(at, source.now)?
            && let Some(ranks) = ranks_among(list.len())
        {
            list.walk(ranks.start, false, &mut |element| {
                elements.push(element.to_vec());
                ranks.start + (elements.len() as u64) < ranks.end
            })?;
        }
    } else if let Some(zset) = engine.zset(at, source.now)?
        && let Some(ranks) = ranks_among(zset.len())
    {
        zset.walk(ranks, false, &mut |member, _| {
            elements.push(member.to_vec());
            true
        })?;
    }
    if options.descending {
        elements.reverse();
    }
    Ok(elements)
}
