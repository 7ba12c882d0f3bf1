//! LZF, the string compression of RDB.
//!
//! ```text
//! literal := 000lllll, then l + 1 bytes                        the bytes themselves
//! short   := lllddddd dddddddd            1 <= l <= 6          copy l + 2 bytes from d + 1 bytes back
//! long    := 111ddddd llllllll dddddddd                        copy l + 9 bytes from d + 1 bytes back
//! ```
//! A copy may overlap its own output, which compresses repeated bytes.
//!
//! The compressor's output must never change, because a logged script can store the reply of DUMP.

use std::cell::RefCell;

const LITERAL_MAX_BYTES: usize = 32;
const COPY_MAX_BYTES: usize = 264;
/// Copies of at least this length use the long form.
const LONG_COPY_BYTES: usize = 9;
/// Maximum distance between a copy and its source.
const DISTANCE_MAX: usize = 1 << 13;
/// Index bits of the hash table that maps three-byte sequences to their last offset.
const TABLE_BITS: u32 = 13;
/// Selects the first three bytes of a word.
const SEQUENCE_MASK: u32 = 0xff_ffff;
/// The highest possible compression ratio: three bytes encode the longest copy.
const EXPANSION_MAX: usize = COPY_MAX_BYTES / 3;

pub(super) fn can_expand(compressed: usize, length: usize) -> bool {
    length / EXPANSION_MAX <= compressed
}

/// The last offset of each three-byte sequence, by hash. A thread reuses its table, because clearing it takes longer
/// than compressing a short string.
struct Table {
    /// Offsets plus the `base` of their input, so that the entries of earlier inputs are below the current base.
    entries: Box<[u32; 1 << TABLE_BITS]>,
    next_base: u32,
}

thread_local! {
    static TABLE: RefCell<Table> = RefCell::new(Table { entries: Box::new([0; 1 << TABLE_BITS]), next_base: 0 });
}

/// The part of the table that belongs to one input.
struct Seen<'t> {
    entries: &'t mut [u32; 1 << TABLE_BITS],
    base: u32,
}

impl Table {
    fn begin(&mut self, input_bytes: usize) -> Seen<'_> {
        let bytes = u32::try_from(input_bytes).unwrap_or(u32::MAX);
        if self.next_base.checked_add(bytes).is_none() {
            self.entries.fill(0);
            self.next_base = 0;
        }
        let base = self.next_base;
        self.next_base += bytes;
        Seen { entries: &mut self.entries, base }
    }
}

impl Seen<'_> {
    /// Records the offset of a sequence. Returns the previous offset with the same hash, or 0 if there is none.
    #[inline(always)]
    fn replace(&mut self, sequence: u32, at: usize) -> usize {
        // Knuth's multiplicative hash, whose upper bits are the well-mixed ones.
        let place = sequence.wrapping_mul(0x9e37_79b1) >> (u32::BITS - TABLE_BITS);
        // Offsets beyond 32 bits are not recorded.
        let entry = if at < u32::MAX as usize { self.base + at as u32 } else { 0 };
        std::mem::replace(&mut self.entries[place as usize], entry).saturating_sub(self.base) as usize
    }

    /// Records the sequences from offset `from` on, until one repeats within reach. Returns both of its offsets.
    #[inline(always)]
    fn find_repeat(&mut self, input: &[u8], from: usize) -> Option<(usize, usize)> {
        // A sequence is read with the byte before it, so that the last one is a whole word too.
        for (at, &word) in (from..).zip(input[from - 1..].array_windows()) {
            let sequence = u32::from_le_bytes(word) >> 8;
            let earlier = self.replace(sequence, at);
            let word = *input[earlier..earlier + 4].as_array()?;
            // One branch for both conditions, because the distance alone is unpredictable.
            let difference = (u32::from_le_bytes(word) & SEQUENCE_MASK) ^ sequence;
            if (difference as usize | ((at - earlier - 1) / DISTANCE_MAX)) == 0 {
                return Some((earlier, at));
            }
        }
        None
    }
}

/// Returns the length of the common prefix. `earlier` must be at least as long as `later`.
#[inline(always)]
fn common(earlier: &[u8], later: &[u8]) -> usize {
    let mut length = 0;
    while let (Some(&a), Some(&b)) = (earlier[length..].first_chunk(), later[length..].first_chunk()) {
        match u64::from_le_bytes(a) ^ u64::from_le_bytes(b) {
            0 => length += a.len(),
            difference => return length + (difference.trailing_zeros() / u8::BITS) as usize,
        }
    }
    length + earlier[length..].iter().zip(&later[length..]).take_while(|(a, b)| a == b).count()
}

