//! Encodes streams, using the oldest RDB type that can represent them.

use super::super::Dialect;
use super::super::kinds::{STREAM_2, STREAM_3, STREAM_4, STREAM_5};
use super::super::listpack::Writer;
use super::super::output::Output;
use super::{FLAG_SAME_FIELDS, READ_UNKNOWN};
use crate::ordered::ColdSort;
use crate::storage::streams::{Producers, StreamConsumer, StreamEntry, StreamGroup, StreamObject};
use crate::types::{StreamId, UnixMs};

/// Size limit of a node, regardless of the settings.
const NODE_MAX_BYTES: usize = 1 << 30;

pub(in super::super) fn form_of(stream: &StreamObject, dialect: Dialect) -> u8 {
    let mut consumers = stream.groups.iter().flat_map(|group| &group.consumers);
    if dialect != Dialect::Valkey && stream.groups.iter().any(|group| !group.released.is_empty()) {
        STREAM_5
    } else if dialect != Dialect::Valkey && stream.producers != Producers::default() {
        STREAM_4
    } else if dialect != Dialect::Redis70 && consumers.any(|consumer| consumer.active_at != Some(consumer.seen_at)) {
        STREAM_3
    } else {
        STREAM_2
    }
}

/// Writes the body of a stream, and returns its type byte.
pub(in super::super) fn save(stream: &StreamObject, dialect: Dialect, out: &mut Output<'_>) -> u8 {
    let form = form_of(stream, dialect);
    let mut nodes = Vec::new();
    for node in &stream.nodes {
        let mut rest = &node.entries[..];
        let mut master = node.master_id;
        while !rest.is_empty() {
            let count = fitting(rest);
            let (entries, others) = rest.split_at(count);
            nodes.push((master, entries));
            rest = others;
            master = rest.first().map_or(master, |entry| entry.id);
        }
    }
    out.count(nodes.len());
    nodes.into_iter().for_each(|(master, entries)| save_node(master, entries, out));
    save_after_nodes(stream, (stream.len(), stream.first_id()), form, out);
    form
}

/// Writes a node, which must have at least one entry.
pub(in super::super) fn save_node(master: StreamId, entries: &[StreamEntry], out: &mut Output<'_>) {
    out.string(&master.to_bytes());
    out.string(&pack(master, &entries[0], entries));
}

/// Writes the part of a stream that follows its nodes. `len` and `first` are its length and first ID.
pub(in super::super) fn save_after_nodes(
    stream: &StreamObject,
    (len, first): (u64, StreamId),
    form: u8,
    out: &mut Output<'_>,
) {
    out.length(len);
    id(stream.last_id, out);
    id(first, out);
    id(stream.max_deleted_id, out);
    out.length(stream.entries_added);
    out.count(stream.groups.len());
    stream.groups.iter().for_each(|group| save_group(group, form, out));
    if form >= STREAM_4 {
        save_producers(&stream.producers, out);
    }
}

fn save_producers(producers: &Producers, out: &mut Output<'_>) {
    out.length(producers.limits.duration_s);
    out.length(producers.limits.max_size);
    out.count(producers.list.len());
    for producer in &producers.list {
        out.string(&producer.name);
        out.count(producer.messages.len());
        for message in &producer.messages {
            out.string(&message.key);
            id(message.id, out);
        }
    }
    out.length(producers.added);
    out.length(producers.duplicates);
}

fn id(id: StreamId, out: &mut Output<'_>) {
    out.length(id.ms);
    out.length(id.seq);
}

fn time(at: UnixMs, out: &mut Output<'_>) {
    out.raw(&at.0.to_le_bytes());
}

/// Returns how many of the entries fit into one node, but at least 1.
fn fitting(entries: &[StreamEntry]) -> usize {
    let mut bytes = 0;
    let fits = entries.iter().take_while(|entry| {
        // Allow 16 bytes of overhead per listpack item.
        let fields = entry.fields.iter().map(|(field, value)| field.len() + value.len() + 32);
        bytes += fields.sum::<usize>() + 64;
        bytes < NODE_MAX_BYTES
    });
    fits.count().max(1)
}

fn pack(master: StreamId, first: &StreamEntry, entries: &[StreamEntry]) -> Vec<u8> {
    let mut packed = Writer::new();
    packed.push_int(entries.len() as i64);
    // The count of removed entries, which are not written.
    packed.push_int(0);
    packed.push_int(first.fields.len() as i64);
    first.fields.iter().for_each(|(field, _)| packed.push(field));
    packed.push_int(0);
    for entry in entries {
        let start = packed.len();
        let same = entry.fields.iter().map(|(field, _)| field).eq(first.fields.iter().map(|(field, _)| field));
        packed.push_int(if same { FLAG_SAME_FIELDS } else { 0 });
        packed.push_int(entry.id.ms.wrapping_sub(master.ms).cast_signed());
        packed.push_int(entry.id.seq.wrapping_sub(master.seq).cast_signed());
        if !same {
            packed.push_int(entry.fields.len() as i64);
        }
        for (field, value) in &entry.fields {
            if !same {
                packed.push(field);
            }
            packed.push(value);
        }
        packed.push_int((packed.len() - start) as i64);
    }
    packed.finish()
}

fn save_group(group: &StreamGroup, form: u8, out: &mut Output<'_>) {
    out.string(&group.name);
    id(group.last_id, out);
    out.length(group.entries_read.unwrap_or(READ_UNKNOWN));
    let delivered = group.pending.iter().map(|entry| (entry.id, entry.delivered_at, entry.deliveries));
    let mut pending: Vec<_> =
        delivered.chain(group.released.iter().map(|it| (it.id, UnixMs(0), it.deliveries))).collect();
    pending.cold_sort_by_key(|&(id, ..)| id);
    out.count(pending.len());
    for (id, delivered_at, deliveries) in pending {
        out.raw(&id.to_bytes());
        time(delivered_at, out);
        out.length(deliveries);
    }
    let mut consumers: Vec<_> = group.consumers.iter().map(|consumer| (consumer, Vec::new())).collect();
    group.pending.iter().for_each(|pending| consumers[pending.consumer].1.push(pending.id));
    let (released, nameless): (Vec<_>, _) =
        (group.released.iter().map(|it| it.id).collect(), StreamConsumer::default());
    if form != STREAM_5 && !released.is_empty() {
        // Older formats need a consumer for every pending entry, so released entries go to one with an empty name.
        // Their delivery time of 0 lets any other consumer claim them.
        if consumers.first().is_none_or(|(first, _)| !first.name.is_empty()) {
            consumers.insert(0, (&nameless, Vec::new()));
        }
        consumers[0].1.extend(&released);
    }
    out.count(consumers.len());
    for (consumer, owned) in consumers {
        out.string(&consumer.name);
        time(consumer.seen_at, out);
        if form >= STREAM_3 {
            time(consumer.active_at.unwrap_or(UnixMs(-1)), out);
        }
        raw_ids(&owned, out);
    }
    if form == STREAM_5 {
        raw_ids(&released, out);
    }
}

fn raw_ids(ids: &[StreamId], out: &mut Output<'_>) {
    out.count(ids.len());
    ids.iter().for_each(|id| out.raw(&id.to_bytes()));
}
