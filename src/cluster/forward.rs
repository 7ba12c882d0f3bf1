//! Commands for a shard that this connection's node does not lead, or cannot be sure to lead.
//!
//! A batch goes to the shard's leader as one request on the bus, and its replies come back as one answer. Little
//! endian, varints as `codec::reader` has them; the frame's group is the shard:
//!
//! ```text
//! request  version u8 = 1 | RESP version u8 | flags u8: 1 look-ups leave a trace, 2 they are counted, 4 code 3 is understood
//!          read policy u8 | with flag 64, texts of scripts: count varint | for each: length varint, bytes
//!          commands: varint | for each: kind u8 (0 write, 1 read) | database varint, of a read
//!          length varint, records of the writes | length varint, records of the reads
//!          with flag 128: the client's tracker u64
//!          with flag 32, since level 4, the slots that commands about all keys concern: length varint, a `SlotSet`
//! answer   version u8 = 1 | code u8
//!          code 0 done        replies: varint | for each: length varint | then their bytes
//!          code 1 not leader  leader u64, 0 if unknown
//!          code 2 refused     the error's text, UTF-8
//!          code 3 took long   nanoseconds of work: varint | then as code 0
//!          code 4 send it again with the texts of its scripts; nothing was executed
//!          code 5 moved       for each slot that the shard lacks: slot u16 | the shard that got it u32, 0 if unknown
//! ```
//!
//! A build ignores flags that it does not know, so code 3 needs no feature level. No client has a tracker before level 3.
//! No slot migrates before level 4.
//!
//! # What is executed how often
//! A batch that surely was not executed (the request was not sent, or its receiver does not lead) goes to whoever
//! leads next, until the client has waited long enough. A batch of reads is asked again whatever happened, unless its
//! work depends on what keys hold and it has taken long: it may be what cost the leader its office, and would cost the next its own.
//! A batch whose shard does not own its slots was not executed either: [`reroute`] brings its commands to their owners.
//! Writes whose answer was lost are never sent again: their clients learn that the outcome is unknown.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::errors::{
    LOST_READ, NO_LEADER, OUT_OF_MEMORY, PANICKED, REPLIES_OVER_LIMIT, REPLY_TOO_LONG, STILL_MIGRATING, TOO_LARGE,
    UNKNOWN,
};
use super::node::ClusterNode;
use super::reroute::{Hints, Rerouting};
use super::services;
use crate::bus::{Answer, Body, Bus, BusError, Class, Urgency};
use crate::cluster::router::Target;
use crate::codec::{DecodeError, Reader, VARINT_MAX_BYTES, push_sized, push_varint};
use crate::command::CommandOutcome;
use crate::limits::{BATCH_WORK_MAX_NS, BUS_FRAME_MAX_BYTES, FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::pubsub::TrackerId;
use crate::resp::{Protocol, ReplyBuffer};
use crate::script::Source;
use crate::shard::{CommandBatch, ExecuteOptions, Executed, Mailbox, Moved, Replies, Shard};
use crate::types::{NodeId, ReadPolicy, SLOT_COUNT, ShardId, Slot};

const VERSION: u8 = 1;
const DONE: u8 = 0;
const NOT_LEADER: u8 = 1;
const REFUSED: u8 = 2;
const TOOK_LONG: u8 = 3;
const LACKS_TEXT: u8 = 4;
const MOVED: u8 = 5;
/// Where a request has its flags.
const FLAGS_AT: usize = 2;
const FLAG_TOUCH: u8 = 1;
const FLAG_COUNT: u8 = 2;
const FLAG_WORK: u8 = 4;
const FLAG_SCOPE: u8 = 32;
const FLAG_TEXTS: u8 = 64;
/// Where it has the texts.
const TEXTS_AT: usize = 4;
const FLAG_TRACKER: u8 = 128;

/// Most bytes of commands that are read where the connections between nodes are served.
const QUICK_READS_MAX_BYTES: usize = 64 * 1024;

/// How long the leader of before may be silent, once another is known, until its answer is given up.
const GRACE: Duration = Duration::from_millis(500);

/// The first pause before a batch is sent again. A hand-over takes a few of them.
const FIRST_RETRY: Duration = Duration::from_millis(1);

/// How long a batch of reads may have been under way and be sent again.
const SHORT_READ: Duration = Duration::from_secs(1);

/// Executes the batches that other nodes send.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    node.bus.serve(
        services::FORWARD,
        node.frame_handler(|node, incoming| async move {
            let Some(shard) = node.shard(ShardId(incoming.group)) else {
                return Ok(answer(Executed::NotLeader(None)));
            };
            let (mut batch, options) = read_request(&incoming.payload).map_err(|error| error.to_string())?;
            if !shard.is_leader() && node.heard_of(shard.id()).is_in_transit() {
                // It may be empty, which even a stale read must not see.
                return Ok(answer(Executed::NotLeader(None)));
            }
            if let Some(refusal) = refusal(&node, &shard, &batch) {
                return Ok(answer(Executed::Refused(refusal)));
            }
            if batch.lacks_source {
                return Ok(vec![VERSION, LACKS_TEXT].into());
            }
            if incoming.payload[FLAGS_AT] & FLAG_TEXTS != 0 {
                shard.keep_sources(&batch);
            }
            let writes = !batch.is_read_only();
            // Raft's threads have no time for reads that wait for a disk, or are many.
            let is_quick = || batch.is_short() && batch.bytes() <= QUICK_READS_MAX_BYTES && !shard.has_row_engines();
            let is_short = if writes { !shard.executes_alone(&batch) } else { is_quick() };
            let mailbox = Mailbox::new();
            mailbox.set_tracker(batch.tracker);
            mailbox.limit_replies(node.replies_max_bytes.load(Ordering::Relaxed));
            let wants_work = incoming.payload[FLAGS_AT] & FLAG_WORK != 0;
            let executing = async move {
                let executed = match shard.execute(&mut batch, &mailbox, options).await {
                    Executed::Done(replies) if replies.bytes.is_cut() => Executed::Refused(REPLIES_OVER_LIMIT),
                    executed => executed,
                };
                Ok(answer_with_work(executed, if wants_work { mailbox.take_work_ns() } else { 0 }))
            };
            if is_short { executing.await } else { or_unknown(node.on_workers(executing).await, writes) }
        }),
    );
}

