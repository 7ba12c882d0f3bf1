//! The engine interface for streams.
//!
//! A stream is a log of entries ordered by ID, with its consumer groups. A group tracks the last ID that it delivered,
//! and a *pending list* of the entries that were delivered but not yet acknowledged. A stream also remembers the recent
//! messages of idempotent producers ([`ProducerTable`]). Unlike other collections, it may be empty.
//!
//! Engines provide only the primitives in [`StreamView`] and [`StreamEdit`]. The command logic is written once, on top
//! of them.
//!
//! # Nodes
//! Redis packs entries into nodes, and approximate trimming (`MAXLEN ~`) removes only whole nodes, so clients can
//! observe node boundaries. Every engine therefore tracks the nodes that Redis would have created ([`NodeMark`]), using
//! the same thresholds, whether or not it packs entries itself.

pub(crate) mod counters;
pub mod object;
pub mod pending;
mod producer_table;
mod producers;
pub(in crate::storage) mod tail;
pub mod trim;
pub(crate) mod weight;

pub(crate) use object::{StreamConsumer, StreamGroup, StreamPending, StreamReleased};
pub use object::{StreamEntry, StreamNode, StreamObject};
pub use pending::{Holder, Pending};
pub use producer_table::ProducerTable;
pub use producers::{Message, ProducerLimits};
pub(crate) use producers::{Producer, Producers};
pub use trim::{Threshold, Trim};

use super::{Address, StorageResult};
use crate::types::{StreamId, UnixMs};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamHead {
    pub len: u64,
    /// ID of the first entry, or `0-0` if the stream is empty.
    pub first: StreamId,
    /// The last ID that was added, or set by XSETID.
    pub last: StreamId,
    /// The largest ID that `StreamEdit::remove` has deleted, or the one that XSETID set.
    pub max_deleted: StreamId,
    /// Number of entries ever added.
    pub added: u64,
    pub groups: u64,
    pub nodes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeMark {
    /// ID of the first entry added to the node, which may since have been removed.
    pub(crate) master: StreamId,
    /// ID of the last entry added to the node, which may since have been removed.
    pub(crate) last: StreamId,
    /// Number of entries that have not been removed.
    pub live: u32,
    /// Number of entries ever added to the node.
    pub total: u32,
    /// The bytes that the node's listpack would take in Redis, without its live and deleted counts; see [`weight`].
    pub(crate) weight: u32,
}

/// Identifies a group within its stream. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId(pub u64);

/// Identifies a consumer within its group. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConsumerId(pub u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupHead {
    /// ID of the last delivered entry.
    pub last: StreamId,
    /// Number of entries read up to `last`, if known.
    pub entries_read: Option<u64>,
    pub pending: u64,
    pub consumers: u64,
    /// Number of pending entries that XNACK has released.
    pub released: u64,
    /// Greater than the `turn` of every released entry. A `turn` is a sequence number that orders the released entries.
    pub next_turn: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerHead {
    /// Time of the last attempt to read or claim.
    pub seen_at: UnixMs,
    /// Time of the last successful read or claim.
    pub active_at: Option<UnixMs>,
    pub pending: u64,
}

/// Selects the pending entries of a group, or of one of its consumers.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    pub group: GroupId,
    pub consumer: Option<ConsumerId>,
}

/// An inclusive range of IDs. Empty if `start` is greater than `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdRange {
    pub start: StreamId,
    pub end: StreamId,
}

impl IdRange {
    pub const ALL: Self = Self { start: StreamId::MIN, end: StreamId::MAX };

    pub const fn one(id: StreamId) -> Self {
        Self { start: id, end: id }
    }

    pub const fn from(start: StreamId) -> Self {
        Self { start, end: StreamId::MAX }
    }
}

/// The field-value pairs of an entry.
pub type Fields<'a> = [(&'a [u8], &'a [u8])];

