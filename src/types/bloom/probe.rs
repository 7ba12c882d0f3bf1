//! Maps an item to its bits.
//!
//! In kvorum's layout, an item's hash is its unseeded XXH3-128. Each sub-filter derives a sequence of words from the
//! hash: the first selects the page, and each further word one bit. Double hashing would be cheaper, but a page has too
//! few distinct arithmetic progressions for low error rates.

use twox_hash::XxHash3_128;

use super::sizing::Shape;
use super::valkey;

#[derive(Clone, Copy)]
pub struct ItemHash(pub(super) u128);

impl ItemHash {
    pub(super) fn of(item: &[u8]) -> Self {
        Self(XxHash3_128::oneshot(item))
    }
}

/// The finaliser of SplitMix64.
fn mix(word: u64) -> u64 {
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

/// The bits of one item in one page.
pub struct Probe {
    item: ItemHash,
    first_page: u32,
    shape: Shape,
    /// In Valkey's layout a probe is a single bit. This is its position in the sub-filter.
    bit: Option<u64>,
}

impl Probe {
    /// Returns an item's probes in one sub-filter: a single probe, or one per bit in Valkey's layout.
    pub(super) fn all(item: ItemHash, first_page: u32, shape: Shape) -> impl Iterator<Item = Self> {
        let is_spread = shape.padding_bytes.is_some();
        (0..if is_spread { shape.item_bits } else { 1 }).map(move |index| Self {
            item,
            first_page,
            shape,
            bit: is_spread.then(|| valkey::bit_of(item, index, shape)),
        })
    }

    fn page_bits(&self) -> u32 {
        u32::from(self.shape.page_bytes) * 8
    }

    /// Returns word `index` of the item's sequence, scaled to `0..bound`.
    fn draw(&self, index: u16, bound: u32) -> u32 {
        let (low, high) = (self.item.0 as u64, (self.item.0 >> 64) as u64);
        let word = mix(mix(low.wrapping_add(u64::from(self.first_page) << 8 | u64::from(index))) ^ high);
        ((u128::from(word) * u128::from(bound)) >> 64) as u32
    }

    pub fn page(&self) -> u32 {
        self.first_page
            + self.bit.map_or_else(|| self.draw(0, self.shape.pages), |bit| (bit / u64::from(self.page_bits())) as u32)
    }

    /// Iterates over each bit's byte offset and mask within the page.
    fn bits(&self) -> impl Iterator<Item = (usize, u8)> {
        let drawn = (1..=self.bit.map_or(self.shape.item_bits, |_| 0)).map(|index| self.draw(index, self.page_bits()));
        let bits = drawn.chain(self.bit.map(|bit| (bit % u64::from(self.page_bits())) as u32));
        bits.map(|bit| (bit as usize / 8, 1 << (bit % 8)))
    }

    pub(crate) fn is_in(&self, page: &[u8]) -> bool {
        self.bits().all(|(offset, mask)| page.get(offset).is_some_and(|byte| byte & mask != 0))
    }

    /// Sets the bits in `page`, which is empty if it was never written.
    pub fn set_in(&self, page: &mut Vec<u8>) {
        page.resize(self.shape.page_bytes.into(), 0);
        self.bits().for_each(|(offset, mask)| page[offset] |= mask);
    }
}
