//! Early replies: if a transaction's replies are known, they are sent once all shards have prepared it, before they
//! execute it.
//!
//! The locks are held until the execution, so among commands on the transaction's keys only a `stale` read can see the
//! gap. This file handles the server commands that ignore locks.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use crate::command::ServerCommand;
use crate::server::Server;

/// How long an early reply may delay commands such as INFO, so that a shard without a leader cannot block them.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);

/// Held from a transaction's early reply until its shards have executed it, or for [`WAIT_MAX`].
pub(super) type Permit = OwnedRwLockReadGuard<()>;

/// This node's transactions that have sent their replies but are not executed yet.
#[derive(Default)]
pub(in crate::server) struct EarlyReplies(Arc<RwLock<()>>);

impl EarlyReplies {
    /// Returns `None` if the reply must wait for the execution: on a standalone server, during `outwait`, or if the
    /// execution may produce notifications or invalidations, which must precede the reply.
    pub(super) fn permit(&self, server: &Server) -> Option<Permit> {
        let is_observed = server.shared().events.is_on() || server.pubsub.tracking.is_wanted();
        if is_observed || server.cluster.is_none() { None } else { Arc::clone(&self.0).try_read_owned().ok() }
    }

    /// Returns whether a command has to [wait](Self::outwait) for the execution: it reads the stores regardless of
    /// locks, or changes who is notified of writes.
    pub(in crate::server) fn precede(&self, command: ServerCommand, args: &[&[u8]]) -> bool {
        use ServerCommand::{Client, Cluster, Config, Debug, Info, Keyspace, Memory, Migrate, Wait, Waitaof};
        let is = |name: &str| args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let could_tell = match command {
            Client => is("TRACKING"),
            Config => is("SET") || is("RESETSTAT"),
            Cluster => is("COUNTKEYSINSLOT") || is("GETKEYSINSLOT") || is("SLOT-STATS"),
            _ => matches!(command, Debug | Info | Keyspace | Memory | Migrate | Wait | Waitaof),
        };
        could_tell && self.0.try_write().is_err()
    }

    /// Waits until the transactions that have replied early are executed. No further reply is sent early meanwhile.
    pub(in crate::server) async fn outwait(&self) {
        drop(self.0.write().await);
    }
}
