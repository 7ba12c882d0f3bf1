//! Strings as bitmaps: counting, searching and combining bits.
//!
//! Bit 0 is the most significant bit of the first byte, as in Redis. All bits past the end of a string read as 0.

pub(crate) mod field;

use std::borrow::Cow;

use super::simd::vectorized;

const BYTE: u64 = 8;

pub(crate) fn get(bytes: &[u8], offset: u64) -> bool {
    let byte = usize::try_from(offset / BYTE).ok().and_then(|index| bytes.get(index));
    byte.is_some_and(|byte| byte & mask(offset) != 0)
}

/// Sets or clears the bit at `offset`, padding the string with zero bytes if it is too short.
#[cfg(test)]
pub(crate) fn set(bytes: &mut Vec<u8>, offset: u64, on: bool) {
    let index = usize::try_from(offset / BYTE).expect("strings in memory are shorter than the address space");
    if bytes.len() <= index {
        bytes.resize(index + 1, 0);
    }
    if on {
        bytes[index] |= mask(offset);
    } else {
        bytes[index] &= !mask(offset);
    }
}

fn mask(offset: u64) -> u8 {
    0x80 >> (offset % BYTE)
}

/// An inclusive range of bits: the bytes that it covers, with masks for the first and the last byte.
struct BitRange<'a> {
    /// Mask of the first byte's bits that are in the range.
    head: u8,
    /// Mask of the last byte's bits that are in the range.
    tail: u8,
    bytes: &'a [u8],
}

impl<'a> BitRange<'a> {
    /// Panics if the range is reversed or out of bounds.
    fn new(bytes: &'a [u8], first: u64, last: u64) -> Self {
        assert!(first <= last && last / BYTE < bytes.len() as u64, "the stretch lies in the string");
        let bytes = &bytes[(first / BYTE) as usize..=(last / BYTE) as usize];
        Self { head: 0xff >> (first % BYTE), tail: 0xff << (BYTE - 1 - last % BYTE), bytes }
    }

    /// Returns the masked first byte, the middle bytes, and the masked last byte (0 if the range has only one byte).
    fn parts(&self) -> (u8, &'a [u8], u8) {
        match self.bytes {
            [only] => (only & self.head & self.tail, &[], 0),
            [first, between @ .., last] => (first & self.head, between, last & self.tail),
            [] => unreachable!("a stretch has a bit"),
        }
    }
}

/// Counts the set bits from `first` to `last`, inclusive. Panics if the range is reversed or out of bounds.
pub(crate) fn count(bytes: &[u8], first: u64, last: u64) -> u64 {
    let (head, between, tail) = BitRange::new(bytes, first, last).parts();
    let (words, rest) = between.as_chunks::<8>();
    let in_bytes: u32 = rest.iter().chain(&[head, tail]).map(|byte| byte.count_ones()).sum();
    let in_words = vectorized!({
        let mut ones = 0;
        for word in words {
            ones += u64::from(u64::from_ne_bytes(*word).count_ones());
        }
        ones
    });
    u64::from(in_bytes) + in_words
}

/// Returns the offset of the first bit equal to `on` in `first..=last`. Panics on a reversed or out-of-bounds range.
pub(crate) fn position(bytes: &[u8], on: bool, first: u64, last: u64) -> Option<u64> {
    // Searching for a clear bit is searching for a set bit in the complement.
    let flip = if on { 0 } else { 0xff };
    let stretch = BitRange::new(bytes, first, last);
    let start = first / BYTE * BYTE;
    let found = |index: usize, byte: u8| start + index as u64 * BYTE + u64::from(byte.leading_zeros());
    let (&first_byte, rest) = stretch.bytes.split_first()?;
    let mut byte = (first_byte ^ flip) & stretch.head;
    let Some((&last_byte, between)) = rest.split_last() else {
        byte &= stretch.tail;
        return (byte != 0).then(|| found(0, byte));
    };
    if byte != 0 {
        return Some(found(0, byte));
    }
    let skipped = word_of(&[flip; 8]);
    let words = between.chunks_exact(8).take_while(|word| word_of(word) == skipped).count();
    for (index, &byte) in between.iter().enumerate().skip(words * 8) {
        if byte != flip {
            return Some(found(index + 1, byte ^ flip));
        }
    }
    let byte = (last_byte ^ flip) & stretch.tail;
    (byte != 0).then(|| found(between.len() + 1, byte))
}

