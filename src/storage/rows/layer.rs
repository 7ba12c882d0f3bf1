//! A sorted in-memory layer of row changes. It has a Bloom filter, because most lookups are for unchanged rows.

use std::ops::Bound;

use twox_hash::XxHash3_64;

use super::format::RowRange;
use super::store::Rows;

/// Memory overhead of a row: two `Vec`s and its share of a map node.
const ROW_OVERHEAD_BYTES: usize = 64;
/// Up to this many rows there is no filter, because searching the map is as cheap.
const UNFILTERED_ROWS_MAX: usize = 16;
/// At this many rows per filter word, the filter is rebuilt at eight times the size.
const WORD_ROWS_MAX: usize = 4;

/// A row key and its value, which is `None` if the row is deleted.
pub(super) type Change<'a> = (&'a Vec<u8>, &'a Option<Vec<u8>>);

#[derive(Clone, Default)]
pub(super) struct Layer {
    rows: Rows,
    /// Each row sets three bits of one word. The length is a power of two, or zero while there is no filter.
    filter: Vec<u64>,
    bytes: usize,
}

/// Returns the index of a row's filter word, and the row's bits in that word.
#[inline]
fn filter_bits(row: &[u8], words: usize) -> (usize, u64) {
    let hash = XxHash3_64::oneshot(row);
    let bit = |shift: u32| 1_u64 << ((hash >> shift) & 63);
    (hash as usize & (words - 1), bit(46) | bit(52) | bit(58))
}

fn add_to_filter(filter: &mut [u64], row: &[u8]) {
    let (word, bits) = filter_bits(row, filter.len());
    filter[word] |= bits;
}

impl Layer {
    /// Records a change, and returns the change that it replaces.
    pub(super) fn insert(&mut self, row: Vec<u8>, value: Option<Vec<u8>>) -> Option<Option<Vec<u8>>> {
        if self.rows.len() >= UNFILTERED_ROWS_MAX.max(self.filter.len() * WORD_ROWS_MAX) {
            self.filter = vec![0; (2 * self.rows.len()).next_power_of_two()];
            self.rows.keys().for_each(|row| add_to_filter(&mut self.filter, row));
        }
        if !self.filter.is_empty() {
            add_to_filter(&mut self.filter, &row);
        }
        let key_bytes = row.len();
        self.bytes += value.as_ref().map_or(0, Vec::len);
        let old = self.rows.insert(row, value);
        match &old {
            Some(old) => self.bytes -= old.as_ref().map_or(0, Vec::len),
            None => self.bytes += key_bytes + ROW_OVERHEAD_BYTES,
        }
        old
    }

    /// Discards the change to a row, which exposes the row in the lower layers.
    pub(super) fn forget(&mut self, row: &[u8]) {
        if let Some(value) = self.rows.remove(row) {
            self.bytes -= row.len() + ROW_OVERHEAD_BYTES + value.map_or(0, |bytes| bytes.len());
        }
    }

    /// Merges in the changes of an older layer. This layer's changes take precedence.
    pub(super) fn add_older(&mut self, older: Self) {
        for (row, value) in std::mem::replace(self, older).rows {
            self.insert(row, value);
        }
    }

    /// Returns `None` if the row is unchanged in this layer, and `Some(None)` if it is deleted.
    #[inline]
    pub(super) fn get(&self, row: &[u8]) -> Option<Option<&[u8]>> {
        if !self.filter.is_empty() {
            let (word, bits) = filter_bits(row, self.filter.len());
            if self.filter[word] & bits != bits {
                return None;
            }
        }
        self.rows.get(row).map(Option::as_deref)
    }

    pub(super) fn range<'a>(&'a self, range: &'a RowRange, reverse: bool) -> impl Iterator<Item = Change<'a>> {
        let mut rows = self.rows.range::<[u8], _>((Bound::Included(&range.start[..]), Bound::Excluded(&range.end[..])));
        std::iter::from_fn(move || if reverse { rows.next_back() } else { rows.next() })
    }

    pub(super) fn rows(&self) -> &Rows {
        &self.rows
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_hides_no_row_and_rejects_most_others() {
        let mut layer = Layer::default();
        for number in 0..5_000_u32 {
            layer.insert(number.to_be_bytes().to_vec(), None);
            assert!([0, number / 2, number].iter().all(|known| layer.get(&known.to_be_bytes()) == Some(None)));
        }
        let passes = |number: &u32| {
            let (word, bits) = filter_bits(&number.to_be_bytes(), layer.filter.len());
            layer.filter[word] & bits == bits
        };
        assert!((5_000..15_000).filter(passes).count() < 200);
    }
}
