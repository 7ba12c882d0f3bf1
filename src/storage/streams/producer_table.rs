//! A stream's idempotent producers, stored in an ordered key-value table that every engine provides.
//!
//! ```text
//! key                     value
//! 0                       varints: duration, max size, added, duplicates, producers, messages; then oldest: id
//! 1  tag                  a producer: varints: the numbers of its first and its next message; then its name
//! 2  tag  number: u64     a message: the entry's ID, then the idempotent ID
//! 3  digest               the entry's ID; the digest covers the tag and the idempotent ID
//! 4  id  tag              empty: indexes a producer by the entry ID of its first message
//! ```
//! A digest is the first 16 bytes of a SHA-256, and a tag is the digest of a producer's name. Digests are used because
//! names may exceed the maximum length of a row key. Numbers in keys are big-endian. The table is empty if the stream
//! never had producers or custom limits.
//!
//! A message expires based on the timestamp in its entry's ID. It is then ignored, and removed lazily when later
//! messages are recorded.

use sha2::{Digest, Sha256};

use super::{Message, Producer, ProducerLimits, Producers, StreamEdit, StreamView};
use crate::codec::{Reader, push_varint};
use crate::ordered::ColdSort;
use crate::storage::{StorageError, StorageResult};
use crate::types::{StreamId, UnixMs};

const HEAD: u8 = 0;
const PRODUCER: u8 = 1;
const MESSAGE: u8 = 2;
const LOOKUP: u8 = 3;
const AGE: u8 = 4;

/// Maximum number of expired messages that are removed per recorded message.
const EXPIRY_STEP_MESSAGES: u64 = 32;
const WHAT: &str = "idempotent producers of a stream";

type Tag = [u8; 16];
/// Sets a row of the table, or removes it if the value is `None`.
type SetRow<'s> = dyn FnMut(Vec<u8>, Option<Vec<u8>>) + 's;

fn digest(prefix: &[u8], name: &[u8]) -> Tag {
    let hash = Sha256::new().chain_update(prefix).chain_update(name).finalize();
    std::array::from_fn(|at| hash[at])
}

fn row(kind: u8, first: &[u8], second: &[u8]) -> Vec<u8> {
    [&[kind][..], first, second].concat()
}

fn missing() -> StorageError {
    StorageError::Corrupt { what: WHAT, detail: "a row is missing".to_owned() }
}

/// The messages of one producer, numbered `first..next` in order of arrival.
struct Queue {
    tag: Tag,
    name: Vec<u8>,
    first: u64,
    next: u64,
}

impl Queue {
    fn empty(name: &[u8]) -> Self {
        Self { tag: digest(b"", name), name: name.to_vec(), first: 0, next: 0 }
    }

    fn read(view: &dyn StreamView, tag: Tag) -> StorageResult<Option<Self>> {
        let Some(value) = view.producer_row(&row(PRODUCER, &tag, b""))? else { return Ok(None) };
        let mut reader = Reader::new(&value, WHAT);
        let (first, next) = (reader.varint()?, reader.varint()?);
        Ok(Some(Self { tag, name: reader.take_rest().to_vec(), first, next }))
    }

    fn write(&self, set: &mut SetRow<'_>) {
        let mut value = Vec::new();
        push_varint(&mut value, self.first);
        push_varint(&mut value, self.next);
        value.extend_from_slice(&self.name);
        set(row(PRODUCER, &self.tag, b""), (self.first < self.next).then_some(value));
    }

    fn message(&self, view: &dyn StreamView, number: u64) -> StorageResult<Message> {
        let value = view.producer_row(&row(MESSAGE, &self.tag, &number.to_be_bytes()))?.ok_or_else(missing)?;
        let mut reader = Reader::new(&value, WHAT);
        Ok(Message { id: StreamId::from_bytes(reader.array()?), key: reader.take_rest().to_vec() })
    }

    /// Returns the entry ID for an idempotent ID, even if the message has expired.
    fn look_up(&self, view: &dyn StreamView, key: &[u8]) -> StorageResult<Option<StreamId>> {
        let Some(value) = view.producer_row(&row(LOOKUP, &digest(&self.tag, key), b""))? else { return Ok(None) };
        Ok(Some(StreamId::from_bytes(Reader::new(&value, WHAT).array()?)))
    }
}