/// Reads eight bytes as a word. The byte order does not matter to the callers.
fn word_of(bytes: &[u8]) -> u64 {
    u64::from_ne_bytes(bytes.try_into().expect("a word has eight bytes"))
}

/// Replaces each byte of `result` with `operator` of that byte and the byte of `string`, padding the shorter with zeros.
pub(crate) fn combine(result: &mut Cow<'_, [u8]>, string: &[u8], operator: impl Fn(u8, u8) -> u8) {
    let (common, len) = (result.len().min(string.len()), result.len().max(string.len()));
    match result {
        // Copying the bytes before combining them would take another pass over the memory.
        Cow::Borrowed(first) => {
            let mut bytes = Vec::with_capacity(len);
            bytes.extend(first.iter().zip(string).map(|(&byte, &other)| operator(byte, other)));
            bytes.extend_from_slice(&first[common..]);
            *result = Cow::Owned(bytes);
        }
        Cow::Owned(bytes) => bytes.iter_mut().zip(string).for_each(|(byte, &other)| *byte = operator(*byte, other)),
    }
    let bytes = result.to_mut();
    bytes[common..].iter_mut().for_each(|byte| *byte = operator(*byte, 0));
    bytes.reserve_exact(len - bytes.len());
    bytes.extend(string[common..].iter().map(|&other| operator(0, other)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    /// Returns a string with long runs of equal bytes, like a typical bitmap.
    fn sample(rng: &mut Rng) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..1 + rng.below(4) {
            let byte = [0, 0xff, 0x10, 0xfe, rng.below(256) as u8][rng.below(5) as usize];
            bytes.extend(std::iter::repeat_n(byte, 1 + rng.below(40) as usize));
        }
        bytes
    }

    #[test]
    fn counting_and_searching_agree_with_bit_by_bit() {
        let mut rng = Rng::new(1);
        for _ in 0..20_000 {
            let bytes = sample(&mut rng);
            let first = rng.below(bytes.len() as u64 * 8);
            let last = first + rng.below(bytes.len() as u64 * 8 - first);
            let bits = || (first..=last).map(|offset| (offset, get(&bytes, offset)));
            assert_eq!(count(&bytes, first, last), bits().filter(|(_, bit)| *bit).count() as u64);
            for on in [false, true] {
                let expected = bits().find(|(_, bit)| *bit == on).map(|(offset, _)| offset);
                assert_eq!(position(&bytes, on, first, last), expected, "{bytes:?} {on} {first} {last}");
            }
        }
    }

    #[test]
    fn bits_beyond_the_end_are_clear_until_they_are_set() {
        let mut bytes = vec![0xff];
        assert!(get(&bytes, 7) && !get(&bytes, 8) && !get(&bytes, u64::MAX));
        set(&mut bytes, 17, true);
        assert_eq!(bytes, [0xff, 0, 0x40]);
        set(&mut bytes, 0, false);
        set(&mut bytes, 31, false);
        assert_eq!(bytes, [0x7f, 0, 0x40, 0]);
    }

    #[test]
    fn long_strings_are_counted_at_any_alignment() {
        let mut rng = Rng::new(2);
        let bytes: Vec<u8> = (0..4096).map(|_| rng.next_u64() as u8).collect();
        for _ in 0..300 {
            let first = rng.below(4096);
            let last = first + rng.below(4096 - first);
            let ones: u32 = bytes[first as usize..=last as usize].iter().map(|byte| byte.count_ones()).sum();
            assert_eq!(count(&bytes, first * 8, last * 8 + 7), u64::from(ones));
        }
    }

    #[test]
    fn combining_agrees_with_byte_by_byte() {
        let operators: [fn(u8, u8) -> u8; 5] = [|a, b| a & b, |a, b| a | b, |a, b| a ^ b, |_, b| !b, |a, b| a & !b];
        let mut rng = Rng::new(3);
        for operator in operators.into_iter().cycle().take(2000) {
            let [first, second] = [(); 2].map(|()| if rng.below(8) == 0 { Vec::new() } else { sample(&mut rng) });
            let byte = |bytes: &[u8], at: usize| bytes.get(at).copied().unwrap_or(0);
            let expected = (0..first.len().max(second.len())).map(|at| operator(byte(&first, at), byte(&second, at)));
            for mut result in [Cow::Borrowed(&first[..]), Cow::Owned(first.clone())] {
                combine(&mut result, &second, operator);
                assert_eq!(*result, Vec::from_iter(expected.clone()));
            }
        }
    }
}
