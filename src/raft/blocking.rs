//! Runs blocking work off the runtime's workers.

use crate::runtime;
use std::io;

pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    // A simulation must be deterministic, so it cannot use another thread.
    #[cfg(test)]
    if super::tests::simulation::elapsed().is_some() {
        return Ok(work());
    }
    runtime::run_blocking(work).await.map_err(io::Error::other)
}
