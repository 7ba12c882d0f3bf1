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

pub use blocks::{BlockPlan, abort_because, block, refusal_in_block};
pub(crate) use commands::is_atomic_across_shards;
pub use commands::{Footprint, Isolation, Plan, command, one_key, positions_of};
pub use mode::{Mode, Place, Routed};
pub use pipelines::{Barrier, PendingScript, Pipeline, Schedule, may_join, schedule};
pub use scripts::{Reach, ScriptCall, is_undoable, reach};