/// Called with an entry; returns whether to continue.
pub type VisitEntry<'v> = dyn FnMut(StreamId, &Fields<'_>) -> bool + 'v;
/// Called with a group; returns whether to continue.
pub type VisitGroup<'v> = dyn FnMut(&[u8], GroupId, &GroupHead) -> bool + 'v;
/// Called with a consumer; returns whether to continue.
pub type VisitConsumer<'v> = dyn FnMut(&[u8], ConsumerId, &ConsumerHead) -> bool + 'v;
/// Called with a pending entry; returns whether to continue.
pub type VisitPending<'v> = dyn FnMut(StreamId, &Pending) -> bool + 'v;
/// Called with a key of the producer table; returns whether to continue.
pub type VisitKey<'v> = dyn FnMut(&[u8]) -> StorageResult<bool> + 'v;

pub trait StreamView {
    fn head(&self) -> StreamHead;
    fn contains(&self, id: StreamId) -> StorageResult<bool>;
    /// Visits the entries of a range in ID order, descending if `reverse` is set.
    fn entries(&self, range: IdRange, reverse: bool, visit: &mut VisitEntry<'_>) -> StorageResult<()>;
    /// Visits the nodes in order.
    fn nodes(&self, visit: &mut dyn FnMut(NodeMark)) -> StorageResult<()>;
    /// Returns the node that contains an existing entry.
    fn node(&self, id: StreamId) -> StorageResult<Option<NodeMark>>;
    fn group(&self, name: &[u8]) -> StorageResult<Option<(GroupId, GroupHead)>>;
    /// Visits the groups in name order. The row engines order names by only their first 400 bytes, then by digest.
    fn groups(&self, visit: &mut VisitGroup<'_>) -> StorageResult<()>;
    fn consumer(&self, group: GroupId, name: &[u8]) -> StorageResult<Option<(ConsumerId, ConsumerHead)>>;
    /// Visits the consumers of a group, ordered like `groups`.
    fn consumers(&self, group: GroupId, visit: &mut VisitConsumer<'_>) -> StorageResult<()>;
    fn consumer_name(&self, group: GroupId, consumer: ConsumerId) -> StorageResult<Vec<u8>>;
    fn pending_entry(&self, group: GroupId, id: StreamId) -> StorageResult<Option<Pending>>;
    /// Visits the pending entries of a range in ID order.
    fn pending(&self, owner: Owner, range: IdRange, visit: &mut VisitPending<'_>) -> StorageResult<()>;
    fn pending_bounds(&self, group: GroupId) -> StorageResult<Option<(StreamId, StreamId)>>;
    /// Visits a group's pending entries: first those that XNACK released, in release order, then the others by delivery
    /// time and ID. Has to sort all of them first, unless [`StreamEdit::index_pending`] was called.
    fn pending_by_rank(&self, group: GroupId, visit: &mut VisitPending<'_>) -> StorageResult<()>;
    /// Returns a value from the ordered table in which [`ProducerTable`] keeps its state.
    fn producer_row(&self, key: &[u8]) -> StorageResult<Option<Vec<u8>>>;
    /// Visits the keys of the producer table in order, starting at `start`.
    fn producer_keys(&self, start: &[u8], visit: &mut VisitKey<'_>) -> StorageResult<()>;
}

/// Write access to one stream. Group and consumer IDs must belong to this stream.
pub trait StreamEdit: StreamView {
    /// Appends an entry. `fields` alternates between fields and values, and `id` must be greater than the last ID.
    fn append(&mut self, id: StreamId, fields: &[&[u8]]) -> StorageResult<()>;
    /// If the last node has lost all its entries, lets the next entry join the preceding node if that has room. The
    /// hash engine does so without this call. The row engines need it, and XADD calls it from feature level 5 on.
    fn reopen_last_node(&mut self) -> StorageResult<()> {
        Ok(())
    }
    /// Removes one entry, as XDEL does, and raises `max_deleted` to its ID. Returns whether the entry existed.
    fn remove(&mut self, id: StreamId) -> StorageResult<bool>;
    /// Removes entries from the front and returns how many.
    fn trim(&mut self, trim: &Trim) -> StorageResult<u64>;
    /// Sets the last ID and the counters. The length and first ID stay unchanged, even if they contradict these.
    fn set_counters(&mut self, last: StreamId, added: u64, max_deleted: StreamId) -> StorageResult<()>;
    /// Creates a group. The name must be unused.
    fn create_group(&mut self, name: &[u8], last: StreamId, entries_read: Option<u64>) -> StorageResult<GroupId>;
    fn set_group(&mut self, group: GroupId, last: StreamId, entries_read: Option<u64>) -> StorageResult<()>;
    /// Removes a group with its consumers and pending entries.
    fn destroy_group(&mut self, group: GroupId, name: &[u8]) -> StorageResult<()>;
    /// Creates a consumer. The name must be unused in the group.
    fn create_consumer(&mut self, group: GroupId, name: &[u8], seen_at: UnixMs) -> StorageResult<ConsumerId>;
    /// Updates a consumer's seen and active times. `None` leaves a time unchanged.
    fn touch_consumer(
        &mut self,
        group: GroupId,
        consumer: ConsumerId,
        seen_at: Option<UnixMs>,
        active_at: Option<UnixMs>,
    ) -> StorageResult<()>;
    /// Removes a consumer and its pending entries. Returns the number of those entries.
    fn remove_consumer(&mut self, group: GroupId, consumer: ConsumerId, name: &[u8]) -> StorageResult<u64>;
    /// Adds or replaces the pending entry for `id`, which may have belonged to another consumer.
    fn put_pending(&mut self, group: GroupId, id: StreamId, pending: Pending) -> StorageResult<()>;
    fn remove_pending(&mut self, group: GroupId, id: StreamId) -> StorageResult<bool>;
    /// Starts maintaining an index for [`StreamView::pending_by_rank`]. Needs feature level 5. The index changes no
    /// result, and a copy of the stream may lack it.
    fn index_pending(&mut self, group: GroupId) -> StorageResult<()>;
    /// Removes a pending entry from the index of `index_pending` until its next `put_pending`. The entry stays pending,
    /// and `pending_by_rank` may still visit it in a copy of the stream, so no result may depend on this call.
    fn unindex_pending(&mut self, group: GroupId, id: StreamId) -> StorageResult<()>;
    /// Sets a value in the producer table, or removes it if `value` is `None`. Needs feature level 5.
    fn set_producer_row(&mut self, key: Vec<u8>, value: Option<Vec<u8>>);
}

/// The callback of [`StreamEngine::edit_stream`]. Returns whether it changed the stream. If it returns false or an
/// error, it must not have changed anything.
pub type EditStream<'e> = dyn FnMut(&mut dyn StreamEdit) -> StorageResult<bool> + 'e;

pub trait StreamEngine {
    /// Returns a read view of the stream at a key, or `WrongType` if the key holds another kind.
    fn stream(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<Box<dyn StreamView + '_>>>;
    /// Calls `edit` once on the stream at a key. If the key is absent and `create` is set, `edit` gets an empty stream,
    /// which is kept only if `edit` returns true. Returns whether `edit` was called, or `WrongType` if the key holds
    /// another kind.
    fn edit_stream(
        &mut self,
        at: Address<'_>,
        now: UnixMs,
        create: bool,
        edit: &mut EditStream<'_>,
    ) -> StorageResult<bool>;
    /// Creates or replaces a key with the whole value.
    fn put_stream(&mut self, at: Address<'_>, object: &StreamObject, expires_at: Option<UnixMs>) -> StorageResult<()>;
}

/// Implements [`StreamView`] for `$type` by delegating to the view that its method `$view` returns.
macro_rules! delegate_view {
    ($type:ty, $view:ident) => {
        impl $crate::storage::streams::StreamView for $type {
            fn head(&self) -> $crate::storage::streams::StreamHead {
                self.$view().head()
            }

            fn contains(&self, id: $crate::types::StreamId) -> $crate::storage::StorageResult<bool> {
                self.$view().contains(id)
            }

            fn entries(
                &self,
                range: $crate::storage::streams::IdRange,
                reverse: bool,
                visit: &mut $crate::storage::streams::VisitEntry<'_>,
            ) -> $crate::storage::StorageResult<()> {
                self.$view().entries(range, reverse, visit)
            }

            fn nodes(
                &self,
                visit: &mut dyn FnMut($crate::storage::streams::NodeMark),
            ) -> $crate::storage::StorageResult<()> {
                self.$view().nodes(visit)
            }

            fn group(
                &self,
                name: &[u8],
            ) -> $crate::storage::StorageResult<
                Option<($crate::storage::streams::GroupId, $crate::storage::streams::GroupHead)>,
            > {
                self.$view().group(name)
            }

            fn groups(
                &self,
                visit: &mut $crate::storage::streams::VisitGroup<'_>,
            ) -> $crate::storage::StorageResult<()> {
                self.$view().groups(visit)
            }

            fn consumer(
                &self,
                group: $crate::storage::streams::GroupId,
                name: &[u8],
            ) -> $crate::storage::StorageResult<
                Option<($crate::storage::streams::ConsumerId, $crate::storage::streams::ConsumerHead)>,
            > {
                self.$view().consumer(group, name)
            }

            fn consumers(
                &self,
                group: $crate::storage::streams::GroupId,
                visit: &mut $crate::storage::streams::VisitConsumer<'_>,
            ) -> $crate::storage::StorageResult<()> {
                self.$view().consumers(group, visit)
            }

            fn consumer_name(
                &self,
                group: $crate::storage::streams::GroupId,
                consumer: $crate::storage::streams::ConsumerId,
            ) -> $crate::storage::StorageResult<Vec<u8>> {
                self.$view().consumer_name(group, consumer)
            }

            fn pending_entry(
                &self,
                group: $crate::storage::streams::GroupId,
                id: $crate::types::StreamId,
            ) -> $crate::storage::StorageResult<Option<$crate::storage::streams::Pending>> {
                self.$view().pending_entry(group, id)
            }

            fn pending(
                &self,
                owner: $crate::storage::streams::Owner,
                range: $crate::storage::streams::IdRange,
                visit: &mut $crate::storage::streams::VisitPending<'_>,
            ) -> $crate::storage::StorageResult<()> {
                self.$view().pending(owner, range, visit)
            }

            fn pending_bounds(
                &self,
                group: $crate::storage::streams::GroupId,
            ) -> $crate::storage::StorageResult<Option<($crate::types::StreamId, $crate::types::StreamId)>> {
                self.$view().pending_bounds(group)
            }

            fn node(
                &self,
                id: $crate::types::StreamId,
            ) -> $crate::storage::StorageResult<Option<$crate::storage::streams::NodeMark>> {
                self.$view().node(id)
            }

            fn pending_by_rank(
                &self,
                group: $crate::storage::streams::GroupId,
                visit: &mut $crate::storage::streams::VisitPending<'_>,
            ) -> $crate::storage::StorageResult<()> {
                self.$view().pending_by_rank(group, visit)
            }

            fn producer_row(&self, key: &[u8]) -> $crate::storage::StorageResult<Option<Vec<u8>>> {
                self.$view().producer_row(key)
            }

            fn producer_keys(
                &self,
                start: &[u8],
                visit: &mut $crate::storage::streams::VisitKey<'_>,
            ) -> $crate::storage::StorageResult<()> {
                self.$view().producer_keys(start, visit)
            }
        }
    };
}
pub(in crate::storage) use delegate_view;
