//! The planner, which decides where replicas, leaders, slots and the metadata's voters should be.
//!
//! Nothing here does I/O or reads a clock. So any node can show a plan, and a test can plan for a thousand nodes. The
//! coordinator writes plans to the metadata, and each raft group's leader changes that group's members.
//!
//! The input is a `View` of the nodes and shards, with their memory and disk (`space`). `replicas` and `leaders`
//! spread their roles evenly by count, `voters` spreads the metadata's voters over zones, and `shortfalls` finds the
//! moves that do not fit. `members` picks the next step that brings one raft group closer to its desired voters.
//! [`balance`] then evens out the load recorded in `evidence`, and `demand` moves the leaders to the node that has most
//! of the clients. `sizing` and `shards` choose the number of shards, and place or retire them.

pub mod balance;
pub(super) mod demand;
pub(super) mod evidence;
mod leaders;
mod members;
mod paths;
mod replicas;
mod shards;
mod shortfalls;
pub(super) mod sizing;
mod space;
#[cfg(test)]
mod tests;
mod view;
mod voters;

pub use leaders::plan_leaders;
pub(crate) use members::{Step, next_step};
pub use replicas::plan_moves;
pub(crate) use shards::{
    Capacity, choose_retiring, fewest_shards, ideal_shards, place_shards, room_for_new_shards, wanted_shards,
};
pub(crate) use shortfalls::unmet_moves;
pub(crate) use space::{DataSize, Purpose, Room, Space, memory_to_load};
pub use view::{NodeView, ShardView, View};
pub(crate) use voters::{METADATA_VOTERS_MAX, plan_voters};
