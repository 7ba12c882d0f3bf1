//! Takes a parsed request to its reply.
//!
//! 1. The [`dispatcher`] looks up the command and checks the client. It queues commands after MULTI ([`transact`]), and
//!    passes commands about the session or the process to [`commands`](super::commands).
//! 2. The pure functions in [`plan`] choose a plan for every other command, script and block.
//! 3. `admission` delays or rejects the request if its plan cannot run now.
//! 4. `execute` has one executor for each plan. Most add the request to the connection's [`pending`] batches.

mod admission;
pub(crate) mod all_keys;
pub(crate) mod all_shards;
mod authorize;
pub(crate) mod blocking;
pub(crate) mod dispatcher;
pub(crate) mod driven;
mod execute;
mod flush_marks;
mod key_count;
mod owner;
pub(super) mod pause;
pub mod pending;
pub mod plan;
mod prerequisites;
mod read_policy;
mod redirect;
pub(crate) mod renames;
pub(super) mod request;
mod sampling;
mod scripts;
mod settings;
mod slot_scan;
pub(crate) mod transact;
pub(crate) mod transaction;
