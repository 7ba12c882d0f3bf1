//! A per-thread pool of I/O buffers, so that idle connections hold none.

use std::cell::RefCell;

use crate::limits::{POOLED_BUFFER_MAX_BYTES, POOLED_BUFFERS_MAX, POOLED_GROWN_BUFFERS_MAX, READ_CHUNK_BYTES};

thread_local! {
    static BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer with capacity for one read.
pub(super) fn fresh_buffer() -> Vec<u8> {
    BUFFERS.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(READ_CHUNK_BYTES))
}

/// Returns a buffer to the pool, unless the pool is full, or the buffer is too small or too large to be useful.
pub(super) fn recycle(mut buffer: Vec<u8>) {
    if !(READ_CHUNK_BYTES..=POOLED_BUFFER_MAX_BYTES).contains(&buffer.capacity()) {
        return;
    }
    buffer.clear();
    BUFFERS.with_borrow_mut(|buffers| {
        // Limit the large buffers: the chunks of long replies are recycled too, and would otherwise fill the pool.
        let is_grown = |buffer: &Vec<u8>| buffer.capacity() > READ_CHUNK_BYTES;
        let is_wanted =
            !is_grown(&buffer) || buffers.iter().filter(|it| is_grown(it)).count() < POOLED_GROWN_BUFFERS_MAX;
        if is_wanted && buffers.len() < POOLED_BUFFERS_MAX {
            buffers.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_of_long_replies_do_not_fill_the_pool() {
        for (bytes, kept) in
            [(POOLED_BUFFER_MAX_BYTES, POOLED_GROWN_BUFFERS_MAX), (READ_CHUNK_BYTES, POOLED_BUFFERS_MAX)]
        {
            (0..POOLED_BUFFERS_MAX).for_each(|_| recycle(Vec::with_capacity(bytes)));
            assert_eq!(BUFFERS.with_borrow(Vec::len), kept);
        }
    }
}
