//! Scalable Bloom filters.
//!
//! A filter is a sequence of sub-filters, of which the last takes new items. Each is a blocked Bloom filter (Putze, Sanders and
//! Singler, 2007): all bits of an item are in one page, so a command reads one page of each sub-filter, whatever its size. A
//! page that was never written does not exist, and counts as zeros.
//!
//! ```text
//! head       := version: u8 = 1 | error rate: f64 | expansion: u16 | items: u64 | sub-filter+        little-endian
//! sub-filter := capacity: u64 | pages: u32 | bytes of a page: u16 | bits of an item: u8
//! ```
//!
//! Pages are numbered through all sub-filters. `probe` has the hash function, which is part of the format.

mod probe;
mod sizing;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

pub use probe::{ItemHash, Probe};
use sizing::{PAGE_MAX_BYTES, Shape};

use super::extension::{Extension, ExtensionId, Identity, Malformed};
use crate::codec::{DecodeError, Reader};

const VERSION: u8 = 1;
/// Initial capacities, as in Redis.
pub const CAPACITIES: RangeInclusive<u64> = 1..=1 << 30;
/// Expansion rates, as in Redis. A filter with 0 does not scale.
pub const EXPANSIONS: RangeInclusive<u64> = 0..=1 << 15;
/// Other rates are clamped: above as in Redis, and below because the hash has 128 bits.
const ERROR_RATES: RangeInclusive<f64> = 1e-24..=0.25;
/// 16 GiB.
const PAGES_MAX: u32 = 1 << 25;
const SUB_FILTERS_MAX: usize = 1024;

/// Why a filter cannot be created, or takes no more items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BloomError {
    /// It has its capacity and does not scale.
    #[error("non scaling filter is full")]
    Full,
    /// It would have too many pages.
    #[error("the filter would exceed the limit of 16 GiB")]
    TooLarge,
    /// It would have too many sub-filters.
    #[error("the filter would exceed the limit of {SUB_FILTERS_MAX} sub-filters")]
    TooManySubFilters,
}

/// What a filter is created with.
#[derive(Clone, Copy, Debug)]
pub struct Parameters {
    /// The bound on the probability of a false positive.
    pub error_rate: f64,
    /// Items of the first sub-filter; one of [`CAPACITIES`].
    pub capacity: u64,
    /// The factor between the capacities of sub-filters; one of [`EXPANSIONS`].
    pub expansion: u16,
}

impl Parameters {
    /// Those of Redis.
    pub const DEFAULT: Self = Self { error_rate: 0.01, capacity: 100, expansion: 2 };
}

#[derive(Clone, Debug)]
struct SubFilter {
    capacity: u64,
    first_page: u32,
    shape: Shape,
}

/// The head of a filter: everything but its bits.
#[derive(Clone, Debug)]
pub struct Filter {
    error_rate: f64,
    expansion: u16,
    items: u64,
    sub_filters: Vec<SubFilter>,
}

impl Filter {
    /// An empty filter.
    ///
    /// # Errors
    /// When it would be too large.
    pub fn new(Parameters { error_rate, capacity, expansion }: Parameters) -> Result<Self, BloomError> {
        let error_rate = error_rate.clamp(*ERROR_RATES.start(), *ERROR_RATES.end());
        let mut filter = Self { error_rate, expansion, items: 0, sub_filters: Vec::with_capacity(1) };
        filter.grow(capacity)?;
        Ok(filter)
    }

    /// Adds a sub-filter. The nth gets 1 / (n (n + 1)) of the error rate. These shares add up to 1 as halves would, but late
    /// sub-filters need far fewer bits.
    fn grow(&mut self, capacity: u64) -> Result<(), BloomError> {
        let ordinal = self.sub_filters.len() + 1;
        let divisor = if self.expansion == 0 { 1 } else { ordinal * (ordinal + 1) };
        self.push(capacity, Shape::of(capacity, self.error_rate / divisor as f64))
    }

    fn push(&mut self, capacity: u64, shape: Shape) -> Result<(), BloomError> {
        let first_page = self.page_count();
        if self.sub_filters.len() == SUB_FILTERS_MAX {
            return Err(BloomError::TooManySubFilters);
        }
        if shape.pages > PAGES_MAX - first_page {
            return Err(BloomError::TooLarge);
        }
        self.sub_filters.push(SubFilter { capacity, first_page, shape });
        Ok(())
    }

