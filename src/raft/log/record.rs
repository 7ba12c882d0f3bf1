//! The format of the records that follow a segment's header.
//!
//! All integers are little endian.
//!
//! ```text
//! offset
//!  0  length      u32   bytes of the body
//!  4  body check  u32   crc32 of the body
//!  8  head check  u32   crc32 of the 8 bytes before it
//! 12  body              length bytes
//!       group     u32   the record's shard, or 2^32-1 for a node-level record
//!       kind      u8
//!       ...             by kind:
//!
//! kind 1  blank entry       log id
//! kind 2  normal entry      log id | payload, to the end of the body
//! kind 3  membership entry  log id | membership (see `codec`), to the end of the body
//! kind 4  vote              vote
//! kind 5  committed         log id: entries up to it are committed
//! kind 6  truncate after    optional log id: entries after it are removed; if absent, all entries
//! kind 7  purge             log id: entries up to it are removed, because a snapshot has them
//! kind 8  opened            16 bytes: the operating system's boot id, zero if unknown
//! kind 9  synced            segment u64 | offset u64: everything before this position was on disk
//! kind 10 reset             discards the group's earlier entries, purge position and commit index
//! kind 11 untrusted         u8: 1: acknowledged entries may be missing, and the commit index is unknown
//!                               0: the group's log is complete again
//! kind 12 early             u8: 1: from here on, entries are acknowledged before they are synced
//!                               0: all entries that were acknowledged early are on disk
//! kind 13 padding           zeros, up to the end of a page
//! ```
//!
//! Kinds 10 to 12 occur only in segments of version 3 and later, and kind 13 only from feature level 9. A log id is
//! `term u64 | node u64 | index u64`.
//!
//! Both checksums are seeded with the log's random ID and the segment number. So client data, another node's file, or
//! stale data in a reused file passes as a record only by chance. (Two segment numbers that differ only in their low 32
//! bits never give the same seed.) A record's segment is known only when it is written, so [`Framer::seal`] fills in
//! the checksums then.
//!
//! The head has its own checksum so that a corrupt length is detected. Searching for valid records after corruption
//! then costs only a checksum over 8 bytes per offset.

use bytes::Bytes;

use super::super::codec;
use super::super::types::{Entry, EntryPayload, LogId, Payload, Vote};
use super::file::PAGE_BYTES;
use super::segment::Header;
use crate::codec::{DecodeError, Reader};

/// The size of a record's head: the length and both checksums.
pub(super) const HEAD_BYTES: usize = 12;
/// The size of the shortest body: group and kind.
const BODY_MIN_BYTES: usize = 5;
/// The size of an entry's record without its payload.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = HEAD_BYTES + 5 + 24;
const VOTE_BYTES: usize = HEAD_BYTES + BODY_MIN_BYTES + 17;
pub(super) const SYNCED_BYTES: usize = HEAD_BYTES + BODY_MIN_BYTES + 16;
pub(super) const NODE_GROUP: u32 = u32::MAX;

const RECORD: &str = "log record";

const KIND_BLANK: u8 = 1;
const KIND_NORMAL: u8 = 2;
const KIND_MEMBERSHIP: u8 = 3;
const KIND_VOTE: u8 = 4;
const KIND_COMMITTED: u8 = 5;
const KIND_TRUNCATE_AFTER: u8 = 6;
const KIND_PURGE: u8 = 7;
const KIND_OPENED: u8 = 8;
const KIND_SYNCED: u8 = 9;
const KIND_RESET: u8 = 10;
const KIND_UNTRUSTED: u8 = 11;
const KIND_EARLY: u8 = 12;
const KIND_PADDING: u8 = 13;

pub(super) type BootId = [u8; 16];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) segment: u64,
    pub(super) offset: u64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Body<'a> {
    Entry(LogId, EntryBody<'a>),
    Vote(Vote),
    Committed(LogId),
    TruncateAfter(Option<LogId>),
    Purge(LogId),
    Opened(BootId),
    Synced(Position),
    Reset,
    Untrusted(bool),
    Early(bool),
    Padding,
}

/// The content of an entry's record, borrowed from the read buffer.
#[derive(Debug, PartialEq)]
pub(super) enum EntryBody<'a> {
    Blank,
    Normal(&'a [u8]),
    Membership(&'a [u8]),
}

impl EntryBody<'_> {
    pub(super) fn to_entry(&self, log_id: LogId) -> Result<Entry, DecodeError> {
        let payload = match *self {
            EntryBody::Blank => EntryPayload::Blank,
            EntryBody::Normal(bytes) => EntryPayload::Normal(Payload(Bytes::copy_from_slice(bytes))),
            EntryBody::Membership(bytes) => EntryPayload::Membership(codec::membership(bytes)?),
        };
        Ok(Entry { log_id, payload })
    }
}