/// Why a batch of another node is not executed here, if it is not: that node knows its own memory only, and its
/// metadata may be old.
pub(super) fn refusal(node: &ClusterNode, shard: &Shard, batch: &CommandBatch) -> Option<&'static str> {
    if shard.lacks_scope(batch) {
        return Some(STILL_MIGRATING);
    }
    let is_over =
        (node.factory.counters.budget.is_full() && batch.takes_memory()) || shard.writes_to_full_keyspace(batch);
    (is_over && shard.is_leader()).then_some(OUT_OF_MEMORY)
}

/// What is refused is sent to another leader. So writes that were cut off, as when the process ends, are not refused: they may be
/// executed.
fn or_unknown(answered: Answer, writes: bool) -> Answer {
    answered.or_else(|why| if writes { Ok(answer(Executed::Refused(UNKNOWN))) } else { Err(why) })
}

/// Encodes a batch.
pub(crate) fn request(batch: &CommandBatch, options: ExecuteOptions) -> Vec<u8> {
    let protocol = if options.protocol == Protocol::Resp3 { 3 } else { 2 };
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let flags = flag(options.touch, FLAG_TOUCH) | flag(options.count, FLAG_COUNT) | FLAG_WORK;
    let mut out = Vec::with_capacity(batch.bytes() + batch.len() * 4 + 32);
    out.extend_from_slice(&[VERSION, protocol, flags, options.policy as u8]);
    batch.encode(&mut out);
    if batch.tracker != TrackerId::NONE {
        out[FLAGS_AT] |= FLAG_TRACKER;
        out.extend_from_slice(&batch.tracker.0.to_le_bytes());
    }
    if let Some(scope) = &batch.scope {
        out[FLAGS_AT] |= FLAG_SCOPE;
        push_sized(&mut out, &crate::codec::encode(scope).expect("slots can be encoded"));
    }
    out
}

