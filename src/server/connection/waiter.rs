//! The handle with which other tasks cancel the wait of a blocked client.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::shard::CallOff;

#[derive(Default)]
pub(crate) struct Waiter {
    pub(in crate::server) request: Vec<Vec<u8>>,
    pub(in crate::server) call_off: CallOff,
    /// Set by `CLIENT UNBLOCK … ERROR`: the cancelled command replies with an error, not as if it had timed out.
    pub(in crate::server) with_error: AtomicBool,
    pub(in crate::server) is_served: AtomicBool,
}

impl Waiter {
    pub(crate) fn end(&self, with_error: bool) {
        self.with_error.store(with_error, Ordering::Relaxed);
        self.call_off.call_off();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.call_off.is_off()
    }

    /// Returns whether the blocked command was served, and did not time out, fail or get cancelled. Always false for
    /// WAIT and WAITAOF.
    pub(crate) fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Relaxed)
    }
}
