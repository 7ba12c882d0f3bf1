//! Scalable Bloom filters.
//!
//! A filter is a sequence of sub-filters, and new items go into the last one. In kvorum's own layout each is a blocked
//! Bloom filter (Putze, Sanders and Singler, 2007): all bits of an item are in one page, so a lookup reads one page per
//! sub-filter, whatever the sub-filter's size. A page that was never written is not stored, and reads as zeros.
//!
//! ```text
//! head       := version: u8 = 1 | error rate: f64 | expansion: u16 | items: u64 | sub-filter+        little-endian
//! sub-filter := capacity: u64 | pages: u32 | bytes per page: u16 | bits per item: u8
//! ```
//!
//! Pages are numbered consecutively across all sub-filters. The hash function in `probe` is part of the format.
//!
//! A filter in Valkey's layout (`valkey`) has version 2, since feature level 6. Its head has `tightening ratio: f64 |
//! seed: 32 bytes` after `items`, and its sub-filters are `capacity: u64 | bytes: u64 | bits per item: u16`.

mod probe;
mod sizing;
#[cfg(test)]
mod tests;
mod valkey;

use std::ops::RangeInclusive;

pub(crate) use probe::{ItemHash, Probe};
use sizing::{PAGE_MAX_BYTES, Shape};
pub(crate) use valkey::{VALKEY_RDB, ValkeyLayout};

use super::extension::{Extension, ExtensionId, Identity, Malformed};
use crate::codec::{DecodeError, Reader};

const VERSION: u8 = 1;
const VALKEY_VERSION: u8 = 2;
/// Valid initial capacities, as in Redis.
pub(crate) const CAPACITIES: RangeInclusive<u64> = 1..=1 << 30;
/// Valid expansion rates, as in Redis. 0 means that the filter does not scale.
pub(crate) const EXPANSIONS: RangeInclusive<u64> = 0..=1 << 15;
/// kvorum's layout clamps error rates to this range. The maximum is Redis's; the minimum follows from the 128-bit hash.
const ERROR_RATES: RangeInclusive<f64> = 1e-24..=0.25;
/// Limits a filter to about 16 GiB.
const PAGES_MAX: u32 = 1 << 25;
/// Maximum capacity of a sub-filter in Valkey's layout, so that adding and expanding capacities cannot overflow.
const SUB_FILTER_CAPACITY_MAX: u64 = 1 << 40;
const SUB_FILTERS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BloomError {
    #[error("non scaling filter is full")]
    Full,
    #[error("the filter would exceed the limit of 16 GiB")]
    TooLarge,
    #[error("a filter in Valkey's layout is limited to 1 GiB, {SUB_FILTERS_MAX} sub-filters and an error rate above 0")]
    TooLargeForValkey,
    #[error("the filter would exceed the limit of {SUB_FILTERS_MAX} sub-filters")]
    TooManySubFilters,
}

#[derive(Clone, Copy, Debug)]
pub struct Parameters {
    /// The maximum probability of a false positive.
    pub error_rate: f64,
    /// Capacity of the first sub-filter, within [`CAPACITIES`].
    pub capacity: u64,
    /// The capacity ratio of consecutive sub-filters, within [`EXPANSIONS`].
    pub expansion: u16,
    /// `None` for kvorum's own layout.
    pub valkey: Option<ValkeyLayout>,
}

impl Parameters {
    /// Redis's defaults.
    pub const DEFAULT: Self = Self { error_rate: 0.01, capacity: 100, expansion: 2, valkey: None };
}

#[derive(Clone, Debug)]
struct SubFilter {
    capacity: u64,
    first_page: u32,
    shape: Shape,
}

/// A filter's head: everything except its bits.
#[derive(Clone, Debug)]
pub struct Filter {
    error_rate: f64,
    expansion: u16,
    items: u64,
    sub_filters: Vec<SubFilter>,
    valkey: Option<Box<ValkeyLayout>>,
}

