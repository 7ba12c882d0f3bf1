//! The wire format of forwarded batches and their responses.
//!
//! A batch goes to the shard's leader as one bus request, and its replies come back as one response. Integers are
//! little-endian, and varints are encoded as in `codec::reader`. The frame's group is the shard.
//!
//! ```text
//! request  version u8 = 1 | RESP version u8 | flags u8: 1 lookups touch keys, 2 lookups are counted, 4 and 8
//!          always set, because a leader of 0.8.0 sends codes 3 and 6 only then
//!          read policy u8 | with flag 64, script sources: count varint | for each: length varint, bytes
//!          commands: varint | for each: kind u8 (0 write, 1 read, 2 MULTI block, 3 watched block) | for a read:
//!          database varint | for a block: its commands varint | if watched: the watch's origin u64, number u64
//!          length varint, records of the writes | length varint, records of the reads
//!          with flag 128: the client's tracker u64
//!          with flag 32, the slots that all-keys commands apply to: length varint, a `SlotSet`
//!          with flag 16, the attempt: lane u64 | sequence varint | term varint | index varint
//!          after code 9, the milliseconds that the reads have waited: varint
//!          since level 9, reads may have a prefix: 2 u8 | the term in which the sender confirms the leader u64
//! response version u8 = 1 | code u8
//!          code 0 done        replies: varint | for each: length varint | then their bytes
//!          code 1 not leader  leader u64, 0 if unknown; no write was executed. Also sent by a leader that is stopping,
//!                             or that has given up on the batch because its client may have left
//!          code 2 refused     the error text, UTF-8
//!          code 3 took long   nanoseconds of work: varint | then as code 0
//!          code 4 resend the batch with its script sources; nothing was executed
//!          code 5 moved       for each slot that the shard lacks: slot u16 | its new shard u32, 0 if unknown
//!          code 6 logged      length varint, entries for the sender's slow and command logs | then another response
//!          code 7 outdated    term u64 | index u64 for the next attempt; nothing was executed
//!          code 8 lost        the attempt may be in the log
//!          code 9 (since level 9) the reads are still waiting, and must be sent again if their client is still there
//! ```
//!
//! A response may have fewer replies than the batch has requests. The remaining requests are handed back, because a
//! script accessed keys outside its slots. The sender asks for this in the script's invocation.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::bus::Body;
use crate::cluster::node::errors::REPLY_TOO_LONG;
use crate::codec::{DecodeError, Reader, VARINT_MAX_BYTES, push_sized, push_varint};
use crate::command::CommandOutcome;
use crate::limits::{BATCH_WORK_MAX_NS, BUS_FRAME_MAX_BYTES};
use crate::pubsub::TrackerId;
use crate::resp::{Protocol, ReplyBuffer};
use crate::script::Source;
use crate::shard::log_entry::RequestId;
use crate::shard::outcomes::{Attempt, Position};
use crate::shard::{CommandBatch, ExecuteOptions, Executed, Replies};
use crate::stats::command_log::Relayed;
use crate::types::{LogIndex, NodeId, ReadPolicy, SLOT_COUNT, ShardId, Slot};

const VERSION: u8 = 1;
const CONFIRMING: u8 = 2;
const DONE: u8 = 0;
const NOT_LEADER: u8 = 1;
const REFUSED: u8 = 2;
const TOOK_LONG: u8 = 3;
const LACKS_TEXT: u8 = 4;
const MOVED: u8 = 5;
const LOGGED: u8 = 6;
pub(super) const OUTDATED: u8 = 7;
pub(super) const LOST: u8 = 8;
const STILL_WAITING: u8 = 9;
const FLAGS_AT: usize = 2;
const FLAG_TOUCH: u8 = 1;
const FLAG_COUNT: u8 = 2;
const FLAG_WORK: u8 = 4;
const FLAG_LOGS: u8 = 8;
const FLAG_ATTEMPT: u8 = 16;
const FLAG_SCOPE: u8 = 32;
const FLAG_TEXTS: u8 = 64;
const TEXTS_AT: usize = 4;
const FLAG_TRACKER: u8 = 128;

pub(super) fn request(batch: &CommandBatch, options: ExecuteOptions) -> Vec<u8> {
    let protocol = if options.protocol == Protocol::Resp3 { 3 } else { 2 };
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let flags = flag(options.touch, FLAG_TOUCH) | flag(options.count, FLAG_COUNT) | FLAG_WORK | FLAG_LOGS;
    let mut out = Vec::with_capacity(batch.bytes() + batch.len() * 4 + 48);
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
    if let Some(Attempt { id, sent_at, .. }) = batch.attempt {
        out[FLAGS_AT] |= FLAG_ATTEMPT;
        out.extend_from_slice(&id.lane.to_le_bytes());
        [id.sequence, sent_at.term, sent_at.index.0].into_iter().for_each(|number| push_varint(&mut out, number));
    }
    if !batch.waited.is_zero() {
        push_varint(&mut out, batch.waited.as_millis() as u64);
    }
    out
}

