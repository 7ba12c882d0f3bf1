//! XREADGROUP.

use super::args::{Gathered, edit, reply_entry, reply_fields, reply_id, reply_one};
use super::claim::increment_deliveries;
use super::claimable::{claimable, unindex_deleted};
use super::read::{From, ReadArgs, Streams, no_group};
use crate::command::context::WriteContext;
use crate::command::effects::{request, word};
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageResult;
use crate::storage::streams::{ConsumerId, Fields, GroupHead, GroupId, IdRange, Owner, Pending, StreamEdit};
use crate::types::{StreamId, UnixMs};

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key
/// ...] id [id ...]`
///
/// The handler never blocks. If there is nothing to read, it replies as on a timeout.
pub(super) fn xreadgroup(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (now, level) = (ctx.now, ctx.level);
    let read = ReadArgs::parse(args, now, level)?;
    let Some((group, consumer)) = read.group else { return Err(SYNTAX) };
    let mut from = Vec::with_capacity(read.keys.len());
    for (position, key) in read.keys.iter().enumerate() {
        let at = ctx.at(key);
        let found = match ctx.engine(at).stream(at, now)? {
            Some(stream) => stream.group(group)?.is_some(),
            None => false,
        };
        if !found {
            return Err(no_group(key, group));
        }
        from.push(read.from(position)?);
    }
    let mut streams = Streams::new();
    for (from, key) in from.into_iter().zip(read.keys) {
        let is_reply_discarded = streams.is_cut();
        let served = edit(ctx, key, false, |stream| {
            let Some((group, head)) = stream.group(group)? else { return Err(no_group(key, group)) };
            let (consumer, is_new) = consumer_of(stream, group, consumer, now)?;
            let (entries, pending) = (Gathered::new(), Vec::new());
            let mut delivery = Delivery { group, head, consumer, now, level, is_reply_discarded, entries, pending };
            match from {
                From::After(id) => delivery.add_history(stream, id, read.limit(), reply)?,
                _ => delivery.deliver_new_entries(stream, &read, reply)?,
            }
            Ok(((delivery, head.last, is_new), true))
        })?;
        let Some((delivery, last_before, is_new)) = served else { continue };
        if is_new && delivery.pending.is_empty() {
            note_new_consumer(ctx, key, group, consumer);
        } else {
            // Redis replicas need no CREATECONSUMER: they create the consumer with its first pending entry.
            ctx.changed(is_new.into(), EventClass::Stream, "xgroup-createconsumer", key);
        }
        delivery.record_effects(ctx, [*key, group, consumer], last_before);
        let has_news = from == From::Undelivered && delivery.entries.count() > 0;
        ctx.dirty += u64::from(has_news);
        if has_news || from != From::Undelivered {
            streams.add(key, delivery.entries, reply);
        }
    }
    ctx.found_nothing = streams.finish(reply) == 0;
    Ok(())
}

/// Counts a consumer that [`consumer_of`] created as a change, and tells keyspace subscribers and Redis replicas.
pub(super) fn note_new_consumer(ctx: &mut WriteContext<'_>, key: &[u8], group: &[u8], consumer: &[u8]) {
    ctx.changed(1, EventClass::Stream, "xgroup-createconsumer", key);
    ctx.effect(|| request(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer]));
}

/// Looks up a consumer and updates its seen time, or creates it. Also returns whether it was created.
pub(super) fn consumer_of(
    stream: &mut dyn StreamEdit,
    group: GroupId,
    name: &[u8],
    now: UnixMs,
) -> Result<(ConsumerId, bool), CommandError> {
    match stream.consumer(group, name)? {
        Some((consumer, _)) => {
            stream.touch_consumer(group, consumer, Some(now), None)?;
            Ok((consumer, false))
        }
        None => Ok((stream.create_consumer(group, name, now)?, true)),
    }
}

/// Replies with an entry in the format of `CLAIM`, which adds its idle time and its previous delivery count.
fn reply_with_history(id: StreamId, fields: &Fields<'_>, (idle_ms, deliveries): (i64, u64), reply: &mut Reply<'_>) {
    reply.array(4);
    reply_id(id, reply);
    reply_fields(fields, reply);
    reply.integer(idle_ms);
    reply.integer(i64::try_from(deliveries).unwrap_or(i64::MAX));
}

struct Delivery {
    group: GroupId,
    head: GroupHead,
    consumer: ConsumerId,
    now: UnixMs,
    level: Level,
    /// The reply is over its size limit, so skip reading entries: a request may name one stream thousands of times.
    is_reply_discarded: bool,
    entries: Gathered,
    /// The entries that this read made or kept pending for the consumer, with their new delivery counts.
    pending: Vec<(StreamId, u64)>,
}

