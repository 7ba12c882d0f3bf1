//! Frozen clocks: a node's lease clock stands still, so its lease never ends. Its timers and messages go on.
//!
//! Each node has its own runtime, which identifies the node that reads the clock.

use std::cell::RefCell;
use std::time::Duration;

use tokio::runtime::{Handle, Id};

use super::elapsed;

thread_local! {
    static FROZEN: RefCell<Vec<(Id, Duration)>> = const { RefCell::new(Vec::new()) };
}

fn frozen_at() -> Option<Duration> {
    let runtime = Handle::try_current().ok()?.id();
    FROZEN.with_borrow(|frozen| frozen.iter().find(|(id, _)| *id == runtime).map(|(_, at)| *at))
}

/// Returns the time on the calling node's lease clock, or `None` if this thread is not running a simulation.
pub(in crate::raft) fn lease_clock() -> Option<Duration> {
    elapsed().map(|now| frozen_at().unwrap_or(now))
}

pub(super) fn is_frozen() -> bool {
    frozen_at().is_some()
}

pub(super) fn freeze(runtime: Id) {
    FROZEN.with_borrow_mut(|frozen| frozen.extend(elapsed().map(|now| (runtime, now))));
}

/// Sets a node's clock to the true time again.
pub(super) fn thaw(runtime: Id) {
    FROZEN.with_borrow_mut(|frozen| frozen.retain(|(id, _)| *id != runtime));
}

/// Runs `look` as an observer outside all nodes.
pub(super) fn with_true_time<T>(look: impl FnOnce() -> T) -> T {
    let frozen = FROZEN.take();
    let seen = look();
    FROZEN.set(frozen);
    seen
}
