//! An in-memory stream: entries are packed into nodes, which are ordered by their master (first) ID.

mod groups;
mod node;
mod shared_map;
mod snapshot;
#[cfg(test)]
mod tests;
mod undo;
mod view;

use std::collections::BTreeMap;

use groups::{Groups, tree_item_bytes};
use node::{Node, Packed};
pub(super) use snapshot::FrozenStream;
pub(super) use undo::Journal as StreamJournal;
use undo::StreamChange;
pub(super) use view::MemoryView;

use super::allocation::allocated_bytes;
use super::small_map::SmallMap;
use crate::storage::streams::trim::{self, TrimSteps};
use crate::storage::streams::{
    ConsumerId, GroupId, NodeMark, Pending, StreamEdit, StreamHead, StreamObject, Threshold, Trim, weight,
};
use crate::storage::{EncodingSettings, StorageResult};
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::{StreamId, UnixMs};

/// Size of a node's entry in the map of nodes, assuming that the map is three quarters full.
const NODE_OVERHEAD_BYTES: usize = size_of::<(StreamId, Node)>() * 4 / 3;

#[derive(Clone, Default)]
pub(in crate::storage) struct MemoryStream {
    head: StreamHead,
    nodes: SmallMap<StreamId, Node>,
    node_bytes: usize,
    groups: Groups,
    /// The idempotent producers' table (see `streams::producer_table`).
    producers: BTreeMap<Box<[u8]>, Box<[u8]>>,
    producer_bytes: usize,
}

fn node_bytes(node: &Node) -> usize {
    node.memory() + NODE_OVERHEAD_BYTES
}

impl MemoryStream {
    pub(in crate::storage) fn bytes(&self) -> usize {
        allocated_bytes(size_of::<Self>()) + self.node_bytes + self.groups.bytes() + self.producer_bytes
    }

    pub(super) fn node_bytes(&self) -> usize {
        self.node_bytes
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the approximate number of allocations, to estimate the cost of freeing the stream.
    pub(in crate::storage) fn allocations(&self) -> usize {
        self.nodes.len() + self.groups.items() + 2 * self.producers.len()
    }

    pub(in crate::storage) fn from_object(object: &StreamObject) -> Self {
        let mut stream = Self::default();
        for node in &object.nodes {
            stream.add_node(node.master_id, Node::from_object(node));
        }
        stream.head = StreamHead {
            len: object.len(),
            first: object.first_id(),
            last: object.last_id,
            max_deleted: object.max_deleted_id,
            added: object.entries_added,
            groups: object.groups.len() as u64,
            nodes: object.nodes.len() as u64,
        };
        for group in &object.groups {
            let id = stream.groups.create(&group.name, group.last_id, group.entries_read);
            stream.groups.change(id, |inner| {
                let mut consumers = Vec::with_capacity(group.consumers.len());
                for consumer in &group.consumers {
                    let id = inner.create_consumer(&consumer.name, consumer.seen_at);
                    if let Some(inner) = inner.consumers.get_mut(id.0) {
                        inner.active_at = consumer.active_at;
                    }
                    consumers.push(id);
                }
                group.all_pending(&consumers).for_each(|(id, pending)| inner.put_pending(id, pending));
            });
        }
        object.producers.fill(&mut |key, value| stream.set_producer_row(key, value));
        stream
    }

    /// Returns an editor that uses the node size limits in `settings`.
    pub(in crate::storage) fn edit<'e>(&'e mut self, settings: &'e EncodingSettings) -> MemoryEdit<'e> {
        self.edit_journaled(settings, None)
    }

    /// Like `edit`, but records the changes in `journal` for [`undo`](Self::undo).
    pub(super) fn edit_journaled<'e>(
        &'e mut self,
        settings: &'e EncodingSettings,
        journal: Option<&'e mut StreamJournal>,
    ) -> MemoryEdit<'e> {
        let mut edit = MemoryEdit { stream: self, settings, journal };
        edit.note(|stream| StreamChange::Head(stream.head));
        edit
    }

    fn set_producer_row(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let fixed = tree_item_bytes(2 * size_of::<Box<[u8]>>()) + allocated_bytes(key.len());
        let old = match value {
            Some(value) => {
                self.producer_bytes += fixed + allocated_bytes(value.len());
                self.producers.insert(key.into(), value.into())
            }
            None => self.producers.remove(&key[..]),
        };
        self.producer_bytes -= old.map_or(0, |old| fixed + allocated_bytes(old.len()));
    }

    fn add_node(&mut self, master: StreamId, node: Node) {
        self.node_bytes += node_bytes(&node);
        self.nodes.insert(master, node);
        self.head.nodes = self.nodes.len() as u64;
    }

    fn remove_node(&mut self, master: StreamId) -> Option<Node> {
        let node = self.nodes.remove(&master)?;
        self.node_bytes -= node_bytes(&node);
        self.head.nodes = self.nodes.len() as u64;
        Some(node)
    }

    fn append(&mut self, settings: &EncodingSettings, id: StreamId, fields: &[&[u8]]) {
        let bytes = fields.iter().map(|part| part.len() as u64).sum();
        let open = self.nodes.last_mut().and_then(|(&master, node)| {
            let before = node_bytes(node);
            let is_open = !weight::is_full(&node.mark(master), bytes, settings);
            if is_open {
                node.push(master, id, fields);
            } else {
                node.close();
            }
            self.node_bytes = self.node_bytes - before + node_bytes(node);
            is_open.then_some(())
        });
        if open.is_none() {
            let mut node = Node::new(fields);
            node.push(id, id, fields);
            self.add_node(id, node);
        }
        self.head.len += 1;
        self.head.added += 1;
        self.head.last = id;
        if self.head.len == 1 {
            self.head.first = id;
        }
    }

    /// Returns the only node that can contain `id`, with its master ID.
    fn node_of(&self, id: StreamId) -> Option<(StreamId, &Node)> {
        self.nodes.range(..=id).next_back().map(|(master, node)| (*master, node))
    }

    fn find_first(&mut self) {
        let first = self.nodes.first_key_value().and_then(|(master, node)| node.packed(*master).find(Packed::is_live));
        self.head.first = first.map_or(StreamId::MIN, |entry| entry.id);
    }

    pub(super) fn compact(self: &mut Box<Self>, compaction: &mut Compaction) -> Step {
        let Self { nodes, groups, producers, .. } = compaction.boxed(self, Self::default);
        compaction.each(3, |compaction, part| match part {
            0 => nodes.compact_with_values(compaction, |compaction, node| {
                node.compact(compaction);
                DONE
            }),
            1 => groups.compact(compaction),
            _ => {
                compaction.short_tree(producers, |(key, row)| (key[..].into(), row[..].into()));
                DONE
            }
        })
    }
}

