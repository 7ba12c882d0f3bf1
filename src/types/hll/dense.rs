//! The dense encoding: six bits per register.
//!
//! Register `i` starts at bit `6 * i`, counted from the least significant bit of the first byte. So four registers take
//! three bytes.

use super::{REGISTER_MAX, REGISTERS};
use crate::types::simd::vectorized;

const BITS: usize = 6;
const MASK: u8 = (1 << BITS) - 1;
pub(super) const BYTES: usize = REGISTERS * BITS / 8;

const _: () = assert!(REGISTER_MAX <= MASK);

pub(super) fn get(registers: &[u8], index: usize) -> u8 {
    let (byte, shift) = (index * BITS / 8, index * BITS % 8);
    let low = u16::from(registers[byte]);
    let high = u16::from(registers.get(byte + 1).copied().unwrap_or(0));
    ((low | high << 8) >> shift) as u8 & MASK
}

/// Raises a register to at least `value`. Returns whether it changed.
pub(super) fn raise(registers: &mut [u8], index: usize, value: u8) -> bool {
    if get(registers, index) >= value {
        return false;
    }
    let (byte, shift) = (index * BITS / 8, index * BITS % 8);
    let (mask, value) = (u16::from(MASK) << shift, u16::from(value & MASK) << shift);
    registers[byte] = registers[byte] & !(mask as u8) | value as u8;
    if let Some(next) = registers.get_mut(byte + 1) {
        *next = *next & !((mask >> 8) as u8) | (value >> 8) as u8;
    }
    true
}

/// Raises each of the unpacked registers `into` to at least the value in `registers`.
pub(super) fn merge(registers: &[u8], into: &mut [u8; REGISTERS]) {
    vectorized!(merge_groups(registers.as_chunks().0, into.as_chunks_mut().0));
}

/// Overwrites `registers` with the unpacked `values`, which must fit six bits.
pub(super) fn pack(values: &[u8; REGISTERS], registers: &mut [u8]) {
    vectorized!(pack_groups(values.as_chunks().0, registers.as_chunks_mut().0));
}

#[inline(always)]
fn merge_groups(packed: &[[u8; 3]], into: &mut [[u8; 4]]) {
    for (&[a, b, c], into) in packed.iter().zip(into) {
        let values = [a & MASK, (a >> 6 | b << 2) & MASK, (b >> 4 | c << 4) & MASK, c >> 2];
        *into = [into[0].max(values[0]), into[1].max(values[1]), into[2].max(values[2]), into[3].max(values[3])];
    }
}

#[inline(always)]
fn pack_groups(values: &[[u8; 4]], packed: &mut [[u8; 3]]) {
    for (values, packed) in values.iter().zip(packed) {
        *packed = [values[0] | values[1] << 6, values[1] >> 2 | values[2] << 4, values[2] >> 4 | values[3] << 2];
    }
}
