//! What the process reports about itself: problems, health checks, metrics, memory and logs.

pub(super) mod compaction;
mod failures;
pub(super) mod health;
pub mod logging;
pub mod memory;
pub(super) mod overload;
mod problems;
mod status;
