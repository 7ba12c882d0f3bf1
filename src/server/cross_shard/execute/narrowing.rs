//! Commands whose result needs only a few elements of a large source.
//!
//! Reads at the source's shard find those elements. The command's own handler then runs on a *stand-in*: a value that
//! holds little more than those elements.

use super::parts::{Part, kind_of};
use super::sets::{collection, found, look_up, strings};
use super::whole::{Values, value_of};
use super::{Command, Key, TrialExecutor, is_error};
use crate::command::{MultiKey, SortOption, field_of_pattern};
use crate::ordered::IntoTree;
use crate::resp::{Protocol, ReplyReader};
use crate::server::cross_shard::access::Stop;
use crate::shard::locks::Client;
use crate::storage::{Kind, Object};

/// Small substitute values for some sources, and the arguments for the handler if they differ from the request.
#[derive(Default)]
struct Narrowed<'c> {
    values: Values,
    args: Option<Vec<&'c [u8]>>,
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

impl TrialExecutor {
    pub(super) async fn on_narrowed_values(
        &mut self,
        command @ (spec, db, args): Command<'_>,
    ) -> Result<Vec<u8>, Stop> {
        let client = self.client;
        self.set_client(Client::new(Protocol::Resp2, client.touch(), client.tracker(), 0));
        if let Some(reply) = self.store_in_place(command).await? {
            self.set_client(client);
            return Ok(reply);
        }
        let mut count = None;
        let narrowed = match spec.multi_key {
            MultiKey::Intersection | MultiKey::IntersectionSize | MultiKey::Difference => {
                Narrowed { values: self.narrow_sets(command, &mut count).await?, args: None }
            }
            MultiKey::StoreRange => self.narrow_range(command).await?,
            MultiKey::Sort => self.narrow_sort(command).await?,
            _ => Narrowed::default(),
        };
        self.set_client(client);
        let reply = self.on_whole_values((spec, db, narrowed.args.as_deref().unwrap_or(args)), narrowed.values).await?;
        Ok(count.filter(|_| !is_error(&reply)).map_or(reply, |count| format!(":{count}\r\n").into_bytes()))
    }

    /// Finds the relevant members by running the read-only form of the command at the source's shard.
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
            // A geo search may name its centre by a member, so look up all arguments as members too.
            members.extend(args.iter().map(|arg| arg.to_vec()));
        }
        let reply = self.probe(vec![look_up(db, source, Kind::Zset, &members)]).await?.swap_remove(0);
        let kept = Some(found(&members, &reply)?).filter(|kept| !kept.is_empty()).ok_or(Stop::Retry)?;
        let values = [((db, source.to_vec()), Some(value_of(&collection(Kind::Zset, kept), None)))].into_map();
        Ok(Narrowed { values, args: (name == "ZRANGE").then(|| [&args[..3], &range].concat()) })
    }

    /// Builds small values for the keys that SORT's patterns name. Only strings and the named hash fields are fetched.
    pub(super) async fn narrow_named_keys(
        &mut self,
        (spec, _, args): Command<'_>,
        keys: Vec<Key>,
    ) -> Result<Values, Stop> {
        let fields = spec.key_patterns(args).filter_map(field_of_pattern).into_set();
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
        Ok(keys.into_iter().zip(replies.chunks(1 + fields.len()).map(value)).into_map())
    }

    /// Has the source's shard do the sorting if a SORT has LIMIT and no BY pattern, so that few elements are copied.
    async fn narrow_sort<'c>(&mut self, (_, db, args): Command<'c>) -> Result<Narrowed<'c>, Stop> {
        let (mut read, mut rest) = (vec![&b"SORT_RO"[..], args[1]], vec![args[0], args[1], b"BY", b"nosort"]);
        let (mut is_limited, mut is_unsorted) = (false, false);
        for (option, words) in SortOption::all(args) {
            is_limited |= matches!(option, SortOption::Limit { .. });
            is_unsorted |= matches!(option, SortOption::By(_));
            match option {
                SortOption::Invalid(_) => return Ok(Narrowed::default()),
                SortOption::By(_) if option.key_pattern().is_some() => return Ok(Narrowed::default()),
                SortOption::Get(_) | SortOption::Store(_) => rest.extend(words),
                _ => read.extend(words),
            }
        }
        if !is_limited {
            return Ok(Narrowed::default());
        }
        let replies = self.probe(vec![Part::type_of(db, args[1]), Part::read(db, &read)]).await?;
        // With STORE, a set is sorted even if BY disables sorting.
        let is_known = kind_of(&replies[0])?.is_some_and(|kind| kind != Kind::Set || !is_unsorted);
        let Some(mut elements) = strings(&replies[1]).filter(|_| is_known) else { return Ok(Narrowed::default()) };
        if elements.is_empty() {
            elements.push(Vec::new());
            rest.extend([&b"LIMIT"[..], b"0", b"0"]);
        }
        let values = [((db, args[1].to_vec()), Some(value_of(&Object::List(elements), None)))].into_map();
        Ok(Narrowed { values, args: Some(rest) })
    }
}
