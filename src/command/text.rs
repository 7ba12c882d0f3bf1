//! Allocation-free helpers that write strings and lengths to replies.

use crate::resp::Reply;
use crate::storage::StringValue;

#[inline]
pub(super) fn reply_string(value: &StringValue<'_>, reply: &mut Reply<'_>) {
    match value {
        StringValue::Bytes(bytes) => reply.bulk(bytes),
        StringValue::Int(number) => reply.bulk(itoa::Buffer::new().format(*number).as_bytes()),
    }
}

pub(super) fn string_len(value: &StringValue<'_>) -> usize {
    match value {
        StringValue::Bytes(bytes) => bytes.len(),
        StringValue::Int(number) => itoa::Buffer::new().format(*number).len(),
    }
}

pub(super) fn reply_len(len: usize, reply: &mut Reply<'_>) {
    reply.integer(i64::try_from(len).expect("lengths in memory fit an i64"));
}
