//! A stream node: consecutive entries packed into one byte string.
//!
//! ```text
//! node  := count: varint | count * field: run | entry*
//! entry := flags: u8 | length of the rest: varint | ms: varint | seq: varint | body
//! body  := value: run, for each field of the node                   if SAME_FIELDS
//!          count: varint | count * (field: run | value: run)        otherwise
//! run   := length: varint | length bytes
//! ```
//!
//! `ms` and `seq` are deltas from the node's master ID, and `seq` is zigzag-encoded. The node's field names are those
//! of its first entry. An entry with the same names, which is the common case, stores only its values. Deleting an
//! entry only sets the flag DELETED; its bytes are freed with the node.

use crate::codec::{Reader, push_sized, push_varint, read_varint, varint_bytes};
use crate::storage::StorageResult;
use crate::storage::hash::shared_bytes::SharedBytes;
use crate::storage::object_codec::corrupt;
use crate::storage::streams::{NodeMark, StreamEntry, StreamNode, weight};
use crate::types::StreamId;
use crate::types::compaction::Compaction;

const DELETED: u8 = 1;
const SAME_FIELDS: u8 = 2;

/// Minimum step by which a node's buffer grows.
const GROWTH_MIN_BYTES: usize = 64;

/// Minimum size of a closed node that snapshots share instead of copying.
const SHARED_MIN_BYTES: usize = 512;

#[derive(Clone)]
pub(super) struct Node {
    /// `close` drops the spare capacity before it shares the bytes, so a copy on write does not change `memory()`.
    bytes: SharedBytes,
    entries_at: u32,
    live: u32,
    total: u32,
    weight: u32,
    last: StreamId,
}

#[derive(Clone, Copy)]
pub(super) struct Packed<'a> {
    at: usize,
    pub(super) id: StreamId,
    flags: u8,
    body: &'a [u8],
}

impl Packed<'_> {
    pub(super) fn is_live(&self) -> bool {
        self.flags & DELETED == 0
    }
}

fn take<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let (length, used) = read_varint(rest).expect("nodes are verified when they are made");
    let (taken, left) = rest[used..].split_at(length as usize);
    *rest = left;
    taken
}

fn take_varint(rest: &mut &[u8]) -> u64 {
    let (value, used) = read_varint(rest).expect("nodes are verified when they are made");
    *rest = &rest[used..];
    value
}

fn zigzag(delta: u64) -> u64 {
    let delta = delta.cast_signed();
    (delta << 1 ^ delta >> 63).cast_unsigned()
}

fn unzigzag(value: u64) -> u64 {
    value >> 1 ^ (value & 1).wrapping_neg()
}

impl Node {
    /// Creates an empty node with the field names of `first`, which alternates fields and values.
    pub(super) fn new(first: &[&[u8]]) -> Self {
        let mut bytes = Vec::with_capacity(GROWTH_MIN_BYTES);
        push_varint(&mut bytes, (first.len() / 2) as u64);
        let fields = || first.iter().step_by(2).copied();
        fields().for_each(|field| push_sized(&mut bytes, field));
        let weight = weight::kept(weight::empty_node(fields()));
        let entries_at = u32::try_from(bytes.len()).expect("the fields of an entry are far below 4 GiB");
        Self { bytes: SharedBytes::Own(bytes), entries_at, live: 0, total: 0, weight, last: StreamId::MIN }
    }

    pub(super) fn freeze(&self) -> Self {
        Self { bytes: self.bytes.freeze(), ..*self }
    }

    pub(super) fn mark(&self, master: StreamId) -> NodeMark {
        NodeMark { master, last: self.last, live: self.live, total: self.total, weight: self.weight }
    }

    pub(super) fn live(&self) -> u32 {
        self.live
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes.memory()
    }

    /// Returns the length of the node's encoding.
    pub(super) fn packed_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Releases spare capacity and makes the node shareable. Called when it is full or loaded; `push` reopens it.
    pub(super) fn close(&mut self) {
        if let SharedBytes::Own(bytes) = &mut self.bytes {
            bytes.shrink_to_fit();
        }
        self.bytes.share_from(SHARED_MIN_BYTES);
    }

