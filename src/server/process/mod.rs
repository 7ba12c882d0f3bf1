//! The life cycle of the process: configuration, threads, signals, the service manager and shutdown.
//!
//! [`threads::serve`] starts the runtimes, and [`run::run`] opens the data and the ports on them.

pub(crate) mod banner;
pub mod configuration;
pub mod control;
pub mod daemon;
mod directory;
pub(super) mod ending;
pub mod restart;
pub mod run;
pub mod runtime_files;
pub(super) mod signals;
pub(super) mod supervisor;
pub(crate) mod threads;
