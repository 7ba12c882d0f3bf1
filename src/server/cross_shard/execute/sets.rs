//! Intersections and differences. Only the members of one source, the *base*, can be in the result.
//!
//! A small base is copied, and its members are looked up in the large sources. A large base is first filtered against
//! them (`filter_base`), so that memory use depends on the size of the result.

use std::collections::BTreeMap;

use super::parts::Part;
use super::whole::{Values, value_of};
use super::{Command, TrialExecutor, failed, is_error};
use crate::command::{Access, MultiKey, keys_of};
use crate::ordered::ColdSort;
use crate::resp::ReplyReader;
use crate::server::cross_shard::access::Stop;
use crate::storage::{Kind, Object};
use crate::types::Db;
use crate::types::number::{parse_f64, parse_u64};
use crate::types::slot::slot_of;

/// A collection with at most this many elements is copied whole.
const SMALL_MAX: usize = 128;
/// A base up to this size is never filtered: its encoding may keep an order, which the intersection must preserve.
const COPIED_BASE_MAX: usize = 512;
/// The target size of the pages in which a base is read.
const PAGE_BYTES: usize = 256 << 10;
const FIRST_PAGE_MEMBERS: usize = 32;
/// A page is looked up in this many sources at once.
const SOURCES_PER_PROBE: usize = 32;

/// A key's cardinality, name and type.
pub(super) type Source<'c> = (usize, &'c [u8], Kind);

fn count_of(reply: &[u8]) -> Option<usize> {
    (!is_error(reply)).then(|| ReplyReader::new(reply).integer().unsigned_abs() as usize)
}

/// Parses an array of strings. Returns `None` for an error reply.
pub(super) fn strings(reply: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = ReplyReader::new(reply);
    (!is_error(reply)).then(|| (0..reader.array()).map(|_| reader.bulk().to_vec()).collect())
}

pub(super) fn look_up(db: Db, key: &[u8], kind: Kind, members: &[Vec<u8>]) -> Part {
    let name: &[u8] = if kind == Kind::Set { b"SMISMEMBER" } else { b"ZMSCORE" };
    Part::read(db, &Vec::from_iter([name, key].into_iter().chain(members.iter().map(Vec::as_slice))))
}

/// Returns, for each member of a [`look_up`], its score if it was found.
fn scores(reply: &[u8]) -> Result<impl Iterator<Item = Option<f64>>, Stop> {
    // Without locks, the key may have changed its type.
    if is_error(reply) {
        return Err(Stop::Retry);
    }
    let mut reader = ReplyReader::new(reply);
    reader.array();
    Ok(reader.map(|element| match element {
        b":0\r\n" | b"$-1\r\n" => None,
        b":1\r\n" => Some(1.0),
        _ => parse_f64(ReplyReader::new(element).bulk()),
    }))
}

/// Returns the members that [`look_up`] has found, with their scores.
pub(super) fn found(members: &[Vec<u8>], reply: &[u8]) -> Result<BTreeMap<Vec<u8>, f64>, Stop> {
    Ok(members.iter().zip(scores(reply)?).filter_map(|(member, score)| score.map(|it| (member.clone(), it))).collect())
}

pub(super) fn collection(kind: Kind, members: BTreeMap<Vec<u8>, f64>) -> Object {
    if kind == Kind::Set {
        return Object::Set(members.into_keys().collect());
    }
    let mut members = Vec::from_iter(members);
    members.sort_by(|one, other| one.1.partial_cmp(&other.1).expect("no score is NaN"));
    Object::Zset(members)
}

