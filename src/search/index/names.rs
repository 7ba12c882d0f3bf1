//! A slab of named items, with lookup by name and iteration in name order.

use std::sync::Arc;

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::pages::Sorted;
use super::slab::Slab;
use crate::types::keyed_hash::keyed_hash;

/// The names are split over many hash tables, so that resizing a table or copying it on write stays fast.
const TABLES: usize = 64;
/// Up to this many names, a single hash table is used.
const SINGLE_TABLE_MAX: usize = 4096;

#[derive(Clone, Default)]
pub(super) struct Names<T> {
    items: Slab<(SmallVec<[u8; 16]>, T)>,
    tables: Vec<Arc<HashTable<u32>>>,
    sorted: Sorted<u32>,
}

impl<T: Clone + Default> Names<T> {
    pub(super) fn len(&self) -> usize {
        self.sorted.len()
    }

    /// Returns an exclusive upper bound on the item numbers.
    pub(super) fn end(&self) -> u32 {
        self.items.end()
    }

    pub(super) fn name(&self, number: u32) -> &[u8] {
        &self.items[number].0
    }

    /// Picks a table by the middle bits of the hash, because the table itself uses the lowest and highest bits.
    fn table_of(&self, hash: u64) -> usize {
        (hash >> 40) as usize & self.tables.len().saturating_sub(1)
    }

    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<u32> {
        let hash = keyed_hash(name);
        self.tables.get(self.table_of(hash))?.find(hash, |&number| self.name(number) == name).copied()
    }

    /// Inserts an item and returns its number. The name must not exist yet.
    pub(super) fn insert(&mut self, name: &[u8], item: T) -> u32 {
        if self.tables.is_empty() || (self.tables.len() == 1 && self.len() == SINGLE_TABLE_MAX) {
            self.tables = vec![Default::default(); if self.len() == 0 { 1 } else { TABLES }];
            Vec::from_iter(self.starting(b"")).into_iter().for_each(|number| self.enter(number));
        }
        let number = self.items.insert((SmallVec::from_slice(name), item));
        self.sorted.insert(number, |&other| *self.items[other].0 < *name);
        self.enter(number);
        number
    }

    fn enter(&mut self, number: u32) {
        let hash_of = |&number: &u32| keyed_hash(&self.items[number].0);
        let table = self.table_of(hash_of(&number));
        Arc::make_mut(&mut self.tables[table]).insert_unique(hash_of(&number), number, hash_of);
    }

    pub(super) fn remove(&mut self, number: u32) {
        let hash_of = |&number: &u32| keyed_hash(&self.items[number].0);
        let table = self.table_of(hash_of(&number));
        let table = Arc::make_mut(&mut self.tables[table]);
        if let Ok(entry) = table.find_entry(hash_of(&number), |&other| other == number) {
            entry.remove();
        }
        if table.len() < table.capacity() / 8 {
            table.shrink_to_fit(hash_of);
        }
        self.sorted.remove(number, |&other| self.items[other].0 < self.items[number].0);
        self.items.remove(number);
    }

    /// Iterates over the item numbers in name order, starting at `name`.
    pub(super) fn starting(&self, name: &[u8]) -> impl Iterator<Item = u32> {
        self.sorted.starting(move |&other| self.name(other) < name)
    }

    pub(super) fn table_bytes(&self) -> usize {
        self.tables.iter().map(|table| table.allocation_size()).sum()
    }
}

impl<T: Clone + Default> std::ops::Index<u32> for Names<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        &self.items[number].1
    }
}

impl<T: Clone + Default> std::ops::IndexMut<u32> for Names<T> {
    fn index_mut(&mut self, number: u32) -> &mut T {
        &mut self.items[number].1
    }
}
