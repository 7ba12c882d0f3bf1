//! Marks: the entry that each shard had reached at one real instant.
//!
//! 1. The coordinator asks all nodes for the positions of the shards that they lead under a lease (`Look`). That is a mark already
//!    if there is one shard, or if no shard has moved since the last round.
//! 2. Otherwise it tells the leaders to `Hold`: they give their state machines no further entry, and answer their positions.
//! 3. With all answers in, it sends `Resume`, which they answer likewise.
//! 4. The mark counts if the two answers are equal for every shard, and the list of shards is unchanged.
//!
//! Only the equal answers make a mark right. The hold makes them likely, so it may end early, and needs no state on the nodes.
//!
//! | file | job |
//! |---|---|
//! | `agreement` | compares the answers; the back-off |
//! | `state` | what a process keeps between marks |
//! | `cut` | the rounds, on both sides |
//! | `taking` | periodic and named marks |
//! | `flushes` | marks before FLUSHALL, FLUSHDB and SWAPDB |
//! | `outbox`, `upload` | marks that wait, and their way into the archive |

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

pub(super) use taking::take;

use super::state::Backups;
use crate::cluster::node::ClusterNode;
use crate::runtime;

pub(super) fn start(backups: &Arc<Backups>) {
    if backups.options.is_continuous {
        runtime::spawn(taking::take_forever(Arc::clone(backups)));
        runtime::spawn(upload::upload_forever(Arc::clone(backups)));
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    cut::serve(node);
    flushes::serve(node);
}
