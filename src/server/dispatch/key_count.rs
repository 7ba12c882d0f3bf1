//! Counts the keys of all databases and shards, wherever their leaders are.

use std::sync::Arc;

use super::all_keys::AllKeys;
use crate::cluster::node::router::NO_SHARDS;
use crate::command::{Combine, CommandError, find};
use crate::resp::{Protocol, ReplyReader};
use crate::server::Server;
use crate::server::replies::lossy;
use crate::shard::{ExecuteOptions, Mailbox};
use crate::types::{ReadPolicy, SlotSet};

const OPTIONS: ExecuteOptions =
    ExecuteOptions { protocol: Protocol::Resp2, touch: false, policy: ReadPolicy::Lease, count: false };

/// Returns the sum of DBSIZE replies, or the first error among them.
fn sum(replies: &[u8]) -> Result<u64, CommandError> {
    let count = |reply: &[u8]| match ReplyReader::new(reply).error() {
        Some(error) => Err(lossy(error).into_owned()),
        None => lossy(reply).trim_start_matches(':').trim_end().parse::<u64>().map_err(|error| error.to_string()),
    };
    ReplyReader::new(replies).map(|reply| count(reply).map_err(CommandError::Text)).sum()
}

impl Server {
    /// Returns the total number of keys, or a shard's error reply.
    pub(in crate::server) async fn count_all_keys(self: &Arc<Self>) -> Result<u64, CommandError> {
        let (router, dbsize) = (self.router(), find(b"DBSIZE").expect("it is in the table"));
        if router.is_empty() {
            return Err(CommandError::Static(NO_SHARDS));
        }
        let mut keys = 0;
        for db in self.databases() {
            let command = AllKeys::new(self, Mailbox::new(), db, OPTIONS);
            keys += sum(&command.combined((dbsize, Combine::Sum), &[b"DBSIZE"], SlotSet::all()).await.bytes)?;
        }
        Ok(keys)
    }
}
