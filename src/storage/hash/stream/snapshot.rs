//! The snapshot format of an in-memory stream.
//!
//! ```text
//! stream := last: id | max deleted: id | added: varint | count: varint | node* | tail
//! node   := master: id | last: id | total: varint | weight: varint | the node's bytes, length-prefixed
//! tail   := as in crate::storage::streams::tail
//! ```
//!
//! A large stream is split into parts, each encoded as a stream with some of the nodes. Only the last part has the
//! groups and the producers.

use std::collections::VecDeque;

use super::MemoryStream;
use super::node::{Node, Packed};
use crate::codec::{Reader, push_varint};
use crate::storage::StorageResult;
use crate::storage::hash::sharing::Counted;
use crate::storage::object_codec::corrupt;
use crate::storage::streams::{Producers, StreamGroup, StreamObject, tail};
use crate::types::StreamId;

/// A lower bound for a node's encoded size.
const NODE_MIN_BYTES: usize = 19;

pub(in crate::storage::hash) struct FrozenStream {
    counters: Vec<u8>,
    /// The nodes that have yet to be written.
    nodes: VecDeque<(StreamId, Node)>,
    groups: Vec<u8>,
    /// Counts the allocations of `nodes` and `groups` as snapshot memory.
    _counted: [Counted; 2],
}

impl FrozenStream {
    /// Returns the encoded counters, which precede the node count.
    pub(in crate::storage::hash) fn counters(&self) -> &[u8] {
        &self.counters
    }

    /// Writes nodes while `admit` accepts the approximate length that `out` would reach. Then writes the groups and
    /// producers if no node is left, or else an empty list of groups.
    pub(in crate::storage::hash) fn take(&mut self, out: &mut Vec<u8>, mut admit: impl FnMut(usize) -> bool) {
        while let Some((master, node)) = self.nodes.front().filter(|(_, node)| admit(out.len() + node.packed_bytes())) {
            node.write(*master, out);
            self.nodes.pop_front();
        }
        if self.nodes.is_empty() {
            out.append(&mut self.groups);
        } else {
            push_varint(out, 0);
        }
    }
}

impl MemoryStream {
    /// Returns a point-in-time view. Nodes are shared or copied, and groups and producers are serialized immediately.
    pub(in crate::storage::hash) fn freeze(&self) -> FrozenStream {
        let (mut counters, mut groups) = (Vec::new(), Vec::new());
        self.write_counters(&mut counters);
        self.write_tail(&mut groups);
        let nodes: VecDeque<_> = self.nodes.iter().map(|(master, node)| (*master, node.freeze())).collect();
        let counted = [nodes.capacity() * size_of::<(StreamId, Node)>(), groups.capacity()].map(Counted::new);
        FrozenStream { counters, nodes, groups, _counted: counted }
    }

    /// Appends the next part of the stream. Returns `false`, changing nothing, if the part does not continue it.
    pub(in crate::storage::hash) fn extend(&mut self, part: Self) -> bool {
        let last = self.nodes.last_key_value();
        let last = last.and_then(|(master, node)| node.packed(*master).filter(Packed::is_live).last());
        let overlaps = last.zip(part.nodes.first_key_value()).is_some_and(|(last, (master, _))| last.id >= *master);
        if overlaps || self.head.last != part.head.last || self.head.groups > 0 || !self.producers.is_empty() {
            return false;
        }
        self.head.len += part.head.len;
        self.head.groups = part.head.groups;
        self.groups = part.groups;
        (self.producers, self.producer_bytes) = (part.producers, part.producer_bytes);
        part.nodes.into_entries().into_iter().for_each(|(master, node)| self.add_node(master, node));
        self.find_first();
        true
    }

    pub(in crate::storage::hash) fn write(&self, out: &mut Vec<u8>) {
        self.write_counters(out);
        push_varint(out, self.nodes.len() as u64);
        self.nodes.iter().for_each(|(master, node)| node.write(*master, out));
        self.write_tail(out);
    }

    fn write_counters(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.head.last.to_bytes());
        out.extend_from_slice(&self.head.max_deleted.to_bytes());
        push_varint(out, self.head.added);
    }

    fn write_tail(&self, out: &mut Vec<u8>) {
        let groups =
            self.groups.by_name().map(|(name, id, group)| StreamGroup::of(self, name.to_vec(), id, &group.head()));
        let groups: Vec<_> = groups.collect::<StorageResult<_>>().expect("memory can be read");
        tail::encode(&groups, &Producers::of(self).expect("memory can be read"), out);
    }

    /// Reads and validates the output of [`write`](Self::write).
    pub(in crate::storage::hash) fn read(reader: &mut Reader<'_>) -> StorageResult<Self> {
        let last_id = StreamId::from_bytes(reader.array()?);
        let max_deleted_id = StreamId::from_bytes(reader.array()?);
        let entries_added = reader.varint()?;
        let count = read_count(reader)?;
        let mut nodes = Vec::with_capacity(count);
        let mut before: Option<StreamId> = None;
        for _ in 0..count {
            let (master, last, node) = Node::read(reader)?;
            if before.is_some_and(|before| before >= master) || last > last_id {
                return Err(corrupt(reader, "a node of a stream that is out of order"));
            }
            before = Some(last);
            nodes.push((master, node));
        }
        let (groups, producers) = tail::decode(reader)?;
        let object = StreamObject { nodes: Vec::new(), last_id, max_deleted_id, entries_added, groups, producers };
        let mut stream = Self::from_object(&object);
        for (master, node) in nodes {
            stream.head.len += u64::from(node.live());
            stream.add_node(master, node);
        }
        stream.find_first();
        Ok(stream)
    }
}

fn read_count(reader: &mut Reader<'_>) -> StorageResult<usize> {
    let count = reader.varint()?;
    if count > (reader.remaining() / NODE_MIN_BYTES) as u64 {
        return Err(corrupt(reader, format_args!("{count} items")));
    }
    Ok(count as usize)
}
