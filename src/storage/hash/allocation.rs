//! The allocator's size classes, for memory accounting.

/// Rounds a request up to jemalloc's size class: multiples of 16 up to 128 bytes, then four classes per doubling.
pub(super) fn allocated_bytes(bytes: usize) -> usize {
    if bytes <= 128 {
        return bytes.next_multiple_of(16);
    }
    bytes.next_multiple_of(1 << ((bytes - 1).ilog2() - 2))
}