/// Appends a record. `write` produces the body after the group and kind. The checksums stay zero until sealing.
fn frame(out: &mut Vec<u8>, group: u32, kind: u8, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEAD_BYTES]);
    out.extend_from_slice(&group.to_le_bytes());
    out.push(kind);
    write(out);
    set_length(&mut out[start..], 0);
}

fn set_length(record: &mut [u8], missing_bytes: usize) {
    let length = u32::try_from(record.len() + missing_bytes - HEAD_BYTES);
    record[..4].copy_from_slice(&length.expect("payloads are limited to LOG_PAYLOAD_MAX_BYTES").to_le_bytes());
}

/// Appends a normal entry's record without its payload.
pub(super) fn put_entry_head(out: &mut Vec<u8>, group: u32, id: &LogId, payload_bytes: usize) {
    let start = out.len();
    frame(out, group, KIND_NORMAL, |out| codec::put_log_id(out, id));
    set_length(&mut out[start..], payload_bytes);
}

pub(super) fn put_entry(out: &mut Vec<u8>, group: u32, entry: &Entry) {
    let id = &entry.log_id;
    match &entry.payload {
        EntryPayload::Blank => frame(out, group, KIND_BLANK, |out| codec::put_log_id(out, id)),
        EntryPayload::Normal(Payload(bytes)) => {
            put_entry_head(out, group, id, bytes.len());
            out.extend_from_slice(bytes);
        }
        EntryPayload::Membership(membership) => frame(out, group, KIND_MEMBERSHIP, |out| {
            codec::put_log_id(out, id);
            codec::put_membership(out, membership);
        }),
    }
}

pub(super) fn put_vote(out: &mut Vec<u8>, group: u32, vote: &Vote) {
    frame(out, group, KIND_VOTE, |out| codec::put_vote(out, vote));
}

pub(super) fn put_committed(out: &mut Vec<u8>, group: u32, id: &LogId) {
    frame(out, group, KIND_COMMITTED, |out| codec::put_log_id(out, id));
}

pub(super) fn put_truncate_after(out: &mut Vec<u8>, group: u32, last: Option<&LogId>) {
    frame(out, group, KIND_TRUNCATE_AFTER, |out| codec::put_optional_log_id(out, last));
}

pub(super) fn put_purge(out: &mut Vec<u8>, group: u32, id: &LogId) {
    frame(out, group, KIND_PURGE, |out| codec::put_log_id(out, id));
}

pub(super) fn put_opened(out: &mut Vec<u8>, boot: &BootId) {
    frame(out, NODE_GROUP, KIND_OPENED, |out| out.extend_from_slice(boot));
}

pub(super) fn put_synced(out: &mut Vec<u8>, upto: Position) {
    frame(out, NODE_GROUP, KIND_SYNCED, |out| {
        out.extend_from_slice(&upto.segment.to_le_bytes());
        out.extend_from_slice(&upto.offset.to_le_bytes());
    });
}

/// Computes and verifies the record checksums of one segment.
#[derive(Clone)]
pub(super) struct Framer {
    seed: crc32fast::Hasher,
}

pub(super) fn put_reset(out: &mut Vec<u8>, group: u32) {
    frame(out, group, KIND_RESET, |_| {});
}

pub(super) fn put_untrusted(out: &mut Vec<u8>, group: u32, untrusted: bool) {
    frame(out, group, KIND_UNTRUSTED, |out| out.push(u8::from(untrusted)));
}

pub(super) fn put_early(out: &mut Vec<u8>, early: bool) {
    frame(out, NODE_GROUP, KIND_EARLY, |out| out.push(u8::from(early)));
}

/// Appends a record that reaches from the file offset `at` to the end of a page.
pub(super) fn put_padding(out: &mut Vec<u8>, at: u64) {
    let zeros_at = at + (HEAD_BYTES + BODY_MIN_BYTES) as u64;
    let zeros = (zeros_at.next_multiple_of(PAGE_BYTES) - zeros_at) as usize;
    frame(out, NODE_GROUP, KIND_PADDING, |out| out.resize(out.len() + zeros, 0));
}

/// Why there is no valid record at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadRecord {
    /// The input ends inside the record.
    Incomplete,
    Checksum,
    /// The checksums match, but this version cannot decode the body.
    Body(DecodeError),
}

impl BadRecord {
    pub(super) fn reason(self) -> &'static str {
        match self {
            BadRecord::Incomplete => "the record is incomplete",
            BadRecord::Checksum => "the checksum does not match",
            BadRecord::Body(error) => error.reason,
        }
    }
}

