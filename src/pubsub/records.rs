//! The records that nodes send each other. Types 9 to 12 need feature level 9.
//!
//! ```text
//! message           0 u8, or 1 for a shard channel | length varint, channel | length varint, message
//! keyspace event    2 u8 | length varint, channel | length varint, message
//! subscribers       3 u8 | 0 channel, 1 pattern, 2 shard channel: u8 | length varint, name | count varint
//! all counts follow 4 u8; used below level 9, and has no end marker
//! gap               5 u8 | `Missed` u8 | age in ms varint
//! gap to pass on    6 u8 | node u64 | `Missed` u8 | age in ms varint
//! unsent messages   7 u8 | length varint, `Channels`
//! lease returned    8 u8
//! late node         9 u8 | node u64 | 1 if it lacks counted messages, 0 once it no longer does: u8
//! all counts begin  10 u8
//! all counts end    11 u8
//! send all counts   12 u8
//! ```

use super::gaps::Gap;
use super::inbox::Subscription;
use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::types::NodeId;

pub(super) const MESSAGE: u8 = 0;
pub(super) const SHARD_MESSAGE: u8 = 1;
pub(super) const EVENT: u8 = 2;
pub(super) const COUNT: u8 = 3;
pub(super) const RESET: u8 = 4;
pub(super) const GAP: u8 = 5;
pub(super) const GAP_OF_NODE: u8 = 6;
pub(super) const UNSENT: u8 = 7;
pub(super) const LEASE_RETURNED: u8 = 8;
pub(super) const LATE_NODE: u8 = 9;
pub(super) const COUNTS_BEGIN: u8 = 10;
pub(super) const COUNTS_END: u8 = 11;
pub(super) const COUNTS_WANTED: u8 = 12;

pub(super) enum Record<'a> {
    Message { code: u8, channel: &'a [u8], message: &'a [u8] },
    Count { kind: Subscription, name: &'a [u8], count: usize },
    Reset,
    CountsBegin,
    CountsEnd,
    CountsWanted,
    Gap(Gap),
    GapOfNode(NodeId, Gap),
    Unsent(&'a [u8]),
    LeaseReturned,
    LateNode(NodeId, bool),
}

impl<'a> Record<'a> {
    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            code @ (MESSAGE | SHARD_MESSAGE | EVENT) => {
                Self::Message { code, channel: reader.sized()?, message: reader.sized()? }
            }
            COUNT => {
                let kind = Subscription::ALL.get(usize::from(reader.u8()?));
                let kind = *kind.ok_or_else(|| reader.error("an unknown kind of subscription"))?;
                Self::Count { kind, name: reader.sized()?, count: reader.varint()? as usize }
            }
            RESET => Self::Reset,
            COUNTS_BEGIN => Self::CountsBegin,
            COUNTS_END => Self::CountsEnd,
            COUNTS_WANTED => Self::CountsWanted,
            GAP => Self::Gap(Gap::decode(reader)?),
            GAP_OF_NODE => Self::GapOfNode(NodeId(reader.u64()?), Gap::decode(reader)?),
            UNSENT => Self::Unsent(reader.sized()?),
            LEASE_RETURNED => Self::LeaseReturned,
            LATE_NODE => Self::LateNode(NodeId(reader.u64()?), reader.flag()?),
            _ => return Err(reader.error("an unknown kind of record")),
        })
    }
}

pub(super) fn push_count(records: &mut Vec<u8>, kind: Subscription, name: &[u8], count: usize) {
    records.extend([COUNT, kind as u8]);
    push_sized(records, name);
    push_varint(records, count as u64);
}

/// Copies `records` without the messages whose channel `is_wanted` rejects. Returns `None` if there is no such message.
pub(super) fn without_unwanted(records: &[u8], is_wanted: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let (mut reader, mut kept) = (Reader::new(records, "queued records"), None);
    while reader.remaining() > 0 {
        let (before, rest) = records.split_at(records.len() - reader.remaining());
        match Record::decode(&mut reader).expect("this process has encoded the records") {
            Record::Message { channel, .. } if !is_wanted(channel) => {
                kept.get_or_insert_with(|| before.to_vec());
            }
            _ => kept.iter_mut().for_each(|kept| kept.extend_from_slice(&rest[..rest.len() - reader.remaining()])),
        }
    }
    kept
}
