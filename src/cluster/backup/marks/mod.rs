//! Marks: the entry that each shard had reached at one real instant.
//!
//! 1. The coordinator asks all nodes for the positions of the shards that they lead under a lease (`Look`). That is
//!    already a mark if there is one shard, or if no shard has advanced since the last round.
//! 2. Otherwise it sends `Hold`: the leaders stop applying entries, and return their positions.
//! 3. With all responses in, it sends `Resume`, and the leaders return their positions again.
//! 4. The mark is valid if both positions are equal for every shard, and the list of shards is unchanged.
//!
//! Only the equal positions make a mark correct. The hold merely makes them likely, so it may end early, and the nodes
//! keep only its deadline. `cut` runs these rounds; periodic marks wait in the `outbox` until `upload` writes them.

mod agreement;
mod cut;
mod flushes;
#[cfg(test)]
mod model;
mod outbox;
pub(super) mod state;
mod taking;
mod upload;

use std::sync::Arc;

pub(super) use taking::{take, take_unless_uploaded};
pub(super) use upload::upload_waiting;

use super::state::Backups;
use crate::cluster::node::ClusterNode;
use crate::runtime;

pub(super) fn start(backups: &Arc<Backups>) {
    if backups.options.is_continuous {
        runtime::spawn(taking::take_forever(Arc::clone(backups)));
        runtime::spawn(flushes::record_forever(Arc::clone(backups)));
        runtime::spawn(upload::upload_forever(Arc::clone(backups)));
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    cut::serve(node);
    flushes::serve(node);
}
