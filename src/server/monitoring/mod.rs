//! What the process reports about itself: health checks, metrics, memory and logs.

pub(super) mod compaction;
pub(super) mod health;
pub mod logging;
pub mod memory;