/// The same with the texts of its scripts.
fn request_with_texts(batch: &CommandBatch, options: ExecuteOptions) -> Vec<u8> {
    let mut out = request(batch, options);
    let commands = out.split_off(TEXTS_AT);
    out[FLAGS_AT] |= FLAG_TEXTS;
    push_varint(&mut out, batch.sources.len() as u64);
    batch.sources.values().for_each(|source| push_sized(&mut out, &source.text));
    out.extend(commands);
    out
}

pub(super) fn read_request(bytes: &[u8]) -> Result<(CommandBatch, ExecuteOptions), DecodeError> {
    let mut reader = Reader::new(bytes, "forwarded batch");
    if reader.u8()? != VERSION {
        return Err(reader.error("an unknown version"));
    }
    let protocol = match reader.u8()? {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return Err(reader.error("an unknown protocol")),
    };
    let flags = reader.u8()?;
    let (touch, count) = (flags & FLAG_TOUCH != 0, flags & FLAG_COUNT != 0);
    let policy = reader.u8()?;
    let policy = ReadPolicy::from_number(policy).ok_or_else(|| reader.error("an unknown read policy"))?;
    let texts = if flags & FLAG_TEXTS == 0 { 0 } else { reader.varint()? };
    let _until_the_batch_holds_them =
        (0..texts).map(|_| reader.sized().map(Source::of)).collect::<Result<Vec<_>, _>>()?;
    let mut batch = CommandBatch::decode(&mut reader)?;
    if flags & FLAG_TRACKER != 0 {
        batch.tracker = TrackerId(reader.u64()?);
    }
    if flags & FLAG_SCOPE != 0 {
        batch.limit_to(crate::codec::decode(reader.sized()?).map_err(|_| reader.error("a damaged scope"))?);
    }
    reader.end()?;
    Ok((batch, ExecuteOptions { protocol, touch, policy, count }))
}

fn answer(executed: Executed) -> Body {
    answer_with_work(executed, 0)
}

/// A connection that hears of much work makes its next batches shorter.
fn answer_with_work(executed: Executed, work_ns: u64) -> Body {
    let mut head = vec![VERSION];
    match executed {
        Executed::Done(Replies { bytes, ends, .. }) => {
            let (replies, ends) = fit(bytes, ends, BUS_FRAME_MAX_BYTES - VARINT_MAX_BYTES);
            if work_ns < BATCH_WORK_MAX_NS {
                head.push(DONE);
            } else {
                head.push(TOOK_LONG);
                push_varint(&mut head, work_ns);
            }
            push_varint(&mut head, ends.len() as u64);
            let mut before = 0;
            for end in ends {
                push_varint(&mut head, (end - before) as u64);
                before = end;
            }
            let mut body = Body::from(head);
            replies.into_chunks(|chunk| body.push(Bytes::from(chunk)));
            return body;
        }
        Executed::NotLeader(leader) => {
            head.push(NOT_LEADER);
            head.extend_from_slice(&leader.map_or(0, |node| node.0).to_le_bytes());
        }
        Executed::Refused(text) => {
            head.push(REFUSED);
            head.extend_from_slice(text.as_bytes());
        }
        Executed::Moved(moved) => {
            head.push(MOVED);
            for (slot, sent_to) in moved.slots {
                head.extend_from_slice(&slot.0.to_le_bytes());
                head.extend_from_slice(&sent_to.map_or(0, |shard| shard.0).to_le_bytes());
            }
        }
    }
    head.into()
}

/// Puts an error in the place of each reply for which an answer of `max_bytes` has no room.
fn fit(replies: ReplyBuffer, ends: Vec<usize>, max_bytes: usize) -> (ReplyBuffer, Vec<usize>) {
    let error_bytes = b"-\r\n".len() + REPLY_TOO_LONG.len();
    let mut room = max_bytes.saturating_sub(2 + VARINT_MAX_BYTES + ends.len() * (VARINT_MAX_BYTES + error_bytes));
    if replies.len() <= room {
        return (replies, ends);
    }
    let mut pieces = VecDeque::new();
    replies.into_chunks(|chunk| pieces.push_back(Bytes::from(chunk)));
    let (mut fitting, mut before) = (ReplyBuffer::default(), 0);
    let new_end = |end: usize| {
        let bytes = end - std::mem::replace(&mut before, end);
        if bytes <= room {
            room -= bytes;
            take_bytes(&mut pieces, bytes, |piece| fitting.push(piece.to_vec()));
        } else {
            take_bytes(&mut pieces, bytes, drop);
            fitting.push(format!("-{REPLY_TOO_LONG}\r\n").into_bytes());
        }
        fitting.len()
    };
    let ends = ends.into_iter().map(new_end).collect();
    (fitting, ends)
}

