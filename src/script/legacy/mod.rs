//! Behavior that only scripts in log entries of earlier feature levels see.
//!
//! A script can store any reply or error, and its steps decide whether it is aborted, so none of this may change.

pub(super) mod calls;
pub(super) mod json;
pub(super) mod names;
