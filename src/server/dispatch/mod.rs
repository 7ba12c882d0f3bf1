//! From a parsed request to its reply.
//!
//! The [`dispatcher`] executes reads at once, hands commands about the session or the process to [`commands`](super::commands), and
//! gathers writes in [`pending`]. Reads of several shards are in [`gather`], MULTI and EXEC in [`transact`], BLPOP and its like in [`blocking`].
//! Where slots can migrate, commands about all keys are in [`all_keys`].
//! The steps pass one `Request` along; `route` has those that choose where it is executed.
//! `across` chooses for requests with several slots, and [`driven`] gives a single request to the driver of transactions.

mod across;
pub mod all_keys;
pub mod all_shards;
mod authorize;
pub mod blocking;
mod crossing;
pub mod dispatcher;
pub mod driven;
mod flush_marks;
pub mod gather;
mod key_count;
mod owner;
pub(super) mod pause;
pub mod pending;
mod prerequisites;
mod redirect;
pub mod renames;
pub(super) mod request;
mod route;
mod sampling;
mod scoped;
mod scripts;
mod slot_scan;
pub mod transact;
pub mod transaction;
