//! Who is where: what all nodes agree on, which shard owns which slot, and how a command gets to its shard's leader.
//!
//! Everything that is agreed on goes through a raft group of its own, the metadata, through the same code as the shards. So a
//! cluster of many nodes differs from one of a single node in the number of voters only.
//!
//! The folders, lowest first. None imports one below it, except that [`ClusterNode`] names the struct in which each keeps its
//! state, and `metadata` uses `plan` to lay out a new cluster. The fields of such a struct are private to its folder.
//! `tests/tidy/folders.rs` checks both rules.
//!
//! | folder | what it is |
//! |---|---|
//! | [`metadata`] | what all nodes agree on: nodes, shards, moves, jobs, keyspaces and the ring |
//! | [`plan`] | where replicas, leaders and slots should be; pure |
//! | `reachability` | which nodes can connect to which; pure |
//! | [`node`] | this node: its bus, replicas, routing table, RPCs and reports |
//! | `capacity` | the memory and disk of nodes, and the room that migrations reserve |
//! | [`forwarding`] | commands for shards that another node leads |
//! | [`participants`] | the calls of transactions across shards |
//! | [`relay`] | pub/sub, invalidations, eviction and other traffic between nodes |
//! | [`shared`] | settings, users, keyspaces, feature level and time, the same on all nodes |
//! | `health` | periodic checks between nodes |
//! | [`restore`] | detects a restored or cloned data directory |
//! | `migration` | moves slots from shard to shard |
//! | [`backup`] | archives logs, images and marks; also on a standalone server |
//! | [`controller`] | makes this node what the metadata says: replicas, members, leaders |
//! | [`coordinator`] | decides for all nodes: failures, moves, resharding, balance, admin requests, status |
//! | [`scrub`] | reads stored data in the background, and compares replicas |
//! | [`start`] | starts all services and tasks |
//! | [`conversion`] | a standalone server becomes the first node of a cluster |

pub mod backup;
mod capacity;
pub mod controller;
pub mod conversion;
pub mod coordinator;
pub mod forwarding;
mod health;
pub mod metadata;
mod migration;
pub mod node;
pub mod participants;
pub mod plan;
mod reachability;
pub mod relay;
pub mod restore;
pub mod scrub;
pub mod shared;
pub mod start;

pub use capacity::release_log;
pub(crate) use capacity::{Choice, SnapshotCost, SnapshotRound};
pub use migration::AssignError;
pub use node::ClusterNode;
pub use node::allocator::{AllocatorUsage, allocator};
