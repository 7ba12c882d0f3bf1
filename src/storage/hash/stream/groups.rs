//! The consumer groups of an in-memory stream.

use super::shared_map::SharedMap;
use crate::storage::hash::allocation::allocated_bytes;
use crate::storage::hash::small_map::SmallMap;
use crate::storage::streams::pending::Rank;
use crate::storage::streams::{ConsumerHead, ConsumerId, GroupHead, GroupId, Holder, IdRange, Pending, VisitPending};
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::{StreamId, UnixMs};

/// Estimates an item's size in a B-tree, whose nodes are three quarters full on average.
pub(super) const fn tree_item_bytes(bytes: usize) -> usize {
    bytes * 4 / 3
}

/// Size of a pending entry in the pending lists of its group and its consumer.
const PENDING_BYTES: usize = tree_item_bytes(size_of::<(StreamId, Pending)>()) + tree_item_bytes(size_of::<StreamId>());

/// Items that can be looked up by name or by an assigned number.
#[derive(Clone)]
pub(super) struct Named<T> {
    items: SmallMap<u64, T>,
    names: SmallMap<Box<[u8]>, u64>,
    next: u64,
    bytes: usize,
}

impl<T> Default for Named<T> {
    fn default() -> Self {
        Self { items: SmallMap::default(), names: SmallMap::default(), next: 0, bytes: 0 }
    }
}

