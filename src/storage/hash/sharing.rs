//! Copy-on-write pieces that the live data shares with snapshots, and the accounting of snapshot-only memory.
//!
//! `maxmemory` excludes memory that only snapshots keep alive, because evicting keys would not free it. A piece that is
//! still shared counts as data. It counts as snapshot memory from when the live data drops it, by a copy on write or a
//! removal, until the last snapshot drops it. A reference from a fork or a savepoint counts as live data.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use super::allocation::allocated_bytes;
use crate::types::compaction::Compaction;

const ARC_BYTES: usize = 2 * size_of::<usize>();

/// Snapshot-only bytes of all engines in the process. Signed, because one thread may subtract just before another adds.
static SNAPSHOT_BYTES: AtomicIsize = AtomicIsize::new(0);

#[cfg(test)]
thread_local! {
    /// This thread's contribution to the count, which concurrent tests cannot disturb.
    pub(super) static THREAD_SNAPSHOT_BYTES: std::cell::Cell<isize> = const { std::cell::Cell::new(0) };
}

/// Returns the bytes that only snapshots keep alive. This memory is temporary and does not count as data.
pub(crate) fn snapshot_bytes() -> usize {
    usize::try_from(SNAPSHOT_BYTES.load(Ordering::Relaxed)).unwrap_or(0)
}

pub(super) fn count(bytes: isize) {
    SNAPSHOT_BYTES.fetch_add(bytes, Ordering::Relaxed);
    #[cfg(test)]
    THREAD_SNAPSHOT_BYTES.set(THREAD_SNAPSHOT_BYTES.get() + bytes);
}

/// Counts an allocation as snapshot memory until this guard is dropped.
pub(super) struct Counted(isize);

impl Counted {
    pub(super) fn new(bytes: usize) -> Self {
        let bytes = allocated_bytes(bytes) as isize;
        count(bytes);
        Self(bytes)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        count(-self.0);
    }
}

/// A value that snapshots can keep alive after the live data has dropped it.
pub(super) trait Keep: Clone {
    /// Called when only snapshots hold the value. Returns the heap bytes that it owns, except those with their own
    /// accounting, such as shared blobs.
    fn keep(&self) -> usize {
        0
    }

    /// Undoes [`keep`](Self::keep). Called just before the value is dropped.
    fn release(&self) {}
}

impl Keep for f64 {}

impl Keep for Vec<u8> {
    fn keep(&self) -> usize {
        allocated_bytes(self.capacity())
    }
}

impl<T: Keep, const N: usize> Keep for [T; N] {
    fn keep(&self) -> usize {
        self.iter().map(T::keep).sum()
    }

    fn release(&self) {
        self.iter().for_each(T::release);
    }
}

impl<T: Keep> Keep for Box<[T]> {
    fn keep(&self) -> usize {
        allocated_bytes(size_of_val::<[T]>(self)) + self.iter().map(T::keep).sum::<usize>()
    }

    fn release(&self) {
        self.iter().for_each(T::release);
    }
}

struct Inner<T> {
    value: T,
    /// While [`Live`] references exist, 1 minus their number. Afterwards, the bytes counted as snapshot memory.
    counted: AtomicIsize,
}

/// A snapshot's reference to a piece. `None` only while it is being dropped or moved.
pub(super) struct Frozen<T: Keep>(Option<Arc<Inner<T>>>);

impl<T: Keep> Frozen<T> {
    /// Creates a piece that only a snapshot holds.
    pub(super) fn alone(value: T) -> Self {
        Live::new(value).freeze()
    }
}

impl<T: Keep> Deref for Frozen<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0.as_ref().expect("it is not being dropped").value
    }
}

impl<T: Keep> Drop for Frozen<T> {
    fn drop(&mut self) {
        if let Some(Inner { value, counted }) = self.0.take().and_then(Arc::into_inner)
            && let bytes @ 1.. = counted.into_inner()
        {
            value.release();
            count(-bytes);
        }
    }
}

/// The live data's reference to a piece. Clones share the piece until one of them modifies it.
pub(super) struct Live<T: Keep>(Frozen<T>);

impl<T: Keep> Live<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Frozen(Some(Arc::new(Inner { value, counted: AtomicIsize::new(0) }))))
    }

    pub(super) fn freeze(&self) -> Frozen<T> {
        Frozen(self.0.0.clone())
    }

    /// Returns the piece if a snapshot or a clone shares it.
    #[inline]
    fn shared(&self) -> Option<&Inner<T>> {
        self.0.0.as_ref().filter(|inner| Arc::strong_count(inner) > 1).map(Arc::as_ref)
    }

    /// Returns the piece for writing, after copying it if it is shared.
    #[inline]
    pub(super) fn make_mut(&mut self) -> &mut T {
        if self.shared().is_some() {
            self.copy_on_write();
        }
        &mut self.0.0.as_mut().and_then(Arc::get_mut).expect("no snapshot has it").value
    }

    #[cold]
    fn copy_on_write(&mut self) {
        *self = Self::new(T::clone(self));
    }

    /// Returns the value, or a copy if it is shared.
    pub(super) fn into_inner(mut self) -> T {
        self.make_mut();
        self.0.0.take().and_then(Arc::into_inner).expect("no snapshot has it").value
    }

    /// Compacts the piece's allocation and returns the value, or `None` if it is shared.
    pub(super) fn compact(&mut self, compaction: &mut Compaction) -> Option<&mut T> {
        let held = &mut self.0.0;
        let inner = Arc::get_mut(held.as_mut()?)?;
        if compaction.must_move(&raw const *inner, ARC_BYTES + size_of::<Inner<T>>()) {
            *held = held.take().and_then(Arc::into_inner).map(Arc::new);
        }
        Some(&mut Arc::get_mut(held.as_mut()?)?.value)
    }
}

impl<T: Keep> Clone for Live<T> {
    fn clone(&self) -> Self {
        if let Some(inner) = &self.0.0 {
            inner.counted.fetch_sub(1, Ordering::Relaxed);
        }
        Self(self.freeze())
    }
}

impl<T: Keep + Default> Default for Live<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T: Keep> Deref for Live<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Keep> Drop for Live<T> {
    fn drop(&mut self) {
        // The last `Live` reference counts the piece as snapshot memory. If the snapshot drops its reference at the
        // same time, our inner `Frozen` becomes the last reference, and its `drop` subtracts the bytes again.
        if let Some(inner) = self.shared()
            && inner.counted.fetch_add(1, Ordering::Relaxed) == 0
        {
            let bytes = (allocated_bytes(ARC_BYTES + size_of::<Inner<T>>()) + inner.value.keep()) as isize;
            inner.counted.store(bytes, Ordering::Relaxed);
            count(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_is_counted_once_its_last_clone_has_let_go() {
        let before = THREAD_SNAPSHOT_BYTES.get();
        let data = Live::new(vec![1_u8; 1000]);
        let (mut changed, moved, frozen) = (data.clone(), data.clone(), data.freeze());
        changed.make_mut()[0] = 2;
        std::thread::spawn(move || drop(moved)).join().unwrap();
        let last = data.clone();
        drop(data);
        assert_eq!((last[0], changed[0], THREAD_SNAPSHOT_BYTES.get()), (1, 2, before));
        drop(last);
        assert!(THREAD_SNAPSHOT_BYTES.get() > before + 1000);
        drop(frozen);
        assert_eq!(THREAD_SNAPSHOT_BYTES.get(), before);
    }
}
