//! JSON objects. Members are in insertion order, except that a removal moves the last member into the gap.

use std::sync::Arc;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::value::{CONTAINER_BYTES, release_spare};
use super::{Text, Value};
use crate::types::compaction::{Compaction, DONE, Step};
use crate::types::keyed_hash::keyed_hash;

/// An object gets a hash index once it has more members than this. Until then it is searched linearly.
const LINEAR_MEMBERS_MAX: usize = 32;

const MEMBER_BYTES: usize = 32;

/// Average index size per member.
const INDEX_ENTRY_BYTES: usize = 8;

/// A JSON object with unique member names.
#[derive(Clone, Debug, Default)]
pub struct Object(Arc<Members>);

#[derive(Clone, Debug, Default)]
struct Members {
    list: Vec<(Text, Value)>,
    /// Member positions by name, for large objects. No result depends on its iteration order.
    index: Option<Box<HashTable<u32>>>,
}

fn hash_at(list: &[(Text, Value)], position: u32) -> u64 {
    keyed_hash(list[position as usize].0.as_bytes())
}

impl Members {
    fn position(&self, name: &[u8]) -> Option<usize> {
        let Some(index) = &self.index else { return self.list.iter().position(|(other, _)| other.as_bytes() == name) };
        index.find(keyed_hash(name), |&at| self.list[at as usize].0.as_bytes() == name).map(|&at| at as usize)
    }

    /// Removes duplicate names and builds the index if needed. A repeated name keeps its first position and last value.
    fn new(mut list: Vec<(Text, Value)>) -> Self {
        let mut index = (list.len() > LINEAR_MEMBERS_MAX).then(|| Box::new(HashTable::with_capacity(list.len())));
        let mut kept = 0;
        for next in 0..list.len() {
            let name = &list[next].0;
            let earlier = match &mut index {
                None => list[..kept].iter().position(|(other, _)| other == name),
                Some(index) => {
                    let is_same = |&at: &u32| list[at as usize].0 == *name;
                    match index.entry(keyed_hash(name.as_bytes()), is_same, |&at| hash_at(&list, at)) {
                        Entry::Occupied(entry) => Some(*entry.get() as usize),
                        Entry::Vacant(entry) => {
                            entry.insert(kept as u32);
                            None
                        }
                    }
                }
            };
            list.swap(earlier.unwrap_or(kept), next);
            kept += usize::from(earlier.is_none());
        }
        list.truncate(kept);
        let mut members = Self { list, index };
        members.release_spare();
        members
    }

    fn release_spare(&mut self) {
        if release_spare(&mut self.list)
            && let Some(index) = &mut self.index
        {
            index.shrink_to_fit(|&at| hash_at(&self.list, at));
        }
    }
}

impl Object {
    pub fn len(&self) -> usize {
        self.0.list.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.list.is_empty()
    }

    pub fn position(&self, name: &str) -> Option<usize> {
        self.0.position(name.as_bytes())
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.position(name).map(|position| &self.0.list[position].1)
    }

    pub(crate) fn get_index(&self, position: usize) -> Option<(&Text, &Value)> {
        self.0.list.get(position).map(|(name, value)| (name, value))
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Text, &Value)> + DoubleEndedIterator {
        self.0.list.iter().map(|(name, value)| (name, value))
    }

    pub(super) fn value_mut(&mut self, position: usize) -> Option<&mut Value> {
        Arc::make_mut(&mut self.0).list.get_mut(position).map(|(_, value)| value)
    }

    /// Appends a member. Its name must be new.
    pub(super) fn push(&mut self, name: Text, value: Value) {
        let members = Arc::make_mut(&mut self.0);
        let position = members.list.len() as u32;
        members.list.push((name, value));
        if let Some(index) = &mut members.index {
            index.insert_unique(hash_at(&members.list, position), position, |&at| hash_at(&members.list, at));
        } else if members.list.len() > LINEAR_MEMBERS_MAX {
            *members = Members::new(std::mem::take(&mut members.list));
        }
    }

    /// Removes a member in constant time. As in Redis, the last member takes its position.
    pub(super) fn remove(&mut self, name: &Text) -> Option<(usize, Value)> {
        let position = self.0.position(name.as_bytes())? as u32;
        let members = Arc::make_mut(&mut self.0);
        if let Some(index) = &mut members.index {
            if let Ok(entry) = index.find_entry(hash_at(&members.list, position), |&at| at == position) {
                entry.remove();
            }
            let last = members.list.len() as u32 - 1;
            if let Some(moved) = index.find_mut(hash_at(&members.list, last), |&at| at == last) {
                *moved = position;
            }
        }
        let (_, value) = members.list.swap_remove(position as usize);
        members.release_spare();
        Some((position as usize, value))
    }

    /// Undoes [`remove`](Self::remove).
    pub(super) fn restore(&mut self, position: usize, name: Text, value: Value) {
        let (members, mut last) = (Arc::make_mut(&mut self.0), (name, value));
        if let Some(member) = members.list.get_mut(position) {
            std::mem::swap(member, &mut last);
            if let Some(index) = &mut members.index {
                let position = position as u32;
                if let Ok(entry) = index.find_entry(keyed_hash(last.0.as_bytes()), |&at| at == position) {
                    entry.remove();
                }
                index.insert_unique(hash_at(&members.list, position), position, |&at| hash_at(&members.list, at));
            }
        }
        self.push(last.0, last.1);
    }

    /// Returns the memory of an object with `len` members, excluding the heap memory of their names and values.
    pub(super) const fn heap_bytes_for(len: usize) -> usize {
        CONTAINER_BYTES + len * if len > LINEAR_MEMBERS_MAX { MEMBER_BYTES + INDEX_ENTRY_BYTES } else { MEMBER_BYTES }
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Step {
        let Some(Members { list, index }) = compaction.arc(&mut self.0, Members::default) else { return DONE };
        compaction.vec(list);
        if let Some(index) = index.as_mut().map(|index| compaction.boxed(index, HashTable::new))
            && index.iter().next().is_some_and(|first| compaction.must_move(first, index.allocation_size()))
        {
            *index = index.clone();
        }
        compaction.each(list.len(), |compaction, position| {
            let (name, value) = &mut list[position];
            name.compact(compaction);
            value.compact(compaction)
        })
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|(name, value)| other.get(name) == Some(value))
    }
}

impl From<Vec<(Text, Value)>> for Object {
    fn from(members: Vec<(Text, Value)>) -> Self {
        Self(Arc::new(Members::new(members)))
    }
}

impl FromIterator<(Text, Value)> for Object {
    fn from_iter<I: IntoIterator<Item = (Text, Value)>>(members: I) -> Self {
        Vec::from_iter(members).into()
    }
}
