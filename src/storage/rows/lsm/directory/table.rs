//! A compact hash table from fingerprints to payloads of one size.
//!
//! ```text
//! entry := fingerprint: 12 bytes | payload          an empty entry is all zeros
//! ```
//!
//! The table consists of *segments*, each for the fingerprints with one prefix, so that resizing never moves more than
//! one segment. A segment uses linear probing and keeps its entries sorted, which ends an unsuccessful search early and
//! makes resizing one sequential pass. It can thus afford to resize often, and is always 76 to 90% full.

use super::budget::{Budget, Memory};

pub(super) const FINGERPRINT_BYTES: usize = 12;
const LOAD_MIN_PERCENT: usize = 76;
const LOAD_NEW_PERCENT: usize = 82;
const LOAD_MAX_PERCENT: usize = 90;
/// A segment with this many entries splits instead of growing. Moving them takes a few milliseconds.
const SPLIT_ENTRIES: usize = if cfg!(test) { 1 << 11 } else { 1 << 17 };
/// Entries after the last home position, because probing does not wrap around.
const SPARE_ENTRIES: usize = 128;
const PAGE_BYTES: usize = 4096;
/// A larger table is unmapped by a thread of its own, because its owner may hold the store's lock.
const QUICKLY_UNMAPPED_MAX_BYTES: usize = 16 << 20;

/// 95 bits of a key's hash. The lowest bit is set, to tell an entry from an empty one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fingerprint {
    high: u64,
    low: u32,
}

impl Fingerprint {
    pub(super) fn new(high: u64, low: u32) -> Self {
        Self { high, low: low | 1 }
    }

    #[inline]
    fn of(entry: &[u8]) -> Option<Self> {
        let (high, rest) = entry.split_first_chunk()?;
        let low = u32::from_ne_bytes(*rest.first_chunk()?);
        (low != 0).then(|| Self { high: u64::from_ne_bytes(*high), low })
    }
}

/// The budget has no memory for a larger segment.
#[derive(Debug)]
pub(super) struct Full;

pub(super) struct Table {
    /// Sorted by prefix. Empty until the first insertion.
    segments: Vec<Segment>,
    entry_bytes: usize,
    budget: &'static Budget,
}

impl Table {
    pub(super) fn new(payload_bytes: usize, budget: &'static Budget) -> Self {
        Self { segments: Vec::new(), entry_bytes: FINGERPRINT_BYTES + payload_bytes, budget }
    }

    /// Returns the most memory that an entry takes in a large table.
    pub(super) const fn entry_max_bytes(payload_bytes: usize) -> usize {
        ((FINGERPRINT_BYTES + payload_bytes) * 100).div_ceil(LOAD_MIN_PERCENT)
    }

    pub(super) fn bytes(&self) -> usize {
        self.segments.iter().map(|segment| segment.memory.mapping.bytes().len()).sum()
    }

    #[inline]
    fn segment_of(&self, key: Fingerprint) -> Option<usize> {
        self.segments.partition_point(|segment| segment.prefix.start <= key.high).checked_sub(1)
    }

    #[inline]
    pub(super) fn get(&self, key: Fingerprint) -> Option<&[u8]> {
        let segment = &self.segments[self.segment_of(key)?];
        Some(&segment.entry(segment.find(key).ok()?)[FINGERPRINT_BYTES..])
    }

    /// Adds or replaces an entry. Returns whether it is new.
    pub(super) fn insert(&mut self, key: Fingerprint, payload: &[u8]) -> Result<bool, Full> {
        if self.segments.is_empty() {
            self.segments.push(self.build(Prefix::default(), 0, std::iter::empty())?);
        }
        loop {
            let number = self.segment_of(key).expect("the first segment starts at zero");
            let segment = &mut self.segments[number];
            match segment.find(key) {
                Ok(at) => {
                    segment.write(at, key, payload);
                    return Ok(false);
                }
                Err(at) if segment.open(at) => {
                    segment.write(at, key, payload);
                    return Ok(true);
                }
                Err(_) => self.grow(number)?,
            }
        }
    }

