//! Valkey's filter layout, in which an item's bits are spread over the whole sub-filter, and its RDB encoding.
//!
//! ```text
//! filter     := sub-filter count | expansion | error rate | tightening ratio | is seed random: 0 or 1 | sub-filter+
//! sub-filter := capacity | items, only in the last | bitmap
//! bitmap     := 1: u8 | bytes: u64 | bits per item: u32 | seed: 32 bytes | bits            one string, little-endian
//! ```

use std::f64::consts::LN_2;
use std::hash::Hasher;

use libm::{ceil, log, pow, round};
use siphasher::sip::SipHasher13;

use super::sizing::{PAGE_MAX_BYTES, Shape};
use super::{Filter, ItemHash};
use crate::codec::Reader;
use crate::types::extension::{RdbField, RdbFields};

/// Valkey's module type name and encoding version in RDB.
pub(crate) const VALKEY_RDB: (&str, u16) = ("bloomfltr", 1);
/// Limits a filter to 1 GiB, because DUMP must write all bits, including those of unwritten pages.
pub(super) const PAGES_MAX: u32 = (1 << 30) / PAGE_MAX_BYTES as u32;
/// Upper limit for the bits that one item sets. Even the smallest `f64` error rate needs fewer.
pub(super) const ITEM_BITS_MAX: u16 = 1100;
const BITMAP_VERSION: u8 = 1;
const LARGEST_PRIME: u64 = u64::MAX - 58;

type Page = (u32, Vec<u8>);

#[derive(Clone, Copy, Debug)]
pub struct ValkeyLayout {
    /// The keys of two SipHash-1-3 functions.
    pub(crate) seed: [u8; 32],
    /// The ratio of the error rates of consecutive sub-filters.
    pub(crate) tightening: f64,
}

impl ValkeyLayout {
    /// Supplies the other value when BF.INSERT has only one of SEED and TIGHTENING.
    pub(crate) const DEFAULT: Self = Self { seed: *b"kvorum: the default seed of bits", tightening: 0.5 };

    pub(super) fn hash(&self, item: &[u8]) -> ItemHash {
        let half = |key| {
            let mut hasher = SipHasher13::new_with_key(key);
            hasher.write(&(item.len() as u64).to_le_bytes());
            hasher.write(item);
            u128::from(hasher.finish())
        };
        let keys = self.seed.as_chunks().0;
        ItemHash(half(&keys[0]) | half(&keys[1]) << 64)
    }

    /// Computes the dimensions of the sub-filter at index `position`.
    pub(super) fn shape(&self, position: usize, capacity: u64, error_rate: f64) -> Shape {
        let rate = error_rate * pow(self.tightening, position as f64);
        let bytes = ceil(capacity as f64 * log(rate) / (-8.0 * (LN_2 * LN_2)));
        Shape::spread(bytes as u64, round(bytes * 8.0 / capacity as f64 * LN_2).max(1.0) as u16)
    }
}

/// Returns the position of an item's `index`-th bit in a sub-filter.
pub(super) fn bit_of(item: ItemHash, index: u16, shape: Shape) -> u64 {
    let (first, second) = (item.0 as u64, (item.0 >> 64) as u64);
    let word = match index {
        0 => first,
        1 => second,
        _ => first.wrapping_add(second.wrapping_mul(index.into())) % LARGEST_PRIME,
    };
    word % (shape.bytes() * 8)
}

fn integer(fields: &mut RdbFields<'_, '_>) -> Option<u64> {
    if let RdbField::Integer(number) = fields.next()? { Some(number) } else { None }
}

fn double(fields: &mut RdbFields<'_, '_>) -> Option<f64> {
    if let RdbField::Double(number) = fields.next()? { Some(number) } else { None }
}

impl Filter {
    /// Returns whether the filter uses Valkey's layout, so that Valkey can load it.
    pub(crate) fn has_valkey_layout(&self) -> bool {
        self.valkey.is_some()
    }

    /// Reads a filter and its pages from RDB fields. Returns `None` if it is malformed or exceeds a limit.
    pub(crate) fn from_valkey(fields: &mut RdbFields<'_, '_>) -> Option<(Self, Vec<Page>)> {
        let (count, expansion) = (integer(fields)?, integer(fields)?.try_into().ok()?);
        let (error_rate, tightening, _is_seed_random) = (double(fields)?, double(fields)?, integer(fields)?);
        let mut filter = Self { error_rate, expansion, items: 0, sub_filters: Vec::new(), valkey: None };
        let mut pages = Vec::new();
        for ordinal in 1..=count {
            let capacity = integer(fields)?;
            filter.items = filter.items.checked_add(if ordinal == count { integer(fields)? } else { capacity })?;
            let RdbField::String(bitmap) = fields.next()? else { return None };
            let mut header = Reader::new(&bitmap, "bitmap");
            let (version, bytes, item_bits) = (header.u8().ok()?, header.u64().ok()?, header.u32().ok()?);
            let (seed, bits) = (header.array().ok()?, &bitmap[bitmap.len() - header.remaining()..]);
            let layout = filter.valkey.get_or_insert_with(|| Box::new(ValkeyLayout { seed, tightening }));
            if (version, bytes, seed) != (BITMAP_VERSION, bits.len() as u64, layout.seed) || bits.is_empty() {
                return None;
            }
            let (first_page, shape) = (filter.page_count(), Shape::spread(bytes, item_bits.try_into().ok()?));
            filter.push(capacity, shape).ok()?;
            for (number, page) in (first_page..).zip(bits.chunks(shape.page_bytes.into())) {
                if page.iter().any(|&byte| byte != 0) {
                    pages.push_mut((number, page.to_vec())).1.resize(shape.page_bytes.into(), 0);
                }
            }
        }
        (fields.next().is_none() && filter.is_valid()).then_some((filter, pages))
    }

    /// Returns the filter's RDB fields, or `None` if it has kvorum's layout. `pages` must be in ascending order.
    pub(crate) fn to_valkey(&self, pages: &[Page]) -> Option<Vec<RdbField<'static>>> {
        use RdbField::{Double, Integer};
        let (layout, mut pages) = (self.valkey.as_ref()?, pages.iter().peekable());
        let mut fields = vec![Integer(self.sub_filter_count()), Integer(self.expansion.into())];
        fields.extend([Double(self.error_rate), Double(layout.tightening), Integer(1)]);
        for it in &self.sub_filters {
            let (bytes, end_page) = (it.shape.bytes(), it.first_page + it.shape.pages);
            let item_bits = u32::from(it.shape.item_bits).to_le_bytes();
            let mut bitmap = [&[BITMAP_VERSION][..], &bytes.to_le_bytes(), &item_bits, &layout.seed].concat();
            let start = bitmap.len();
            bitmap.reserve_exact(bytes as usize + usize::from(PAGE_MAX_BYTES));
            while let Some((number, page)) = pages.next_if(|page| page.0 < end_page) {
                bitmap.resize(start + (number - it.first_page) as usize * page.len(), 0);
                bitmap.extend(page);
            }
            bitmap.resize(start + bytes as usize, 0);
            fields.push(Integer(it.capacity));
            if end_page == self.page_count() {
                fields.push(Integer(it.capacity.saturating_sub(self.capacity() - self.items)));
            }
            fields.push(RdbField::String(bitmap.into()));
        }
        Some(fields)
    }
}
