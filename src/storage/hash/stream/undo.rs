//! The undo log for an edit of an in-memory stream. Its size depends on the edit, not on the stream.

use super::groups::{Consumer, Group};
use super::node::Node;
use super::shared_map::SharedMap;
use super::{MemoryEdit, MemoryStream};
use crate::storage::streams::{GroupId, NodeMark, Pending, StreamHead};
use crate::types::{StreamId, UnixMs};

/// The changes of one edit, in order.
#[derive(Default)]
pub(in crate::storage::hash) struct Journal(Vec<StreamChange>);

/// One change, with the previous state needed to undo it. Nodes are identified by master ID, and consumers by number.
pub(super) enum StreamChange {
    Head(StreamHead),
    /// An entry was appended. Holds the last node's counters and byte length before the append, if there was a node.
    Appended(Option<(NodeMark, usize)>),
    /// The offsets of entries that were deleted from a node.
    Removed(StreamId, Vec<usize>),
    DroppedNode(StreamId, Node),
    CreatedGroup(Box<[u8]>),
    DestroyedGroup(Box<[u8]>, GroupId, Box<Group>),
    /// A group's previous last-delivered ID and `entries_read`.
    SetGroup(GroupId, StreamId, Option<u64>),
    CreatedConsumer(GroupId, Box<[u8]>),
    /// A consumer's previous `seen_at` and `active_at`.
    Touched(GroupId, u64, UnixMs, Option<UnixMs>),
    /// A removed consumer. Its pending entries are recorded as separate `Pending` changes.
    RemovedConsumer(GroupId, u64, Consumer),
    Pending(GroupId, StreamId, Option<Pending>),
    Producer(Vec<u8>, Option<Vec<u8>>),
}

impl MemoryEdit<'_> {
    #[inline]
    pub(super) fn note(&mut self, change: impl FnOnce(&MemoryStream) -> StreamChange) {
        if let Some(journal) = &mut self.journal {
            journal.0.push(change(self.stream));
        }
    }

    pub(super) fn before_append(&mut self) {
        self.note(|stream| {
            let tail = stream.nodes.last_key_value();
            StreamChange::Appended(tail.map(|(master, node)| (node.mark(*master), node.packed_bytes())))
        });
    }

    pub(super) fn before_set_group(&mut self, id: GroupId) {
        self.note(|stream| {
            let group = stream.groups.get(id);
            StreamChange::SetGroup(id, group.last, group.entries_read)
        });
    }

    pub(super) fn before_pending(&mut self, group: GroupId, id: StreamId) {
        self.note(|stream| StreamChange::Pending(group, id, stream.groups.get(group).pending.get(&id).copied()));
    }

    pub(super) fn before_touch_consumer(&mut self, group: GroupId, number: u64) {
        if let Some(journal) = &mut self.journal
            && let Some(consumer) = self.stream.groups.get(group).consumers.get(number)
        {
            journal.0.push(StreamChange::Touched(group, number, consumer.seen_at, consumer.active_at));
        }
    }

    pub(super) fn before_remove_consumer(&mut self, id: GroupId, number: u64) {
        let Some(journal) = &mut self.journal else { return };
        let group = self.stream.groups.get(id);
        let Some(consumer) = group.consumers.get(number) else { return };
        for (entry, ()) in consumer.pending.iter() {
            journal.0.push(StreamChange::Pending(id, *entry, group.pending.get(entry).copied()));
        }
        let emptied = Consumer { name: consumer.name.clone(), pending: SharedMap::default(), ..*consumer };
        journal.0.push(StreamChange::RemovedConsumer(id, number, emptied));
    }
}

impl MemoryStream {
    /// Undoes an edit. Edits must be undone in reverse order.
    pub(in crate::storage::hash) fn undo(&mut self, journal: Journal) {
        for change in journal.0.into_iter().rev() {
            self.undo_change(change);
        }
    }

    fn change_node(&mut self, master: StreamId, change: impl FnOnce(&mut Node)) {
        let mut node = self.remove_node(master).expect("the node was there after the change");
        change(&mut node);
        self.add_node(master, node);
    }

    fn undo_change(&mut self, change: StreamChange) {
        match change {
            StreamChange::Head(head) => self.head = head,
            StreamChange::Appended(tail) => {
                let last = *self.nodes.last_key_value().expect("the entry is in a node").0;
                match tail.filter(|(mark, _)| mark.master == last) {
                    Some((mark, bytes)) => self.change_node(last, |node| node.truncate(&mark, bytes)),
                    None => {
                        self.remove_node(last);
                    }
                }
            }
            StreamChange::Removed(master, offsets) => self.change_node(master, |node| node.restore(&offsets)),
            StreamChange::DroppedNode(master, node) => self.add_node(master, node),
            StreamChange::CreatedGroup(name) => {
                self.groups.destroy(&name);
            }
            StreamChange::DestroyedGroup(name, id, group) => self.groups.restore(&name, id, *group),
            StreamChange::SetGroup(id, last, entries_read) => {
                self.groups.change(id, |group| (group.last, group.entries_read) = (last, entries_read));
            }
            StreamChange::CreatedConsumer(id, name) => {
                self.groups.change(id, |group| group.remove_consumer(&name));
            }
            StreamChange::Touched(id, number, seen_at, active_at) => self.groups.change(id, |group| {
                if let Some(consumer) = group.consumers.get_mut(number) {
                    (consumer.seen_at, consumer.active_at) = (seen_at, active_at);
                }
            }),
            StreamChange::RemovedConsumer(id, number, consumer) => {
                let name = consumer.name.clone();
                self.groups.change(id, |group| group.consumers.put(&name, number, consumer));
            }
            StreamChange::Pending(id, entry, Some(old)) => {
                self.groups.change(id, |group| group.put_pending(entry, old))
            }
            StreamChange::Pending(id, entry, None) => {
                self.groups.change(id, |group| group.remove_pending(entry));
            }
            StreamChange::Producer(key, old) => self.set_producer_row(key, old),
        }
    }
}
