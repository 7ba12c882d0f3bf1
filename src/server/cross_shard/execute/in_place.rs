//! Executes a union or difference that replaces its own large source, as in `SUNIONSTORE all all new`, by writing only
//! the changes.
//!
//! The handler runs on a small substitute for the destination. The substitute has the members that also occur in the
//! small sources, and dummy members (*fillers*) in place of all others. If the handler leaves the fillers unchanged, it
//! would leave those other members unchanged too. No reply is predicted, because each step depends on the last.

use std::collections::{BTreeMap, BTreeSet};

use super::parts::Part;
use super::sets::{collection, found, look_up};
use super::whole::{Complete, value_of};
use super::{Command, TrialExecutor, failed, is_error};
use crate::command::{Group, MultiKey};
use crate::ordered::IntoTree;
use crate::server::cross_shard::access::Stop;
use crate::shard::locks::Value;
use crate::storage::{Kind, Object};
use crate::types::Db;
use crate::types::number::format_f64;

/// Copying a destination up to this size is cheaper than the extra round trips.
const COPIED_MAX_MEMBERS: usize = 512;
const COPIED_MAX_BYTES: usize = 32 << 10;
/// A destination this many times as large as the other sources costs more to copy than to edit.
const DESTINATION_RATIO_MIN: usize = 4;
/// Maximum number of arguments in one lookup or write. Must be even, for ZADD.
const PART_MAX_ARGS: usize = 1024;

/// Members with their scores, which are 1 in a set.
type Members = BTreeMap<Vec<u8>, f64>;

fn members_of(value: &Value) -> Result<Members, Stop> {
    match Object::decode(&value.object).map_err(failed)? {
        Object::Set(members) => Ok(members.into_iter().map(|member| (member, 1.0)).collect()),
        Object::Zset(members) => Ok(members.into_iter().collect()),
        // Without locks, the key may have changed its type.
        _ => Err(Stop::Retry),
    }
}

/// Returns the writes that change a key's members from `before` to `after`, and remove its TTL.
fn edits(db: Db, key: &[u8], kind: Kind, before: &Members, after: &Members) -> Vec<Part> {
    // A member with a new score is removed first, because ZADD does not distinguish -0 from 0.
    let differs =
        |member: &Vec<u8>| before.get(member).map(|it| it.to_bits()) != after.get(member).map(|it| it.to_bits());
    let removed = Vec::from_iter(before.keys().filter(|member| differs(member)).cloned());
    let mut added = Vec::new();
    for (member, &score) in after.iter().filter(|(member, _)| differs(member)) {
        added.extend((kind == Kind::Zset).then(|| format_f64(score).as_bytes().to_vec()));
        added.push(member.clone());
    }
    // Like the command itself, EXPIRE and PERSIST trigger WATCH and tracking even if no member changes.
    let mut parts = vec![Part::write(db, &[b"EXPIRE", key, b"1000000000"]), Part::write(db, &[b"PERSIST", key])];
    let names: [&[u8]; 2] = if kind == Kind::Set { [b"SREM", b"SADD"] } else { [b"ZREM", b"ZADD"] };
    for (name, args) in names.into_iter().zip([removed, added]) {
        for args in args.chunks(PART_MAX_ARGS) {
            parts.push(Part::write(db, &Vec::from_iter([name, key].into_iter().chain(args.iter().map(Vec::as_slice)))));
        }
    }
    parts
}

impl TrialExecutor {
    /// Returns the reply, or `None` if the command has to run another way.
    pub(super) async fn store_in_place(
        &mut self,
        command @ (_, db, args): Command<'_>,
    ) -> Result<Option<Vec<u8>>, Stop> {
        let Some((count, kind, others)) = self.large_destination(command).await? else { return Ok(None) };
        let (key, fetched_before, mut named) = (args[1], self.fetched_bytes, BTreeSet::new());
        let others = Vec::from_iter(others.into_iter().map(|other| (db, other.to_vec())));
        let (fetched, _) = self.fetch(&others, Vec::new(), false).await?;
        let mut values = others.into_iter().zip(fetched).into_map();
        for value in values.values().flatten() {
            named.extend(members_of(value)?.into_keys());
        }
        let (named, mut before) = (Vec::from_iter(named), Members::new());
        let replies = self.probe(named.chunks(PART_MAX_ARGS).map(|it| look_up(db, key, kind, it)).collect()).await?;
        for (members, reply) in named.chunks(PART_MAX_ARGS).zip(replies) {
            before.extend(found(members, &reply)?);
        }
        // The fillers keep the destination the largest source, because the order by size affects how sums are rounded.
        // Their two different scores show whether a weight or `AGGREGATE COUNT` changes scores. Their names are too
        // long for the compact encoding, which cannot store -0.
        let seed = self.seeds.next_u64();
        let filler = |number| {
            (format!("{seed:064x} {number}").into_bytes(), if kind == Kind::Zset && number == 0 { 2.0 } else { 1.0 })
        };
        before.extend((0..named.len() - before.len() + 2).map(filler));
        values.insert((db, key.to_vec()), Some(value_of(&collection(kind, before.clone()), None)));
        let Ok(Complete { ran, changes }) = self.run_on_values(command, &values)? else { return Ok(None) };
        if is_error(&ran.reply) {
            return Ok(Some(self.accept(ran)));
        }
        let after = changes.values().flatten().next().map(members_of).transpose()?.unwrap_or_default();
        if !(0..2).map(filler).all(|(member, score)| after.get(&member) == Some(&score)) {
            self.fetched_bytes = fetched_before;
            return Ok(None);
        }
        let events = self.results.events.len();
        if self.execute(edits(db, key, kind, &before, &after), false).await?.iter().any(|reply| is_error(reply)) {
            return Err(Stop::Retry);
        }
        self.results.events.truncate(events);
        self.accept(ran);
        Ok(Some(format!(":{}\r\n", (count + after.len()).saturating_sub(before.len())).into_bytes()))
    }

    /// If the destination is by far the largest source, returns its size, its type and the other sources.
    async fn large_destination<'c>(
        &mut self,
        command @ (spec, db, args): Command<'c>,
    ) -> Result<Option<(usize, Kind, BTreeSet<&'c [u8]>)>, Stop> {
        if !spec.is_write() || !matches!(spec.multi_key, MultiKey::Union | MultiKey::Difference) {
            return Ok(None);
        }
        let kind = if spec.group == Group::Set { Kind::Set } else { Kind::Zset };
        let is_small = self.replaced.get(&(db, args[1].to_vec())).is_some_and(|&bytes| bytes <= COPIED_MAX_BYTES);
        if is_small || !args[2..].contains(&args[1]) {
            return Ok(None);
        }
        let sources = self.count_sources(command).await?.unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) = sources.into_iter().partition(|it| it.1 == args[1]);
        let count_min = COPIED_MAX_MEMBERS + DESTINATION_RATIO_MIN * others.iter().map(|it| it.0).sum::<usize>();
        Ok(match own[..] {
            [(count, _, stored)] if stored == kind && count > count_min => {
                Some((count, kind, others.iter().map(|it| it.1).into_set()))
            }
            _ => None,
        })
    }
}
