//! Decodes and validates the RDB stream types.

use super::super::input::{Input, Memory};
use super::super::kinds::{STREAM, STREAM_3, STREAM_4, STREAM_5};
use super::super::listpack::{self, Item};
use super::{FLAG_REMOVED, FLAG_SAME_FIELDS, READ_UNKNOWN};
use crate::codec::DecodeError;
use crate::ordered::ColdSort;
use crate::storage::streams::{
    Message, Producer, ProducerLimits, Producers, StreamConsumer, StreamEntry, StreamGroup, StreamHead, StreamNode,
    StreamObject, StreamPending, StreamReleased,
};
use crate::types::{StreamId, UnixMs};

/// Counters are clamped to this. Redis may write larger values.
const COUNT_MAX: u64 = i64::MAX.unsigned_abs();
const ID_BYTES: usize = 16;
/// A node is two strings, each encoded in at least one byte.
const NODE_MIN_BYTES: usize = 2;
/// A pending entry has an ID, a delivery time and a delivery count.
const PENDING_MIN_BYTES: usize = ID_BYTES + 8 + 1;
/// A consumer has at least a name, a seen time and a count of pending entries.
const CONSUMER_MIN_BYTES: usize = 1 + 8 + 1;
/// Placeholder consumer indexes of a pending entry: its consumer is not known yet, or XNACK has released it.
const NO_CONSUMER: usize = usize::MAX;
const RELEASED: usize = usize::MAX - 1;

pub(in super::super) fn load(form: u8, input: &mut Input<'_>) -> Result<StreamObject, DecodeError> {
    let mut object = StreamObject::default();
    let mut last = None;
    for _ in 0..input.count(NODE_MIN_BYTES)? {
        let node = load_node(input)?;
        if last.is_some_and(|last| last >= node.master_id) {
            return Err(input.error("nodes out of order"));
        }
        // Check the order on live entries only: after XSETID, a removed entry may have a greater ID than later ones.
        if !node.entries.is_empty() {
            last = Some(node.last_live_id());
        }
        if !node.entries.is_empty() {
            object.nodes.push(node);
        }
    }
    if input.length()? != object.len() {
        return Err(input.error("stream length does not match its entries"));
    }
    object.last_id = id(input)?;
    if last.is_some_and(|last| last > object.last_id) {
        return Err(input.error("an entry after the stream's last ID"));
    }
    if form == STREAM {
        object.entries_added = object.len();
    } else {
        // Ignore the first ID, which is derived from the entries.
        id(input)?;
        object.max_deleted_id = id(input)?;
        object.entries_added = input.length()?.min(COUNT_MAX);
    }
    for _ in 0..input.count(1)? {
        input.keep(size_of::<StreamGroup>())?;
        let group = group(form, input, &object)?;
        object.groups.push(group);
    }
    object.groups.cold_sort_by(|one, other| one.name.cmp(&other.name));
    if object.groups.windows(2).any(|pair| pair[0].name == pair[1].name) {
        return Err(input.error("duplicate consumer group"));
    }
    if form >= STREAM_4 {
        object.producers = producers(input)?;
    }
    Ok(object)
}

pub(in super::super) fn load_node(input: &mut Input<'_>) -> Result<StreamNode, DecodeError> {
    let name = input.string()?;
    let master = <[u8; ID_BYTES]>::try_from(&*name).map_err(|_| input.error("a node key that is not a stream ID"))?;
    let packed = input.string()?;
    let items = listpack::decode(&packed, &mut input.memory)?;
    // Refund the listpack items: `entry` charges again for each entry that is kept.
    input.memory.refund_items(items.len());
    let node = node(StreamId::from_bytes(master), &items, &mut input.memory).map_err(|reason| input.error(reason))?;
    let counts = [items[0], items[1]].map(|item| item.int().map_or(0, listpack::int_bytes));
    let weight = packed.len().saturating_sub(counts[0] + counts[1]);
    Ok(StreamNode { weight: u32::try_from(weight).unwrap_or(u32::MAX), ..node })
}

