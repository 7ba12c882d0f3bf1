//! Client connections: accepting them, their session state, and socket I/O.
//!
//! [`serve`] parses each request, passes it to [`dispatch`](super::dispatch), and writes its reply.

pub mod accept;
mod administrators;
mod buffers;
pub(super) mod client_kind;
pub mod clients;
mod delays;
pub(super) mod draining;
mod exec;
mod export;
pub mod monitor;
pub mod peer;
pub mod pushes;
pub mod read_ahead;
pub mod redis_replica;
mod replica_probes;
mod send_queue;
pub mod serve;
pub mod session;
pub mod socket;
pub mod stream;
pub(in crate::server) mod tracking;
pub mod waiter;
mod waiting;
