//! Commands for a shard that this node does not lead, or cannot be sure to lead.
//!
//! | file | what it does |
//! |---|---|
//! | `wire` | encodes batches and their answers |
//! | `server` | executes what other nodes send |
//! | `client`, `call` | send a batch to the leader, and retry |
//! | `confirm` | applies a request's read policy to a question for a leader |
//! | `recovery` | finds out what became of a write whose reply was lost |
//! | `stalls` | notices that this process was stopped |
//! | `reroute` | divides a batch again whose slots have migrated |
//! | `remote_wait` | blocked clients that wait at a leader on another node |
//! | `remote_probe` | asks a leader on another node whether a key has something for a blocked client |

mod call;
mod client;
mod confirm;
pub mod recovery;
pub mod remote_probe;
pub mod remote_wait;
pub mod reroute;
mod server;
mod stalls;
pub(super) mod state;
mod wire;

use std::sync::Arc;

pub(super) use call::connect;
pub use client::{execute, execute_at, reroute};
pub(crate) use confirm::confirm;
pub use server::must_flush_messages;
// A path of 0.5.0.
#[doc(hidden)]
pub use state::ForwardingState;

use super::node::ClusterNode;
use crate::runtime::spawn_on;

/// Answers the other nodes.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    server::serve(node);
    recovery::serve(node);
    remote_wait::serve(node);
    remote_probe::serve(node);
    spawn_on(node.bus.runtime(), stalls::watch(Arc::downgrade(node)));
}
