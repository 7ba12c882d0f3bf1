//! Computes the size of a sub-filter. Uses `libm`, which unlike `std` gives the same results on every replica.

use libm::{ceil, exp, log, log2, pow, round, sqrt};

/// Maximum size of a page. Smaller pages would fill more unevenly, and larger ones cost more to rewrite. With its
/// number and header, a page of this size fits a 512-byte allocation.
pub(super) const PAGE_MAX_BYTES: u16 = 496;
const PAGE_MAX_BITS: f64 = PAGE_MAX_BYTES as f64 * 8.0;
/// Filters are sized for this fraction of the requested error rate, so that the real rate stays below the request.
const MARGIN: f64 = 0.85;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) pages: u32,
    pub(super) page_bytes: u16,
    pub(super) item_bits: u16,
    /// In Valkey's layout, the unused bytes of the last page. `None` means kvorum's layout.
    pub(super) padding_bytes: Option<u16>,
}

impl Shape {
    /// Computes the dimensions for a capacity and an error rate. The page count saturates instead of overflowing.
    pub(super) fn of(capacity: u64, error_rate: f64) -> Self {
        let rate = error_rate * MARGIN;
        // Plan for extra items: a false positive is not counted against the capacity, and a small filter's fill varies.
        let items = capacity as f64 * (1.0 + rate / 2.0) + sqrt(capacity as f64);
        let item_bits = round(-log2(rate));
        let bits_per_item = -item_bits / log(1.0 - pow(rate, 1.0 / item_bits));
        let bits = items * bits_per_item;
        if bits <= PAGE_MAX_BITS {
            return Self {
                pages: 1,
                page_bytes: ceil(bits / 64.0) as u16 * 8,
                item_bits: item_bits as u16,
                padding_bytes: None,
            };
        }
        let mut load = PAGE_MAX_BITS / bits_per_item;
        while rate_at(load, item_bits) > rate {
            load *= 0.98;
        }
        Self {
            pages: ceil(items / load) as u32,
            page_bytes: PAGE_MAX_BYTES,
            item_bits: item_bits as u16,
            padding_bytes: None,
        }
    }

    /// Computes the dimensions of a bitmap in Valkey's layout. The page count saturates instead of overflowing.
    pub(super) fn spread(bytes: u64, item_bits: u16) -> Self {
        let page_bytes = bytes.clamp(1, PAGE_MAX_BYTES.into());
        let pages = bytes.div_ceil(page_bytes).try_into().unwrap_or(u32::MAX);
        let padding_bytes = Some(((page_bytes - bytes % page_bytes) % page_bytes) as u16);
        Self { pages, page_bytes: page_bytes as u16, item_bits, padding_bytes }
    }

    pub(super) fn bytes(self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_bytes) - self.padding_bytes.map_or(0, u64::from)
    }
}

/// Returns the false-positive rate if the number of items per page is Poisson-distributed with mean `load`.
fn rate_at(load: f64, item_bits: f64) -> f64 {
    let spread = 8.0 * sqrt(load);
    let first = (load - spread).max(0.0) as u32;
    let (mut weight, mut weights, mut sum) = (1.0, 0.0, 0.0);
    for items in (first..(load + spread + 2.0 * item_bits) as u32).map(f64::from) {
        sum += weight * pow(1.0 - exp(-item_bits * items / PAGE_MAX_BITS), item_bits);
        weights += weight;
        weight *= load / (items + 1.0);
    }
    sum / weights
}
