//! Graceful shutdown. Connections stop reading, execute the requests already read, send the replies and close.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use super::clients::{Client, Clients};
use crate::clock;

/// Time allowed for requests in flight to finish, and for clients to read the replies.
const DRAIN_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(in crate::server) struct Drain {
    has_begun: AtomicBool,
    is_over: AtomicBool,
}

impl Drain {
    /// Returns whether the server has stopped accepting connections and reading requests.
    #[inline]
    pub(in crate::server) fn has_begun(&self) -> bool {
        self.has_begun.load(SeqCst)
    }

    /// Returns whether the shards are stopping. Their errors are not sent, because client libraries retry after a
    /// closed connection, but not after `ERR`.
    #[inline]
    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(SeqCst)
    }

    /// Tells all connections but Redis replicas and SHUTDOWN's caller to close, and waits up to `DRAIN_MAX` for them.
    pub(in crate::server) async fn run(&self, clients: &Clients) {
        self.has_begun.store(true, SeqCst);
        clients.all().iter().for_each(|client| client.mailbox.poke());
        let stays = |client: &Client| client.replica.get().is_some() || client.awaits_exit.load(SeqCst);
        let until = clock::instant() + DRAIN_MAX;
        while let busy @ 1.. = clients.all().iter().filter(|client| !stays(client)).count() {
            if clock::instant() >= until {
                tracing::warn!(clients = busy, "closing connections whose replies could not be delivered in time");
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        self.is_over.store(true, SeqCst);
    }
}
