//! From a parsed request to its reply.
//!
//! The [`dispatcher`] executes reads at once, hands commands about the session or the process to [`commands`](super::commands), and
//! gathers writes in [`pending`]. Reads of several shards are in [`gather`], MULTI and EXEC in [`transact`], BLPOP and its like in [`blocking`].

pub mod all_shards;
mod authorize;
pub mod blocking;
pub mod dispatcher;
pub mod gather;
mod owner;
pub mod pending;
mod redirect;
mod scripts;
pub mod transact;
pub mod transaction;
