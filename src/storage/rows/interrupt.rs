//! Lets a caller make the row reads on its thread fail, and so abort a command midway.
//!
//! Only work without lasting effects may be interrupted: a read, or a write to a
//! [view](crate::storage::store::Store::view).

use std::cell::Cell;
use std::io;

use crate::storage::StorageResult;

/// The free memory is checked after this many bytes of rows.
const UNCHECKED_MAX_BYTES: usize = 64 << 10;
/// What a lookup adds to those bytes, even if it finds nothing.
const LOOKUP_BYTES: usize = 256;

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

/// Returns whether the work may continue, and allocate this many bytes at once.
type HasRoom = fn(usize) -> bool;

#[derive(Clone, Copy)]
enum Memory {
    Unwatched,
    Watched { has_room: HasRoom, unchecked_bytes: usize },
    Exhausted,
}

thread_local! {
    static MEMORY: Cell<Memory> = const { Cell::new(Memory::Unwatched) };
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

/// Like `interruptible`, but reads fail once `has_room` returns false. Both can apply to the same work.
#[inline]
pub(crate) fn within_memory<T>(has_room: HasRoom, work: impl FnOnce() -> T) -> Option<T> {
    struct Restore(Memory);
    impl Drop for Restore {
        fn drop(&mut self) {
            MEMORY.set(self.0);
        }
    }
    let _restore = Restore(MEMORY.replace(Memory::Watched { has_room, unchecked_bytes: 0 }));
    let result = work();
    (!matches!(MEMORY.get(), Memory::Exhausted)).then_some(result)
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
    if let Memory::Watched { has_room, unchecked_bytes } = MEMORY.get() {
        MEMORY.set(Memory::Watched { has_room, unchecked_bytes: unchecked_bytes + bytes });
    }
}

/// Returns an error if the work must stop. Call this before reading the files.
#[inline]
pub(super) fn check() -> StorageResult<()> {
    match STATE.get() {
        State::Unwatched | State::Watched(Stop::AfterBytes(1..)) => check_memory(0),
        State::Watched(Stop::When(must_stop)) if !must_stop() => check_memory(0),
        _ => {
            STATE.set(State::Interrupted);
            stopped()
        }
    }
}

/// Returns an error if the work must stop rather than allocate `bytes` at once. The gaps of a sparse string take memory
/// without any read of the files.
pub(crate) fn reserve(bytes: usize) -> StorageResult<()> {
    if matches!(STATE.get(), State::Watched(Stop::AfterBytes(left)) if bytes > left) {
        STATE.set(State::Interrupted);
        return stopped();
    }
    check_memory(bytes)
}

#[inline]
fn check_memory(upcoming_bytes: usize) -> StorageResult<()> {
    let (has_room, unchecked_bytes) = match MEMORY.get() {
        Memory::Unwatched => return Ok(()),
        Memory::Watched { has_room, unchecked_bytes } => (has_room, unchecked_bytes + LOOKUP_BYTES + upcoming_bytes),
        Memory::Exhausted => return stopped(),
    };
    if unchecked_bytes < UNCHECKED_MAX_BYTES {
        MEMORY.set(Memory::Watched { has_room, unchecked_bytes });
    } else if has_room(upcoming_bytes) {
        MEMORY.set(Memory::Watched { has_room, unchecked_bytes: 0 });
    } else {
        MEMORY.set(Memory::Exhausted);
        return stopped();
    }
    Ok(())
}

#[cold]
fn stopped() -> StorageResult<()> {
    Err(io::Error::from(io::ErrorKind::WouldBlock).into())
}