/// Appends the first `count` bytes of `input` as literals.
#[inline(always)]
fn push_literals(out: &mut Vec<u8>, input: &[u8], count: usize) {
    if let Some(block) = input.first_chunk::<LITERAL_MAX_BYTES>().filter(|_| count <= LITERAL_MAX_BYTES) {
        // Copying a whole block and dropping its excess needs no call, and no branch on the unpredictable count.
        let end = out.len() + count + usize::from(count > 0);
        out.push((count as u8).wrapping_sub(1));
        out.extend_from_slice(block);
        return out.truncate(end);
    }
    for chunk in input[..count].chunks(LITERAL_MAX_BYTES) {
        out.push((chunk.len() - 1) as u8);
        out.extend_from_slice(chunk);
    }
}

#[inline(always)]
fn push_copy(out: &mut Vec<u8>, distance: usize, length: usize) {
    let back = distance - 1;
    if length < LONG_COPY_BYTES {
        out.extend_from_slice(&[((length - 2) << 5 | back >> 8) as u8, back as u8]);
    } else {
        out.extend_from_slice(&[(7 << 5 | back >> 8) as u8, (length - LONG_COPY_BYTES) as u8, back as u8]);
    }
}

/// Compresses `input`, or returns `None` if that would save fewer than `saved_min` bytes.
pub(super) fn compress(input: &[u8], saved_min: usize) -> Option<Vec<u8>> {
    let budget = input.len().checked_sub(saved_min)?;
    let mut out = Vec::with_capacity(input.len() / 2 + 2 * LITERAL_MAX_BYTES);
    let done = TABLE.with_borrow_mut(|table| push_copies(&mut out, input, table.begin(input.len())));
    let rest = &input[done..];
    (out.len() + rest.len() + rest.len().div_ceil(LITERAL_MAX_BYTES) <= budget).then(|| {
        push_literals(&mut out, rest, rest.len());
        out
    })
}

/// Encodes `input` up to the end of its last copy, and returns that offset.
fn push_copies(out: &mut Vec<u8>, input: &[u8], mut seen: Seen<'_>) -> usize {
    // The table yields offset 0 for every new hash, so that offset needs no entry.
    let (mut from, mut done) = (1, 0);
    while let Some((earlier, at)) = seen.find_repeat(input, from) {
        let length = common(&input[earlier..], &input[at..input.len().min(at + COPY_MAX_BYTES)]);
        push_literals(out, &input[done..], at - done);
        push_copy(out, at - earlier, length);
        (from, done) = (at + length, at + length);
        // Index only the end of the match, which later input is most likely to repeat.
        let Some(&last) = input[done - 2..].first_chunk() else { break };
        seen.replace(u32::from_le_bytes(last) & SEQUENCE_MASK, done - 2);
        seen.replace(u32::from_le_bytes(last) >> 8, done - 1);
    }
    done
}

/// Compresses `input`, or encodes it as literals if that would save nothing.
pub(super) fn compress_or_copy(input: &[u8]) -> Vec<u8> {
    compress(input, 0).unwrap_or_else(|| {
        let mut out = Vec::new();
        push_literals(&mut out, input, input.len());
        out
    })
}

