//! Where the bits of an item are.
//!
//! An item's hash is its XXH3-128 without a seed. Each sub-filter derives a sequence of words from it: the first chooses the
//! page, and each of the others one bit. Double hashing would be cheaper, but a page has too few arithmetic progressions for
//! low error rates.

use twox_hash::XxHash3_128;

use super::sizing::Shape;

/// The hash of an item.
#[derive(Clone, Copy)]
pub struct ItemHash(u128);

impl ItemHash {
    /// Hashes an item.
    pub fn of(item: &[u8]) -> Self {
        Self(XxHash3_128::oneshot(item))
    }
}

/// The finaliser of SplitMix64.
fn mix(word: u64) -> u64 {
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

/// The bits of one item in one sub-filter.
pub struct Probe {
    item: ItemHash,
    first_page: u32,
    shape: Shape,
}

impl Probe {
    pub(super) fn new(item: ItemHash, first_page: u32, shape: Shape) -> Self {
        Self { item, first_page, shape }
    }

    /// A word of the sequence, scaled to below `bound`.
    fn draw(&self, index: u8, bound: u32) -> u32 {
        let (low, high) = (self.item.0 as u64, (self.item.0 >> 64) as u64);
        let word = mix(mix(low.wrapping_add(u64::from(self.first_page) << 8 | u64::from(index))) ^ high);
        ((u128::from(word) * u128::from(bound)) >> 64) as u32
    }

    /// The number of their page.
    pub fn page(&self) -> u32 {
        self.first_page + self.draw(0, self.shape.pages)
    }

    /// The offset and the mask of each.
    fn bits(&self) -> impl Iterator<Item = (usize, u8)> {
        let bits = (1..=self.shape.item_bits).map(|index| self.draw(index, u32::from(self.shape.page_bytes) * 8));
        bits.map(|bit| (bit as usize / 8, 1 << (bit % 8)))
    }

    /// Whether all are set in their page.
    pub fn is_in(&self, page: &[u8]) -> bool {
        self.bits().all(|(offset, mask)| page.get(offset).is_some_and(|byte| byte & mask != 0))
    }

    /// Sets them in their page, which is empty if it was never written.
    pub fn set_in(&self, page: &mut Vec<u8>) {
        page.resize(self.shape.page_bytes.into(), 0);
        self.bits().for_each(|(offset, mask)| page[offset] |= mask);
    }
}
