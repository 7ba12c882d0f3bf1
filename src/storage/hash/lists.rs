//! List operations. A small list is stored in its key's record, and a large one as a separate quicklist.

use std::ops::Range;

use super::changes::Changes;
use super::database::{Database, NewValue};
use super::list_view::split;
use super::packed;
use super::quicklist::{Chunk, ChunkLimits, Quicklist};
use super::record::Payload;
use super::slot_table::Large;
use super::{HashEngine, clock_of, database_mut};
use crate::codec::{varint_bytes, write_varint};
use crate::storage::lists::ListEnd;
use crate::storage::{Address, ListEngine, ListRead, StorageError, StorageResult};
use crate::types::UnixMs;

/// Maximum packed size of a list that is stored in its record. Every change copies all of it.
const SMALL_MAX_BYTES: usize = 1024;

/// Free space in front of a small list in the scratch buffer, for pushes at the head.
const SCRATCH_HEADROOM_BYTES: usize = 128;
/// `keep_scratch` frees the scratch buffer if its capacity exceeds this.
const SCRATCH_KEPT_BYTES: usize = 64 * 1024;

/// The location and form of a list that is about to be changed.
struct Place {
    hash: u64,
    position: Option<usize>,
    expires_at: Option<UnixMs>,
    form: Found,
}

enum Found {
    /// A copy of the elements. Empty if the key does not exist.
    Small(Chunk),
    Large(u32),
}

enum ListMut<'l> {
    Small(&'l mut Chunk),
    Large(&'l mut Quicklist, &'l mut Changes),
}

impl HashEngine {
    fn limits(&self) -> ChunkLimits {
        ChunkLimits::of(self.encoding.list_max_listpack_size)
    }

    /// Looks up a list for writing. A small list is copied into the scratch buffer.
    fn open_list(&mut self, at: Address<'_>, now: UnixMs) -> StorageResult<Place> {
        let hash = at.hash;
        let position = self.live_position(at, hash, now);
        self.clock = clock_of(now);
        let HashEngine { databases, scratch, .. } = self;
        let Some(position) = position else {
            let form = Found::Small(copy_to_scratch(scratch, &[], 0));
            return Ok(Place { hash, position: None, expires_at: None, form });
        };
        let database = database_mut(databases, at.db);
        let record = database.record(at.slot, position);
        let form = match record.payload() {
            Payload::List(payload) => {
                let (count, packed) = split(payload);
                Found::Small(copy_to_scratch(scratch, packed, count))
            }
            Payload::Large(index) if is_list(database, at, index) => Found::Large(index),
            _ => return Err(StorageError::WrongType),
        };
        Ok(Place { hash, position: Some(position), expires_at: record.expires_at(), form })
    }

    fn keep_scratch(&mut self, form: Found) {
        if let Found::Small(chunk) = form {
            let bytes = chunk.into_bytes().0;
            // A long element may have made the buffer arbitrarily large.
            self.scratch = if bytes.capacity() > SCRATCH_KEPT_BYTES { Vec::new() } else { bytes };
        }
    }

    /// Stores a modified small list inline, or as a quicklist if it has grown too large. Removes the key if empty.
    fn store_small_list(&mut self, at: Address<'_>, place: &Place, chunk: Chunk) {
        let (limits, clock) = (self.limits(), self.clock);
        let database = database_mut(&mut self.databases, at.db);
        if chunk.len() == 0 {
            if let Some(position) = place.position {
                database.remove(at.slot, place.hash, position);
            }
            self.keep_scratch(Found::Small(chunk));
        } else if fits_small(chunk.packed().len(), chunk.len(), limits) {
            let count = chunk.len() as u64;
            let (mut bytes, mut room) = chunk.into_bytes();
            let used = varint_bytes(count);
            if room < used {
                bytes.splice(..room, vec![0; used]);
                room = used;
            }
            write_varint(&mut bytes[room - used..room], count);
            let value = NewValue::Inline(Payload::List(&bytes[room - used..]));
            database.put(at, place.hash, place.position, place.expires_at, value, clock);
            self.scratch = bytes;
        } else {
            let list = Box::new(Quicklist::of_packed(chunk.packed(), limits));
            self.keep_scratch(Found::Small(chunk));
            let database = database_mut(&mut self.databases, at.db);
            let value = NewValue::Large(Large::List(list));
            database.put(at, place.hash, place.position, place.expires_at, value, clock);
        }
    }