/// Decompresses to exactly `length` bytes, or returns `None` if the input is corrupt. The allocation is bounded by the
/// input size times `EXPANSION_MAX`.
pub(super) fn decompress(input: &[u8], length: usize) -> Option<Vec<u8>> {
    if !can_expand(input.len(), length) {
        return None;
    }
    let mut out = Vec::with_capacity(length);
    let mut rest = input;
    while let Some((&control, after)) = rest.split_first() {
        let high = usize::from(control >> 5);
        if high == 0 {
            let (literals, after) = after.split_at_checked(usize::from(control) + 1)?;
            out.extend_from_slice(literals);
            rest = after;
        } else {
            let (copied, after) = match high {
                7 => after.split_first().map(|(&more, after)| (usize::from(more) + LONG_COPY_BYTES, after))?,
                short => (short + 2, after),
            };
            let (&low, after) = after.split_first()?;
            let distance = (usize::from(control & 0x1f) << 8 | usize::from(low)) + 1;
            let from = out.len().checked_sub(distance)?;
            if copied > length.checked_sub(out.len())? {
                return None;
            }
            if distance >= copied {
                out.extend_from_within(from..from + copied);
            } else {
                for index in from..from + copied {
                    out.push(out[index]);
                }
            }
            rest = after;
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    fn sample(rng: &mut Rng, length: usize, alphabet: u64) -> Vec<u8> {
        (0..length).map(|_| b'a' + rng.below(alphabet) as u8).collect()
    }

    #[test]
    fn what_was_compressed_comes_back() {
        let mut rng = Rng::new(7);
        let mut compressed = 0;
        for round in 0..2000 {
            let length = rng.below(if round % 50 == 0 { 40_000 } else { 600 }) as usize;
            let mut input = sample(&mut rng, length, 1 + round % 26);
            if round % 3 == 0 {
                let again = input.clone();
                input.extend_from_slice(&again);
            }
            let Some(short) = compress(&input, 4) else { continue };
            compressed += 1;
            assert!(short.len() + 4 <= input.len());
            assert_eq!(decompress(&short, input.len()).expect("sound"), input);
        }
        assert!(compressed > 1000);
    }

    /// Defines the compressor's output, byte by byte.
    fn compress_simply(input: &[u8]) -> Vec<u8> {
        let place = |at: usize| {
            let three = u32::from_le_bytes([input[at], input[at + 1], input[at + 2], 0]);
            (three.wrapping_mul(0x9e37_79b1) >> 19) as usize
        };
        let literals = |bytes: &[u8]| Vec::from_iter(bytes.chunks(32).map(|it| [&[it.len() as u8 - 1], it].concat()));
        let (mut parts, mut seen, mut at, mut done) = (Vec::new(), vec![None; 8192], 0, 0);
        while at + 3 <= input.len() {
            let earlier = seen[place(at)].replace(at).filter(|earlier| at - earlier <= 8192);
            let same = |from: usize| input[from..].iter().zip(&input[at..]).take(264).take_while(|(a, b)| a == b);
            let Some((from, length @ 3..)) = earlier.map(|from| (from, same(from).count())) else {
                at += 1;
                continue;
            };
            let [high, low] = ((at - from - 1) as u16).to_be_bytes();
            parts.extend(literals(&input[done..at]));
            parts.push(match length {
                ..9 => vec![(length as u8 - 2) << 5 | high, low],
                _ => vec![0xe0 | high, (length - 9) as u8, low],
            });
            (at, done) = (at + length, at + length);
            for inside in (at - 2..at).filter(|inside| inside + 3 <= input.len()) {
                seen[place(inside)] = Some(inside);
            }
        }
        parts.extend(literals(&input[done..]));
        parts.concat()
    }

    #[test]
    fn the_output_is_fixed_whatever_the_thread_compressed_before() {
        let mut rng = Rng::new(8);
        for round in 0..1500 {
            let length = [rng.below(12), rng.below(400), 8188 + rng.below(8)][round % 2 + usize::from(round % 50 == 1)];
            let alphabet = 1 + rng.below(if round % 3 == 0 { 150 } else { 5 });
            let mut input = sample(&mut rng, length as usize, alphabet);
            input.extend_from_within(..rng.below(length + 1) as usize);
            if round % 100 == 0 {
                TABLE.with_borrow_mut(|table| table.next_base = table.next_base.max(u32::MAX - 1000));
            }
            let expected = compress_simply(&input);
            for saved_min in [0, 4] {
                let fits = expected.len() + saved_min <= input.len();
                assert_eq!(compress(&input, saved_min).as_ref(), fits.then_some(&expected), "round {round}");
            }
        }
    }

    #[test]
    fn runs_become_short() {
        let short = compress(&[b'x'; 10_000], 4).expect("it repeats");
        assert!(short.len() < 10_000 / EXPANSION_MAX + 8, "{}", short.len());
        assert_eq!(decompress(&short, 10_000).expect("sound"), [b'x'; 10_000]);
    }

    #[test]
    fn noise_is_left_alone() {
        let mut rng = Rng::new(3);
        let noise: Vec<u8> = (0..1000).map(|_| rng.below(256) as u8).collect();
        assert_eq!(compress(&noise, 4), None);
        assert_eq!(compress(b"", 4), None);
        assert_eq!(compress(b"abc", 4), None);
    }

    #[test]
    fn damage_is_seen() {
        let input = [&b"some text, some more text, "[..], &[b'-'; 500]].concat();
        let short = compress(&input, 4).expect("it repeats");
        for cut in 0..short.len() {
            assert_eq!(decompress(&short[..cut], input.len()), None, "cut at {cut}");
        }
        assert_eq!(decompress(&short, input.len() + 1), None);
        assert_eq!(decompress(&short, input.len() - 1), None);
        assert_eq!(decompress(b"\x20\x00", 3), None, "before the beginning");
        assert_eq!(decompress(b"\x00a\xe0", 10), None, "no length");
        assert_eq!(decompress(b"\x00a\x20", 4), None, "no distance");
        assert_eq!(decompress(b"\x00a", 1 << 40), None, "absurd");
    }

    #[test]
    fn the_format_is_that_of_others() {
        // "aaaaaaaaaaaaaaaaaaaa": one literal, then a long copy from one byte back.
        assert_eq!(decompress(b"\x00a\xe0\x0a\x00", 20).expect("sound"), [b'a'; 20]);
    }
}
