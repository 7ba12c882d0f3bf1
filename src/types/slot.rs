//! Maps a key to its hash slot, as in Redis Cluster.
//!
//! The slot is the key's CRC-16/XMODEM (polynomial 0x1021, initial value 0, not reflected) modulo [`SLOT_COUNT`]. If a
//! key has a hash tag (`{…}`), only the tag is hashed, so that clients can keep keys together. [`TagPrefixes`] can
//! shorten the hashed part further.

use super::ids::{SLOT_COUNT, Slot};
use super::tag_prefixes::TagPrefixes;

/// `TABLES[k][b]` is the CRC of byte `b` followed by `k` zero bytes. Eight tables allow processing eight bytes per step
/// ("slicing by eight", Kounavis and Berry, 2005).
const TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut zeros = 1;
    while zeros < 8 {
        let mut byte = 0;
        while byte < 256 {
            let crc = tables[zeros - 1][byte];
            tables[zeros][byte] = (crc << 8) ^ tables[0][(crc >> 8) as usize];
            byte += 1;
        }
        zeros += 1;
    }
    tables
}

pub(crate) fn crc16(bytes: &[u8]) -> u16 {
    let (chunks, rest) = bytes.as_chunks::<8>();
    let mut crc = 0u16;
    for chunk in chunks {
        let [high, low] = crc.to_be_bytes();
        crc = TABLES[7][usize::from(chunk[0] ^ high)]
            ^ TABLES[6][usize::from(chunk[1] ^ low)]
            ^ TABLES[5][usize::from(chunk[2])]
            ^ TABLES[4][usize::from(chunk[3])]
            ^ TABLES[3][usize::from(chunk[4])]
            ^ TABLES[2][usize::from(chunk[5])]
            ^ TABLES[1][usize::from(chunk[6])]
            ^ TABLES[0][usize::from(chunk[7])];
    }
    for byte in rest {
        crc = (crc << 8) ^ TABLES[0][usize::from((crc >> 8) as u8 ^ byte)];
    }
    crc
}

/// Returns the bytes between the first `{` and the next `}`, or the whole key if there is no such pair or it is empty.
pub(crate) fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    let after = &key[open + 1..];
    match after.iter().position(|byte| *byte == b'}') {
        None | Some(0) => key,
        Some(length) => &after[..length],
    }
}

/// Returns the part of a key that is hashed. The `hash-tag-prefixes` rules also apply inside braces, so that `name` and
/// `{name}:more` stay in one slot.
#[inline]
pub(crate) fn hashed_part(key: &[u8]) -> &[u8] {
    let tag = if is_short_without_brace(key) { key } else { hash_tag(key) };
    TagPrefixes::of_process().map_or(tag, |rules| rules.tag_of(tag))
}

/// Returns a key's slot, with the `hash-tag-prefixes` rules applied.
pub fn slot_of(key: &[u8]) -> Slot {
    Slot(crc16(hashed_part(key)) % SLOT_COUNT)
}

/// Returns the slot that a cluster client computes, which ignores `hash-tag-prefixes`.
pub(crate) fn client_slot_of(key: &[u8]) -> Slot {
    Slot(crc16(hash_tag(key)) % SLOT_COUNT)
}

/// Returns whether a key has 8 to 32 bytes and no `{`. Checks a word at a time, since calling `memchr` would cost as
/// much as the CRC.
#[inline]
fn is_short_without_brace(key: &[u8]) -> bool {
    const ONES: u64 = 0x0101_0101_0101_0101;
    let has_brace = |word: &[u8; 8]| {
        let zero_at_braces = u64::from_le_bytes(*word) ^ (ONES * u64::from(b'{'));
        zero_at_braces.wrapping_sub(ONES) & !zero_at_braces & (ONES << 7) != 0
    };
    key.len() <= 32 && key.last_chunk().is_some_and(|last| !has_brace(last)) && !key.as_chunks().0.iter().any(has_brace)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn crc16_bit_by_bit(bytes: &[u8]) -> u16 {
        bytes.iter().fold(0, |crc, byte| {
            (0..8).fold(
                crc ^ (u16::from(*byte) << 8),
                |crc, _| {
                    if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 }
                },
            )
        })
    }

    #[test]
    fn check_value_of_the_cluster_specification() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
    }

    #[test]
    fn slots_are_those_of_redis() {
        for (key, slot) in [
            (&b""[..], 0),
            (b"foo", 12182),
            (b"bar", 5061),
            (b"hello", 866),
            (b"somekey", 11058),
            (b"123456789", 12739),
            (b"foo{hash_tag}", 2515),
            (b"hash_tag", 2515),
            (b"bar{hash_tag}", 2515),
        ] {
            assert_eq!(slot_of(key), Slot(slot), "{}", String::from_utf8_lossy(key));
        }
    }

    #[test]
    fn tag_is_what_the_first_braces_hold() {
        for (key, tag) in [
            ("{user1000}.following", "user1000"),
            ("foo{}{bar}", "foo{}{bar}"),
            ("foo{{bar}}zap", "{bar"),
            ("foo{bar}{zap}", "bar"),
            ("foo{bar", "foo{bar"),
            ("foo}bar{", "foo}bar{"),
            ("}{a}", "a"),
            ("{", "{"),
        ] {
            assert_eq!(hash_tag(key.as_bytes()), tag.as_bytes(), "{key}");
        }
    }

    proptest! {
        #[test]
        fn a_tag_is_found_at_any_position(before in "[a-z|\u{fb}]{0,30}", tag in "[a-z]{1,3}", after in "[a-z]{0,12}") {
            let key = format!("{before}{{{tag}}}{after}");
            prop_assert_eq!(slot_of(key.as_bytes()), Slot(crc16(tag.as_bytes()) % SLOT_COUNT));
            prop_assert_eq!(slot_of(before.as_bytes()), Slot(crc16(before.as_bytes()) % SLOT_COUNT));
        }

        #[test]
        fn eight_at_a_step_is_bit_by_bit(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            prop_assert_eq!(crc16(&bytes), crc16_bit_by_bit(&bytes));
        }
    }
}