    /// Modifies a list and removes the key if it becomes empty. Returns `None` if the key does not exist.
    fn change_list<T>(
        &mut self,
        at: Address<'_>,
        now: UnixMs,
        change: impl FnOnce(ListMut<'_>, ChunkLimits) -> T,
    ) -> StorageResult<Option<T>> {
        let limits = self.limits();
        let mut place = self.open_list(at, now)?;
        let Some(position) = place.position else {
            self.keep_scratch(place.form);
            return Ok(None);
        };
        match &mut place.form {
            Found::Small(chunk) => {
                let mut chunk = std::mem::take(chunk);
                let result = change(ListMut::Small(&mut chunk), limits);
                self.store_small_list(at, &place, chunk);
                Ok(Some(result))
            }
            Found::Large(index) => {
                let database = database_mut(&mut self.databases, at.db);
                let (result, left) = change_large(database, at, position, *index, self.clock, |list, changes| {
                    let result = change(ListMut::Large(list, changes), limits);
                    (result, list.len())
                });
                if left == 0 {
                    database.remove(at.slot, place.hash, position);
                }
                Ok(Some(result))
            }
        }
    }
}

/// Copies packed elements into the scratch buffer, with free space in front of them.
fn copy_to_scratch(scratch: &mut Vec<u8>, packed: &[u8], count: usize) -> Chunk {
    let mut bytes = std::mem::take(scratch);
    bytes.clear();
    bytes.resize(SCRATCH_HEADROOM_BYTES, 0);
    bytes.extend_from_slice(packed);
    Chunk::behind(bytes, SCRATCH_HEADROOM_BYTES, count)
}

fn fits_small(bytes: usize, count: usize, limits: ChunkLimits) -> bool {
    bytes <= SMALL_MAX_BYTES && limits.fits(bytes, count)
}

fn is_list(database: &Database, at: Address<'_>, index: u32) -> bool {
    matches!(database.slot(at.slot).expect("the key was found").large(index), Large::List(_))
}

fn change_large<T>(
    database: &mut Database,
    at: Address<'_>,
    position: usize,
    index: u32,
    clock: u32,
    change: impl FnOnce(&mut Quicklist, &mut Changes) -> T,
) -> T {
    database.change_large(at.slot, position, index, clock, |large, changes| match large {
        Large::List(list) => change(list, changes),
        _ => unreachable!("it was a list"),
    })
}

fn pack(element: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(packed::element_bytes(element.len()));
    packed::push(&mut bytes, element);
    bytes
}

const WITHIN: &str = "the caller has seen that the list has the index";

impl ListEngine for HashEngine {
    fn put_list(&mut self, at: Address<'_>, elements: Vec<Vec<u8>>, expires_at: Option<UnixMs>) -> StorageResult<()> {
        let hash = at.hash;
        let limits = self.limits();
        let bytes = elements.iter().map(|element| packed::element_bytes(element.len())).sum();
        let position = database_mut(&mut self.databases, at.db).find(at.slot, hash, at.key);
        let mut place = Place { hash, position, expires_at, form: Found::Large(0) };
        if elements.is_empty() || fits_small(bytes, elements.len(), limits) {
            let mut chunk = Chunk::behind(Vec::with_capacity(bytes + 2), 0, 0);
            elements.iter().for_each(|element| chunk.push(ListEnd::Tail, element, limits));
            place.form = Found::Small(Chunk::default());
            self.store_small_list(at, &place, chunk);
            return Ok(());
        }
        let mut list = Quicklist::new();
        elements.iter().for_each(|element| list.push(ListEnd::Tail, element, limits));
        let value = NewValue::Large(Large::List(Box::new(list)));
        let clock = self.clock;
        database_mut(&mut self.databases, at.db).put(at, hash, position, expires_at, value, clock);
        Ok(())
    }

    fn list(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<ListRead<'_>>> {
        Ok(self.list_elements(at, now)?.map(ListRead::Native))
    }