/// The header of a stream's producer table: its limits and counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerTable {
    pub limits: ProducerLimits,
    /// Number of messages ever recorded.
    pub added: u64,
    /// Number of duplicates ever detected.
    pub(crate) duplicates: u64,
    producers: u64,
    messages: u64,
    /// A lower bound for the entry ID of every producer's first message. Scans start here, to skip LSM tombstones.
    oldest: StreamId,
}

impl ProducerTable {
    fn empty(limits: ProducerLimits) -> Self {
        Self { limits, added: 0, duplicates: 0, producers: 0, messages: 0, oldest: StreamId::MAX }
    }

    /// Reads a stream's header, or returns the defaults if it has none.
    pub fn of(view: &dyn StreamView) -> StorageResult<Self> {
        let Some(value) = view.producer_row(&[HEAD])? else { return Ok(Self::empty(ProducerLimits::default())) };
        let mut reader = Reader::new(&value, WHAT);
        Ok(Self {
            limits: ProducerLimits { duration_s: reader.varint()?, max_size: reader.varint()? },
            added: reader.varint()?,
            duplicates: reader.varint()?,
            producers: reader.varint()?,
            messages: reader.varint()?,
            oldest: StreamId::from_bytes(reader.array()?),
        })
    }

    fn write(&self, set: &mut SetRow<'_>) {
        let Self { limits, added, duplicates, producers, messages, oldest } = *self;
        let mut value = Vec::new();
        for number in [limits.duration_s, limits.max_size, added, duplicates, producers, messages] {
            push_varint(&mut value, number);
        }
        value.extend_from_slice(&oldest.to_bytes());
        set(vec![HEAD], Some(value));
    }

    fn is_expired(&self, id: StreamId, now: UnixMs) -> bool {
        let end_ms = id.ms.saturating_add(self.limits.duration_s.saturating_mul(1000));
        end_ms <= u64::try_from(now.0).unwrap_or(0)
    }

    /// Returns the entry ID for producer `name` and idempotent ID `key`, unless the message is unknown or has expired.
    pub fn find(&self, view: &dyn StreamView, name: &[u8], key: &[u8], now: UnixMs) -> StorageResult<Option<StreamId>> {
        Ok(Queue::empty(name).look_up(view, key)?.filter(|&id| !self.is_expired(id, now)))
    }

    /// Counts the producers and messages that have not expired.
    pub fn live_counts(&self, view: &dyn StreamView, now: UnixMs) -> StorageResult<(u64, u64)> {
        let (mut producers, mut messages) = (self.producers, self.messages);
        for (_, tag) in self.by_age(view, |id, _| self.is_expired(id, now))? {
            let mut queue = Queue::read(view, tag)?.ok_or_else(missing)?;
            while queue.first < queue.next && self.is_expired(queue.message(view, queue.first)?.id, now) {
                queue.first += 1;
                messages -= 1;
            }
            producers -= u64::from(queue.first == queue.next);
        }
        Ok((producers, messages))
    }

    /// Lists producers in order of their oldest message's entry ID, until `takes(id, number listed)` returns false.
    fn by_age(
        &self,
        view: &dyn StreamView,
        takes: impl Fn(StreamId, usize) -> bool,
    ) -> StorageResult<Vec<(StreamId, Tag)>> {
        let mut found = Vec::new();
        if self.producers > 0 && takes(self.oldest, 0) {
            view.producer_keys(&row(AGE, &self.oldest.to_bytes(), b""), &mut |key| {
                let mut reader = Reader::new(key, WHAT);
                reader.u8()?;
                let (id, tag) = (StreamId::from_bytes(reader.array()?), reader.array()?);
                let is_taken = takes(id, found.len());
                found.extend(is_taken.then_some((id, tag)));
                Ok(is_taken)
            })?;
        }
        Ok(found)
    }

    pub(crate) fn count_duplicate(mut self, stream: &mut dyn StreamEdit) {
        self.duplicates = self.duplicates.saturating_add(1);
        self.write(&mut |key, value| stream.set_producer_row(key, value));
    }

    /// Records a producer's message, evicting its oldest ones at the size limit. If the idempotent ID is already
    /// present, that message and all older ones are removed first.
    pub fn record(
        mut self,
        stream: &mut dyn StreamEdit,
        name: &[u8],
        message: &Message,
        now: UnixMs,
    ) -> StorageResult<()> {
        self.forget(stream, Some(now), EXPIRY_STEP_MESSAGES)?;
        let new = Queue::empty(name);
        let mut queue = Queue::read(&*stream, new.tag)?.unwrap_or(new);
        while queue.next - queue.first >= self.limits.max_size || queue.look_up(&*stream, &message.key)?.is_some() {
            self.pop(stream, &mut queue)?;
        }
        self.added = self.added.saturating_add(1);
        let set: &mut SetRow<'_> = &mut |key, value| stream.set_producer_row(key, value);
        self.push(set, &mut queue, message);
        queue.write(set);
        self.write(set);
        Ok(())
    }

