//! The server's side of search: any node serves `FT.*` commands for the whole cluster. See `docs/internals/search.md`.
//!
//! `commands` parses the commands and checks permissions. `definitions` keeps the catalog of indexes in the metadata. A
//! query takes one or more `rounds`, and in each round `fan_out` asks all shards, so that each key counts once and, by
//! default, no transaction is partly visible. `messages` and `service` carry these requests between nodes. `cursors`
//! holds the aggregation rows that clients have yet to read.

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
    /// The catalog, with the metadata epoch that it reflects.
    catalog: RwLock<(u64, Arc<Catalog>)>,
    /// The last stamp seen for each index on each shard; see `fan_out`.
    stamps: Mutex<BTreeMap<u64, VecMap<ShardId, u64>>>,
    cursors: Mutex<cursors::Cursors>,
    locked_queries: AtomicU64,
}
