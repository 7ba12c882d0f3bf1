//! What the process reports about itself: problems, health checks, metrics, memory and logs.

pub(super) mod compaction;
mod failures;
pub(super) mod health;
pub(crate) mod logging;
pub(crate) mod memory;
pub(super) mod overload;
mod problems;
mod status;