impl Framer {
    pub(super) fn new(header: &Header) -> Self {
        let mut seed = crc32fast::Hasher::new();
        seed.update(&header.log_id.to_le_bytes());
        if header.binds_records() {
            seed.update(&header.segment.to_le_bytes());
        }
        Self { seed }
    }

    fn check(&self, bytes: &[u8]) -> u32 {
        let mut hasher = self.seed.clone();
        hasher.update(bytes);
        hasher.finalize()
    }

    pub(super) fn seal(&self, records: &mut [u8]) {
        self.seal_around(records, &[]);
    }

    /// Like `seal`, with some payloads stored separately, each with the offset in `records` at which it belongs.
    pub(super) fn seal_around(&self, records: &mut [u8], payloads: &[(usize, Bytes)]) {
        let (total, mut rest, mut payloads) = (records.len(), records, payloads.iter().peekable());
        while let Some(length) = rest.first_chunk().map(|length| u32::from_le_bytes(*length) as usize) {
            let apart = payloads.next_if(|(at, _)| *at == total - rest.len() + ENTRY_OVERHEAD_BYTES);
            let (record, behind) = rest.split_at_mut(apart.map_or(HEAD_BYTES + length, |_| ENTRY_OVERHEAD_BYTES));
            let mut body_check = self.seed.clone();
            body_check.update(&record[HEAD_BYTES..]);
            if let Some((_, payload)) = apart {
                body_check.update(payload);
            }
            record[4..8].copy_from_slice(&body_check.finalize().to_le_bytes());
            let head_check = self.check(&record[..8]);
            record[8..HEAD_BYTES].copy_from_slice(&head_check.to_le_bytes());
            rest = behind;
        }
        debug_assert!(rest.is_empty(), "records are whole");
    }

    /// Returns the total length of the first record in `bytes`. Verifies only its head.
    pub(super) fn record_length(&self, bytes: &[u8]) -> Result<usize, BadRecord> {
        let head = bytes.get(..HEAD_BYTES).ok_or(BadRecord::Incomplete)?;
        let mut reader = Reader::new(head, RECORD);
        let (length, _, head_check) = (word(&mut reader), word(&mut reader), word(&mut reader));
        if self.check(&head[..8]) != head_check {
            return Err(BadRecord::Checksum);
        }
        Ok(HEAD_BYTES + length as usize)
    }

    /// Verifies and decodes the first record in `bytes`. Returns its group, body and length.
    pub(super) fn read<'a>(&self, bytes: &'a [u8]) -> Result<(u32, Body<'a>, usize), BadRecord> {
        let length = self.record_length(bytes)?;
        let body = bytes.get(HEAD_BYTES..length).ok_or(BadRecord::Incomplete)?;
        let mut reader = Reader::new(&bytes[4..8], RECORD);
        if self.check(body) != word(&mut reader) {
            return Err(BadRecord::Checksum);
        }
        let (group, body) = decode_body(body).map_err(BadRecord::Body)?;
        Ok((group, body, length))
    }

    /// Returns where to resume after the invalid record at `at`, and how many votes the skipped bytes could hold.
    pub(super) fn resume(&self, bytes: &[u8], at: usize) -> (usize, u64) {
        if let Ok(length) = self.record_length(&bytes[at..]) {
            let next = at + length;
            if next == bytes.len() || bytes.get(next..).is_some_and(|rest| self.record_length(rest).is_ok()) {
                return (next, u64::from(length == VOTE_BYTES));
            }
        }
        let next = self.find(bytes, at + 1).unwrap_or(bytes.len());
        (next, votes_in((next - at) as u64))
    }

    /// Returns the offset of the first valid record at or after `from`.
    pub(super) fn find(&self, bytes: &[u8], from: usize) -> Option<usize> {
        (from..bytes.len().saturating_sub(HEAD_BYTES)).find(|&at| {
            // Reject impossible lengths before computing a checksum.
            let length = bytes[at..].first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize);
            (BODY_MIN_BYTES..=bytes.len() - at - HEAD_BYTES).contains(&length) && self.read(&bytes[at..]).is_ok()
        })
    }
}

pub(super) fn votes_in(bytes: u64) -> u64 {
    bytes / VOTE_BYTES as u64
}

fn word(reader: &mut Reader<'_>) -> u32 {
    reader.u32().expect("the caller checked the length")
}

