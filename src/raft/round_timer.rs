//! A timeout for waits that follow each other closely, and nearly always end in time.
//!
//! A new timer that is the runtime's earliest costs an eventfd write and a poll of the sockets. Postponing a running
//! timer costs neither, so this one stays registered between waits.

use std::pin::Pin;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

#[derive(Default)]
pub(super) struct RoundTimer(Mutex<Option<Pin<Box<Sleep>>>>);

impl RoundTimer {
    /// Returns the output of `future`, or `None` at `deadline`.
    pub(super) async fn timeout_at<F: Future + Unpin>(&self, deadline: Instant, future: &mut F) -> Option<F::Output> {
        // An elapsed timer may belong to a runtime that has shut down.
        let running = self.0.lock().take().filter(|timer| !timer.is_elapsed());
        let mut timer = running.unwrap_or_else(|| Box::pin(sleep_until(deadline)));
        timer.as_mut().reset(deadline);
        let output = tokio::select! {
            biased;
            output = future => Some(output),
            () = &mut timer => None,
        };
        *self.0.lock() = Some(timer);
        output
    }
}