    /// Sets the limits and removes all messages.
    pub fn reset(mut self, stream: &mut dyn StreamEdit, limits: ProducerLimits) -> StorageResult<()> {
        self.forget(stream, None, u64::MAX)?;
        self.limits = limits;
        self.write(&mut |key, value| stream.set_producer_row(key, value));
        Ok(())
    }

    /// Removes up to `left` messages that have expired at `now`, or any messages if `now` is `None`.
    fn forget(&mut self, stream: &mut dyn StreamEdit, now: Option<UnixMs>, mut left: u64) -> StorageResult<()> {
        let table = *self;
        let goes = |id| now.is_none_or(|now| table.is_expired(id, now));
        while left > 0 && goes(self.oldest) {
            let Some((id, tag)) = self.by_age(&*stream, |_, taken| taken == 0)?.pop() else { break };
            self.oldest = id;
            let mut queue = Queue::read(&*stream, tag)?.ok_or_else(missing)?;
            let mut first = Some(id);
            while left > 0 && first.is_some_and(goes) {
                first = self.pop(stream, &mut queue)?;
                left -= 1;
            }
            queue.write(&mut |key, value| stream.set_producer_row(key, value));
        }
        Ok(())
    }

    fn push(&mut self, set: &mut SetRow<'_>, queue: &mut Queue, Message { key, id }: &Message) {
        if queue.first == queue.next {
            self.oldest = if self.producers == 0 { *id } else { self.oldest.min(*id) };
            self.producers += 1;
            set(row(AGE, &id.to_bytes(), &queue.tag), Some(Vec::new()));
        }
        set(row(MESSAGE, &queue.tag, &queue.next.to_be_bytes()), Some([&id.to_bytes()[..], &key[..]].concat()));
        set(row(LOOKUP, &digest(&queue.tag, key), b""), Some(id.to_bytes().to_vec()));
        queue.next += 1;
        self.messages += 1;
    }

    /// Removes a producer's oldest message. Returns the entry ID of its next message, if any.
    fn pop(&mut self, stream: &mut dyn StreamEdit, queue: &mut Queue) -> StorageResult<Option<StreamId>> {
        let Message { key, id } = queue.message(&*stream, queue.first)?;
        stream.set_producer_row(row(AGE, &id.to_bytes(), &queue.tag), None);
        stream.set_producer_row(row(MESSAGE, &queue.tag, &queue.first.to_be_bytes()), None);
        stream.set_producer_row(row(LOOKUP, &digest(&queue.tag, &key), b""), None);
        queue.first += 1;
        self.messages -= 1;
        if queue.first == queue.next {
            self.producers -= 1;
            return Ok(None);
        }
        let first = queue.message(&*stream, queue.first)?.id;
        stream.set_producer_row(row(AGE, &first.to_bytes(), &queue.tag), Some(Vec::new()));
        self.oldest = self.oldest.min(first);
        Ok(Some(first))
    }
}

impl Producers {
    /// Copies a stream's whole producer table.
    pub(in crate::storage) fn of(view: &dyn StreamView) -> StorageResult<Self> {
        let table = ProducerTable::of(view)?;
        let mut list = Vec::new();
        for (_, tag) in table.by_age(view, |_, _| true)? {
            let queue = Queue::read(view, tag)?.ok_or_else(missing)?;
            let messages = (queue.first..queue.next).map(|number| queue.message(view, number));
            let messages = messages.collect::<StorageResult<_>>()?;
            list.push(Producer { name: queue.name, messages });
        }
        list.cold_sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Self { limits: table.limits, added: table.added, duplicates: table.duplicates, list })
    }

    /// Writes the rows of a new stream's table.
    pub(in crate::storage) fn fill(&self, set: &mut SetRow<'_>) {
        if *self == Self::default() {
            return;
        }
        let mut table =
            ProducerTable { added: self.added, duplicates: self.duplicates, ..ProducerTable::empty(self.limits) };
        for producer in &self.list {
            let mut queue = Queue::empty(&producer.name);
            producer.messages.iter().for_each(|message| table.push(set, &mut queue, message));
            queue.write(set);
        }
        table.write(set);
    }
}