fn producers(input: &mut Input<'_>) -> Result<Producers, DecodeError> {
    let limits = ProducerLimits { duration_s: input.length()?, max_size: input.length()? };
    let mut list = Vec::new();
    for _ in 0..input.count(2)? {
        input.keep(size_of::<Producer>())?;
        let mut producer = Producer { name: input.string()?.into_owned(), messages: Vec::new() };
        for _ in 0..input.count(3)? {
            input.keep(size_of::<Message>())?;
            producer.messages.push(Message { key: input.string()?.into_owned(), id: id(input)? });
        }
        list.extend(Some(producer).filter(|producer| !producer.messages.is_empty()));
    }
    list.cold_sort_by(|one, other| one.name.cmp(&other.name));
    let (added, duplicates) = (input.length()?.min(COUNT_MAX), input.length()?.min(COUNT_MAX));
    let producers = Producers { limits, added, duplicates, list };
    producers.check().map_err(|reason| input.error(reason))?;
    Ok(producers)
}

fn id(input: &mut Input<'_>) -> Result<StreamId, DecodeError> {
    Ok(StreamId::new(input.length()?, input.length()?))
}

fn raw_id(input: &mut Input<'_>) -> Result<StreamId, DecodeError> {
    input.array().map(StreamId::from_bytes)
}

fn time(input: &mut Input<'_>) -> Result<UnixMs, DecodeError> {
    Ok(UnixMs(i64::from_le_bytes(input.array()?)))
}

struct Items<'i, 'a> {
    items: &'i [Item<'a>],
    at: usize,
}

impl<'a> Items<'_, 'a> {
    fn next(&mut self) -> Result<Item<'a>, &'static str> {
        let item = self.items.get(self.at).copied().ok_or("a node that ends too early")?;
        self.at += 1;
        Ok(item)
    }

    fn int(&mut self) -> Result<i64, &'static str> {
        self.next()?.int().ok_or("a string in a node where a number is expected")
    }

    /// Reads a count, and rejects it if it exceeds the number of remaining items.
    fn count(&mut self) -> Result<usize, &'static str> {
        let left = self.items.len() - self.at;
        usize::try_from(self.int()?).ok().filter(|&count| count <= left).ok_or("a number in a node that is too large")
    }
}