    /// Returns whether the entry existed.
    pub(super) fn remove(&mut self, key: Fingerprint) -> bool {
        let Some(number) = self.segment_of(key) else { return false };
        let Ok(at) = self.segments[number].find(key) else { return false };
        self.segments[number].close(at);
        let old = &self.segments[number];
        if old.len * 100 < old.homes * LOAD_MIN_PERCENT
            && self.bytes_for(old.len) < old.memory.mapping.bytes().len()
            && let Ok(smaller) = self.build(old.prefix, old.len, old.entries())
        {
            self.segments[number] = smaller;
        }
        true
    }

    fn grow(&mut self, number: usize) -> Result<(), Full> {
        let old = &self.segments[number];
        if old.len < SPLIT_ENTRIES {
            // A segment can also be full because its last entries have used up the spare ones.
            let room = old.len.max(old.homes * LOAD_MAX_PERCENT / 100);
            self.segments[number] = self.build(old.prefix, room, old.entries())?;
            return Ok(());
        }
        let [lower, upper] = old.prefix.halves();
        let lower_len = old.entries().take_while(|(key, _)| key.high < upper.start).count();
        let halves = [
            self.build(lower, lower_len, old.entries().take(lower_len))?,
            self.build(upper, old.len - lower_len, old.entries().skip(lower_len))?,
        ];
        self.segments.splice(number..=number, halves);
        Ok(())
    }

    fn bytes_for(&self, entries: usize) -> usize {
        ((entries * 100 / LOAD_NEW_PERCENT + SPARE_ENTRIES) * self.entry_bytes).next_multiple_of(PAGE_BYTES)
    }

    /// Makes a segment for `room` entries, and fills it with sorted `entries`.
    fn build<'e>(
        &self,
        prefix: Prefix,
        room: usize,
        entries: impl Iterator<Item = (Fingerprint, &'e [u8])>,
    ) -> Result<Segment, Full> {
        let (bytes, entry_bytes) = (self.bytes_for(room), self.entry_bytes);
        let (memory, homes) = (self.budget.take(bytes).ok_or(Full)?, bytes / entry_bytes - SPARE_ENTRIES);
        let (mut segment, mut next) = (Segment { prefix, len: 0, homes, entry_bytes, memory }, 0);
        for (key, payload) in entries {
            let at = segment.home(key).max(next);
            if at == segment.last() {
                return Err(Full);
            }
            segment.write(at, key, payload);
            (next, segment.len) = (at + 1, segment.len + 1);
        }
        Ok(segment)
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        if self.bytes() > QUICKLY_UNMAPPED_MAX_BYTES {
            let mappings = Vec::from_iter(self.segments.drain(..).map(|segment| segment.memory.mapping));
            // If no thread can be started, this one drops the closure.
            drop(std::thread::Builder::new().name("kvorum-unmap".to_owned()).spawn(move || drop(mappings)));
        }
    }
}

/// The fingerprints that share their first `bits` with `start`.
#[derive(Clone, Copy, Default)]
struct Prefix {
    start: u64,
    bits: u32,
}

impl Prefix {
    fn halves(self) -> [Self; 2] {
        let bits = self.bits + 1;
        [0, 1 << (u64::BITS - bits)].map(|bit| Self { start: self.start | bit, bits })
    }
}

/// An entry is at its *home* position or after it, with no empty entry in between.
struct Segment {
    prefix: Prefix,
    len: usize,
    /// The number of home positions.
    homes: usize,
    entry_bytes: usize,
    memory: Memory,
}

impl Segment {
    /// Returns the last position. It is always empty, and so ends every search.
    fn last(&self) -> usize {
        self.homes + SPARE_ENTRIES - 1
    }

    #[inline]
    fn home(&self, key: Fingerprint) -> usize {
        ((u128::from(key.high << self.prefix.bits) * self.homes as u128) >> u64::BITS) as usize
    }

    #[inline]
    fn entry(&self, at: usize) -> &[u8] {
        &self.memory.mapping.bytes()[at * self.entry_bytes..][..self.entry_bytes]
    }

    fn entries(&self) -> impl Iterator<Item = (Fingerprint, &[u8])> {
        let all = self.memory.mapping.bytes().chunks_exact(self.entry_bytes);
        all.filter_map(|entry| Some((Fingerprint::of(entry)?, &entry[FINGERPRINT_BYTES..])))
    }