impl Filter {
    /// Creates an empty filter. Fails if it would be too large.
    pub fn new(Parameters { error_rate, capacity, expansion, valkey }: Parameters) -> Result<Self, BloomError> {
        let error_rate =
            if valkey.is_some() { error_rate } else { error_rate.clamp(*ERROR_RATES.start(), *ERROR_RATES.end()) };
        let mut filter =
            Self { error_rate, expansion, items: 0, sub_filters: Vec::with_capacity(1), valkey: valkey.map(Box::new) };
        filter.grow(capacity)?;
        Ok(filter)
    }

    /// Adds a sub-filter. In kvorum's layout, the nth sub-filter of a scaling filter gets 1 / (n (n + 1)) of the error
    /// rate. These fractions sum to 1, like the usual 1 / 2^n, but allow late sub-filters a higher rate, which needs
    /// far fewer bits.
    fn grow(&mut self, capacity: u64) -> Result<(), BloomError> {
        if let Some(layout) = &self.valkey {
            return self.push(capacity, layout.shape(self.sub_filters.len(), capacity, self.error_rate));
        }
        let ordinal = self.sub_filters.len() + 1;
        let divisor = if self.expansion == 0 { 1 } else { ordinal * (ordinal + 1) };
        self.push(capacity, Shape::of(capacity, self.error_rate / divisor as f64))
    }

