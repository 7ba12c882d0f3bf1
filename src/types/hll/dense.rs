//! The dense encoding: six bits per register.
//!
//! Register `i` starts at bit `6 * i`, counted from the least significant bit of the first byte. So four registers take
//! three bytes.

use super::estimate::Histogram;
use super::{REGISTER_MAX, REGISTERS};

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

/// Unpacks four registers from three bytes.
fn four(bytes: &[u8]) -> [u8; 4] {
    let word = u32::from(bytes[0]) | u32::from(bytes[1]) << 8 | u32::from(bytes[2]) << 16;
    [0, 6, 12, 18].map(|shift| (word >> shift) as u8 & MASK)
}

pub(super) fn histogram(registers: &[u8]) -> Histogram {
    // Adjacent registers often have the same value. Four tables keep their increments from depending on each other.
    let mut tables: [Histogram; 4] = [[0; 64]; 4];
    for bytes in registers.chunks_exact(3) {
        for (table, value) in tables.iter_mut().zip(four(bytes)) {
            table[usize::from(value)] += 1;
        }
    }
    let mut all: Histogram = [0; 64];
    for table in &tables {
        all.iter_mut().zip(table).for_each(|(sum, count)| *sum += count);
    }
    all
}

pub(super) fn merge(registers: &[u8], into: &mut [u8; REGISTERS]) {
    for (bytes, into) in registers.chunks_exact(3).zip(into.chunks_exact_mut(4)) {
        for (register, value) in into.iter_mut().zip(four(bytes)) {
            *register = value.max(*register);
        }
    }
}