/// Decodes a record body. Safe for arbitrary input.
pub(super) fn decode_body(body: &[u8]) -> Result<(u32, Body<'_>), DecodeError> {
    let mut reader = Reader::new(body, RECORD);
    let group = reader.u32()?;
    let kind = reader.u8()?;
    let decoded = match kind {
        KIND_BLANK => Body::Entry(codec::log_id(&mut reader)?, EntryBody::Blank),
        KIND_NORMAL => {
            let id = codec::log_id(&mut reader)?;
            Body::Entry(id, EntryBody::Normal(reader.take_rest()))
        }
        KIND_MEMBERSHIP => {
            let id = codec::log_id(&mut reader)?;
            Body::Entry(id, EntryBody::Membership(reader.take_rest()))
        }
        KIND_VOTE => Body::Vote(codec::vote(&mut reader)?),
        KIND_COMMITTED => Body::Committed(codec::log_id(&mut reader)?),
        KIND_TRUNCATE_AFTER => Body::TruncateAfter(codec::optional_log_id(&mut reader)?),
        KIND_PURGE => Body::Purge(codec::log_id(&mut reader)?),
        KIND_OPENED => Body::Opened(reader.array()?),
        KIND_SYNCED => Body::Synced(Position { segment: reader.u64()?, offset: reader.u64()? }),
        KIND_RESET => Body::Reset,
        KIND_UNTRUSTED => Body::Untrusted(reader.flag()?),
        KIND_EARLY => Body::Early(reader.flag()?),
        KIND_PADDING => {
            reader.take_rest();
            Body::Padding
        }
        _ => return Err(reader.error("unknown record type")),
    };
    reader.end()?;
    Ok((group, decoded))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LeaderId;

    fn id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 2, node_id: 1 }, index }
    }

    #[test]
    fn every_kind_round_trips() {
        let framer = Framer::new(&Header::new(77, 1));
        let mut out = Vec::new();
        let entry = Entry { log_id: id(5), payload: EntryPayload::Normal(Payload(Bytes::from_static(b"hello"))) };
        put_entry(&mut out, 3, &entry);
        put_entry(&mut out, 3, &Entry { log_id: id(6), payload: EntryPayload::Blank });
        let vote = Vote { leader_id: id(0).leader_id, committed: true };
        put_vote(&mut out, 4, &vote);
        put_committed(&mut out, 4, &id(6));
        put_truncate_after(&mut out, 4, None);
        put_truncate_after(&mut out, 4, Some(&id(1)));
        put_purge(&mut out, 4, &id(2));
        put_opened(&mut out, &[9; 16]);
        put_synced(&mut out, Position { segment: 1, offset: 2 });
        put_reset(&mut out, 4);
        put_untrusted(&mut out, 4, true);
        put_early(&mut out, false);
        put_padding(&mut out, PAGE_BYTES - 20);
        let expected = [
            (3, Body::Entry(id(5), EntryBody::Normal(b"hello"))),
            (3, Body::Entry(id(6), EntryBody::Blank)),
            (4, Body::Vote(vote)),
            (4, Body::Committed(id(6))),
            (4, Body::TruncateAfter(None)),
            (4, Body::TruncateAfter(Some(id(1)))),
            (4, Body::Purge(id(2))),
            (NODE_GROUP, Body::Opened([9; 16])),
            (NODE_GROUP, Body::Synced(Position { segment: 1, offset: 2 })),
            (4, Body::Reset),
            (4, Body::Untrusted(true)),
            (NODE_GROUP, Body::Early(false)),
            (NODE_GROUP, Body::Padding),
        ];
        framer.seal(&mut out);
        assert_eq!(votes_in((HEAD_BYTES + BODY_MIN_BYTES + 17) as u64), 1);
        let mut at = 0;
        for (group, body) in expected {
            let (got_group, got, length) = framer.read(&out[at..]).expect("a sound record");
            assert_eq!((got_group, got), (group, body));
            at += length;
        }
        assert_eq!(at, out.len());
        for other in [Header::new(78, 1), Header::new(77, 2), Header { version: 1, ..Header::new(77, 1) }] {
            assert_eq!(
                Framer::new(&other).read(&out),
                Err(BadRecord::Checksum),
                "a record of {other:?} is none of ours"
            );
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let framer = Framer::new(&Header::new(1, 1));
        let mut out = Vec::new();
        put_entry(
            &mut out,
            1,
            &Entry { log_id: id(1), payload: EntryPayload::Normal(Payload(Bytes::from_static(b"payload"))) },
        );
        framer.seal(&mut out);
        for bit in 0..out.len() * 8 {
            out[bit / 8] ^= 1 << (bit % 8);
            assert!(framer.read(&out).is_err(), "bit {bit}");
            out[bit / 8] ^= 1 << (bit % 8);
        }
        assert!(framer.read(&out).is_ok());
    }
}
