//! Streams: logs of entries under one key, and the groups of consumers that read them.
//!
//! `add` changes entries, `range` and `read` read them, and `idempotence` keeps duplicates out. `groups`, `group_read`,
//! `pending`, `claim` and `release` are about groups. `info` tells about all of it, and `wait` says what a read that blocks
//! waits for. `delete` and `references` remove entries with regard to the groups.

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
pub use read::{asks_to_claim, asks_to_wait, consumer_group, shared_options};
pub(in crate::command) use table::COMMANDS;
pub use wait::{StreamWait, has_news, has_work, is_empty_poll, stream_wait};
