//! The RDB checksum: CRC-64 with the Jones polynomial, reflected, with no initial or final inversion.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Extends a checksum with more bytes. The initial value is 0.
pub(crate) fn crc64(crc: u64, bytes: &[u8]) -> u64 {
    // For a reflected CRC, the crate expects the initial value bit-reversed.
    let mut digest = CRC.digest_with_initial(crc.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

/// Returns the checksum after XORing one input byte with `flipped`. `following` counts the bytes after it.
pub(super) fn after_change(crc: u64, flipped: u8, mut following: u64) -> u64 {
    // A CRC is linear, so it changes by the CRC of `flipped` followed by `following` zero bytes. Each zero byte
    // multiplies that CRC by x^8; the loop computes the power by repeated squaring.
    let (mut difference, mut factor) = (crc64(0, &[flipped]), 1 << (63 - 8));
    while following > 0 {
        if following & 1 == 1 {
            difference = multiply(difference, factor);
        }
        (factor, following) = (multiply(factor, factor), following >> 1);
    }
    crc ^ difference
}

/// Multiplies two polynomials modulo the CRC polynomial. The highest bit is the coefficient of x^0.
fn multiply(left: u64, mut right: u64) -> u64 {
    let mut product = 0;
    for bit in (0..u64::BITS).rev() {
        product ^= ((left >> bit) & 1) * right;
        right = (right >> 1) ^ ((right & 1) * CRC_64_REDIS.poly.reverse_bits());
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_checksum_that_redis_writes() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(0, b""), 0);
    }

    #[test]
    fn it_follows_a_changed_byte() {
        let bytes: Vec<u8> = (0..300u32).map(|i| (i * 37) as u8).collect();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x53;
            assert_eq!(after_change(crc64(0, &bytes), 0x53, (bytes.len() - at - 1) as u64), crc64(0, &changed));
        }
    }

    #[test]
    fn it_can_be_continued_anywhere() {
        let bytes: Vec<u8> = (0..100u8).map(|i| i.wrapping_mul(37)).collect();
        let whole = crc64(0, &bytes);
        for cut in 0..bytes.len() {
            assert_eq!(crc64(crc64(0, &bytes[..cut]), &bytes[cut..]), whole);
        }
    }
}