fn node(master_id: StreamId, items: &[Item<'_>], memory: &mut Memory) -> Result<StreamNode, &'static str> {
    let mut items = Items { items, at: 0 };
    let (live, removed) = (items.count()?, items.count()?);
    let master_fields = (0..items.count()?).map(|_| items.next()).collect::<Result<Vec<_>, _>>()?;
    if items.int()? != 0 {
        return Err("a node's field list is not terminated");
    }
    let total = u32::try_from(live + removed).map_err(|_| "a node with too many entries")?;
    let mut node = StreamNode { master_id, last_id: master_id, total, ..StreamNode::default() };
    let mut seen = None;
    for _ in 0..total {
        let (id, fields) = entry(master_id, &master_fields, &mut items, memory)?;
        if id < master_id || id.is_zero() || seen.is_some_and(|seen| seen >= id) {
            return Err("entries out of order");
        }
        node.last_id = id;
        if let Some(fields) = fields {
            seen = Some(id);
            node.entries.push(StreamEntry { id, fields });
        }
    }
    if items.at != items.items.len() || node.entries.len() != live || total == 0 {
        return Err("a node's entry counts do not match its entries");
    }
    Ok(node)
}

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// Reads an entry. Returns its ID, and its fields unless it is marked as removed.
fn entry(
    master: StreamId,
    master_fields: &[Item<'_>],
    items: &mut Items<'_, '_>,
    memory: &mut Memory,
) -> Result<(StreamId, Option<Fields>), &'static str> {
    let start = items.at;
    let flags = items.int()?;
    if flags & !(FLAG_REMOVED | FLAG_SAME_FIELDS) != 0 {
        return Err("unknown entry flags");
    }
    // The deltas are wrapping differences of unsigned numbers, stored as signed.
    let ms = master.ms.wrapping_add(items.int()?.cast_unsigned());
    let seq = master.seq.wrapping_add(items.int()?.cast_unsigned());
    let is_removed = flags & FLAG_REMOVED != 0;
    let has_same_fields = flags & FLAG_SAME_FIELDS != 0;
    let count = if has_same_fields { master_fields.len() } else { items.count()? };
    if count == 0 {
        return Err("an entry without fields");
    }
    let mut fields = Vec::new();
    if !is_removed {
        memory.take(size_of::<StreamEntry>())?;
        memory.take_items(2 * count)?;
        fields.reserve_exact(count);
    }
    let mut known = if has_same_fields { master_fields } else { &[] }.iter();
    for _ in 0..count {
        let field = known.next().map_or_else(|| items.next(), |field| Ok(*field))?;
        let value = items.next()?;
        if !is_removed {
            let (field, value) = (field.into_bytes(), value.into_bytes());
            if has_same_fields {
                // The payload stores a shared field name once, but each entry gets its own copy.
                memory.take(field.len())?;
            }
            fields.push((field.into_owned(), value.into_owned()));
        }
    }
    let taken = (items.at - start) as i64;
    if items.int()? != taken {
        return Err("entry length mismatch");
    }
    Ok((StreamId::new(ms, seq), (!is_removed).then_some(fields)))
}

fn group(form: u8, input: &mut Input<'_>, stream: &StreamObject) -> Result<StreamGroup, DecodeError> {
    let name = input.string()?.into_owned();
    let last_id = id(input)?;
    let entries_read = if form == STREAM {
        // The oldest format lacks this counter, so estimate it.
        let head = StreamHead {
            len: stream.len(),
            first: stream.first_id(),
            last: stream.last_id,
            max_deleted: stream.max_deleted_id,
            added: stream.entries_added,
            ..StreamHead::default()
        };
        head.added_up_to(last_id)
    } else {
        match input.length()? {
            READ_UNKNOWN => None,
            read => Some(read.min(COUNT_MAX)),
        }
    };
    let mut group = StreamGroup { name, last_id, entries_read, ..StreamGroup::default() };
    // The consumer of each pending entry is filled in below, from the consumers' own lists.
    let pending = input.count(PENDING_MIN_BYTES)?;
    input.keep(pending.saturating_mul(size_of::<StreamPending>()))?;
    for _ in 0..pending {
        let (id, delivered_at, deliveries) = (raw_id(input)?, time(input)?, input.length()?);
        group.pending.push(StreamPending { id, consumer: NO_CONSUMER, delivered_at, deliveries });
    }
    group.pending.cold_sort_by_key(|pending| pending.id);
    if group.pending.windows(2).any(|pair| pair[0].id == pair[1].id) {
        return Err(input.error("duplicate pending entry"));
    }
    let mut consumers = Vec::new();
    for _ in 0..input.count(CONSUMER_MIN_BYTES)? {
        input.keep(size_of::<StreamConsumer>())?;
        let name = input.string()?.into_owned();
        let seen_at = time(input)?;
        // Older formats lack the active time, so use the seen time. -1 means never active.
        let active_at = if form >= STREAM_3 { Some(time(input)?).filter(|at| at.0 != -1) } else { Some(seen_at) };
        let mut ids = Vec::new();
        for _ in 0..input.count(ID_BYTES)? {
            ids.push(raw_id(input)?);
        }
        consumers.push((StreamConsumer { name, seen_at, active_at }, ids));
    }
    consumers.cold_sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    if consumers.windows(2).any(|pair| pair[0].0.name == pair[1].0.name) {
        return Err(input.error("duplicate consumer"));
    }
    for (number, (consumer, ids)) in consumers.into_iter().enumerate() {
        group.consumers.push(consumer);
        for id in ids {
            let found = group.pending.binary_search_by_key(&id, |pending| pending.id);
            match found.ok().map(|at| &mut group.pending[at]) {
                Some(pending) if pending.consumer == NO_CONSUMER => pending.consumer = number,
                _ => {
                    return Err(
                        input.error("a consumer's pending entry is missing from its group or has another owner")
                    );
                }
            }
        }
    }
    let released = if form == STREAM_5 { input.count(ID_BYTES)? } else { 0 };
    for _ in 0..released {
        let id = raw_id(input)?;
        let found = group.pending.binary_search_by_key(&id, |pending| pending.id).ok().map(|at| &mut group.pending[at]);
        let Some(pending) = found.filter(|pending| pending.consumer == NO_CONSUMER) else {
            return Err(input.error("a released entry is missing from its group or has an owner"));
        };
        pending.consumer = RELEASED;
        group.released.push(StreamReleased { id, deliveries: pending.deliveries });
    }
    group.pending.retain(|pending| pending.consumer != RELEASED);
    if group.pending.iter().any(|pending| pending.consumer == NO_CONSUMER) {
        return Err(input.error("a pending entry without a consumer"));
    }
    Ok(group)
}
