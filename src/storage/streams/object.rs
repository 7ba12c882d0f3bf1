//! An engine-independent copy of a whole stream, and its encoding.
//!
//! ```text
//! stream   := last: id | max deleted: id | added: varint | count: varint | node* | tail
//! node     := master: id | last: id | total: varint | weight: varint | count: varint | entry*
//! entry    := id | count: varint | count * (field: run | value: run)
//! group    := name: run | last: id | entries read + 1, or 0 if unknown: varint | count: varint | consumer*
//!             | count: varint | pending*
//! consumer := name: run | seen at: i64 | was active: u8 | [active at: i64]
//! pending  := id | consumer: varint | delivered at: i64 | deliveries: varint
//! id       := 16 bytes, big-endian
//! ```
//! Entries, nodes and pending entries are sorted by ID, and groups and consumers by name. A run is a length-prefixed
//! byte string; runs and varints are those of [`crate::codec`]. The tail holds the groups and the producers; see
//! `tail`.

use super::{
    ConsumerId, Fields, GroupHead, GroupId, Holder, IdRange, NodeMark, Owner, Pending, Producers, StreamView, tail,
};
use crate::codec::{Reader, push_sized, push_varint};
use crate::ordered::{ColdSort, IntoTree};
use crate::storage::StorageResult;
use crate::storage::object_codec::corrupt;
use crate::types::{StreamId, UnixMs};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamObject {
    /// The entries, by node. No node is empty.
    pub nodes: Vec<StreamNode>,
    /// The last generated ID, or the one that XSETID set.
    pub last_id: StreamId,
    /// The largest ID that was deleted individually, as by XDEL, or the one that XSETID set.
    pub max_deleted_id: StreamId,
    /// Number of entries ever added.
    pub entries_added: u64,
    pub groups: Vec<StreamGroup>,
    pub producers: Producers,
}

