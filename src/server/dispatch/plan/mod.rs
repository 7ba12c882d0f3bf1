//! Pure functions that decide how each request is executed. `tests/plans/table.txt` shows their results in each
//! [`Mode`].
//!
//! | function | decides |
//! |---|---|
//! | [`command`] | the [`Plan`] of a command or a script, from its [`Footprint`] |
//! | [`reach`] | whether a script may use keys that it has not declared |
//! | [`refusal_in_block`], [`block`] | whether a command can be queued after MULTI, and the [`BlockPlan`] at EXEC |
//! | [`may_join`], [`BlockPlan::may_join`] | whether the connection's pending batches must be executed first |
//! | [`Barrier::close_behind_script`] | which requests may follow a script |
//! | [`schedule`] | how the batches for several shards are executed |

mod blocks;
mod commands;
mod mode;
mod pipelines;
mod scripts;

pub(crate) use blocks::{BlockPlan, abort_because};
pub use blocks::{block, refusal_in_block};
pub(crate) use commands::is_atomic_across_shards;
pub use commands::{Footprint, Plan, command, one_key};
pub(crate) use commands::{Isolation, positions_of};
pub(crate) use mode::Routed;
pub use mode::{Mode, Place};
pub use pipelines::{Barrier, PendingScript, may_join, schedule};
pub(crate) use pipelines::{Pipeline, Schedule};
pub(crate) use scripts::is_undoable;
pub use scripts::{Reach, ScriptCall, reach};