    fn list_push(&mut self, at: Address<'_>, end: ListEnd, elements: &[&[u8]], now: UnixMs) -> StorageResult<u64> {
        let limits = self.limits();
        let mut place = self.open_list(at, now)?;
        let clock = self.clock;
        let push_all = |list: &mut Quicklist, elements: &[&[u8]]| {
            elements.iter().for_each(|element| list.push(end, element, limits));
            list.len()
        };
        let mut chunk = match &mut place.form {
            Found::Small(chunk) => std::mem::take(chunk),
            Found::Large(index) => {
                let (index, position) = (*index, place.position.expect("a large list is at a key"));
                let database = database_mut(&mut self.databases, at.db);
                return Ok(change_large(database, at, position, index, clock, |list, changes| {
                    let start = if end == ListEnd::Head { 0 } else { list.len() };
                    changes.before_splice(list, start..start, elements.len() as u64, limits);
                    push_all(list, elements)
                }));
            }
        };
        for (done, element) in elements.iter().enumerate() {
            let bytes = chunk.packed().len() + packed::element_bytes(element.len());
            if !fits_small(bytes, chunk.len() + 1, limits) {
                let mut list = Quicklist::of_packed(chunk.packed(), limits);
                self.scratch = chunk.into_bytes().0;
                let len = push_all(&mut list, &elements[done..]);
                let value = NewValue::Large(Large::List(Box::new(list)));
                let database = database_mut(&mut self.databases, at.db);
                database.put(at, place.hash, place.position, place.expires_at, value, clock);
                return Ok(len);
            }
            chunk.push(end, element, limits);
        }
        let len = chunk.len() as u64;
        self.store_small_list(at, &place, chunk);
        Ok(len)
    }

    fn list_pop(
        &mut self,
        at: Address<'_>,
        end: ListEnd,
        count: u64,
        now: UnixMs,
        popped: &mut dyn FnMut(&[u8]),
    ) -> StorageResult<u64> {
        let taken = self.change_list(at, now, |list, limits| match list {
            ListMut::Small(chunk) => {
                let taken = count.min(chunk.len() as u64);
                chunk.pop(end, taken as usize, popped);
                taken
            }
            ListMut::Large(list, changes) => {
                let taken = count.min(list.len());
                let start = if end == ListEnd::Head { 0 } else { list.len() - taken };
                changes.before_splice(list, start..start + taken, 0, limits);
                list.pop(end, count, popped)
            }
        })?;
        Ok(taken.unwrap_or(0))
    }

    fn list_insert(&mut self, at: Address<'_>, index: u64, element: &[u8], now: UnixMs) -> StorageResult<()> {
        let done = self.change_list(at, now, |list, limits| match list {
            ListMut::Small(chunk) => chunk.splice(index as usize..index as usize, &pack(element), 1),
            ListMut::Large(list, changes) => {
                changes.before_splice(list, index..index, 1, limits);
                list.insert(index, element, limits);
            }
        })?;
        done.expect(WITHIN);
        Ok(())
    }

    fn list_set(&mut self, at: Address<'_>, index: u64, element: &[u8], now: UnixMs) -> StorageResult<()> {
        let done = self.change_list(at, now, |list, limits| match list {
            ListMut::Small(chunk) => chunk.splice(index as usize..index as usize + 1, &pack(element), 1),
            ListMut::Large(list, changes) => {
                changes.before_splice(list, index..index + 1, 1, limits);
                list.set(index, element, limits);
            }
        })?;
        done.expect(WITHIN);
        Ok(())
    }

    fn list_remove(&mut self, at: Address<'_>, ranges: &[Range<u64>], now: UnixMs) -> StorageResult<()> {
        let done = self.change_list(at, now, |list, limits| match list {
            ListMut::Small(chunk) => {
                ranges.iter().rev().for_each(|range| chunk.splice(range.start as usize..range.end as usize, &[], 0))
            }
            ListMut::Large(list, changes) => {
                changes.before_list_removal(list, ranges, limits);
                list.remove(ranges, limits);
            }
        })?;
        done.expect(WITHIN);
        Ok(())
    }
}