impl Delivery {
    fn hand_over(&mut self, stream: &mut dyn StreamEdit, id: StreamId, deliveries: u64) -> StorageResult<()> {
        self.pending.push((id, deliveries));
        stream.put_pending(self.group, id, Pending::delivered(self.consumer, self.now, deliveries))
    }

    /// Delivers idle pending entries if `CLAIM` is given, followed by entries that the group has not delivered yet.
    fn deliver_new_entries(
        &mut self,
        stream: &mut dyn StreamEdit,
        read: &ReadArgs<'_>,
        like: &Reply<'_>,
    ) -> CommandResult {
        if let Some(min_idle_ms) = read.claim_ms {
            stream.index_pending(self.group)?;
            let idle = claimable(&*stream, self.group, min_idle_ms, self.now, read.limit())?;
            unindex_deleted(stream, self.group, &idle.gone)?;
            for (id, idle_ms, deliveries) in idle.found {
                let mut reply = self.entries.next(like);
                if !self.is_reply_discarded && !reply.check_limit() {
                    stream.entries(IdRange::one(id), false, &mut |id, fields| {
                        reply_with_history(id, fields, (idle_ms, deliveries), &mut reply);
                        false
                    })?;
                }
                self.hand_over(stream, id, increment_deliveries(deliveries, self.level))?;
            }
        }
        let (stream_head, mut ids) = (stream.head(), Vec::new());
        if let Some(start) = self.head.last.next().filter(|_| self.entries.count() < read.limit()) {
            stream.entries(IdRange::from(start), false, &mut |id, fields| {
                match read.claim_ms {
                    Some(_) => reply_with_history(id, fields, (0, 0), &mut self.entries.next(like)),
                    None => reply_entry(id, fields, &mut self.entries.next(like)),
                }
                self.head.deliver(&stream_head, id, self.level);
                ids.push(id);
                self.entries.count() < read.limit()
            })?;
        }
        if !ids.is_empty() {
            stream.set_group(self.group, self.head.last, self.head.entries_read)?;
        }
        if !read.no_ack {
            ids.into_iter().try_for_each(|id| self.hand_over(stream, id, 1))?;
        }
        if !self.pending.is_empty() {
            stream.touch_consumer(self.group, self.consumer, None, Some(self.now))?;
        }
        Ok(())
    }

    /// Redelivers the consumer's pending entries after an ID. Deleted entries are returned with nil fields.
    fn add_history(
        &mut self,
        stream: &mut dyn StreamEdit,
        after: StreamId,
        limit: usize,
        like: &Reply<'_>,
    ) -> CommandResult {
        let Some(start) = after.next() else { return Ok(()) };
        let mut pending = Vec::new();
        let owner = Owner { group: self.group, consumer: Some(self.consumer) };
        stream.pending(owner, IdRange::from(start), &mut |id, entry| {
            pending.push((id, entry.deliveries));
            pending.len() < limit
        })?;
        for (id, deliveries) in pending {
            let mut reply = self.entries.next(like);
            let is_there =
                if self.is_reply_discarded { stream.contains(id)? } else { reply_one(&*stream, id, &mut reply)? };
            if is_there {
                self.hand_over(stream, id, increment_deliveries(deliveries, self.level))?;
            } else {
                reply.array(2);
                reply_id(id, &mut reply);
                reply.null_array();
            }
        }
        Ok(())
    }

    /// Records the requests that reproduce this delivery on a Redis replica. They state times and counters explicitly,
    /// because the replica has its own clock, and may count deliveries and reads differently.
    fn record_effects(&self, ctx: &mut WriteContext<'_>, [key, group, consumer]: [&[u8]; 3], last_before: StreamId) {
        let now = ctx.shared.clock_step.on_wall_clock(self.now);
        for (id, deliveries) in &self.pending {
            ctx.effect(|| {
                let (id, time, last) = (word(id), word(now.0), word(last_before));
                let count = word(i64::try_from(*deliveries).unwrap_or(i64::MAX));
                let claim: [&[u8]; 6] = [b"XCLAIM", key, group, consumer, b"0", &id];
                let state: [&[u8]; 8] = [b"TIME", &time, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID", b"LASTID", &last];
                request(&[&claim[..], &state[..]].concat())
            });
        }
        if self.head.last != last_before {
            let read = self.head.entries_read.map_or(-1, |read| i64::try_from(read).unwrap_or(i64::MAX));
            ctx.effect(|| {
                request(&[b"XGROUP", b"SETID", key, group, &word(self.head.last), b"ENTRIESREAD", &word(read)])
            });
        }
    }
}