pub(super) fn request_with_texts(batch: &CommandBatch, options: ExecuteOptions) -> Vec<u8> {
    let mut out = request(batch, options);
    let commands = out.split_off(TEXTS_AT);
    out[FLAGS_AT] |= FLAG_TEXTS;
    push_varint(&mut out, batch.sources.len() as u64);
    batch.sources.values().for_each(|source| push_sized(&mut out, &source.text));
    out.extend(commands);
    out
}

/// Prefixes a request with the term that its sender confirms, if any.
pub(super) fn with_term(mut request: Vec<u8>, term: Option<u64>) -> Vec<u8> {
    if let Some(term) = term {
        request.splice(..0, [CONFIRMING].into_iter().chain(term.to_le_bytes()));
    }
    request
}

/// Returns the term that the sender confirms, if any, and the request.
pub(super) fn split_term(bytes: &[u8]) -> (Option<u64>, &[u8]) {
    match bytes.strip_prefix(&[CONFIRMING]).and_then(<[u8]>::split_first_chunk) {
        Some((term, request)) => (Some(u64::from_le_bytes(*term)), request),
        None => (None, bytes),
    }
}

pub(super) fn read_request(bytes: &[u8]) -> Result<(CommandBatch, ExecuteOptions), DecodeError> {
    let mut reader = Reader::new(bytes, "forwarded batch");
    if reader.u8()? != VERSION {
        return Err(reader.error("unknown version"));
    }
    let protocol = match reader.u8()? {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return Err(reader.error("unknown protocol")),
    };
    let flags = reader.u8()?;
    let (touch, count) = (flags & FLAG_TOUCH != 0, flags & FLAG_COUNT != 0);
    let policy = reader.u8()?;
    let policy = ReadPolicy::from_number(policy).ok_or_else(|| reader.error("unknown read policy"))?;
    let texts = if flags & FLAG_TEXTS == 0 { 0 } else { reader.varint()? };
    let _until_the_batch_holds_them =
        (0..texts).map(|_| reader.sized().map(Source::of)).collect::<Result<Vec<_>, _>>()?;
    let mut batch = CommandBatch::decode(&mut reader)?;
    if flags & FLAG_TRACKER != 0 {
        batch.tracker = TrackerId(reader.u64()?);
    }
    if flags & FLAG_SCOPE != 0 {
        batch.limit_to(crate::codec::decode(reader.sized()?).map_err(|_| reader.error("invalid scope"))?);
    }
    if flags & FLAG_ATTEMPT != 0 {
        let id = RequestId { lane: reader.u64()?, sequence: reader.varint()? };
        let sent_at = Position { term: reader.varint()?, index: LogIndex(reader.varint()?) };
        batch.attempt = Some(Attempt { id, sent_at, is_forwarded: true });
    }
    if reader.remaining() > 0 && batch.is_read_only() {
        batch.waited = Duration::from_millis(reader.varint()?);
    }
    reader.end()?;
    Ok((batch, ExecuteOptions { protocol, touch, policy, count }))
}

pub(super) fn has_texts(request: &[u8]) -> bool {
    request[FLAGS_AT] & FLAG_TEXTS != 0
}

pub(super) fn answer_lacks_text() -> Body {
    vec![VERSION, LACKS_TEXT].into()
}

pub(super) fn answer_still_waiting() -> Body {
    vec![VERSION, STILL_WAITING].into()
}

pub(super) fn answer_outdated(position: Position) -> Body {
    [&[VERSION], &outdated(position)[..]].concat().into()
}

/// Encodes the code and fields of an `OUTDATED` response. Also used for blocked clients.
pub(super) fn outdated(Position { term, index }: Position) -> Vec<u8> {
    [&[OUTDATED], &term.to_le_bytes()[..], &index.0.to_le_bytes()].concat()
}

pub(super) fn read_position(reader: &mut Reader<'_>) -> Result<Position, DecodeError> {
    Ok(Position { term: reader.u64()?, index: LogIndex(reader.u64()?) })
}

pub(super) fn answer(executed: Executed) -> Body {
    answer_with_work(executed, 0, &VecDeque::new())
}