    fn newest(&self) -> &SubFilter {
        self.sub_filters.last().expect("a filter has a sub-filter")
    }

    /// The bits of an item in each sub-filter, newest first.
    pub fn probes(&self, item: ItemHash) -> impl Iterator<Item = Probe> {
        self.sub_filters.iter().rev().map(move |it| Probe::new(item, it.first_page, it.shape))
    }

    /// Counts an item that no sub-filter has, and returns the bits to set.
    ///
    /// # Errors
    /// When there is no room. The filter is unchanged then.
    pub fn admit(&mut self, item: ItemHash) -> Result<Probe, BloomError> {
        if self.items == self.capacity() {
            let expansion = self.expansion().ok_or(BloomError::Full)?;
            self.grow(self.newest().capacity * expansion)?;
        }
        self.items += 1;
        Ok(Probe::new(item, self.newest().first_page, self.newest().shape))
    }

    /// The number of items that were admitted.
    pub fn items(&self) -> u64 {
        self.items
    }

    /// The number of items at which it has to scale.
    pub fn capacity(&self) -> u64 {
        self.sub_filters.iter().map(|it| it.capacity).sum()
    }

    /// The expansion rate, if it scales.
    pub fn expansion(&self) -> Option<u64> {
        (self.expansion > 0).then_some(self.expansion.into())
    }

    /// The number of sub-filters.
    pub fn sub_filter_count(&self) -> u64 {
        self.sub_filters.len() as u64
    }

    /// The number of pages, written or not.
    pub fn page_count(&self) -> u32 {
        self.sub_filters.last().map_or(0, |it| it.first_page + it.shape.pages)
    }

    /// Its size once all pages are written.
    pub fn full_bytes(&self) -> u64 {
        self.memory_bytes() as u64 + self.sub_filters.iter().map(|it| it.shape.bytes()).sum::<u64>()
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (version, error_rate) = (reader.u8()?, f64::from_le_bytes(reader.array()?));
        let mut filter = Self { error_rate, expansion: reader.u16()?, items: reader.u64()?, sub_filters: Vec::new() };
        let mut is_valid =
            version == VERSION && ERROR_RATES.contains(&error_rate) && EXPANSIONS.contains(&filter.expansion.into());
        while is_valid && (reader.remaining() > 0 || filter.sub_filters.is_empty()) {
            let capacity = reader.u64()?;
            let shape = Shape { pages: reader.u32()?, page_bytes: reader.u16()?, item_bits: reader.u8()? };
            is_valid = (1..=shape.bytes() * 8).contains(&capacity)
                && shape.page_bytes <= PAGE_MAX_BYTES
                && shape.item_bits > 0
                && filter.push(capacity, shape).is_ok();
        }
        if is_valid && filter.items <= filter.capacity() { Ok(filter) } else { Err(reader.error("invalid parameters")) }
    }
}

impl Extension for Filter {
    const IDENTITY: Identity = Identity {
        id: ExtensionId(2),
        type_name: "MBbloom--",
        module: ("bf", 80800),
        category: "@bloom",
        title: "Bloom filters",
        rdb: ("kvorum-bf", 1),
    };

    fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.memory_bytes());
        out.push(VERSION);
        out.extend(self.error_rate.to_le_bytes());
        out.extend(self.expansion.to_le_bytes());
        out.extend(self.items.to_le_bytes());
        for SubFilter { capacity, shape, .. } in &self.sub_filters {
            out.extend(capacity.to_le_bytes());
            out.extend(shape.pages.to_le_bytes());
            out.extend(shape.page_bytes.to_le_bytes());
            out.push(shape.item_bits);
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        Self::read(&mut Reader::new(bytes, "Bloom filter")).map_err(|_| Malformed("an invalid Bloom filter"))
    }

    fn memory_bytes(&self) -> usize {
        // Scripts can store this figure, so it must not follow the layout of the structs.
        48 + 24 * self.sub_filters.len()
    }

    fn accepts_page(&self, number: u32, page: &[u8]) -> bool {
        let owner = self.sub_filters.partition_point(|it| it.first_page + it.shape.pages <= number);
        self.sub_filters.get(owner).is_some_and(|it| page.len() == usize::from(it.shape.page_bytes))
    }

    fn pages_of(&self, item: &[u8], visit: &mut dyn FnMut(u32)) {
        self.probes(ItemHash::of(item)).for_each(|probe| visit(probe.page()));
    }
}
