//! The encoding of a stream's groups and producers, which follow its entries in objects and in hash engine snapshots.
//!
//! ```text
//! tail      := count: varint | group*                                                first form
//! tail      := 2^32 - 1: varint | count: varint | (group | released)* | producers    second form
//! released  := count: varint | count * (id | deliveries: varint)
//! producers := duration: varint | max size: varint | added: varint | duplicates: varint | count: varint | producer*
//! producer  := name: run | count: varint | count * (id | idempotent ID: run)
//! ```
//! [`super::object`] describes groups and IDs. The second form is written only for a stream with released entries or
//! producer state, which only commands of feature level 5 create.

use super::object::{read_count, read_id};
use super::{Message, Producer, ProducerLimits, Producers, StreamGroup, StreamReleased};
use crate::codec::{Reader, push_sized, push_varint};
use crate::ordered::ColdSort;
use crate::storage::StorageResult;
use crate::storage::object_codec::corrupt;

/// Marks the second form, in place of the number of groups.
const SECOND_FORM: u64 = u32::MAX as u64;
/// A lower bound for a producer's encoded size.
const PRODUCER_MIN_BYTES: usize = 19;
/// Minimum encoded size of a released entry or a message.
const ITEM_MIN_BYTES: usize = 17;

pub(in crate::storage) fn encode(groups: &[StreamGroup], producers: &Producers, out: &mut Vec<u8>) {
    let is_second = *producers != Producers::default() || groups.iter().any(|group| !group.released.is_empty());
    if is_second {
        push_varint(out, SECOND_FORM);
    }
    push_varint(out, groups.len() as u64);
    for group in groups {
        group.encode(out);
        if is_second {
            encode_released(&group.released, out);
        }
    }
    if is_second {
        encode_producers(producers, out);
    }
}

pub(super) fn encode_released(released: &[StreamReleased], out: &mut Vec<u8>) {
    push_varint(out, released.len() as u64);
    for entry in released {
        out.extend_from_slice(&entry.id.to_bytes());
        push_varint(out, entry.deliveries);
    }
}

pub(super) fn encode_producers(Producers { limits, added, duplicates, list }: &Producers, out: &mut Vec<u8>) {
    for number in [limits.duration_s, limits.max_size, *added, *duplicates, list.len() as u64] {
        push_varint(out, number);
    }
    for producer in list {
        push_sized(out, &producer.name);
        push_varint(out, producer.messages.len() as u64);
        for message in &producer.messages {
            out.extend_from_slice(&message.id.to_bytes());
            push_sized(out, &message.key);
        }
    }
}

/// Decodes and validates the output of [`encode`].
pub(in crate::storage) fn decode(reader: &mut Reader<'_>) -> StorageResult<(Vec<StreamGroup>, Producers)> {
    let first = reader.varint()?;
    let is_second = first == SECOND_FORM;
    let count = if is_second { reader.varint()? } else { first };
    let mut groups: Vec<StreamGroup> = Vec::new();
    for _ in 0..count {
        let mut group = StreamGroup::decode(reader)?;
        if groups.last().is_some_and(|before| before.name >= group.name) {
            return Err(corrupt(reader, "groups that are out of order"));
        }
        if is_second {
            decode_released(reader, &mut group)?;
        }
        groups.push(group);
    }
    Ok((groups, if is_second { decode_producers(reader)? } else { Producers::default() }))
}

fn decode_released(reader: &mut Reader<'_>, group: &mut StreamGroup) -> StorageResult<()> {
    for _ in 0..read_count(reader, ITEM_MIN_BYTES)? {
        group.released.push(StreamReleased { id: read_id(reader)?, deliveries: reader.varint()? });
    }
    let mut ids: Vec<_> = group.pending.iter().map(|entry| entry.id).collect();
    ids.extend(group.released.iter().map(|entry| entry.id));
    ids.cold_sort();
    if ids.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(corrupt(reader, "a duplicate pending entry"));
    }
    Ok(())
}

fn decode_producers(reader: &mut Reader<'_>) -> StorageResult<Producers> {
    let limits = ProducerLimits { duration_s: reader.varint()?, max_size: reader.varint()? };
    let mut producers = Producers { limits, added: reader.varint()?, duplicates: reader.varint()?, list: Vec::new() };
    for _ in 0..read_count(reader, PRODUCER_MIN_BYTES)? {
        let mut producer = Producer { name: reader.sized()?.to_vec(), messages: Vec::new() };
        for _ in 0..read_count(reader, ITEM_MIN_BYTES)? {
            producer.messages.push(Message { id: read_id(reader)?, key: reader.sized()?.to_vec() });
        }
        producers.list.push(producer);
    }
    producers.check().map_err(|reason| corrupt(reader, reason))?;
    Ok(producers)
}