impl TrimSteps for MemoryEdit<'_> {
    fn trimmed_head(&self) -> StreamHead {
        self.stream.head
    }

    fn first_node(&mut self) -> StorageResult<Option<NodeMark>> {
        Ok(self.stream.nodes.first_key_value().map(|(master, node)| node.mark(*master)))
    }

    fn drop_first_node(&mut self, node: &NodeMark) -> StorageResult<()> {
        self.drop_node(node.master);
        self.stream.head.len -= u64::from(node.live);
        Ok(())
    }

    fn trim_first_node(&mut self, mark: &NodeMark, threshold: Threshold) -> StorageResult<u64> {
        let mut left = self.stream.head.len;
        let node = self.stream.nodes.get_mut(&mark.master).expect("the node was just found");
        let offsets = node.remove_front(mark.master, |id| {
            let goes = match threshold {
                Threshold::MaxLen(max) => left > max,
                Threshold::MinId(min) => id < min,
            };
            left -= u64::from(goes);
            goes
        });
        let (removed, is_emptied) = (offsets.len() as u64, node.live() == 0);
        self.stream.head.len -= removed;
        self.note(|_| StreamChange::Removed(mark.master, offsets));
        if is_emptied {
            self.drop_node(mark.master);
        }
        Ok(removed)
    }
}

pub(in crate::storage) struct MemoryEdit<'e> {
    stream: &'e mut MemoryStream,
    settings: &'e EncodingSettings,
    journal: Option<&'e mut StreamJournal>,
}