/// Consecutive entries that approximate trimming removes together. After a node is loaded from this copy, a new entry's
/// size is computed against the field names of the first remaining entry; Redis uses the original first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamNode {
    /// The ID of the node's original first entry, which may have been deleted.
    pub master_id: StreamId,
    /// The ID of the last entry added to the node, which may have been deleted.
    pub last_id: StreamId,
    /// Number of entries ever added to the node.
    pub total: u32,
    /// The size that the node's listpack would have in Redis, excluding its live and deleted counts.
    pub weight: u32,
    /// The remaining entries.
    pub entries: Vec<StreamEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamEntry {
    pub id: StreamId,
    /// At least one field-value pair. Field names may repeat.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamGroup {
    pub(crate) name: Vec<u8>,
    /// The last delivered ID.
    pub(crate) last_id: StreamId,
    /// Number of entries read up to `last_id`, if known.
    pub(crate) entries_read: Option<u64>,
    pub(crate) consumers: Vec<StreamConsumer>,
    /// Pending entries that have an owning consumer, sorted by ID.
    pub(crate) pending: Vec<StreamPending>,
    /// Pending entries without an owner, in the order in which XNACK released them.
    pub(crate) released: Vec<StreamReleased>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamConsumer {
    pub(crate) name: Vec<u8>,
    /// Time of the last attempted read or claim.
    pub(crate) seen_at: UnixMs,
    /// Time of the last successful read or claim.
    pub(crate) active_at: Option<UnixMs>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamPending {
    /// The entry may have been deleted since.
    pub(crate) id: StreamId,
    /// The owner, as an index into the group's `consumers`.
    pub(crate) consumer: usize,
    /// Time of the last delivery.
    pub(crate) delivered_at: UnixMs,
    pub(crate) deliveries: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamReleased {
    /// The entry may have been deleted since.
    pub(crate) id: StreamId,
    pub(crate) deliveries: u64,
}

impl StreamEntry {
    pub(in crate::storage) fn of(id: StreamId, fields: &Fields<'_>) -> Self {
        Self { id, fields: fields.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect() }
    }

    /// Returns the fields and values, alternating.
    pub fn flat(&self) -> Vec<&[u8]> {
        self.fields.iter().flat_map(|(field, value)| [&field[..], &value[..]]).collect()
    }
}

impl StreamNode {
    /// Returns the ID of the last remaining entry. In contrast, `last_id` can be that of a deleted entry, and after
    /// XSETID can even exceed the IDs in later nodes.
    pub(in crate::storage) fn last_live_id(&self) -> StreamId {
        self.entries.last().map_or(self.master_id, |entry| entry.id)
    }

    pub fn mark(&self) -> NodeMark {
        NodeMark {
            master: self.master_id,
            last: self.last_id,
            live: u32::try_from(self.entries.len()).unwrap_or(u32::MAX),
            total: self.total,
            weight: self.weight,
        }
    }
}

impl StreamObject {
    /// Converts the times of consumers and deliveries. Zero and negative times are placeholders, and stay.
    pub(crate) fn convert_times(&mut self, convert: &dyn Fn(UnixMs) -> UnixMs) {
        for group in &mut self.groups {
            let consumers = group.consumers.iter_mut();
            let of_consumers = consumers.flat_map(|it| std::iter::once(&mut it.seen_at).chain(&mut it.active_at));
            let of_deliveries = group.pending.iter_mut().map(|pending| &mut pending.delivered_at);
            of_consumers.chain(of_deliveries).filter(|at| at.0 > 0).for_each(|at| *at = convert(*at));
        }
    }

    pub fn len(&self) -> u64 {
        self.nodes.iter().map(|node| node.entries.len() as u64).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the first entry's ID, or `0-0` if the stream is empty.
    pub(crate) fn first_id(&self) -> StreamId {
        self.nodes.first().and_then(|node| node.entries.first()).map_or(StreamId::MIN, |entry| entry.id)
    }

    /// Copies a whole stream out of its engine.
    pub fn of(view: &dyn StreamView) -> StorageResult<Self> {
        let mut nodes = Vec::new();
        view.nodes(&mut |mark| {
            nodes.push(StreamNode {
                master_id: mark.master,
                last_id: mark.last,
                total: mark.total,
                weight: mark.weight,
                entries: Vec::with_capacity(mark.live as usize),
            });
        })?;
        let mut at = 0;
        view.entries(IdRange::ALL, false, &mut |id, fields| {
            while nodes.get(at + 1).is_some_and(|node: &StreamNode| node.master_id <= id) {
                at += 1;
            }
            if let Some(node) = nodes.get_mut(at) {
                node.entries.push(StreamEntry::of(id, fields));
            }
            true
        })?;
        Ok(Self { nodes, ..Self::without_entries(view)? })
    }

    /// Copies only the counters, groups and producers of a stream.
    pub(in crate::storage) fn without_entries(view: &dyn StreamView) -> StorageResult<Self> {
        let (head, mut named) = (view.head(), Vec::new());
        view.groups(&mut |name, id, head| {
            named.push((name.to_vec(), id, *head));
            true
        })?;
        named.cold_sort_by(|(one, ..), (other, ..)| one.cmp(other));
        let mut groups = Vec::with_capacity(named.len());
        for (name, id, head) in named {
            groups.push(StreamGroup::of(view, name, id, &head)?);
        }
        Ok(Self {
            nodes: Vec::new(),
            last_id: head.last,
            max_deleted_id: head.max_deleted,
            entries_added: head.added,
            groups,
            producers: Producers::of(view)?,
        })
    }

    /// Visits the encoding of each part that a digest covers. Node boundaries are excluded, because they are not data.
    pub(in crate::storage) fn for_each_part(&self, visit: &mut dyn FnMut(&[u8])) {
        self.visit_counters(visit);
        let mut bytes = Vec::new();
        for entry in self.nodes.iter().flat_map(|node| &node.entries) {
            bytes.clear();
            encode_entry(entry, &mut bytes);
            visit(&bytes);
        }
        self.visit_groups_and_producers(visit);
    }

    /// Like `for_each_part`, but reads the entries from an engine one at a time.
    pub(in crate::storage) fn for_each_part_of(
        view: &dyn StreamView,
        visit: &mut dyn FnMut(&[u8]),
    ) -> StorageResult<()> {
        let (rest, mut bytes) = (Self::without_entries(view)?, Vec::new());
        rest.visit_counters(visit);
        view.entries(IdRange::ALL, false, &mut |id, fields| {
            bytes.clear();
            encode_entry(&StreamEntry::of(id, fields), &mut bytes);
            visit(&bytes);
            true
        })?;
        rest.visit_groups_and_producers(visit);
        Ok(())
    }

    fn visit_counters(&self, visit: &mut dyn FnMut(&[u8])) {
        let mut bytes = Vec::new();
        self.encode_counters(&mut bytes);
        visit(&bytes);
    }

    fn visit_groups_and_producers(&self, visit: &mut dyn FnMut(&[u8])) {
        let mut bytes = Vec::new();
        for group in &self.groups {
            bytes.clear();
            group.encode(&mut bytes);
            if !group.released.is_empty() {
                tail::encode_released(&group.released, &mut bytes);
            }
            visit(&bytes);
        }
        if self.producers != Producers::default() {
            bytes.clear();
            tail::encode_producers(&self.producers, &mut bytes);
            visit(&bytes);
        }
    }

    fn encode_counters(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.last_id.to_bytes());
        out.extend_from_slice(&self.max_deleted_id.to_bytes());
        push_varint(out, self.entries_added);
    }

    pub(in crate::storage) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_counters(out);
        push_varint(out, self.nodes.len() as u64);
        for node in &self.nodes {
            out.extend_from_slice(&node.master_id.to_bytes());
            out.extend_from_slice(&node.last_id.to_bytes());
            push_varint(out, u64::from(node.total));
            push_varint(out, u64::from(node.weight));
            push_varint(out, node.entries.len() as u64);
            node.entries.iter().for_each(|entry| encode_entry(entry, out));
        }
        tail::encode(&self.groups, &self.producers, out);
    }

    /// Decodes and validates the output of [`encode`](Self::encode).
    pub(in crate::storage) fn decode(reader: &mut Reader<'_>) -> StorageResult<Self> {
        let (last_id, max_deleted_id) = (read_id(reader)?, read_id(reader)?);
        let entries_added = reader.varint()?;
        let count = read_count(reader, 36)?;
        let mut nodes: Vec<StreamNode> = Vec::with_capacity(count);
        for _ in 0..count {
            let node = decode_node(reader)?;
            let in_order = nodes.last().is_none_or(|before| before.last_live_id() < node.master_id);
            if !in_order || node.last_live_id() > last_id {
                return Err(corrupt(reader, "a node of a stream that is out of order"));
            }
            nodes.push(node);
        }
        let (groups, producers) = tail::decode(reader)?;
        Ok(Self { nodes, last_id, max_deleted_id, entries_added, groups, producers })
    }
}

impl StreamGroup {
    pub(in crate::storage) fn of(
        view: &dyn StreamView,
        name: Vec<u8>,
        id: GroupId,
        head: &GroupHead,
    ) -> StorageResult<Self> {
        let mut consumers = Vec::new();
        view.consumers(id, &mut |name, id, head| {
            let (seen_at, active_at) = (head.seen_at, head.active_at);
            consumers.push((id, StreamConsumer { name: name.to_vec(), seen_at, active_at }));
            true
        })?;
        consumers.cold_sort_by(|(_, one), (_, other)| one.name.cmp(&other.name));
        let indexes = consumers.iter().enumerate().map(|(index, (id, _))| (*id, index)).into_map();
        let (mut pending, mut released) = (Vec::with_capacity(head.pending as usize), Vec::new());
        view.pending(Owner { group: id, consumer: None }, IdRange::ALL, &mut |id, &Pending { holder, deliveries }| {
            match holder {
                Holder::Consumer(consumer, delivered_at) => {
                    pending.extend(indexes.get(&consumer).map(|&consumer| StreamPending {
                        id,
                        consumer,
                        delivered_at,
                        deliveries,
                    }))
                }
                Holder::Nobody { turn } => released.push((turn, StreamReleased { id, deliveries })),
            }
            true
        })?;
        released.cold_sort_by_key(|(turn, _)| *turn);
        let released = released.into_iter().map(|(_, entry)| entry).collect();
        let consumers = consumers.into_iter().map(|(_, consumer)| consumer).collect();
        Ok(Self { name, last_id: head.last, entries_read: head.entries_read, consumers, pending, released })
    }

    /// Iterates over all pending entries, including released ones. `consumers` holds each consumer's ID in the engine.
    pub(in crate::storage) fn all_pending(
        &self,
        consumers: &[ConsumerId],
    ) -> impl Iterator<Item = (StreamId, Pending)> {
        let delivered = self.pending.iter().map(move |entry| {
            (entry.id, Pending::delivered(consumers[entry.consumer], entry.delivered_at, entry.deliveries))
        });
        let released =
            self.released.iter().zip(0..).map(|(entry, turn)| {
                (entry.id, Pending { holder: Holder::Nobody { turn }, deliveries: entry.deliveries })
            });
        delivered.chain(released)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        push_sized(out, &self.name);
        out.extend_from_slice(&self.last_id.to_bytes());
        push_varint(out, self.entries_read.map_or(0, |read| read.saturating_add(1)));
        push_varint(out, self.consumers.len() as u64);
        for consumer in &self.consumers {
            push_sized(out, &consumer.name);
            push_times(out, consumer.seen_at, consumer.active_at);
        }
        push_varint(out, self.pending.len() as u64);
        for pending in &self.pending {
            out.extend_from_slice(&pending.id.to_bytes());
            push_varint(out, pending.consumer as u64);
            out.extend_from_slice(&pending.delivered_at.0.to_le_bytes());
            push_varint(out, pending.deliveries);
        }
    }

    /// Decodes and validates the output of [`encode`](Self::encode).
    pub(super) fn decode(reader: &mut Reader<'_>) -> StorageResult<Self> {
        let name = reader.sized()?.to_vec();
        let last_id = read_id(reader)?;
        let entries_read = reader.varint()?.checked_sub(1);
        let count = read_count(reader, 10)?;
        let mut consumers: Vec<StreamConsumer> = Vec::with_capacity(count);
        for _ in 0..count {
            let name = reader.sized()?.to_vec();
            if consumers.last().is_some_and(|before| before.name >= name) {
                return Err(corrupt(reader, "consumers that are out of order"));
            }
            let seen_at = UnixMs(reader.i64()?);
            let active_at = if reader.flag()? { Some(UnixMs(reader.i64()?)) } else { None };
            consumers.push(StreamConsumer { name, seen_at, active_at });
        }
        let count = read_count(reader, 26)?;
        let mut pending: Vec<StreamPending> = Vec::with_capacity(count);
        for _ in 0..count {
            let id = read_id(reader)?;
            let consumer = reader.varint()? as usize;
            if consumer >= consumers.len() || pending.last().is_some_and(|before| before.id >= id) {
                return Err(corrupt(reader, "a pending entry that is out of order"));
            }
            let delivered_at = UnixMs(reader.i64()?);
            pending.push(StreamPending { id, consumer, delivered_at, deliveries: reader.varint()? });
        }
        Ok(Self { name, last_id, entries_read, consumers, pending, released: Vec::new() })
    }
}

fn encode_entry(entry: &StreamEntry, out: &mut Vec<u8>) {
    out.extend_from_slice(&entry.id.to_bytes());
    push_varint(out, entry.fields.len() as u64);
    for (field, value) in &entry.fields {
        push_sized(out, field);
        push_sized(out, value);
    }
}

fn push_times(out: &mut Vec<u8>, seen_at: UnixMs, active_at: Option<UnixMs>) {
    out.extend_from_slice(&seen_at.0.to_le_bytes());
    out.push(u8::from(active_at.is_some()));
    if let Some(UnixMs(at)) = active_at {
        out.extend_from_slice(&at.to_le_bytes());
    }
}

pub(super) fn read_id(reader: &mut Reader<'_>) -> StorageResult<StreamId> {
    Ok(StreamId::from_bytes(reader.array()?))
}

/// Reads a count of items that take at least `item_bytes` each. Rejects a count that the remaining bytes cannot hold.
pub(super) fn read_count(reader: &mut Reader<'_>, item_bytes: usize) -> StorageResult<usize> {
    let count = reader.varint()?;
    if count > (reader.remaining() / item_bytes) as u64 {
        return Err(corrupt(reader, format_args!("{count} items")));
    }
    Ok(count as usize)
}

fn read_u32(reader: &mut Reader<'_>) -> StorageResult<u32> {
    let value = reader.varint()?;
    u32::try_from(value).map_err(|_too_large| corrupt(reader, format_args!("a number of {value}")))
}

fn decode_node(reader: &mut Reader<'_>) -> StorageResult<StreamNode> {
    let (master_id, last_id) = (read_id(reader)?, read_id(reader)?);
    let (total, weight) = (read_u32(reader)?, read_u32(reader)?);
    let count = read_count(reader, 19)?;
    if count == 0 || count > total as usize {
        return Err(corrupt(reader, format_args!("a node of {count} entries out of {total}")));
    }
    let mut entries: Vec<StreamEntry> = Vec::with_capacity(count);
    for _ in 0..count {
        let id = read_id(reader)?;
        let after = entries.last().map_or(id >= master_id, |before| id > before.id);
        if !after || id > last_id || id.is_zero() {
            return Err(corrupt(reader, "an entry of a stream that is out of order"));
        }
        let count = read_count(reader, 2)?;
        if count == 0 {
            return Err(corrupt(reader, "an entry without fields"));
        }
        let mut fields = Vec::with_capacity(count);
        for _ in 0..count {
            fields.push((reader.sized()?.to_vec(), reader.sized()?.to_vec()));
        }
        entries.push(StreamEntry { id, fields });
    }
    Ok(StreamNode { master_id, last_id, total, weight, entries })
}

#[cfg(test)]
pub(in crate::storage) mod tests {
    use super::*;
    use crate::storage::streams::{Message, Producer, ProducerLimits};

    /// Returns a stream with deleted entries, groups, consumers and pending entries.
    pub(in crate::storage) fn sample() -> StreamObject {
        let entry = |ms, seq, fields: &[(&str, &str)]| StreamEntry {
            id: StreamId::new(ms, seq),
            fields: fields
                .iter()
                .map(|(field, value)| (field.as_bytes().to_vec(), value.as_bytes().to_vec()))
                .collect(),
        };
        StreamObject {
            nodes: vec![
                StreamNode {
                    master_id: StreamId::new(1, 0),
                    last_id: StreamId::new(2, 5),
                    total: 4,
                    weight: 77,
                    entries: vec![entry(1, 1, &[("a", "1"), ("a", "2")]), entry(2, 0, &[("b", "")])],
                },
                StreamNode {
                    master_id: StreamId::new(3, 9),
                    last_id: StreamId::new(4, 2),
                    total: 2,
                    weight: 40,
                    entries: vec![entry(3, 9, &[("a", "1")]), entry(4, 2, &[("a", "3")])],
                },
            ],
            last_id: StreamId::new(9, 9),
            max_deleted_id: StreamId::new(2, 5),
            entries_added: 11,
            groups: vec![
                StreamGroup { name: b"empty".to_vec(), ..StreamGroup::default() },
                StreamGroup {
                    name: b"group".to_vec(),
                    last_id: StreamId::new(3, 9),
                    entries_read: Some(4),
                    consumers: vec![
                        StreamConsumer { name: b"alice".to_vec(), seen_at: UnixMs(50), active_at: Some(UnixMs(40)) },
                        StreamConsumer { name: b"bob".to_vec(), seen_at: UnixMs(-1), active_at: None },
                    ],
                    pending: vec![
                        StreamPending { id: StreamId::new(1, 0), consumer: 0, delivered_at: UnixMs(3), deliveries: 1 },
                        StreamPending { id: StreamId::new(3, 9), consumer: 0, delivered_at: UnixMs(9), deliveries: 70 },
                    ],
                    released: Vec::new(),
                },
            ],
            producers: Producers::default(),
        }
    }

    /// Returns the sample plus the features of level 5: released entries and producers.
    pub(in crate::storage) fn level_5_sample() -> StreamObject {
        let mut stream = sample();
        let released = [(4, 2, 0), (2, 0, 9)];
        stream.groups[1].released =
            released.map(|(ms, seq, deliveries)| StreamReleased { id: StreamId::new(ms, seq), deliveries }).into();
        let message = |key: &str, ms| Message { key: key.into(), id: StreamId::new(ms, 0) };
        stream.producers = Producers {
            limits: ProducerLimits { duration_s: 7, max_size: 3 },
            added: 5,
            duplicates: 2,
            list: vec![
                Producer { name: b"one".to_vec(), messages: vec![message("z", 2), message("a", 3)] },
                Producer { name: b"two".to_vec(), messages: vec![message("a", 1)] },
            ],
        };
        stream
    }

    #[test]
    fn round_trips() {
        for stream in [StreamObject::default(), sample(), level_5_sample()] {
            let mut bytes = Vec::new();
            stream.encode(&mut bytes);
            let mut reader = Reader::new(&bytes, "stream");
            assert_eq!(StreamObject::decode(&mut reader).unwrap(), stream);
            assert_eq!(reader.remaining(), 0);
            for end in 0..bytes.len() {
                assert!(StreamObject::decode(&mut Reader::new(&bytes[..end], "stream")).is_err(), "{end}");
            }
        }
    }

    fn is_refused(change: impl FnOnce(&mut StreamObject)) -> bool {
        let mut stream = level_5_sample();
        change(&mut stream);
        let mut bytes = Vec::new();
        stream.encode(&mut bytes);
        StreamObject::decode(&mut Reader::new(&bytes, "stream")).is_err()
    }

    #[test]
    fn disorder_is_refused() {
        assert!(!is_refused(|_| ()));
        assert!(is_refused(|stream| stream.nodes.swap(0, 1)));
        assert!(is_refused(|stream| stream.nodes[0].entries.swap(0, 1)));
        assert!(is_refused(|stream| stream.nodes[0].entries.clear()));
        assert!(is_refused(|stream| stream.nodes[0].total = 1));
        assert!(is_refused(|stream| stream.nodes[1].last_id = StreamId::new(3, 9)));
        assert!(is_refused(|stream| stream.last_id = StreamId::new(4, 1)));
        assert!(is_refused(|stream| stream.nodes[0].entries[0].fields.clear()));
        assert!(is_refused(|stream| stream.groups.swap(0, 1)));
        assert!(is_refused(|stream| stream.groups[1].consumers.swap(0, 1)));
        assert!(is_refused(|stream| stream.groups[1].pending.swap(0, 1)));
        assert!(is_refused(|stream| stream.groups[1].pending[0].consumer = 2));
        assert!(is_refused(|stream| stream.groups[1].released[0].id = StreamId::new(1, 0)));
        assert!(is_refused(|stream| stream.producers.limits.max_size = 0));
        assert!(is_refused(|stream| stream.producers.list.swap(0, 1)));
        assert!(is_refused(|stream| stream.producers.list[0].messages[0].key = b"a".to_vec()));
    }
}
