//! Executes commands for a shard that this node does not lead, or cannot be sure that it leads.
//!
//! `client` sends a batch to the shard's leader in the `wire` format, and `server` executes it there. If the reply to a
//! write is lost, `recovery` asks the leader for the outcome (`docs/internals/failover.md`). If the shard no longer
//! owns the slots, `reroute` splits the batch among the new owners (`docs/internals/routing.md`). `remote_wait` and
//! `remote_probe` serve blocked clients whose leader is on another node.

mod call;
mod client;
mod confirm;
pub(crate) mod recovery;
pub(crate) mod remote_probe;
pub(crate) mod remote_wait;
pub(crate) mod reroute;
mod server;
mod stalls;
pub(super) mod state;
mod wire;

use std::sync::Arc;

pub(super) use call::connect;
pub(crate) use client::{execute, execute_at, reroute};
pub(crate) use confirm::confirm;
pub(crate) use server::must_flush_messages;

use super::node::ClusterNode;
use crate::runtime::spawn_on;

pub(super) fn serve(node: &Arc<ClusterNode>) {
    server::serve(node);
    recovery::serve(node);
    remote_wait::serve(node);
    remote_probe::serve(node);
    spawn_on(node.bus.runtime(), stalls::watch(Arc::downgrade(node)));
}
