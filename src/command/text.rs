//! Strings as replies, without allocation.

use crate::resp::Reply;
use crate::storage::StringValue;

/// Replies with a string from the store.
#[inline]
pub(super) fn reply_string(value: &StringValue<'_>, reply: &mut Reply<'_>) {
    match value {
        StringValue::Bytes(bytes) => reply.bulk(bytes),
        StringValue::Int(number) => reply.bulk(itoa::Buffer::new().format(*number).as_bytes()),
    }
}

/// The length in bytes of a string from the store.
pub(super) fn string_len(value: &StringValue<'_>) -> usize {
    match value {
        StringValue::Bytes(bytes) => bytes.len(),
        StringValue::Int(number) => itoa::Buffer::new().format(*number).len(),
    }
}

/// A length or count as a reply's integer.
pub(super) fn reply_len(len: usize, reply: &mut Reply<'_>) {
    reply.integer(i64::try_from(len).expect("lengths in memory fit an i64"));
}