/// Takes so many bytes off the front.
fn take_bytes(pieces: &mut VecDeque<Bytes>, mut count: usize, mut take: impl FnMut(Bytes)) {
    while count > 0
        && let Some(first) = pieces.front_mut()
    {
        let part = first.split_to(count.min(first.len()));
        count -= part.len();
        take(part);
        if first.is_empty() {
            pieces.pop_front();
        }
    }
}

/// What came back.
enum Answered {
    /// The replies, and their work if it was much.
    Done(Replies, Duration),
    NotLeader(Option<NodeId>),
    Refused(String),
    LacksText,
    Moved(Vec<(Slot, Option<ShardId>)>),
}

fn read_answer(bytes: &Bytes, commands: usize) -> Result<Answered, DecodeError> {
    let mut reader = Reader::new(bytes, "answer to a forwarded batch");
    if reader.u8()? != VERSION {
        return Err(reader.error("an unknown version"));
    }
    match reader.u8()? {
        code @ (DONE | TOOK_LONG) => {
            let work = Duration::from_nanos(if code == TOOK_LONG { reader.varint()? } else { 0 });
            if reader.varint()? != commands as u64 {
                return Err(reader.error("another number of replies than of commands"));
            }
            let mut ends = Vec::with_capacity(commands);
            let mut end = 0usize;
            for _ in 0..commands {
                end = end.saturating_add(usize::try_from(reader.varint()?).unwrap_or(usize::MAX));
                ends.push(end);
            }
            if reader.remaining() != end {
                return Err(reader.error("replies of another length than announced"));
            }
            let replies = reader.take_rest().to_vec();
            let last = ends.iter().rev().nth(1).copied().unwrap_or(0);
            let outcome = Replies::outcome_of(&replies[last..]);
            let mut bytes = ReplyBuffer::default();
            bytes.push(replies);
            Ok(Answered::Done(Replies { bytes, ends, outcome }, work))
        }
        NOT_LEADER => {
            let leader = reader.u64()?;
            Ok(Answered::NotLeader((leader != 0).then_some(NodeId(leader))))
        }
        MOVED => {
            let mut slots = Vec::new();
            while reader.remaining() > 0 {
                let (slot, sent_to) = (reader.u16()?, reader.u32()?);
                if slot >= SLOT_COUNT {
                    return Err(reader.error("a slot beyond any"));
                }
                slots.push((Slot(slot), (sent_to != 0).then_some(ShardId(sent_to))));
            }
            Ok(Answered::Moved(slots))
        }
        LACKS_TEXT => Ok(Answered::LacksText),
        REFUSED => Ok(Answered::Refused(String::from_utf8_lossy(reader.take_rest()).into_owned())),
        _ => Err(reader.error("an unknown code")),
    }
}

