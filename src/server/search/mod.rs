//! The server's part in search. Any node answers for the whole cluster.
//!
//! | file | purpose |
//! |---|---|
//! | `commands.rs`, `caller.rs` | the `FT.*` commands, and their permissions |
//! | `definitions.rs` | the catalog in the metadata |
//! | `fan_out.rs` | asks all shards, so that each key counts once and no transaction shows in part |
//! | `rounds.rs` | what a request asks the shards, and in which order |
//! | `messages.rs`, `service.rs` | what nodes ask each other |
//! | `cursors.rs` | the rows of aggregations that clients have yet to read |
//! | `figures.rs` | INFO and the metrics |

mod caller;
mod commands;
mod cursors;
mod definitions;
mod fan_out;
mod figures;
mod messages;
mod rounds;
mod service;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::{Mutex, RwLock};

pub(super) use caller::Caller;
pub(super) use commands::{Command as SearchCommand, execute};
pub(super) use definitions::follow_forever;
pub(super) use service::serve;

use crate::ordered::VecMap;
use crate::search::Catalog;
use crate::types::ShardId;

#[derive(Default)]
pub(super) struct Search {
    /// With the epoch of the metadata that it has followed.
    catalog: RwLock<(u64, Arc<Catalog>)>,
    /// The last stamp of each index on each shard.
    stamps: Mutex<BTreeMap<u64, VecMap<ShardId, u64>>>,
    cursors: Mutex<cursors::Cursors>,
    locked_queries: AtomicU64,
}
