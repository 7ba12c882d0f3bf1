//! Commands whose result needs only a few elements of a large source.
//!
//! Reads at the source's shard find those elements. The command's own handler then runs on a value that has little else.

use std::collections::{BTreeMap, BTreeSet};

use super::parts::{Part, kind_of};
use super::whole::{Values, value_of};
use super::{Command, Key, Scene, failed, is_error};
use crate::command::{Access, field_of_pattern, keys_of};
use crate::resp::{Protocol, ReplyReader};
use crate::server::cross_shard::access::Stop;
use crate::shard::locks::Client;
use crate::storage::{Kind, Object};
use crate::types::Db;
use crate::types::number::parse_f64;

/// A collection with at most so many elements is copied whole.
const SMALL_MAX: usize = 128;

/// What stands in for some sources, and the arguments to run on them if those differ.
#[derive(Default)]
struct Narrowed<'c> {
    values: Values,
    args: Option<Vec<&'c [u8]>>,
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// The elements of an array of strings; `None` for an error.
fn strings(reply: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = ReplyReader::new(reply);
    (!is_error(reply)).then(|| (0..reader.array()).map(|_| reader.bulk().to_vec()).collect())
}

fn count_of(reply: &[u8]) -> Option<usize> {
    (!is_error(reply)).then(|| ReplyReader::new(reply).integer().unsigned_abs() as usize)
}

/// SMISMEMBER or ZMSCORE.
fn look_up(db: Db, key: &[u8], kind: Kind, members: &[Vec<u8>]) -> Part {
    let name: &[u8] = if kind == Kind::Set { b"SMISMEMBER" } else { b"ZMSCORE" };
    Part::read(db, &Vec::from_iter([name, key].into_iter().chain(members.iter().map(Vec::as_slice))))
}

/// The members that [`look_up`] has found, with their scores.
fn found(members: &[Vec<u8>], reply: &[u8]) -> Result<BTreeMap<Vec<u8>, f64>, Stop> {
    // Without locks, the key may have changed its kind.
    if is_error(reply) {
        return Err(Stop::Retry);
    }
    let mut reader = ReplyReader::new(reply);
    reader.array();
    let score = |element: &[u8]| match element {
        b":0\r\n" | b"$-1\r\n" => None,
        b":1\r\n" => Some(1.0),
        _ => parse_f64(ReplyReader::new(element).bulk()),
    };
    Ok(members
        .iter()
        .zip(reader)
        .filter_map(|(member, element)| score(element).map(|it| (member.clone(), it)))
        .collect())
}

fn collection(kind: Kind, members: BTreeMap<Vec<u8>, f64>) -> Object {
    if kind == Kind::Set {
        return Object::Set(members.into_keys().collect());
    }
    let mut members = Vec::from_iter(members);
    members.sort_by(|one, other| one.1.partial_cmp(&other.1).expect("no score is NaN"));
    Object::Zset(members)
}

impl Scene {
    pub(super) async fn on_narrowed_values(
        &mut self,
        command @ (spec, db, args): Command<'_>,
    ) -> Result<Vec<u8>, Stop> {
        let client = self.client;
        self.set_client(Client::new(Protocol::Resp2, client.touch(), client.tracker(), 0));
        let narrowed = match spec.name {
            "SINTER" | "SINTERCARD" | "SINTERSTORE" | "ZINTER" | "ZINTERCARD" | "ZINTERSTORE" => {
                self.narrow_sets(command, false).await?
            }
            "SDIFF" | "SDIFFSTORE" | "ZDIFF" | "ZDIFFSTORE" => self.narrow_sets(command, true).await?,
            "ZRANGESTORE" | "GEOSEARCHSTORE" | "GEORADIUS" | "GEORADIUSBYMEMBER" => self.narrow_range(command).await?,
            "SORT" | "SORT_RO" => self.narrow_sort(command).await?,
            _ => Narrowed::default(),
        };
        self.set_client(client);
        self.on_whole_values((spec, db, narrowed.args.as_deref().unwrap_or(args)), narrowed.values).await
    }