/// Executes a batch on whatever replica may, and waits for its replies. Commands whose slots have migrated follow them.
pub async fn execute(
    node: &ClusterNode,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Replies {
    match execute_at(node, target, batch, mailbox, options).await {
        Ok(replies) => replies,
        Err(moved) => Box::pin(reroute(node, &moved, batch, mailbox, options)).await,
    }
}

/// Executes a batch that a shard has given back, at the owners of its slots.
pub async fn reroute(
    node: &ClusterNode,
    moved: &Moved,
    batch: &CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Replies {
    node.rerouted.fetch_add(1, Ordering::Relaxed);
    let mut bytes = mailbox.take_buffer();
    if batch.condition.is_some() {
        // No other shard knows its watch.
        bytes.reply(options.protocol).null_array();
        return Replies::single(bytes, CommandOutcome::Nothing);
    }
    let deadline = Instant::now() + FORWARD_TIMEOUT;
    let (mut rerouting, mut hints) = (Rerouting::new(batch, moved.shard), Hints::default());
    hints.learn(moved);
    while !rerouting.is_done() && Instant::now() < deadline {
        hints.next_round().await;
        let state = node.state().unwrap_or_default();
        let shares = rerouting.divide(|slot| hints.shard_of(&state, slot).unwrap_or(moved.shard));
        let executing = shares.into_iter().map(|(shard, mut share)| async move {
            let executed = match node.newest_target(shard) {
                Some(target) => execute_at(node, &target, &mut share.batch, &mailbox.sibling(), options).await,
                None => Err(Moved { shard, slots: Vec::new() }),
            };
            (share, executed)
        });
        for (share, executed) in futures_util::future::join_all(executing).await {
            match executed {
                // Where cut replies end is not known. They are all that the caller looks at.
                Ok(replies) if replies.bytes.is_cut() => {
                    bytes = replies.bytes;
                    rerouting.answer(&share, Replies::error(REPLIES_OVER_LIMIT, share.batch.len(), options.protocol));
                }
                Ok(replies) => rerouting.answer(&share, replies),
                Err(moved) => hints.learn(&moved),
            }
        }
    }
    rerouting.finish(bytes, options.protocol)
}

/// Executes a batch on whatever replica of one shard may, and waits for its replies.
///
/// # Errors
/// When nothing was executed because the shard does not own all slots of the batch. Also when the shard has no leader, and
/// the metadata say that it is deleted or lacks one of them.
pub async fn execute_at(
    node: &ClusterNode,
    target: &Target,
    batch: &mut CommandBatch,
    mailbox: &Arc<Mailbox>,
    options: ExecuteOptions,
) -> Result<Replies, Moved> {
    let deadline = Instant::now() + FORWARD_TIMEOUT;
    batch.tracker = mailbox.tracker();
    let commands = batch.len();
    let refused = |text: &str| Ok(Replies::error(text, commands, options.protocol));
    let only_reads = batch.is_read_only();
    let is_long_read = only_reads && !batch.is_short();
    let mut encoded: Option<Bytes> = None;
    let (mut avoid, mut pause) = (None, FIRST_RETRY);
    // A replica that has come to this node after the table of routes was made.
    let mut opened_since: Option<Arc<Shard>> = None;
    // A replica that does not lead may refuse for long: it lacks what others have, or waits to be made anew.
    let mut may_ask_replica = only_reads && target.may_read_here(options.policy);
    loop {
        let local = target.local().filter(|shard| shard.is_leader() || may_ask_replica);
        let local = local.or(opened_since.as_ref().filter(|shard| shard.is_leader()));
        let not_leader = if let Some(shard) = local {
            match shard.execute(batch, mailbox, options).await {
                Executed::Done(replies) => return Ok(replies),
                Executed::Moved(moved) => return Err(moved),
                Executed::Refused(text) => return refused(text),
                Executed::NotLeader(leader) => {
                    may_ask_replica = false;
                    Some(leader)
                }
            }
        } else if let Some(leader) = target.leader(node.number, avoid) {
            let payload = encoded.get_or_insert_with(|| request(batch, options).into()).clone();
            node.forwarded.fetch_add(1, Ordering::Relaxed);
            let sent = Instant::now();
            match call(&node.bus, target, leader, payload, only_reads).await {
                Ok(bytes) => match read_answer(&bytes, commands) {
                    Ok(Answered::Done(replies, work)) => {
                        mailbox.note_work(work);
                        target.heard().note(leader);
                        return Ok(replies);
                    }
                    Ok(Answered::Moved(slots)) => {
                        target.heard().note(leader);
                        return Err(Moved { shard: target.id(), slots });
                    }
                    Ok(Answered::Refused(text)) => return refused(&text),
                    Ok(Answered::LacksText) => {
                        encoded = Some(request_with_texts(batch, options).into());
                        Some(Some(leader))
                    }
                    Ok(Answered::NotLeader(other)) => {
                        target.heard().note_in_vain(leader);
                        avoid = Some(leader);
                        Some(other)
                    }
                    Err(error) => {
                        tracing::error!(%error, "a damaged answer on the bus");
                        return refused(UNKNOWN);
                    }
                },
                Err(BusError::Panicked) if only_reads => return refused(PANICKED),
                Err(BusError::TooLarge) => return refused(TOO_LARGE),
                Err(error) if is_long_read && !error.is_unsent() && sent.elapsed() > SHORT_READ => {
                    tracing::warn!(shard = target.id().0, %error, "a read that took long is not sent to another leader");
                    return refused(LOST_READ);
                }
                Err(error) if error.is_unsent() || only_reads || matches!(error, BusError::Refused(_)) => {
                    target.heard().note_in_vain(leader);
                    avoid = Some(leader);
                    None
                }
                Err(error) => {
                    target.heard().note_in_vain(leader);
                    tracing::debug!(%error, "an answer to a forwarded batch was lost");
                    return refused(UNKNOWN);
                }
            }
        } else {
            avoid = None;
            None
        };
        if let Some(Some(leader)) = not_leader {
            target.heard().note(leader);
            if avoid == Some(leader) {
                avoid = None;
            } else if Instant::now() < deadline {
                // Somebody else leads: at once.
                avoid = None;
                tokio::task::yield_now().await;
                if leader != node.number {
                    continue;
                }
            }
        }
        if Instant::now() >= deadline {
            return refused(NO_LEADER);
        }
        tokio::time::sleep(pause).await;
        pause = FORWARD_RETRY.min(pause * 2);
        opened_since = node.shard(target.id());
        if pause == FORWARD_RETRY && is_outdated(node, target.id(), batch) {
            return Err(Moved { shard: target.id(), slots: Vec::new() });
        }
    }
}

/// Whether the metadata have a shard no more, or give a slot of a batch to another.
fn is_outdated(node: &ClusterNode, shard: ShardId, batch: &CommandBatch) -> bool {
    let state = node.state().unwrap_or_default();
    let is_elsewhere = |slot| state.owners.of(slot).is_some_and(|owner| owner != shard);
    node.is_deleted(shard) || (!batch.has_unscoped_write() && batch.needs().to_set().iter().any(is_elsewhere))
}

/// Sends a batch to a node; gives up soon after it is known that another leads.
async fn call(bus: &Bus, target: &Target, leader: NodeId, payload: Bytes, only_reads: bool) -> Result<Bytes, BusError> {
    let peer = leader.into();
    let asked = async {
        let room = std::future::poll_fn(|context| bus.poll_room(&peer, Class::Forward, context));
        if tokio::time::timeout(FORWARD_TIMEOUT, room).await.is_err() {
            return Err(BusError::Unreachable("a node that takes nothing more".to_owned()));
        }
        // The bus ends the call if the leader falls silent. As long as it is there, a command takes as long as it takes.
        bus.start_call(&peer, Class::Forward, services::FORWARD, target.id().0, payload.into(), Urgency::Now)?.await
    };
    let Some(shard) = target.local() else { return asked.await };
    let mut leadership = shard.leadership();
    let term = leadership.borrow().term;
    let other_leads = async {
        let elected =
            |now: &crate::raft::Leadership| now.term > term && now.leader.is_some_and(|other| other != leader);
        let elected = leadership.wait_for(elected).await.is_ok();
        if !elected {
            std::future::pending::<()>().await;
        }
        if only_reads {
            return;
        }
        // A leader that has handed over still learns what became of the writes, and answers.
        let sign_of_life = || bus.call(&peer, Class::Raft, services::PRESENCE, 0, Body::default(), GRACE);
        while tokio::join!(sign_of_life(), tokio::time::sleep(GRACE)).0.is_ok() {}
    };
    tokio::select! {
        answer = asked => answer,
        () = other_leads => Err(BusError::Timeout),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::types::Db;

    fn sample() -> CommandBatch {
        let mut batch = CommandBatch::default();
        batch.push_write(find(b"SET").expect("a command"), Db(3), &[b"SET", b"key", b"value"]);
        batch.push_read(find(b"GET").expect("a command"), Db(3), &[b"GET", b"key"]);
        batch
    }

    #[test]
    fn batches_round_trip_and_every_cut_is_an_error() {
        let options =
            ExecuteOptions { protocol: Protocol::Resp3, touch: true, policy: ReadPolicy::Follower, count: false };
        let bytes = request(&sample(), options);
        let (batch, back) = read_request(&bytes).expect("reads");
        assert_eq!((batch.len(), batch.heavy(), batch.bytes()), (2, sample().heavy(), sample().bytes()));
        assert_eq!((back.protocol, back.touch, back.policy), (options.protocol, true, ReadPolicy::Follower));
        assert_eq!(request(&batch, options), bytes);
        for cut in 0..bytes.len() {
            assert!(read_request(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn a_write_that_calls_itself_a_read_is_refused() {
        let mut batch = CommandBatch::default();
        batch.push_read(find(b"GET").expect("a command"), Db(0), &[b"SET", b"key", b"value"]);
        let options =
            ExecuteOptions { protocol: Protocol::Resp2, touch: false, policy: ReadPolicy::Lease, count: true };
        assert!(read_request(&request(&batch, options)).is_err());
    }

    #[test]
    fn answers_round_trip_and_every_cut_is_an_error() {
        let mut replies = ReplyBuffer::default();
        replies.reply(Protocol::Resp2).ok();
        let first = replies.len();
        replies.reply(Protocol::Resp2).integer(7);
        let ends = vec![first, replies.len()];
        let flat = |body: Body| Bytes::from(body.pieces().flat_map(|piece| piece.to_vec()).collect::<Vec<u8>>());
        let replies = Replies { bytes: replies, ends: ends.clone(), outcome: CommandOutcome::Done };
        let bytes = flat(answer(Executed::Done(replies)));
        let Ok(Answered::Done(back, _)) = read_answer(&bytes, 2) else { panic!("it is done") };
        assert!(matches!(back.outcome, CommandOutcome::Done));
        assert_eq!((back.bytes.to_vec(), back.ends), (b"+OK\r\n:7\r\n".to_vec(), ends));
        assert!(read_answer(&bytes, 1).is_err());
        for cut in 0..bytes.len() {
            assert!(read_answer(&bytes.slice(..cut), 2).is_err(), "cut at {cut}");
        }
        let bytes = flat(answer(Executed::NotLeader(Some(NodeId(9)))));
        assert!(matches!(read_answer(&bytes, 1), Ok(Answered::NotLeader(Some(NodeId(9))))));
        let slots = vec![(Slot(16383), Some(ShardId(7))), (Slot(0), None)];
        let bytes = flat(answer(Executed::Moved(Moved { shard: ShardId(1), slots: slots.clone() })));
        assert!(matches!(read_answer(&bytes, 1), Ok(Answered::Moved(back)) if back == slots));
        let cut_off = || Err("task 7 was cancelled".to_owned());
        let bytes = flat(or_unknown(cut_off(), true).expect("an answer"));
        assert!(matches!(read_answer(&bytes, 1), Ok(Answered::Refused(text)) if text == UNKNOWN));
        assert!(or_unknown(cut_off(), false).is_err(), "reads are asked again");
        let bytes = flat(answer(Executed::Refused("OOM no")));
        assert!(matches!(read_answer(&bytes, 1), Ok(Answered::Refused(text)) if text == "OOM no"));
    }

    #[test]
    fn replies_that_no_frame_holds_become_errors_and_the_others_stay() {
        let mut replies = ReplyBuffer::default();
        let mut ends = Vec::new();
        for length in [10, 5000, 20, 3000, 0] {
            // Replies go over the borders of pieces, and pieces over those of replies.
            replies.push(format!("${length}\r\n").into_bytes());
            replies.push([&vec![b'x'; length][..], b"\r\n"].concat());
            ends.push(replies.len());
        }
        let long = [b"$3000\r\n", &vec![b'x'; 3000][..], b"\r\n"].concat();
        let error = format!("-{REPLY_TOO_LONG}\r\n").into_bytes();
        let (replies, ends) = fit(replies, ends, 5000);
        assert!(replies.len() < 5000);
        let small = |text: &[u8]| format!("${}\r\n{}\r\n", text.len(), String::from_utf8_lossy(text)).into_bytes();
        let expected = [small(&[b'x'; 10]), error, small(&[b'x'; 20]), long, small(b"")];
        assert_eq!(ends.last(), Some(&replies.len()));
        assert!(replies.to_vec() == expected.concat());
    }
}
