//! Lets a caller stop the reads of rows that run on its thread, and so abandon a command half way.
//!
//! Only work without lasting effect may be interrupted: a read, or a write to a [view](crate::storage::store::Store::view).

use std::cell::Cell;
use std::io;

use crate::storage::StorageResult;

/// When to stop.
#[derive(Clone, Copy)]
pub(crate) enum Stop {
    /// Once so many bytes of rows have been read.
    AfterBytes(usize),
    /// Once this holds. It is asked before each lookup, and after every few kilobytes of a walk.
    When(fn() -> bool),
}

#[derive(Clone, Copy)]
enum State {
    Unwatched,
    Watched(Stop),
    Interrupted,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Unwatched) };
}

/// Restores a state when it is dropped, also after a panic.
struct Restore(State);

impl Drop for Restore {
    fn drop(&mut self) {
        STATE.set(self.0);
    }
}

/// Runs work whose reads of rows fail from the stop on. `None` if any did, whatever the work has made of that error.
#[inline]
pub(crate) fn interruptible<T>(stop: Stop, work: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(STATE.replace(State::Watched(stop)));
    let result = work();
    (!is_interrupted()).then_some(result)
}

/// The result of some work, and about how many bytes of rows it has read from the files.
#[cfg(test)]
pub(crate) fn bytes_read<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let _restore = Restore(STATE.replace(State::Watched(Stop::AfterBytes(usize::MAX))));
    let result = work();
    let State::Watched(Stop::AfterBytes(left)) = STATE.get() else { unreachable!("nothing reads so much") };
    (result, usize::MAX - left)
}

/// Whether the result of the current work will be dropped.
#[inline]
pub(crate) fn is_interrupted() -> bool {
    matches!(STATE.get(), State::Interrupted)
}

#[inline]
pub(super) fn note_read(bytes: usize) {
    if let State::Watched(Stop::AfterBytes(left)) = STATE.get() {
        STATE.set(State::Watched(Stop::AfterBytes(left.saturating_sub(bytes))));
    }
}

/// To be called before a read of the files.
#[inline]
pub(super) fn check() -> StorageResult<()> {
    match STATE.get() {
        State::Unwatched | State::Watched(Stop::AfterBytes(1..)) => Ok(()),
        State::Watched(Stop::When(must_stop)) if !must_stop() => Ok(()),
        _ => {
            STATE.set(State::Interrupted);
            Err(io::Error::from(io::ErrorKind::WouldBlock).into())
        }
    }
}
