//! Client connections: accepting them, their session state, and socket I/O.
//!
//! [`serve`] parses each request, passes it to [`dispatch`](super::dispatch), and writes its reply.

pub(crate) mod accept;
mod administrators;
mod buffers;
pub(super) mod client_kind;
pub(crate) mod clients;
mod delays;
pub(super) mod draining;
mod exec;
mod export;
mod input;
pub(crate) mod monitor;
pub(crate) mod peer;
pub(crate) mod pushes;
pub(crate) mod read_ahead;
pub(crate) mod redis_replica;
mod replica_probes;
mod send_queue;
pub mod serve;
pub(crate) mod session;
pub(crate) mod socket;
pub(crate) mod stream;
pub(in crate::server) mod tracking;
pub(crate) mod waiter;
mod waiting;
