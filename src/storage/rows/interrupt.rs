//! Lets a caller make the row reads on its thread fail, and so abort a command midway.
//!
//! Only work without lasting effects may be interrupted: a read, or a write to a
//! [view](crate::storage::store::Store::view).

use std::cell::Cell;
use std::io;

use crate::storage::StorageResult;

/// The condition on which reads start to fail.
#[derive(Clone, Copy)]
pub(crate) enum Stop {
    /// After this many bytes of rows have been read from the files.
    AfterBytes(usize),
    /// Once the function returns true. It is called before each lookup in the files, and periodically during a scan.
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

/// Restores the previous state when dropped, even after a panic.
struct Restore(State);

impl Drop for Restore {
    fn drop(&mut self) {
        STATE.set(self.0);
    }
}

/// Runs `work`, and makes its row reads fail once `stop` is reached. Returns `None` if any read was interrupted, even
/// if `work` ignored the error.
#[inline]
pub(crate) fn interruptible<T>(stop: Stop, work: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(STATE.replace(State::Watched(stop)));
    let result = work();
    (!is_interrupted()).then_some(result)
}

/// Runs `work`, and returns its result and roughly how many bytes of rows it read from the files.
#[cfg(test)]
pub(crate) fn bytes_read<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let _restore = Restore(STATE.replace(State::Watched(Stop::AfterBytes(usize::MAX))));
    let result = work();
    let State::Watched(Stop::AfterBytes(left)) = STATE.get() else { unreachable!("nothing reads so much") };
    (result, usize::MAX - left)
}

/// Returns whether the current work was interrupted, in which case its result will be discarded.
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

/// Returns an error if the work must stop. Call this before reading the files.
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