impl StreamEdit for MemoryEdit<'_> {
    fn append(&mut self, id: StreamId, fields: &[&[u8]]) -> StorageResult<()> {
        self.before_append();
        self.stream.append(self.settings, id, fields);
        Ok(())
    }

    fn remove(&mut self, id: StreamId) -> StorageResult<bool> {
        let Some((&master, _)) = self.stream.nodes.range(..=id).next_back() else { return Ok(false) };
        let node = self.stream.nodes.get_mut(&master).expect("the node was just found");
        let Some(offset) = node.remove(master, id) else { return Ok(false) };
        let is_emptied = node.live() == 0;
        self.note(|_| StreamChange::Removed(master, vec![offset]));
        if is_emptied {
            self.drop_node(master);
        }
        let head = &mut self.stream.head;
        head.len -= 1;
        head.max_deleted = head.max_deleted.max(id);
        if id == head.first {
            self.stream.find_first();
        }
        Ok(true)
    }

    fn trim(&mut self, trim: &Trim) -> StorageResult<u64> {
        let settings = self.settings;
        let removed = trim::run(self, trim, settings)?;
        if removed > 0 {
            self.stream.find_first();
        }
        Ok(removed)
    }

    fn set_counters(&mut self, last: StreamId, added: u64, max_deleted: StreamId) -> StorageResult<()> {
        let head = &mut self.stream.head;
        *head = StreamHead { last, added, max_deleted, ..*head };
        Ok(())
    }

    fn create_group(&mut self, name: &[u8], last: StreamId, entries_read: Option<u64>) -> StorageResult<GroupId> {
        self.note(|_| StreamChange::CreatedGroup(name.into()));
        let id = self.stream.groups.create(name, last, entries_read);
        self.stream.head.groups = self.stream.groups.len() as u64;
        Ok(id)
    }

    fn set_group(&mut self, group: GroupId, last: StreamId, entries_read: Option<u64>) -> StorageResult<()> {
        self.before_set_group(group);
        self.stream.groups.change(group, |group| (group.last, group.entries_read) = (last, entries_read));
        Ok(())
    }

    fn destroy_group(&mut self, id: GroupId, name: &[u8]) -> StorageResult<()> {
        if let Some(group) = self.stream.groups.destroy(name) {
            self.note(|_| StreamChange::DestroyedGroup(name.into(), id, Box::new(group)));
        }
        self.stream.head.groups = self.stream.groups.len() as u64;
        Ok(())
    }

    fn create_consumer(&mut self, group: GroupId, name: &[u8], seen_at: UnixMs) -> StorageResult<ConsumerId> {
        self.note(|_| StreamChange::CreatedConsumer(group, name.into()));
        Ok(self.stream.groups.change(group, |group| group.create_consumer(name, seen_at)))
    }

    fn touch_consumer(
        &mut self,
        group: GroupId,
        ConsumerId(consumer): ConsumerId,
        seen_at: Option<UnixMs>,
        active_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        self.before_touch_consumer(group, consumer);
        self.stream.groups.change(group, |group| {
            if let Some(consumer) = group.consumers.get_mut(consumer) {
                consumer.seen_at = seen_at.unwrap_or(consumer.seen_at);
                consumer.active_at = active_at.or(consumer.active_at);
            }
        });
        Ok(())
    }

    fn remove_consumer(&mut self, group: GroupId, consumer: ConsumerId, name: &[u8]) -> StorageResult<u64> {
        self.before_remove_consumer(group, consumer.0);
        Ok(self.stream.groups.change(group, |group| group.remove_consumer(name)))
    }

    fn put_pending(&mut self, group: GroupId, id: StreamId, pending: Pending) -> StorageResult<()> {
        self.before_pending(group, id);
        self.stream.groups.change(group, |group| group.put_pending(id, pending));
        Ok(())
    }

    fn remove_pending(&mut self, group: GroupId, id: StreamId) -> StorageResult<bool> {
        self.before_pending(group, id);
        Ok(self.stream.groups.change(group, |group| group.remove_pending(id)))
    }

    fn index_pending(&mut self, group: GroupId) -> StorageResult<()> {
        self.stream.groups.change(group, |group| group.index_pending());
        Ok(())
    }

    fn unindex_pending(&mut self, group: GroupId, id: StreamId) -> StorageResult<()> {
        self.before_pending(group, id);
        self.stream.groups.change(group, |group| group.unindex_pending(id));
        Ok(())
    }

    fn set_producer_row(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.note(|stream| StreamChange::Producer(key.clone(), stream.producers.get(&key[..]).map(|old| old.to_vec())));
        self.stream.set_producer_row(key, value);
    }
}

impl MemoryEdit<'_> {
    fn view(&self) -> &MemoryStream {
        self.stream
    }

    fn drop_node(&mut self, master: StreamId) {
        if let Some(node) = self.stream.remove_node(master) {
            self.note(|_| StreamChange::DroppedNode(master, node));
        }
    }
}

crate::storage::streams::delegate_view!(MemoryEdit<'_>, view);
