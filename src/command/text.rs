//! Allocation-free helpers that write strings and lengths to replies.

use std::ops::Range;

use crate::resp::Reply;
use crate::storage::rows::reserve;
use crate::storage::strings::StringRead;
use crate::storage::{StorageResult, StringValue};

#[inline]
pub(super) fn reply_string(value: &StringValue<'_>, reply: &mut Reply<'_>) {
    match value {
        StringValue::Bytes(bytes) => reply.bulk(bytes),
        StringValue::Int(number) => reply.bulk(itoa::Buffer::new().format(*number).as_bytes()),
    }
}

/// Replies with a range of a string. Reads no page of a string on disk if the reply would exceed its limit.
pub(super) fn reply_range(string: &StringRead<'_>, range: Range<usize>, reply: &mut Reply<'_>) -> StorageResult<()> {
    if let StringRead::Whole(bytes) = string {
        reply.bulk(&bytes[range]);
        return Ok(());
    }
    reserve(range.len())?;
    reply.bulk_in_pieces(range.len(), |out| {
        string.visit(range, &mut |_, piece| {
            out.extend_from_slice(piece);
            true
        })
    })
}

/// Replies with a whole string, or nil.
pub(super) fn reply_found(string: Option<&StringRead<'_>>, reply: &mut Reply<'_>) -> StorageResult<()> {
    match string {
        Some(string) => reply_range(string, 0..string.len(), reply)?,
        None => reply.null(),
    }
    Ok(())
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
