//! Makes several nodes act as one Redis server: decides which node holds and leads each shard, gets every command to
//! the right leader, and repairs the cluster after failures. `docs/internals/cluster.md` has the overview.
//!
//! # Metadata and routing
//! The nodes, shards, ring, users and shared settings live in the *metadata group*, a raft group that runs the same
//! code as the shards. So a cluster of many nodes differs from a single node only in the number of voters. The shards'
//! logs, not the metadata, decide who owns a slot. Each node routes by its copy of the metadata, and [`forwarding`]
//! sends commands to remote leaders. A stale copy costs a request one more hop, never a wrong reply.
//!
//! # Reconciliation
//! The metadata holds the desired state. On every node, the [`controller`] opens, closes and reconfigures replicas to
//! match it. Each of its steps is idempotent, so a crash needs no repair. The [`coordinator`], which runs on the
//! metadata leader, collects the nodes' reports and changes the desired state as the pure functions in [`plan`] decide:
//!
//! - It moves replicas (`docs/internals/membership.md`). A move is a record beside its shard's voters, not a new list
//!   of voters, because recovery must know every node that may vote. Only the coordinator ends a move, so leaders do
//!   not compete for the metadata. Before a node deletes a replica that is no longer assigned to it, it asks the
//!   shard's leader, unless the shard is retired; a retired shard's number is never reused.
//! - It changes the ring, to add or retire shards and to balance the load. Each shard's leader then migrates the slots
//!   that the ring assigns elsewhere (`docs/internals/resharding.md`). The two shards' logs decide who owns a slot,
//!   and no timer takes one back. A batch that reaches the wrong shard is rerouted (`docs/internals/routing.md`), and
//!   commands on all keys name the slots that they cover (`docs/internals/all-keys.md`).
//!
//! `coordinator/forming` creates or joins a cluster from `cluster-peers`. It creates one only if every listed peer says
//! that it is not a member of one.
//!
//! # Backups
//! [`backup`] uploads images and logs (`docs/internals/backup.md`), and takes *marks*: the entry that each shard had
//! reached at one real instant. Writes never wait for the archive; if the log cannot be retained any longer, the
//! archive gets a gap. An archive has one writer, which holds a lease stored in the archive.
//!
//! # Safeguards
//! - A restored data directory is not trusted, unless it is a file-level copy and the node knows no peers. [`restore`]
//!   checks for one before any replica opens, and raft communicates with a peer only after the two have compared their
//!   histories.
//! - Only a majority overrules a replica. [`scrub`] reads stored data in the background, and compares replicas at one
//!   log entry.
//! - An impaired leader steps down by itself (`controller/step_down.rs`), based on all nodes' probes (`reachability`),
//!   because the coordinator may be the node that is cut off.
//! - Data moves only to where it fits (`docs/internals/resharding.md`). The coordinator accounts for the moves in flight,
//!   and a migration reserves space on every reachable replica of its target.
//!
//! # Layering
//! Each part may import only the parts before it in this list: [`metadata`], [`plan`], `reachability`, [`node`] (bus,
//! open replicas, router and RPCs), `capacity`, [`forwarding`], [`participants`] (calls of cross-shard transactions),
//! [`relay`] (pub/sub, invalidations, eviction), [`legacy`] (metadata of earlier releases),
//! [`shared`] (settings, users, keyspaces, feature level, time),
//! `health`, [`restore`], `migration`, [`backup`], [`controller`], [`coordinator`], [`scrub`], [`start`] (starts the
//! services and tasks), [`conversion`] (turns a standalone server into a cluster).
//!
//! A folder's state is a struct whose fields are private to the folder. [`ClusterNode`] holds those structs, beside
//! what all parts share, such as the node's identity, bus and log. The import order has two exceptions: `ClusterNode`
//! names every such struct, and `metadata` uses `plan` to lay out a new cluster. `tests/tidy/folders.rs` checks both
//! the order and the privacy.

pub mod backup;
mod capacity;
pub mod controller;
pub(crate) mod conversion;
pub(crate) mod coordinator;
pub(crate) mod forwarding;
mod health;
pub(crate) mod legacy;
pub mod metadata;
mod migration;
pub mod node;
pub(crate) mod participants;
pub mod plan;
mod reachability;
pub(crate) mod relay;
pub mod restore;
pub(crate) mod scrub;
pub(crate) mod shared;
pub(crate) mod start;

pub(crate) use capacity::{Choice, SnapshotCost, SnapshotRound};
pub use node::ClusterNode;
pub(crate) use node::allocator::{AllocatorUsage, allocator};