    /// Only the members of one source can be in the result: the first for a difference, else the smallest.
    async fn narrow_sets<'c>(
        &mut self,
        (spec, db, args): Command<'c>,
        is_difference: bool,
    ) -> Result<Narrowed<'c>, Stop> {
        let keys = keys_of(spec, args).unwrap_or_default();
        let keys = Vec::from_iter(keys.iter().filter(|(_, access)| *access == Access::Read).map(|&(at, _)| args[at]));
        let probes =
            keys.iter().flat_map(|key| [Part::read(db, &[b"SCARD", key]), Part::read(db, &[b"ZCARD", key])]).collect();
        let (mut values, mut sources) = (Values::new(), Vec::new());
        for (&key, replies) in keys.iter().zip(self.probe(probes).await?.chunks(2)) {
            match (count_of(&replies[0]), count_of(&replies[1])) {
                (Some(count), _) => sources.push((count, key, Kind::Set)),
                (_, Some(count)) => sources.push((count, key, Kind::Zset)),
                _ => drop(values.insert((db, key.to_vec()), Some(value_of(&Object::String(Vec::new()), None)))),
            }
        }
        let base = if is_difference { sources.first() } else { sources.iter().min_by_key(|it| it.0) };
        let Some(&(base_count, base, _)) = base else { return Ok(Narrowed { values, args: None }) };
        let small_max = SMALL_MAX.max(2 * base_count);
        sources.retain(|&(count, key, _)| count > small_max && key != base);
        if sources.is_empty() {
            return Ok(Narrowed { values, args: None });
        }
        let base = [(db, base.to_vec())];
        let value = self.fetch(&base, Vec::new()).await?.0.swap_remove(0);
        let members = match value.as_ref().map(|it| Object::decode(&it.object)).transpose().map_err(failed)? {
            Some(Object::Set(members)) => members,
            Some(Object::Zset(members)) => members.into_iter().map(|(member, _)| member).collect(),
            _ => vec![Vec::new()],
        };
        values.extend(base.into_iter().zip([value]));
        sources.sort_by_key(|it| it.0);
        let probes = sources.iter().map(|&(_, key, kind)| look_up(db, key, kind, &members)).collect();
        let (replies, filler) = (self.probe(probes).await?, self.seeds.next_u64());
        for (&(count, key, kind), reply) in sources.iter().zip(replies) {
            let mut kept = found(&members, &reply)?;
            // Scores are added up in the order of the sources' sizes, which decides their rounding.
            let size = count.min(small_max + 1 + sources.partition_point(|it| it.0 < count));
            kept.extend((kept.len()..size).map(|number| (format!("{filler:x} {number}").into_bytes(), 0.0)));
            values.insert((db, key.to_vec()), Some(value_of(&collection(kind, kept), None)));
        }
        Ok(Narrowed { values, args: None })
    }

    /// The same command without a destination finds the members.
    async fn narrow_range<'c>(&mut self, command @ (spec, db, args): Command<'c>) -> Result<Narrowed<'c>, Stop> {
        if is_error(&self.reply_without_keys(command)?) {
            return Ok(Narrowed::default());
        }
        let (name, fixed) = match spec.name {
            "ZRANGESTORE" => ("ZRANGE", 2..args.len()),
            "GEOSEARCHSTORE" => ("GEOSEARCH", 2..3),
            "GEORADIUS" => ("GEORADIUS_RO", 1..6),
            _ => ("GEORADIUSBYMEMBER_RO", 1..5),
        };
        let (source, mut options) = (args[fixed.start], args[fixed.end..].iter().copied());
        let mut read = [&[name.as_bytes()], &args[fixed]].concat();
        while let Some(word) = options.next() {
            if !is(word, "STORE") && !is(word, "STOREDIST") {
                read.push(word);
                read.extend(is(word, "FROMMEMBER").then(|| options.next()).flatten());
            } else if name != "GEOSEARCH" {
                options.next();
            }
        }
        let replies = self.probe(vec![Part::read(db, &read), Part::read(db, &[b"ZRANGE", source, b"0", b"0"])]).await?;
        let (Some(mut members), Some(first)) = (strings(&replies[0]), strings(&replies[1]).and_then(|mut it| it.pop()))
        else {
            return Ok(Narrowed::default());
        };
        let range: [&[u8]; 2] = if members.is_empty() { [b"1", b"0"] } else { [b"0", b"-1"] };
        if members.is_empty() {
            members.push(first);
        }
        if name != "ZRANGE" {
            // One of them may name the centre.
            members.extend(args.iter().map(|arg| arg.to_vec()));
        }
        let reply = self.probe(vec![look_up(db, source, Kind::Zset, &members)]).await?.swap_remove(0);
        let kept = Some(found(&members, &reply)?).filter(|kept| !kept.is_empty()).ok_or(Stop::Retry)?;
        let values = Values::from([((db, source.to_vec()), Some(value_of(&collection(Kind::Zset, kept), None)))]);
        Ok(Narrowed { values, args: (name == "ZRANGE").then(|| [&args[..3], &range].concat()) })
    }

    /// Of the keys that the patterns of SORT name, only strings and some fields of hashes matter.
    pub(super) async fn narrow_named_keys(
        &mut self,
        (_, _, args): Command<'_>,
        keys: Vec<Key>,
    ) -> Result<Values, Stop> {
        let fields = BTreeSet::from_iter(args[2..].iter().filter_map(|arg| field_of_pattern(arg)));
        let mut probes = Vec::new();
        for (db, key) in &keys {
            probes.push(Part::read(*db, &[b"GET", key]));
            probes.extend(fields.iter().map(|field| Part::read(*db, &[b"HGET", key, field])));
        }
        let replies = self.probe(probes).await?;
        self.check_bytes(replies.iter().filter(|reply| !is_error(reply)).map(|reply| reply.len() as u64).sum())?;
        let text = |reply: &[u8]| {
            let mut reader = ReplyReader::new(reply);
            (!is_error(reply) && !reader.is_nil()).then(|| reader.bulk().to_vec())
        };
        let value = |replies: &[Vec<u8>]| {
            let found = fields.iter().zip(&replies[1..]).filter_map(|(field, it)| Some((field.to_vec(), text(it)?)));
            let hash = Some(Vec::from_iter(found)).filter(|it| !it.is_empty()).map(Object::Hash);
            hash.or_else(|| text(&replies[0]).map(Object::String)).map(|object| value_of(&object, None))
        };
        Ok(keys.into_iter().zip(replies.chunks(1 + fields.len()).map(value)).collect())
    }

    /// With LIMIT and without weights in other keys, the source's shard can sort.
    async fn narrow_sort<'c>(&mut self, (_, db, args): Command<'c>) -> Result<Narrowed<'c>, Stop> {
        let (mut read, mut rest) = (vec![&b"SORT_RO"[..], args[1]], vec![args[0], args[1], b"BY", b"nosort"]);
        let (mut options, mut is_limited, mut is_unsorted) = (&args[2..], false, false);
        while let Some(&word) = options.first() {
            let (to, width) = match options {
                [_, _, _, ..] if is(word, "LIMIT") => (&mut read, 3),
                [_, pattern, ..] if is(word, "BY") && !pattern.contains(&b'*') => (&mut read, 2),
                [_, _, ..] if is(word, "GET") || is(word, "STORE") => (&mut rest, 2),
                _ if ["ASC", "DESC", "ALPHA"].iter().any(|it| is(word, it)) => (&mut read, 1),
                _ => return Ok(Narrowed::default()),
            };
            to.extend(&options[..width]);
            (options, is_limited, is_unsorted) =
                (&options[width..], is_limited || width == 3, is_unsorted || is(word, "BY"));
        }
        if !is_limited {
            return Ok(Narrowed::default());
        }
        let replies = self.probe(vec![Part::type_of(db, args[1]), Part::read(db, &read)]).await?;
        // STORE sorts a set in spite of BY.
        let is_known = kind_of(&replies[0])?.is_some_and(|kind| kind != Kind::Set || !is_unsorted);
        let Some(mut elements) = strings(&replies[1]).filter(|_| is_known) else { return Ok(Narrowed::default()) };
        if elements.is_empty() {
            elements.push(Vec::new());
            rest.extend([&b"LIMIT"[..], b"0", b"0"]);
        }
        let values = Values::from([((db, args[1].to_vec()), Some(value_of(&Object::List(elements), None)))]);
        Ok(Narrowed { values, args: Some(rest) })
    }
}