impl TrialExecutor {
    /// Returns each source's size and type. For a wrong type, `Ok(Err(_))` has dummy values that give the same error.
    pub(super) async fn count_sources<'c>(
        &mut self,
        (spec, db, args): Command<'c>,
    ) -> Result<Result<Vec<Source<'c>>, Values>, Stop> {
        let keys = keys_of(spec, args).unwrap_or_default();
        let keys = Vec::from_iter(keys.iter().filter(|(_, access)| *access == Access::Read).map(|&(at, _)| args[at]));
        let probes =
            keys.iter().flat_map(|key| [Part::read(db, &[b"SCARD", key]), Part::read(db, &[b"ZCARD", key])]).collect();
        let (mut values, mut sources) = (Values::new(), Vec::<Source<'_>>::new());
        for (&key, replies) in keys.iter().zip(self.probe(probes).await?.chunks(2)) {
            match (count_of(&replies[0]), count_of(&replies[1])) {
                (Some(count), _) => sources.push((count, key, Kind::Set)),
                (_, Some(count)) => sources.push((count, key, Kind::Zset)),
                _ => drop(values.insert((db, key.to_vec()), Some(value_of(&Object::String(Vec::new()), None)))),
            }
        }
        if values.is_empty() {
            return Ok(Ok(sources));
        }
        values.extend(sources.iter().map(|&(count, key, kind)| {
            ((db, key.to_vec()), (count > 0).then(|| value_of(&collection(kind, [(Vec::new(), 0.0)].into()), None)))
        }));
        Ok(Err(values))
    }

    /// Returns small values (stand-ins) to replace the large sources. If the command only counts and the stand-ins lack
    /// members of the result, the count is stored in `size`.
    pub(super) async fn narrow_sets(
        &mut self,
        command @ (spec, db, _): Command<'_>,
        size: &mut Option<usize>,
    ) -> Result<Values, Stop> {
        let (mut values, mut sources) = match self.count_sources(command).await? {
            Ok(sources) => (Values::new(), sources),
            Err(stand_ins) => return Ok(stand_ins),
        };
        if spec.multi_key != MultiKey::Difference {
            sources.cold_sort_by_key(|it| it.0);
        }
        let Some((&(base_count, base, kind), others)) = sources.split_first() else { return Ok(values) };
        let is_large =
            |&(count, key, _): &Source<'_>, members: usize| count > SMALL_MAX.max(2 * members) && key != base;
        // Filter the base only against the large sources, as the handler applies the small ones. Filtering is cheaper
        // than copying only if the large sources could remove half of the base.
        let sifted = Vec::from_iter(sources.iter().copied().filter(|it| it.0 > SMALL_MAX));
        let may_shrink = 2 * sifted.iter().skip(1).map(|it| it.0).sum::<usize>() > base_count;
        let (members, value) = if base_count > COPIED_BASE_MAX && may_shrink {
            let members = self.filter_base(command, &sifted, size).await?;
            let reply = self.probe(vec![look_up(db, base, kind, &members)]).await?.swap_remove(0);
            let kept = Some(found(&members, &reply)?).filter(|kept| !kept.is_empty()).ok_or(Stop::Retry)?;
            (members, Some(value_of(&collection(kind, kept), None)))
        } else if others.iter().any(|it| is_large(it, base_count)) {
            let value = self.fetch(&[(db, base.to_vec())], Vec::new(), false).await?.0.swap_remove(0);
            match value.as_ref().map(|it| Object::decode(&it.object)).transpose().map_err(failed)? {
                Some(Object::Set(members)) => (members, value),
                Some(Object::Zset(members)) => (members.into_iter().map(|(member, _)| member).collect(), value),
                _ => (vec![Vec::new()], value),
            }
        } else {
            return Ok(values);
        };
        values.insert((db, base.to_vec()), value);
        sources.retain(|it| is_large(it, members.len()));
        sources.cold_sort_by_key(|it| it.0);
        let probes = sources.iter().map(|&(_, key, kind)| look_up(db, key, kind, &members)).collect();
        let (replies, filler) = (self.probe(probes).await?, self.seeds.next_u64());
        for (&(count, key, kind), reply) in sources.iter().zip(replies) {
            let mut kept = found(&members, &reply)?;
            // Pad the stand-ins to keep the sources' order by size, which determines the rounding of summed scores.
            let size = count.min(SMALL_MAX.max(2 * members.len()) + 1 + sources.partition_point(|it| it.0 < count));
            kept.extend((kept.len()..size).map(|number| (format!("{filler:x} {number}").into_bytes(), 0.0)));
            values.insert((db, key.to_vec()), Some(value_of(&collection(kind, kept), None)));
        }
        Ok(values)
    }

    /// Returns the members of the result, or stores their number in `size`. One extra member is included, so that the
    /// stand-in for the base, the first source, is not empty.
    async fn filter_base(
        &mut self,
        (spec, db, args): Command<'_>,
        sources: &[Source<'_>],
        size: &mut Option<usize>,
    ) -> Result<Vec<Vec<u8>>, Stop> {
        let is_difference = spec.multi_key == MultiKey::Difference;
        let only_counts = spec.multi_key == MultiKey::IntersectionSize;
        let (mut page, mut cursor) = self.page(db, sources[0], b"0", FIRST_PAGE_MEMBERS).await?;
        let (mut kept, slot) = (Vec::from_iter(page.first().cloned()), slot_of(sources[0].1));
        if !only_counts && sources.iter().all(|it| self.access.shard_of(slot_of(it.1)) == self.access.shard_of(slot)) {
            let (name, count) = (if is_difference { "ZDIFF" } else { "ZINTER" }, sources.len().to_string());
            let keys = Vec::from_iter(sources.iter().map(|it| it.1));
            let read = Part::read_at(slot, db, &[&[name.as_bytes(), count.as_bytes()], &keys[..]].concat(), &keys);
            kept.extend(strings(&self.probe(vec![read]).await?[0]).ok_or(Stop::Retry)?);
            return Ok(kept);
        }
        let limit = args[2..].iter().skip(sources.len()).last().filter(|_| only_counts).and_then(|it| parse_u64(it));
        let limit = limit.filter(|&limit| limit > 0).map_or(usize::MAX, |limit| limit as usize);
        let (page_bytes, mut count, mut kept_bytes) = (PAGE_BYTES.min(self.access.max_bytes() as usize / 4), 0, 0);
        let bytes_of = |members: &[Vec<u8>]| members.iter().map(|it| size_of_val(it) + it.len()).sum::<usize>();
        loop {
            let next_count = (page.len() * page_bytes / bytes_of(&page).max(1)).min(8 * page.len()).max(1);
            for others in sources[1..].chunks(SOURCES_PER_PROBE) {
                let probes =
                    others.iter().filter(|_| !page.is_empty()).map(|it| look_up(db, it.1, it.2, &page)).collect();
                let replies = self.probe(probes).await?;
                let mut all = replies.iter().map(|reply| scores(reply)).collect::<Result<Vec<_>, _>>()?;
                let wanted = if is_difference { 0 } else { others.len() };
                page.retain(|_| all.iter_mut().filter_map(|scores| scores.next()?).count() == wanted);
            }
            count += page.len();
            if only_counts {
                *size = Some(count.min(limit));
            } else {
                kept_bytes += page.iter().map(|it| it.len() as u64).sum::<u64>();
                kept.append(&mut page);
            }
            self.check_bytes(kept_bytes).and_then(|()| self.check_deadline())?;
            if cursor == b"0" || count >= limit {
                return Ok(kept);
            }
            (page, cursor) = self.page(db, sources[0], &cursor, next_count).await?;
        }
    }

    /// Returns the next members of a source, and the cursor after them. Only the last page can be empty.
    async fn page(
        &mut self,
        db: Db,
        (_, key, kind): Source<'_>,
        cursor: &[u8],
        count: usize,
    ) -> Result<(Vec<Vec<u8>>, Vec<u8>), Stop> {
        let (name, width) = if kind == Kind::Set { (b"SSCAN", 1) } else { (b"ZSCAN", 2) };
        let (mut cursor, count) = (cursor.to_vec(), count.to_string());
        loop {
            let replies = self.probe(vec![Part::read(db, &[name, key, &cursor, b"COUNT", count.as_bytes()])]).await?;
            let mut reader =
                Some(ReplyReader::new(&replies[0])).filter(|it| it.error().is_none()).ok_or(Stop::Retry)?;
            reader.array();
            cursor = reader.bulk().to_vec();
            let members = Vec::from_iter(strings(reader.rest()).into_iter().flatten().step_by(width));
            if !members.is_empty() || cursor == b"0" {
                return Ok((members, cursor));
            }
        }
    }
}
