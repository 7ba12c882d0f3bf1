//! Computes a node's *weight*: the size that it would have as a Redis listpack, without its two entry counts. The
//! weight decides where nodes end; see [`super::NodeMark`].
//!
//! A listpack element is an integer of 1 to 9 bytes, or a string with a header of 1, 2 or 5 bytes. It is followed by
//! its length, for backward iteration. A node begins with its live and deleted entry counts and the field names of its
//! first entry. An entry with the same field names stores only its values.

use super::NodeMark;
use crate::storage::EncodingSettings;
use crate::types::StreamId;
use crate::types::number::parse_i64;

/// Size of a listpack's header and terminator.
const NODE_BYTES: u64 = 7;
/// Longer strings are never encoded as integers.
const NUMBER_MAX_BYTES: usize = 20;
/// Maximum size of a node or an entry, regardless of the settings.
pub(crate) const NODE_MAX_BYTES: u64 = 1 << 30;

/// Returns the size of the length that follows an element.
fn trailer(bytes: u64) -> u64 {
    match bytes {
        0..=127 => 1,
        128..16383 => 2,
        16383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

fn integer(value: i64) -> u64 {
    let bytes = match value {
        0..=127 => 1,
        -4096..=4095 => 2,
        -32768..=32767 => 3,
        -8_388_608..=8_388_607 => 4,
        -2_147_483_648..=2_147_483_647 => 5,
        _ => 9,
    };
    bytes + 1
}

/// Returns the encoded size of a listpack element.
pub(crate) fn element_bytes(bytes: &[u8]) -> u64 {
    if bytes.len() <= NUMBER_MAX_BYTES
        && let Some(number) = parse_i64(bytes)
    {
        return integer(number);
    }
    let body = bytes.len() as u64
        + match bytes.len() {
            0..64 => 1,
            64..4096 => 2,
            _ => 5,
        };
    body + trailer(body)
}

/// Returns the weight of an empty node with these field names.
pub(crate) fn empty_node<'f>(fields: impl ExactSizeIterator<Item = &'f [u8]>) -> u64 {
    NODE_BYTES + integer(fields.len() as i64) + fields.map(element_bytes).sum::<u64>() + integer(0)
}

/// Returns an entry's size in a listpack. `fields` alternates fields and values. `same_fields` means that the entry has
/// the same field names as the node's first entry.
pub(crate) fn entry(id: StreamId, master: StreamId, fields: &[&[u8]], same_fields: bool) -> u64 {
    let pairs = (fields.len() / 2) as i64;
    let delta = |to: u64, from: u64| integer(to.wrapping_sub(from).cast_signed());
    let fixed = integer(0) + delta(id.ms, master.ms) + delta(id.seq, master.seq);
    if same_fields {
        fixed + fields.iter().skip(1).step_by(2).map(|value| element_bytes(value)).sum::<u64>() + integer(pairs + 3)
    } else {
        fixed + integer(pairs) + fields.iter().map(|part| element_bytes(part)).sum::<u64>() + integer(2 * pairs + 4)
    }
}

/// Returns whether an entry must start a new node. `bytes` is the total length of its fields and values.
pub(crate) fn is_full(node: &NodeMark, bytes: u64, settings: &EncodingSettings) -> bool {
    let max_bytes = match settings.stream_node_max_bytes as u64 {
        0 => NODE_MAX_BYTES,
        max => max.min(NODE_MAX_BYTES),
    };
    let counts = integer(i64::from(node.live)) + integer(i64::from(node.total - node.live));
    let max_entries = settings.stream_node_max_entries;
    u64::from(node.weight) + counts + bytes >= max_bytes || (max_entries > 0 && node.total as usize >= max_entries)
}

/// Converts a weight to its stored `u32` form, saturating.
pub(crate) fn kept(weight: u64) -> u32 {
    u32::try_from(weight).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_as_long_as_in_a_listpack() {
        assert_eq!(element_bytes(b""), 2);
        assert_eq!(element_bytes(b"abc"), 5);
        assert_eq!(element_bytes(b"127"), 2);
        assert_eq!(element_bytes(b"128"), 3);
        assert_eq!(element_bytes(b"-1"), 3);
        assert_eq!(element_bytes(b"4096"), 4);
        assert_eq!(element_bytes(b"9223372036854775807"), 10);
        assert_eq!(element_bytes(b"0127"), 6, "not a canonical number");
        assert_eq!(element_bytes(&[b'x'; 63]), 65);
        assert_eq!(element_bytes(&[b'x'; 64]), 67);
        assert_eq!(element_bytes(&[b'x'; 126]), 130);
        assert_eq!(element_bytes(&[b'x'; 4096]), 4103);
    }
}
