//! Labels identify the requests in an entry, and let every replica compute their replies.
//!
//! ```text
//! labels  = label*                                                 batches appear in entry order
//! label   = lane u64 | sequence varint | is_resp3 u8 | subject
//! subject = 0 | before varint | shape | reads                      a batch that follows `before` command records
//!         | 1 | position varint                                    one of the entry's blocked clients
//!         | 2 | reply | channels                                   a request whose effects are logged
//! shape   = length varint | varint*                                0: write, 1: read, 2 + n: MULTI with n commands
//! reads   = length varint | command record*                        empty if too long
//! reply   = length varint | bytes                                  empty if too long
//! channels = length varint | bytes                                 of all the entry's messages; see `pubsub::Channels`
//! ```
//!
//! A shape ends with the batch's last request that writes. Labels never affect what an entry does to the store.

use super::ENTRY;
use crate::codec::{Decode, Encode, Reader, push_sized, push_varint};
use crate::resp::Protocol;
use crate::storage::StorageResult;

/// Identifies one attempt to execute a request, so that its outcome can be queried if the reply is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct RequestId {
    /// A random number that the client's node uses for one request at a time.
    pub(crate) lane: u64,
    /// The number of the attempt within its lane, starting at 1.
    pub(crate) sequence: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) struct Label<'a> {
    pub(in crate::shard) id: RequestId,
    pub(in crate::shard) protocol: Protocol,
    pub(in crate::shard) subject: Subject<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Subject<'a> {
    Batch { before: u64, shape: &'a [u8], reads: &'a [u8] },
    Waiter(usize),
    Effects { reply: &'a [u8], channels: &'a [u8] },
}

impl<'a> Label<'a> {
    pub(in crate::shard) const WRITE: u8 = 0;
    pub(in crate::shard) const READ: u8 = 1;
    pub(in crate::shard) const TRANSACTION: u64 = 2;

    pub(in crate::shard) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.lane.to_le_bytes());
        push_varint(out, self.id.sequence);
        out.push((self.protocol == Protocol::Resp3).into());
        match self.subject {
            Subject::Batch { before, shape, reads } => {
                out.push(0);
                push_varint(out, before);
                push_sized(out, shape);
                push_sized(out, reads);
            }
            Subject::Waiter(position) => {
                out.push(1);
                push_varint(out, position as u64);
            }
            Subject::Effects { reply, channels } => {
                out.push(2);
                push_sized(out, reply);
                push_sized(out, channels);
            }
        }
    }

    /// Decodes the value of [`LABELS`](super::LABELS).
    pub(in crate::shard) fn decode_all(value: &'a [u8], mut visit: impl FnMut(Self)) -> StorageResult<()> {
        let mut reader = Reader::new(value, ENTRY);
        while reader.remaining() > 0 {
            let id = RequestId { lane: reader.u64()?, sequence: reader.varint()? };
            let protocol = if reader.flag()? { Protocol::Resp3 } else { Protocol::Resp2 };
            let subject = match reader.u8()? {
                0 => Subject::Batch { before: reader.varint()?, shape: reader.sized()?, reads: reader.sized()? },
                1 => Subject::Waiter(reader.varint()? as usize),
                2 => Subject::Effects { reply: reader.sized()?, channels: reader.sized()? },
                _ => return Err(reader.error("unknown kind of label").into()),
            };
            visit(Self { id, protocol, subject });
        }
        Ok(())
    }
}