/// Encodes a response. A large `work_ns` is reported so that the client's connection makes its next batches shorter.
pub(super) fn answer_with_work(executed: Executed, work_ns: u64, logged: &VecDeque<Relayed>) -> Body {
    let mut head = vec![VERSION];
    if !logged.is_empty() {
        head.push(LOGGED);
        push_sized(&mut head, &crate::codec::encode(logged).expect("entries can be encoded"));
        head.push(VERSION);
    }
    match executed {
        Executed::Done(Replies { bytes, ends, .. }) => {
            let (replies, ends) = fit(bytes, ends, BUS_FRAME_MAX_BYTES - VARINT_MAX_BYTES - head.len());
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
        Executed::Lost(_) => head.push(LOST),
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

/// Replaces each reply that does not fit in a response of `max_bytes` with an error.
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

/// Removes `count` bytes from the front of `pieces`, and passes them to `take`.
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

pub(super) enum Answered {
    /// The replies, and their execution time if it was long.
    Done(Replies, Duration),
    NotLeader(Option<NodeId>),
    Refused(String),
    LacksText,
    StillWaiting,
    Outdated(Position),
    Lost,
    Moved(Vec<(Slot, Option<ShardId>)>),
}

/// Decodes a response, and passes any relayed command log entries to `log`.
pub(super) fn read_logged_answer(
    bytes: &Bytes,
    commands: usize,
    log: impl FnMut(Relayed),
) -> Result<Answered, DecodeError> {
    let [VERSION, LOGGED, rest @ ..] = &bytes[..] else { return read_answer(bytes, commands) };
    let mut reader = Reader::new(rest, "logged commands of a forwarded batch");
    let entries: VecDeque<Relayed> =
        crate::codec::decode(reader.sized()?).map_err(|_| reader.error("invalid entries"))?;
    entries.into_iter().for_each(log);
    read_answer(&bytes.slice(bytes.len() - reader.remaining()..), commands)
}

pub(super) fn read_answer(bytes: &Bytes, commands: usize) -> Result<Answered, DecodeError> {
    let mut reader = Reader::new(bytes, "response to a forwarded batch");
    if reader.u8()? != VERSION {
        return Err(reader.error("unknown version"));
    }
    match reader.u8()? {
        code @ (DONE | TOOK_LONG) => {
            let work = Duration::from_nanos(if code == TOOK_LONG { reader.varint()? } else { 0 });
            let count = reader.varint()?;
            if count > commands as u64 {
                return Err(reader.error("more replies than commands"));
            }
            let mut ends = Vec::with_capacity(commands);
            let mut end = 0usize;
            for _ in 0..count {
                end = end.saturating_add(usize::try_from(reader.varint()?).unwrap_or(usize::MAX));
                ends.push(end);
            }
            if reader.remaining() != end {
                return Err(reader.error("the length of the replies differs from the declared length"));
            }
            let replies = reader.take_rest().to_vec();
            let last = ends.iter().rev().nth(1).copied().unwrap_or(0);
            let outcome = if count == 0 { CommandOutcome::Done } else { Replies::outcome_of(&replies[last..]) };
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
                    return Err(reader.error("slot out of range"));
                }
                slots.push((Slot(slot), (sent_to != 0).then_some(ShardId(sent_to))));
            }
            Ok(Answered::Moved(slots))
        }
        OUTDATED => Ok(Answered::Outdated(read_position(&mut reader)?)),
        LOST => Ok(Answered::Lost),
        STILL_WAITING => Ok(Answered::StillWaiting),
        LACKS_TEXT => Ok(Answered::LacksText),
        REFUSED => Ok(Answered::Refused(String::from_utf8_lossy(reader.take_rest()).into_owned())),
        _ => Err(reader.error("unknown response code")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::shard::Moved;
    use crate::types::Db;

    fn sample() -> CommandBatch {
        let mut batch = CommandBatch::default();
        batch.push_write(find(b"SET").expect("a command"), Db(3), &[b"SET", b"key", b"value"]);
        batch.push_read(find(b"GET").expect("a command"), Db(3), &[b"GET", b"key"]);
        let (id, sent_at) = (RequestId { lane: u64::MAX, sequence: 300 }, Position { term: 2, index: LogIndex(9) });
        batch.attempt = Some(Attempt { id, sent_at, is_forwarded: true });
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
        for term in [None, Some(7)] {
            assert_eq!(split_term(&with_term(bytes.clone(), term)), (term, &bytes[..]));
        }
        assert!(read_request(split_term(&[CONFIRMING, 7]).1).is_err());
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
        let bytes = flat(answer(Executed::Refused("OOM no")));
        assert!(matches!(read_answer(&bytes, 1), Ok(Answered::Refused(text)) if text == "OOM no"));
    }

    #[test]
    fn replies_that_no_frame_holds_become_errors_and_the_others_stay() {
        let mut replies = ReplyBuffer::default();
        let mut ends = Vec::new();
        for length in [10, 5000, 20, 3000, 0] {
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
