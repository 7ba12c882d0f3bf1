//! Clients: who is let in, what each has chosen, and how bytes come and go.
//!
//! A request comes in through [`serve`], which parses it, lets [`dispatch`](super::dispatch) execute it, and writes its reply.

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
mod send_queue;
pub mod serve;
pub mod session;
pub mod socket;
pub mod stream;
pub(in crate::server) mod tracking;
pub mod waiter;
mod waiting;

/// Only the path was public. `runtime` keeps connections in their order of arrival.
#[doc(hidden)]
pub mod arrival {}