    fn has_fields(&self, fields: &[&[u8]]) -> bool {
        let mut rest = &self.bytes[..self.entries_at as usize];
        take_varint(&mut rest) == (fields.len() / 2) as u64
            && fields.iter().step_by(2).all(|field| take(&mut rest) == *field)
    }

    /// Appends an entry. `fields` alternates fields and values.
    pub(super) fn push(&mut self, master: StreamId, id: StreamId, fields: &[&[u8]]) {
        let same = self.has_fields(fields);
        let ms = id.ms.wrapping_sub(master.ms);
        let seq = zigzag(id.seq.wrapping_sub(master.seq));
        let stored = || fields.iter().skip(usize::from(same)).step_by(1 + usize::from(same));
        let pairs = (fields.len() / 2) as u64;
        let count_bytes = if same { 0 } else { varint_bytes(pairs) };
        let runs: usize = stored().map(|run| varint_bytes(run.len() as u64) + run.len()).sum();
        let length = varint_bytes(ms) + varint_bytes(seq) + count_bytes + runs;
        let needed = 1 + varint_bytes(length as u64) + length;
        let bytes = self.bytes.make_own();
        if bytes.capacity() - bytes.len() < needed {
            // Grow by a quarter: a node is unchanged for most of its life, and doubling could waste half of it.
            bytes.reserve_exact(needed.max(bytes.len() / 4).max(GROWTH_MIN_BYTES));
        }
        bytes.push(if same { SAME_FIELDS } else { 0 });
        push_varint(bytes, length as u64);
        push_varint(bytes, ms);
        push_varint(bytes, seq);
        if !same {
            push_varint(bytes, pairs);
        }
        stored().for_each(|run| push_sized(bytes, run));
        self.weight = weight::kept(u64::from(self.weight) + weight::entry(id, master, fields, same));
        self.last = id;
        self.live += 1;
        self.total += 1;
    }

