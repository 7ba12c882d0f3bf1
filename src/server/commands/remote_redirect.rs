//! `CLIENT TRACKING … REDIRECT` to a client of another node, as happens behind a load balancer.
//!
//! The tracker writes invalidations to a local inbox that represents the target, and a task relays them to the target's
//! node. If an invalidation may have been lost, the tracker's node closes the tracking connection. Soon afterwards the
//! relay's lease expires on the target's node, which tells the target to flush its cache.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;

use super::call::Call;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::subscriber::{ClientQuestion, Redirected};
use crate::cluster::relay::clients::{TIMEOUT, ask, live_peers};
use crate::pubsub::{Inbox, push_invalidation};
use crate::resp::{Protocol, ReplyReader};
use crate::server::Server;
use crate::server::connection::clients::Client;
use crate::types::NodeId;
use crate::{clock, runtime};

/// How long after sending a message a relay sends an empty one, if there are no invalidations.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long the target's node waits for a relay's next message before it tells the target to flush its cache. By then
/// the tracker's node has closed the tracking connection, which therefore cannot refill the cache: the last response
/// took less than `TIMEOUT`, and the call after it has timed out.
const LEASE: Duration = TIMEOUT.saturating_mul(2);
const _: () = assert!(HEARTBEAT.as_millis() <= TIMEOUT.as_millis());

/// Returns the client ID after REDIRECT in a CLIENT TRACKING command.
pub(in crate::server) fn named_target(args: &[&[u8]]) -> Option<u64> {
    let mut options = args.get(3..).filter(|_| args[1].eq_ignore_ascii_case(b"TRACKING"))?.iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"REDIRECT") {
            return str::from_utf8(options.next()?).ok()?.parse().ok();
        } else if option.eq_ignore_ascii_case(b"PREFIX") {
            options.next();
        }
    }
    None
}

/// Finds the target client's node and starts the lease there. Runs before the command that names the target.
pub(in crate::server) async fn locate_target(node: Arc<ClusterNode>, client: Arc<Client>, target: u64) {
    let (node, relay) = (&node, clock::entropy());
    let question = &ClientQuestion::Redirected(Redirected { target, relay, pushes: Vec::new(), is_last: false });
    let has_it = |peer| async move { ask(node, peer, question).await?.pop().map(|_| (target, (peer, relay))) };
    let answers = FuturesUnordered::from_iter(live_peers(node).into_iter().map(has_it));
    let found = answers.filter_map(std::future::ready).next().await;
    client.remote_targets.lock().extend(found);
}

/// Returns a local inbox for a target that was [located](locate_target). Its pushes are relayed until it is dropped.
pub(super) fn stand_in(call: &Call<'_>, target: u64) -> Option<Arc<Inbox>> {
    let (node, client) = (call.server.whole_cluster(call.session)?, Arc::clone(&call.session.client));
    let (peer, relay) = *client.remote_targets.lock().get(&target)?;
    let pushed = Arc::new(Notify::new());
    let waking = Arc::clone(&pushed);
    let inbox = Inbox::new(target, move || waking.notify_one());
    inbox.set_protocol(Protocol::Resp3);
    runtime::spawn(Relay { node, peer, target, client, inbox: Arc::clone(&inbox), pushed }.run(relay));
    Some(inbox)
}

struct Relay {
    node: Arc<ClusterNode>,
    peer: NodeId,
    target: u64,
    /// The client that has tracking enabled.
    client: Arc<Client>,
    inbox: Arc<Inbox>,
    pushed: Arc<Notify>,
}

impl Relay {
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.inbox) > 1
    }

    async fn run(self, relay: u64) {
        if self.send_all(relay).await.is_none() && self.is_in_use() {
            tracing::warn!(
                target_id = self.target,
                "closing a tracking connection: its invalidations do not reach their target"
            );
            self.client.kill();
        }
    }

    /// Forwards the invalidations in `inbox` to the target client's node, until nothing else holds `inbox` or the
    /// target disconnects. Returns `None` if an invalidation may have been lost.
    async fn send_all(&self, relay: u64) -> Option<()> {
        loop {
            let (is_last, pushes) = (!self.is_in_use(), self.inbox.take().ok()?);
            let (had_pushes, next_due) = (!pushes.is_empty(), clock::instant() + HEARTBEAT);
            let message = ClientQuestion::Redirected(Redirected { target: self.target, relay, pushes, is_last });
            let is_target_gone = ask(&self.node, self.peer, &message).await?.is_empty();
            if is_target_gone || is_last {
                self.inbox.close();
                let tracker = self.client.tracker.lock().clone();
                if let Some(tracker) = tracker.filter(|_| self.is_in_use() && (had_pushes || self.inbox.has_pushes())) {
                    // This makes the tracker find the inbox closed, and report the broken redirect to its client.
                    tracker.invalidate(None);
                }
                return Some(());
            }
            let _ = tokio::time::timeout_at(next_due.into(), self.pushed.notified()).await;
        }
    }
}

/// Delivers a relayed message, and renews or ends the lease. Returns `None` if the target has disconnected.
pub(super) fn deliver(server: &Server, Redirected { target, relay, pushes, is_last }: Redirected) -> Option<()> {
    let (client, mut pushes) = (server.clients.get(target)?, ReplyReader::new(&pushes));
    while !pushes.rest().is_empty() {
        let mut push = ReplyReader::new(pushes.raw());
        let _head = (push.array(), push.bulk());
        let keys = (!push.is_nil()).then(|| Vec::from_iter((0..push.array()).map(|_| push.bulk())));
        push_invalidation(&client.inbox, true, keys.as_deref());
    }
    if is_last {
        client.relays.lock().remove(&relay);
    } else if client.relays.lock().insert(relay, clock::instant() + LEASE).is_none() {
        runtime::spawn(watch_lease(Arc::clone(&client), relay));
    }
    Some(())
}

async fn watch_lease(client: Arc<Client>, relay: u64) {
    loop {
        let Some(until) = client.relays.lock().get(&relay).copied() else { return };
        if until <= clock::instant() {
            client.relays.lock().remove(&relay);
            return push_invalidation(&client.inbox, true, None);
        }
        tokio::time::sleep_until(until.into()).await;
    }
}
