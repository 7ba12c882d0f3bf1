//! A set of slots.

use std::fmt;
use std::ops::RangeInclusive;

use super::ids::{SLOT_COUNT, Slot};
use crate::codec::{Decode, DecodeValueError, Decoder, Encode, EncodeError, Encoder};

const WORDS: usize = SLOT_COUNT as usize / 64;

/// A bitmap of slots. It is encoded and displayed as ranges, such as `0-99,200`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotSet(Box<[u64; WORDS]>);

impl SlotSet {
    pub fn new() -> Self {
        Self(Box::new([0; WORDS]))
    }

    pub fn all() -> Self {
        Self(Box::new([u64::MAX; WORDS]))
    }

    /// Returns the slots from `first` to `last`, inclusive.
    pub fn range(first: Slot, last: Slot) -> Self {
        (first.0..=last.0).map(Slot).collect()
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[usize::from(slot.0) / 64 % WORDS] >> (slot.0 % 64) & 1 != 0
    }

    pub fn insert(&mut self, slot: Slot) {
        self.0[usize::from(slot.0) / 64] |= 1 << (slot.0 % 64);
    }

    pub fn remove(&mut self, slot: Slot) {
        self.0[usize::from(slot.0) / 64] &= !(1 << (slot.0 % 64));
    }

    pub(crate) fn insert_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(&*other.0).for_each(|(word, other)| *word |= other);
    }

    pub(crate) fn remove_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(&*other.0).for_each(|(word, other)| *word &= !other);
    }

    #[must_use]
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        Self(Box::new(std::array::from_fn(|index| self.0[index] & other.0[index])))
    }

    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        Self(Box::new(std::array::from_fn(|index| self.0[index] & !other.0[index])))
    }

    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(&*other.0).all(|(word, other)| word & !other == 0)
    }

    pub(crate) fn is_disjoint(&self, other: &Self) -> bool {
        self.0.iter().zip(&*other.0).all(|(word, other)| word & other == 0)
    }

    pub fn is_empty(&self) -> bool {
        *self.0 == [0; WORDS]
    }

    pub(crate) fn is_all(&self) -> bool {
        *self.0 == [u64::MAX; WORDS]
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        (0u16..).zip(&*self.0).filter(|(_, word)| **word != 0).flat_map(|(index, &word)| {
            let words = std::iter::successors(Some(word), |word| Some(word & (word - 1)).filter(|&rest| rest != 0));
            words.map(move |word| Slot(index * 64 + word.trailing_zeros() as u16))
        })
    }

    /// Iterates over the ranges of consecutive slots in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<Slot>> + '_ {
        let mut slots = self.iter().peekable();
        std::iter::from_fn(move || {
            let first = slots.next()?;
            let mut last = first;
            while let Some(next) = slots.next_if(|next| next.0 == last.0 + 1) {
                last = next;
            }
            Some(first..=last)
        })
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        Self::new()
    }
}

impl Extend<Slot> for SlotSet {
    fn extend<I: IntoIterator<Item = Slot>>(&mut self, slots: I) {
        slots.into_iter().for_each(|slot| self.insert(slot));
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::new();
        set.extend(slots);
        set
    }
}

impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, range) in self.ranges().enumerate() {
            write!(f, "{}{}", if index == 0 { "" } else { "," }, range.start().0)?;
            if range.start() != range.end() {
                write!(f, "-{}", range.end().0)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

impl Encode for SlotSet {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.ranges().map(|range| (range.start().0, range.end().0)).collect::<Vec<_>>().encode(encoder)
    }
}

impl<Context> Decode<Context> for SlotSet {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeValueError> {
        let (mut set, mut least) = (Self::new(), 0);
        for (first, last) in Vec::<(u16, u16)>::decode(decoder)? {
            if first < least || last < first || last >= SLOT_COUNT {
                return Err(DecodeValueError::Other("ranges of slots that do not ascend, or a slot beyond the last"));
            }
            set.extend((first..=last).map(Slot));
            least = last + 1;
        }
        Ok(set)
    }
}

crate::codec::impl_borrow_decode!(SlotSet);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn a_set_is_shown_and_encoded_as_its_ranges() {
        let mut set = SlotSet::range(Slot(0), Slot(99));
        set.extend([Slot(200), Slot(SLOT_COUNT - 1)]);
        set.remove(Slot(64));
        assert_eq!((set.to_string().as_str(), set.len()), ("0-63,65-99,200,16383", 101));
        for set in [set, SlotSet::new(), SlotSet::all()] {
            assert_eq!(decode::<SlotSet>(&encode(&set).unwrap()).unwrap(), set);
        }
    }

    #[test]
    fn ranges_that_are_no_set_are_refused() {
        for ranges in [vec![(5u16, 4u16)], vec![(0, SLOT_COUNT)], vec![(0, 9), (9, 12)]] {
            assert!(decode::<SlotSet>(&encode(&ranges).unwrap()).is_err(), "{ranges:?}");
        }
    }
}
