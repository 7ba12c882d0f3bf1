//! The planner: where replicas, leaders and the metadata's voters should be.
//!
//! Everything here is a pure function of its arguments. So any node can show a plan, and a test can plan for a thousand
//! nodes. Only the coordinator acts on one.
//!
//! | file | question |
//! |---|---|
//! | `space` | what data needs of memory and disk, and what a node has to spare |
//! | `view` | what the planner is told |
//! | `paths` | which chain of shifts evens two nodes out |
//! | `replicas` | which replicas move where |
//! | `shortfalls` | which moves do not fit |
//! | `leaders` | which replica of each shard should lead |
//! | `shards` | how many shards there should be, where new ones go, and which are retired |
//! | [`balance`] | which leaders, replicas and slots move to even out the load |
//! | `evidence` | what the load has been lately |
//! | `demand` | where the clients are |
//! | `sizing` | when to split and to merge shards |
//! | `voters` | which nodes vote in the metadata group |
//! | `members` | which step brings one raft group closer to its wanted voters |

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
pub use members::{Step, next_step};
pub use replicas::plan_moves;
pub use shards::{
    Capacity, choose_retiring, fewest_shards, ideal_shards, place_shards, room_for_new_shards, wanted_shards,
};
pub use shortfalls::{UnmetMove, unmet_moves};
pub use space::{DataSize, Purpose, Room, Space, memory_to_load};
pub use view::{NodeView, ShardView, View};
pub use voters::{METADATA_VOTERS_MAX, plan_voters};
