//! What memory takes with the allocator.

/// Bytes the allocator sets aside for a request, after jemalloc's size classes: steps of 16 up to
/// 128, then four classes to each doubling.
pub(super) fn allocated_bytes(bytes: usize) -> usize {
    if bytes <= 128 {
        return bytes.next_multiple_of(16);
    }
    bytes.next_multiple_of(1 << ((bytes - 1).ilog2() - 2))
}
