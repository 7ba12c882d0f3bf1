//! What every layer may ask of the runtime.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Does work that may take long; the other tasks of the thread go on elsewhere.
///
/// Unlike tokio's function of this name, it does not panic on a runtime with one thread.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}
