//! The memory and disk of nodes. `docs/internals/capacity.md` describes how moves and migrations respect them.
//!
//! | file | what it does |
//! |---|---|
//! | `resources` | a node's report in the planner's terms |
//! | `ledger` | the room that this node has promised to migrations |
//! | `state` | the ledger and the compaction schedule, which the node holds |
//! | `admission` | answers the sources of migrations, which ask for room |
//! | `compaction` | frees the disk that the log and outdated snapshots occupy |
//! | `snapshot_order` | orders the snapshots of a compaction |
//! | `snapshot_round` | takes them, also for a full disk and on a standalone server |
//! | `forecast` | adds the reported figures to the planner's view, with what is in flight |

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
pub use self::snapshot_round::release_log;
pub(crate) use self::snapshot_round::{Choice, SnapshotRound};
