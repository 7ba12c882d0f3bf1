//! What memory takes with the allocator.

/// Bytes the allocator sets aside for a request, after jemalloc's size classes: steps of 16 up to
/// 128, then four classes to each doubling.
pub(super) fn allocated_bytes(bytes: usize) -> usize {
    if bytes <= 128 {
        return bytes.next_multiple_of(16);
    }
    bytes.next_multiple_of(1 << ((bytes - 1).ilog2() - 2))
}

/// Bytes that the root of a `BTreeMap` with so many entries takes beyond their share. It has room for eleven from the start.
pub(super) fn tree_root_bytes<Entry>(len: usize) -> usize {
    let unused = allocated_bytes(16 + 11 * size_of::<Entry>()).saturating_sub(len * size_of::<Entry>() * 4 / 3);
    if len == 0 { 0 } else { unused }
}