    /// Iterates over the entries in order, including deleted ones.
    pub(super) fn packed(&self, master: StreamId) -> impl Iterator<Item = Packed<'_>> {
        let mut at = self.entries_at as usize;
        std::iter::from_fn(move || {
            let start = at;
            let (&flags, mut rest) = self.bytes.get(start..)?.split_first()?;
            let mut body = take(&mut rest);
            at = self.bytes.len() - rest.len();
            let ms = master.ms.wrapping_add(take_varint(&mut body));
            let seq = master.seq.wrapping_add(unzigzag(take_varint(&mut body)));
            Some(Packed { at: start, id: StreamId { ms, seq }, flags, body })
        })
    }

    /// Replaces the contents of `fields` with an entry's field-value pairs.
    pub(super) fn unpack<'a>(&'a self, entry: &Packed<'a>, fields: &mut Vec<(&'a [u8], &'a [u8])>) {
        fields.clear();
        let mut values = entry.body;
        if entry.flags & SAME_FIELDS != 0 {
            let mut names = &self.bytes[..self.entries_at as usize];
            let count = take_varint(&mut names);
            fields.extend((0..count).map(|_| (take(&mut names), take(&mut values))));
        } else {
            let count = take_varint(&mut values);
            fields.extend((0..count).map(|_| (take(&mut values), take(&mut values))));
        }
    }

    /// Returns the entry with this ID, unless it was deleted.
    pub(super) fn find(&self, master: StreamId, id: StreamId) -> Option<Packed<'_>> {
        self.packed(master).filter(Packed::is_live).take_while(|entry| entry.id <= id).find(|entry| entry.id == id)
    }

    /// Marks an entry as deleted. Returns its offset, or `None` if it does not exist or is already deleted.
    pub(super) fn remove(&mut self, master: StreamId, id: StreamId) -> Option<usize> {
        let at = self.find(master, id)?.at;
        self.bytes.make_mut()[at] |= DELETED;
        self.live -= 1;
        Some(at)
    }

    /// Marks entries as deleted from the front while `goes` returns true. Returns their offsets.
    pub(super) fn remove_front(&mut self, master: StreamId, mut goes: impl FnMut(StreamId) -> bool) -> Vec<usize> {
        let gone: Vec<usize> = self
            .packed(master)
            .filter(Packed::is_live)
            .take_while(|entry| goes(entry.id))
            .map(|entry| entry.at)
            .collect();
        for &at in &gone {
            self.bytes.make_mut()[at] |= DELETED;
        }
        self.live -= gone.len() as u32;
        gone
    }

    /// Undeletes the entries at these offsets.
    pub(super) fn restore(&mut self, offsets: &[usize]) {
        for &at in offsets {
            self.bytes.make_mut()[at] &= !DELETED;
        }
        self.live += offsets.len() as u32;
    }

    /// Undoes appends: resets the node to an earlier `mark`, at which its encoding was `packed_bytes` long.
    pub(super) fn truncate(&mut self, mark: &NodeMark, packed_bytes: usize) {
        self.bytes.make_own().truncate(packed_bytes);
        (self.last, self.live, self.total, self.weight) = (mark.last, mark.live, mark.total, mark.weight);
    }

    pub(super) fn from_object(object: &StreamNode) -> Self {
        let mut node = Self::new(&object.entries.first().map(StreamEntry::flat).unwrap_or_default());
        for entry in &object.entries {
            node.push(object.master_id, entry.id, &entry.flat());
        }
        node.last = object.last_id;
        node.total = object.total;
        node.weight = object.weight;
        node.close();
        node
    }

    pub(super) fn write(&self, master: StreamId, out: &mut Vec<u8>) {
        out.extend_from_slice(&master.to_bytes());
        out.extend_from_slice(&self.last.to_bytes());
        push_varint(out, u64::from(self.total));
        push_varint(out, u64::from(self.weight));
        push_sized(out, &self.bytes);
    }

    /// Reads and validates the output of [`write`](Self::write), so that the other methods cannot fail on it. Returns
    /// the master ID, the ID of the last live entry, and the node.
    pub(super) fn read(reader: &mut Reader<'_>) -> StorageResult<(StreamId, StreamId, Self)> {
        let master = StreamId::from_bytes(reader.array()?);
        let last = StreamId::from_bytes(reader.array()?);
        let (total, weight) = (reader.varint()?, reader.varint()?);
        let bytes = reader.sized()?;
        let verified = verify(bytes, master)?;
        let (Ok(total), Ok(weight)) = (u32::try_from(total), u32::try_from(weight)) else {
            return Err(corrupt(reader, format_args!("a node of {total} entries and {weight} bytes")));
        };
        if verified.live == 0 || verified.entries > total || verified.last_live > last {
            return Err(corrupt(reader, "inconsistent stream node"));
        }
        let bytes = SharedBytes::Own(bytes.to_vec());
        let mut node = Self { bytes, entries_at: verified.entries_at, live: verified.live, total, weight, last };
        node.close();
        Ok((master, verified.last_live, node))
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) {
        self.bytes.compact(compaction);
    }
}

struct Verified {
    entries_at: u32,
    entries: u32,
    live: u32,
    last_live: StreamId,
}

fn verify(bytes: &[u8], master: StreamId) -> StorageResult<Verified> {
    let mut reader = Reader::new(bytes, "node of a stream");
    let fields = reader.varint()?;
    if fields == 0 || fields > reader.remaining() as u64 {
        return Err(corrupt(&reader, format_args!("{fields} fields")));
    }
    for _ in 0..fields {
        reader.sized()?;
    }
    let mut verified = Verified { entries_at: reader.offset() as u32, entries: 0, live: 0, last_live: StreamId::MIN };
    while reader.remaining() > 0 {
        let flags = reader.u8()?;
        let mut body = Reader::new(reader.sized()?, "entry of a stream");
        let ms = master.ms.wrapping_add(body.varint()?);
        let seq = master.seq.wrapping_add(unzigzag(body.varint()?));
        let runs = match flags {
            0 | DELETED => body.varint()?.saturating_mul(2),
            SAME_FIELDS | 3 => fields,
            _ => return Err(corrupt(&reader, format_args!("flags {flags:#04x}"))),
        };
        if runs == 0 || runs > body.remaining() as u64 {
            return Err(corrupt(&body, format_args!("{runs} fields and values")));
        }
        for _ in 0..runs {
            body.sized()?;
        }
        body.end()?;
        verified.entries += 1;
        if flags & DELETED == 0 {
            let id = StreamId { ms, seq };
            if id < master || (verified.live > 0 && id <= verified.last_live) || id.is_zero() {
                return Err(corrupt(&reader, "an entry that is out of order"));
            }
            verified.live += 1;
            verified.last_live = id;
        }
    }
    Ok(verified)
}