    fn push(&mut self, capacity: u64, shape: Shape) -> Result<(), BloomError> {
        let first_page = self.page_count();
        if self.sub_filters.len() == SUB_FILTERS_MAX {
            return Err(if self.valkey.is_some() {
                BloomError::TooLargeForValkey
            } else {
                BloomError::TooManySubFilters
            });
        }
        if self.valkey.is_some() && (shape.pages > valkey::PAGES_MAX - first_page || capacity > SUB_FILTER_CAPACITY_MAX)
        {
            return Err(BloomError::TooLargeForValkey);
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

    pub fn hash(&self, item: &[u8]) -> ItemHash {
        self.valkey.as_ref().map_or_else(|| ItemHash::of(item), |layout| layout.hash(item))
    }

    /// Returns an item's probes for each sub-filter, newest first.
    pub(crate) fn probes(&self, item: ItemHash) -> impl Iterator<Item = impl Iterator<Item = Probe>> {
        self.sub_filters.iter().rev().map(move |it| Probe::all(item, it.first_page, it.shape))
    }

    /// Counts a new item, scaling the filter if necessary, and returns the probes to set. The caller must have checked
    /// that no sub-filter contains the item. Fails, changing nothing, if the filter is full and cannot scale.
    pub fn admit(&mut self, item: ItemHash) -> Result<impl Iterator<Item = Probe> + use<>, BloomError> {
        if self.items == self.capacity() {
            let expansion = self.expansion().ok_or(BloomError::Full)?;
            self.grow(self.newest().capacity * expansion)?;
        }
        self.items += 1;
        Ok(Probe::all(item, self.newest().first_page, self.newest().shape))
    }

    pub fn items(&self) -> u64 {
        self.items
    }

    pub fn capacity(&self) -> u64 {
        self.sub_filters.iter().map(|it| it.capacity).sum()
    }

    /// Returns the expansion rate, or `None` if the filter does not scale.
    pub(crate) fn expansion(&self) -> Option<u64> {
        (self.expansion > 0).then_some(self.expansion.into())
    }

    pub(crate) fn sub_filter_count(&self) -> u64 {
        self.sub_filters.len() as u64
    }

    /// Returns the number of pages, including those never written.
    pub(crate) fn page_count(&self) -> u32 {
        self.sub_filters.last().map_or(0, |it| it.first_page + it.shape.pages)
    }

    /// Returns the filter's size once all pages have been written.
    pub(crate) fn full_bytes(&self) -> u64 {
        self.memory_bytes() as u64 + self.sub_filters.iter().map(|it| it.shape.bytes()).sum::<u64>()
    }

    fn is_valid(&self) -> bool {
        let is_fraction = |number: f64| number > 0.0 && number < 1.0;
        let is_sound = |SubFilter { capacity, shape, .. }: &SubFilter| {
            // Valkey allows error rates at which a sub-filter has fewer bits than its capacity.
            (self.valkey.is_some() || *capacity <= shape.bytes() * 8)
                && shape.bytes().min(*capacity) > 0
                && shape.page_bytes <= PAGE_MAX_BYTES
                && (1..=valkey::ITEM_BITS_MAX).contains(&shape.item_bits)
        };
        let are_rates_valid = match &self.valkey {
            Some(layout) => is_fraction(self.error_rate) && is_fraction(layout.tightening),
            None => ERROR_RATES.contains(&self.error_rate),
        };
        are_rates_valid
            && EXPANSIONS.contains(&self.expansion.into())
            && !self.sub_filters.is_empty()
            && self.sub_filters.iter().all(is_sound)
            && self.items <= self.capacity()
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (version, error_rate) = (reader.u8()?, f64::from_le_bytes(reader.array()?));
        let (expansion, items) = (reader.u16()?, reader.u64()?);
        let valkey = match version {
            VERSION => None,
            VALKEY_VERSION => {
                Some(ValkeyLayout { tightening: f64::from_le_bytes(reader.array()?), seed: reader.array()? })
            }
            _ => return Err(reader.error("an unknown version")),
        };
        let mut filter = Self { error_rate, expansion, items, sub_filters: Vec::new(), valkey: valkey.map(Box::new) };
        while reader.remaining() > 0 {
            let capacity = reader.u64()?;
            let shape = match valkey {
                Some(_) => Shape::spread(reader.u64()?, reader.u16()?),
                None => Shape {
                    pages: reader.u32()?,
                    page_bytes: reader.u16()?,
                    item_bits: reader.u8()?.into(),
                    padding_bytes: None,
                },
            };
            filter.push(capacity, shape).map_err(|_| reader.error("too many pages"))?;
        }
        if filter.is_valid() { Ok(filter) } else { Err(reader.error("invalid parameters")) }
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
        out.push(if self.valkey.is_some() { VALKEY_VERSION } else { VERSION });
        out.extend(self.error_rate.to_le_bytes());
        out.extend(self.expansion.to_le_bytes());
        out.extend(self.items.to_le_bytes());
        if let Some(layout) = &self.valkey {
            out.extend(layout.tightening.to_le_bytes());
            out.extend(layout.seed);
        }
        for SubFilter { capacity, shape, .. } in &self.sub_filters {
            out.extend(capacity.to_le_bytes());
            if self.valkey.is_some() {
                out.extend(shape.bytes().to_le_bytes());
                out.extend(shape.item_bits.to_le_bytes());
                continue;
            }
            out.extend(shape.pages.to_le_bytes());
            out.extend(shape.page_bytes.to_le_bytes());
            out.push(shape.item_bits as u8);
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        Self::read(&mut Reader::new(bytes, "Bloom filter")).map_err(|_| Malformed("an invalid Bloom filter"))
    }

    fn memory_bytes(&self) -> usize {
        // A script can store this figure (from BF.INFO), so it must be equal on all replicas and cannot use `size_of`.
        48 + 24 * self.sub_filters.len()
    }

    fn accepts_page(&self, number: u32, page: &[u8]) -> bool {
        let owner = self.sub_filters.partition_point(|it| it.first_page + it.shape.pages <= number);
        self.sub_filters.get(owner).is_some_and(|it| page.len() == usize::from(it.shape.page_bytes))
    }

    fn pages_of(&self, item: &[u8], visit: &mut dyn FnMut(u32)) {
        self.probes(self.hash(item)).flatten().for_each(|probe| visit(probe.page()));
    }
}