impl<T> Named<T> {
    fn item_bytes(name: &[u8]) -> usize {
        tree_item_bytes(size_of::<(u64, T)>() + size_of::<(Box<[u8]>, u64)>()) + 2 * allocated_bytes(name.len())
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns the memory use, excluding the items' own heap memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an item under an unused name, and returns its number.
    pub(super) fn add(&mut self, name: &[u8], item: T) -> u64 {
        let number = self.next;
        self.next += 1;
        self.put(name, number, item);
        number
    }

    /// Adds an item under an unused name and number.
    pub(super) fn put(&mut self, name: &[u8], number: u64, item: T) {
        self.names.insert(name.into(), number);
        self.items.insert(number, item);
        self.bytes += Self::item_bytes(name);
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<T> {
        let number = self.names.remove(name)?;
        self.bytes -= Self::item_bytes(name);
        self.items.remove(&number)
    }

    pub(super) fn number(&self, name: &[u8]) -> Option<u64> {
        self.names.get(name).copied()
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        self.items.get(&number)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        self.items.get_mut(&number)
    }

    pub(super) fn by_name(&self) -> impl Iterator<Item = (&[u8], u64, &T)> {
        self.names.iter().filter_map(|(name, number)| Some((&**name, *number, self.items.get(number)?)))
    }

    fn compact(&mut self, compaction: &mut Compaction, mut visit: impl FnMut(&mut Compaction, &mut T) -> Step) -> Step {
        compaction.each(2, |compaction, part| match part {
            0 => {
                self.names.compact_short(compaction, |(name, number)| (name[..].into(), number));
                DONE
            }
            _ => self.items.compact_with_values(compaction, &mut visit),
        })
    }
}

#[derive(Clone)]
pub(super) struct Consumer {
    /// A copy of the name, for lookups by number.
    pub(super) name: Box<[u8]>,
    /// Time of the last attempted read or claim.
    pub(super) seen_at: UnixMs,
    /// When a claim or a read with `>` last made an entry pending for this consumer.
    pub(super) active_at: Option<UnixMs>,
    /// The IDs of the consumer's pending entries.
    pub(super) pending: SharedMap<StreamId, ()>,
}

impl Consumer {
    pub(super) fn head(&self) -> ConsumerHead {
        ConsumerHead { seen_at: self.seen_at, active_at: self.active_at, pending: self.pending.len() as u64 }
    }
}

#[derive(Clone, Default)]
pub(super) struct Group {
    pub(super) last: StreamId,
    pub(super) entries_read: Option<u64>,
    pub(super) consumers: Named<Consumer>,
    pub(super) pending: SharedMap<StreamId, Pending>,
    released: u64,
    next_turn: u64,
    /// The pending entries, ordered by `Rank` for XREADGROUP's CLAIM option. Built on demand by `index_pending`.
    /// Omits the entries that `unindex_pending` has removed.
    pub(super) ranks: Option<SharedMap<Rank, ()>>,
}

impl Group {
    pub(super) fn head(&self) -> GroupHead {
        GroupHead {
            last: self.last,
            entries_read: self.entries_read,
            pending: self.pending.len() as u64,
            consumers: self.consumers.len() as u64,
            released: self.released,
            next_turn: self.next_turn,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let ranks = self.ranks.as_ref().map_or(0, SharedMap::len) * tree_item_bytes(size_of::<Rank>());
        self.consumers.bytes() + self.pending.len() * PENDING_BYTES + ranks
    }

    pub(super) fn create_consumer(&mut self, name: &[u8], seen_at: UnixMs) -> ConsumerId {
        let consumer = Consumer { name: name.into(), seen_at, active_at: None, pending: SharedMap::default() };
        ConsumerId(self.consumers.add(name, consumer))
    }

    /// Removes a consumer and its pending entries. Returns the number of those entries.
    pub(super) fn remove_consumer(&mut self, name: &[u8]) -> u64 {
        let Some(consumer) = self.consumers.remove(name) else { return 0 };
        for id in consumer.pending.keys() {
            self.remove_pending(id);
        }
        consumer.pending.len() as u64
    }

    pub(super) fn put_pending(&mut self, id: StreamId, pending: Pending) {
        if let Some(old) = self.pending.insert(id, pending) {
            self.unlist(id, &old);
        }
        match pending.holder {
            Holder::Consumer(ConsumerId(number), _) => {
                let consumer = self.consumers.get_mut(number);
                consumer.expect("an entry is pending with a consumer that is there").pending.insert(id, ());
            }
            Holder::Nobody { turn } => {
                self.released += 1;
                self.next_turn = self.next_turn.max(turn + 1);
            }
        }
        if let Some(ranks) = &mut self.ranks {
            ranks.insert(Rank::of(id, &pending), ());
        }
    }

    pub(super) fn remove_pending(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        self.unlist(id, &pending);
        true
    }

    /// Removes a pending entry from `ranks` and from its consumer's list. An entry that XNACK released has no consumer,
    /// so `released` is decremented instead.
    fn unlist(&mut self, id: StreamId, pending: &Pending) {
        match pending.consumer() {
            Some(ConsumerId(number)) => {
                if let Some(consumer) = self.consumers.get_mut(number) {
                    consumer.pending.remove(&id);
                }
            }
            None => self.released -= 1,
        }
        if let Some(ranks) = &mut self.ranks {
            ranks.remove(&Rank::of(id, pending));
        }
    }

    pub(super) fn index_pending(&mut self) {
        let Self { ranks, pending, .. } = self;
        ranks.get_or_insert_with(|| pending.iter().map(|(&id, pending)| Rank::of(id, pending)).collect());
    }

    pub(super) fn unindex_pending(&mut self, id: StreamId) {
        if let (Some(ranks), Some(pending)) = (&mut self.ranks, self.pending.get(&id)) {
            ranks.remove(&Rank::of(id, pending));
        }
    }

    /// Visits the pending entries in `range`, of one consumer or of the whole group.
    pub(super) fn visit(&self, consumer: Option<ConsumerId>, range: IdRange, visit: &mut VisitPending<'_>) {
        match consumer {
            None => {
                self.pending.between(range.start, range.end).all(|(&id, pending)| visit(id, pending));
            }
            Some(ConsumerId(number)) => {
                let Some(consumer) = self.consumers.get(number) else { return };
                let mut ids = consumer.pending.between(range.start, range.end);
                ids.all(|(id, ())| self.pending.get(id).is_none_or(|pending| visit(*id, pending)));
            }
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Groups {
    named: Named<Group>,
    /// Total heap memory of the groups.
    owned: usize,
}

impl Groups {
    pub(super) fn len(&self) -> usize {
        self.named.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.named.bytes() + self.owned
    }

    /// Returns the approximate number of pending entries and consumers, to estimate the cost of freeing them.
    pub(super) fn items(&self) -> usize {
        self.owned / PENDING_BYTES
    }

    pub(super) fn create(&mut self, name: &[u8], last: StreamId, entries_read: Option<u64>) -> GroupId {
        GroupId(self.named.add(name, Group { last, entries_read, ..Group::default() }))
    }

    pub(super) fn destroy(&mut self, name: &[u8]) -> Option<Group> {
        let group = self.named.remove(name)?;
        self.owned -= group.bytes();
        Some(group)
    }

    /// Reinserts a destroyed group under its former ID.
    pub(super) fn restore(&mut self, name: &[u8], GroupId(number): GroupId, group: Group) {
        self.owned += group.bytes();
        self.named.put(name, number, group);
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<(GroupId, &Group)> {
        let number = self.named.number(name)?;
        Some((GroupId(number), self.named.get(number)?))
    }

    pub(super) fn get(&self, GroupId(number): GroupId) -> &Group {
        self.named.get(number).expect("a group's id is of a group that is there")
    }

    pub(super) fn change<T>(&mut self, GroupId(number): GroupId, change: impl FnOnce(&mut Group) -> T) -> T {
        let group = self.named.get_mut(number).expect("a group's id is of a group that is there");
        let before = group.bytes();
        let result = change(group);
        self.owned = self.owned - before + group.bytes();
        result
    }

    pub(super) fn by_name(&self) -> impl Iterator<Item = (&[u8], GroupId, &Group)> {
        self.named.by_name().map(|(name, number, group)| (name, GroupId(number), group))
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        self.named.compact(compaction, |compaction, group| {
            compaction.each(3, |compaction, part| match part {
                0 => group.pending.compact(compaction),
                1 => group.ranks.as_mut().map_or(DONE, |ranks| ranks.compact(compaction)),
                _ => group.consumers.compact(compaction, |compaction, consumer| {
                    compaction.slice(&mut consumer.name);
                    consumer.pending.compact(compaction)
                }),
            })
        })
    }
}