    /// Returns the position of an entry, or else the position at which it belongs.
    #[inline]
    fn find(&self, key: Fingerprint) -> Result<usize, usize> {
        let mut at = self.home(key);
        loop {
            match Fingerprint::of(self.entry(at)) {
                Some(other) if other < key => at += 1,
                other => return if other == Some(key) { Ok(at) } else { Err(at) },
            }
        }
    }

    #[inline]
    fn write(&mut self, at: usize, key: Fingerprint, payload: &[u8]) {
        let entry = &mut self.memory.mapping.bytes_mut()[at * self.entry_bytes..][..self.entry_bytes];
        entry[..8].copy_from_slice(&key.high.to_ne_bytes());
        entry[8..FINGERPRINT_BYTES].copy_from_slice(&key.low.to_ne_bytes());
        entry[FINGERPRINT_BYTES..].copy_from_slice(payload);
    }

    /// Makes room for a new entry at a position. Returns false if the segment must grow first.
    fn open(&mut self, at: usize) -> bool {
        let empty = (at..self.last()).find(|&next| Fingerprint::of(self.entry(next)).is_none());
        let Some(empty) = empty.filter(|_| self.len * 100 < self.homes * LOAD_MAX_PERCENT) else { return false };
        let width = self.entry_bytes;
        self.memory.mapping.bytes_mut().copy_within(at * width..empty * width, (at + 1) * width);
        self.len += 1;
        true
    }

    /// Removes an entry, and moves the entries that it displaced towards their homes.
    fn close(&mut self, at: usize) {
        let stays = |next: &usize| Fingerprint::of(self.entry(*next)).is_none_or(|key| self.home(key) == *next);
        let end = (at + 1..self.last()).find(stays).unwrap_or(self.last());
        let (width, bytes) = (self.entry_bytes, self.memory.mapping.bytes_mut());
        bytes.copy_within((at + 1) * width..end * width, at * width);
        bytes[(end - 1) * width..end * width].fill(0);
        self.len -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::rng::Rng;

    fn key(number: u64) -> Fingerprint {
        // Pairs of keys differ only in their low bits.
        Fingerprint::new(Rng::new(number / 2).next_u64(), (number as u32 % 2) << 1)
    }

    #[test]
    fn a_table_follows_its_model_and_stays_small_while_it_grows_and_shrinks() {
        static BUDGET: Budget = Budget::new();
        let (mut table, mut model, mut rng) = (Table::new(6, &BUDGET), BTreeMap::new(), Rng::new(1));
        for inserts_of_ten in [9, 1, 6, 0] {
            for step in 0..40_000 {
                let (number, payload) = (rng.below(20_000), rng.next_u64().to_le_bytes());
                if rng.below(10) < inserts_of_ten {
                    let is_new = model.insert(number, payload).is_none();
                    assert_eq!(table.insert(key(number), &payload[..6]).unwrap(), is_new);
                } else {
                    assert_eq!(table.remove(key(number)), model.remove(&number).is_some());
                }
                let fixed_bytes = table.segments.len() * 2 * PAGE_BYTES;
                assert!(table.bytes() <= model.len() * 24 + fixed_bytes, "step {step}");
            }
            assert!(table.segments.len() >= 8);
            assert_eq!(table.bytes(), BUDGET.used_bytes());
            for number in 0..20_000 {
                assert_eq!(table.get(key(number)), model.get(&number).map(|payload| &payload[..6]));
            }
        }
        drop(table);
        assert_eq!((BUDGET.used_bytes(), Table::entry_max_bytes(6)), (0, 24));
    }

    #[test]
    fn entries_that_crowd_the_end_are_kept_or_refused() {
        static BUDGET: Budget = Budget::new();
        let mut table = Table::new(0, &BUDGET);
        BUDGET.set_limit(1 << 20);
        let crowded = |number: u32| Fingerprint::new(u64::MAX, number << 1);
        let kept = (0..1000).take_while(|&number| table.insert(crowded(number), &[]).is_ok()).count();
        assert_eq!(kept, SPARE_ENTRIES);
        assert!((0..kept as u32).all(|number| table.remove(crowded(number))));
    }
}
