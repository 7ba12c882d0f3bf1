//! The handle by which others end the wait of a blocked client.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::shard::CallOff;

/// How CLIENT UNBLOCK ends a wait.
#[derive(Default)]
pub struct Waiter {
    /// The command that waits, with its arguments.
    pub(in crate::server) request: Vec<Vec<u8>>,
    pub(in crate::server) call_off: CallOff,
    /// The reply is an error.
    pub(in crate::server) with_error: AtomicBool,
    /// The client was served.
    pub(in crate::server) is_served: AtomicBool,
}

impl Waiter {
    /// Ends the wait.
    pub fn end(&self, with_error: bool) {
        self.with_error.store(with_error, Ordering::Relaxed);
        self.call_off.call_off();
    }

    /// Whether somebody has ended the wait.
    pub fn has_ended(&self) -> bool {
        self.call_off.is_off()
    }

    /// Whether the wait has ended because there was something for the client.
    pub fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Relaxed)
    }
}
