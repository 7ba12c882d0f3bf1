//! Keeps replica moves and slot migrations within the nodes' memory and disk. See `docs/internals/resharding.md`.
//!
//! On the coordinator, `forecast` gives the planner each node's free space, net of the moves in flight. On every node,
//! `admission` handles the requests of migrations for space and records the reservations in the `ledger`. When disk
//! space limits a grant, `compaction` frees some by taking snapshots and purging the log (`snapshot_round`). Any
//! server, even a standalone one, also uses `snapshot_round` when its disk is full or it is idle.

pub(super) mod admission;
mod compaction;
pub(super) mod forecast;
mod ledger;
mod resources;
mod snapshot_order;
mod snapshot_round;
pub(super) mod state;

pub(super) use self::ledger::{Admission, Request};
pub(crate) use self::snapshot_order::Cost as SnapshotCost;
pub(crate) use self::snapshot_round::{Choice, SnapshotRound};
