//! The inner loops of distance computations. On x86-64, each is compiled with and without AVX2, and selected at run
//! time.
//!
//! Both versions add in the same order, so all machines compute the same distances.

#![allow(unsafe_code, reason = "code for AVX2 may only be called after a check of the processor")]

use std::ops::{Add, Mul, Sub};

/// Computes a sum over two vectors, which must have equal length.
pub(super) type Kernel = fn(&[u8], &[u8]) -> f64;

/// The number of independent accumulators, enough to fill four AVX2 registers.
const LANES: usize = 32;

/// An element type that is `BYTES` bytes wide.
pub(super) trait Format<const BYTES: usize> {
    type Number: Copy
        + Default
        + Into<f64>
        + Add<Output = Self::Number>
        + Sub<Output = Self::Number>
        + Mul<Output = Self::Number>;

    fn decode(bytes: [u8; BYTES]) -> Self::Number;
}

/// Returns the sum of the squared differences if `SQUARES` is set, and otherwise the dot product.
#[inline(always)]
fn sum<F: Format<BYTES>, const BYTES: usize, const SQUARES: bool>(one: &[u8], other: &[u8]) -> f64 {
    let term = |one: [u8; BYTES], other: [u8; BYTES]| {
        let (one, other) = (F::decode(one), F::decode(other));
        if SQUARES { (one - other) * (one - other) } else { one * other }
    };
    let (blocks, rest) = one.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let (other_blocks, other_rest) = other.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let mut sums = [F::Number::default(); LANES];
    for (one, other) in blocks.iter().zip(other_blocks) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term(one[lane], other[lane]);
        }
    }
    // Keep the compiler from laying out the loop's registers to suit the reduction below.
    let sums = std::hint::black_box(sums);
    let quarters: [_; 8] = std::array::from_fn(|at| (sums[at] + sums[at + 8]) + (sums[at + 16] + sums[at + 24]));
    let rest = rest.iter().zip(other_rest).map(|(one, other)| term(*one, *other));
    quarters.into_iter().chain(rest).fold(F::Number::default(), Add::add).into()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum_with_avx2<F: Format<BYTES>, const BYTES: usize, const SQUARES: bool>(one: &[u8], other: &[u8]) -> f64 {
    sum::<F, BYTES, SQUARES>(one, other)
}

fn fastest<F: Format<BYTES>, const BYTES: usize, const SQUARES: bool>() -> Kernel {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return |one, other| unsafe { sum_with_avx2::<F, BYTES, SQUARES>(one, other) };
    }
    sum::<F, BYTES, SQUARES>
}

pub(super) fn kernel<F: Format<BYTES>, const BYTES: usize>(squares: bool) -> Kernel {
    if squares { fastest::<F, BYTES, true>() } else { fastest::<F, BYTES, false>() }
}

#[inline(always)]
pub(super) fn prefetch<T>(value: &T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch has no observable effect on memory, and every x86-64 processor supports it.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(value).cast());
    }
    let _ = value;
}
