//! Stream commands, including consumer groups.
//!
//! `add` adds and trims entries, `range` and `read` read them, and `idempotence` deduplicates them. `groups`,
//! `group_read`, `pending`, `claim` and `release` implement consumer groups. `delete` and `references` remove entries
//! that groups may still refer to. `wait` decides when a blocking read blocks and wakes up, and `info` implements
//! XINFO.

mod add;
mod args;
mod claim;
mod claimable;
mod delete;
mod group_read;
mod groups;
mod idempotence;
mod info;
mod pending;
mod range;
mod read;
mod references;
mod release;
mod table;
mod wait;

pub(in crate::command) use args::reply_whole;
pub(in crate::command) use read::block_ms;
pub(crate) use read::{asks_to_claim, asks_to_wait, consumer_group, shared_options};
pub(in crate::command) use table::COMMANDS;
pub(crate) use wait::{has_news, has_work, is_empty_poll, stream_wait};
