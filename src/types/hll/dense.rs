//! The dense encoding: six bits per register.
//!
//! Register `i` starts at bit `6 * i`, counted from the least significant bit of the first byte. So four registers take
//! three bytes.

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, u8x16, u8x32, u32x8};

use super::{REGISTER_MAX, REGISTERS};

const BITS: usize = 6;
const MASK: u8 = (1 << BITS) - 1;
pub(super) const BYTES: usize = REGISTERS * BITS / 8;

const _: () = assert!(REGISTER_MAX <= MASK);
const _: () = assert!(cfg!(target_endian = "little"), "`merge` and `pack` treat bytes as the lanes of a vector");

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
    dispatch!(Level::new(), simd => merge_blocks(simd, registers.as_chunks().0, into.as_chunks_mut().0));
}

/// Overwrites `registers` with the unpacked `values`, which must fit six bits.
pub(super) fn pack(values: &[u8; REGISTERS], registers: &mut [u8]) {
    dispatch!(Level::new(), simd => pack_blocks(simd, values.as_chunks().0, registers.as_chunks_mut().0));
}

/// Works on 32 registers at once, four in each 32-bit lane. The compiler's own vectorization shuffles far more.
#[inline(always)]
fn merge_blocks<S: Simd>(simd: S, packed: &[[u8; 24]], into: &mut [[u8; 32]]) {
    // A shuffle stays within half a vector. The second half is loaded four bytes early, so that it ends with the block.
    let order = u8x32::from_fn(simd, |at| (at % 16 / 4 * 3 + at % 4 % 3 + at / 16 * 4) as u8);
    for (packed, into) in packed.iter().zip(into) {
        let halves = u8x16::from_slice(simd, &packed[..16]).combine(u8x16::from_slice(simd, &packed[8..]));
        let fours: u32x8<S> = halves.swizzle_dyn_within_blocks(order).bitcast();
        let pairs = (fours & 0x0000_0fff) | ((fours << 4) & 0x0fff_0000);
        let values: u8x32<S> = ((pairs & 0x003f_003f) | ((pairs << 2) & 0x3f00_3f00)).bitcast();
        values.max(u8x32::from_slice(simd, into)).store_slice(into);
    }
}

#[inline(always)]
fn pack_blocks<S: Simd>(simd: S, values: &[[u8; 32]], packed: &mut [[u8; 24]]) {
    let order = u8x32::from_fn(simd, |at| ((at % 16 / 3 * 4 + at % 16 % 3) % 16) as u8);
    for (values, packed) in values.iter().zip(packed) {
        let values: u32x8<S> = u8x32::from_slice(simd, values).bitcast();
        let pairs = (values & 0x003f_003f) | ((values >> 2) & 0x0fc0_0fc0);
        let fours: u8x32<S> = ((pairs & 0x0000_0fff) | ((pairs >> 4) & 0x00ff_f000)).bitcast();
        let bytes = fours.swizzle_dyn_within_blocks(order).to_array();
        packed[..16].copy_from_slice(&bytes[..16]);
        packed[12..].copy_from_slice(&bytes[16..28]);
    }
}
