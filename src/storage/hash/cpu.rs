//! CPU instructions that safe Rust does not offer: prefetching, and comparing sixteen tags in parallel.
//!
//! A load cannot retire before its data arrives, so only a few cache-missing loads can overlap. A prefetch retires
//! immediately.

const LINE_BYTES: usize = 64;
pub(super) const TAGS_AT_ONCE: usize = 16;

/// Prefetches the cache line of an address, which need not be valid.
#[inline]
fn prefetch_line(address: usize) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: SSE is part of x86-64. A prefetch never faults and has no effect that the program can observe.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(address));
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: a prefetch never faults and has no effect that the program can observe.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", not(miri)))))]
    let _ = address;
}

/// Prefetches `bytes` bytes starting at `address`. The number of instructions does not depend on the alignment.
#[inline]
pub(super) fn prefetch_bytes(address: usize, bytes: usize) {
    for line in 0..bytes.div_ceil(LINE_BYTES) {
        prefetch_line(address.wrapping_add(line * LINE_BYTES));
    }
    if bytes > size_of::<usize>() {
        prefetch_line(address.wrapping_add(bytes - 1));
    }
}

#[inline]
pub(in crate::storage) fn prefetch<T: ?Sized>(value: &T) {
    prefetch_bytes(std::ptr::from_ref(value).addr(), size_of_val(value));
}

/// Returns a mask in which bit `i` is set if `tags[i]` equals `wanted`.
#[cfg(target_arch = "x86_64")]
#[inline]
pub(super) fn matching_tags(tags: &[u16; TAGS_AT_ONCE], wanted: u16) -> u32 {
    use std::arch::x86_64::{_mm_cmpeq_epi16, _mm_loadu_si128, _mm_movemask_epi8, _mm_packs_epi16, _mm_set1_epi16};
    // SAFETY: SSE2 is part of x86-64. Each load reads one half of `tags`, and needs no alignment.
    unsafe {
        let wanted = _mm_set1_epi16(wanted as i16);
        let low = _mm_cmpeq_epi16(_mm_loadu_si128(tags.as_ptr().cast()), wanted);
        let high = _mm_cmpeq_epi16(_mm_loadu_si128(tags[TAGS_AT_ONCE / 2..].as_ptr().cast()), wanted);
        _mm_movemask_epi8(_mm_packs_epi16(low, high)) as u32
    }
}

/// Returns a mask in which bit `i` is set if `tags[i]` equals `wanted`.
#[cfg(not(target_arch = "x86_64"))]
#[inline]
pub(super) fn matching_tags(tags: &[u16; TAGS_AT_ONCE], wanted: u16) -> u32 {
    tags.iter().enumerate().fold(0, |bits, (at, &tag)| bits | (u32::from(tag == wanted) << at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pattern_of_matches_is_reported() {
        for bits in 0..=u16::MAX {
            let wanted = bits.wrapping_mul(40_503);
            let tags = std::array::from_fn(|at| wanted ^ (!bits & (1 << at)));
            assert_eq!(matching_tags(&tags, wanted), u32::from(bits));
        }
    }
}
