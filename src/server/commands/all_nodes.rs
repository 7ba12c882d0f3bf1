//! Extends CLIENT LIST, KILL and UNBLOCK, MONITOR and the script cache to all nodes, for non-cluster clients.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::call::{Call, Executed, late_error, late_ok};
use super::remote_redirect::deliver;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::subscriber::ClientQuestion;
use crate::cluster::relay::clients::{ask, ask_all, live_peers};
use crate::command::{CommandError, ServerCommand};
use crate::ordered::ColdSort;
use crate::resp::{Reply, ReplyBuffer, ReplyReader};
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::connection::client_kind::ClientKind;
use crate::server::connection::clients::Client;
use crate::server::connection::session::Session;
use crate::settings::Setting;
use crate::types::{NodeId, ReadPolicy};
use crate::{clock, runtime};

pub(super) const NO_SUCH_CLIENT: &str = "ERR No such client";
/// Long-poll timeout of a request for MONITOR lines.
const LINES_WAIT: Duration = Duration::from_millis(100);
/// How often the list of nodes to monitor is refreshed, and how often a peer's MONITOR lease is checked.
const MONITOR_ROUND: Duration = Duration::from_secs(1);
/// MONITOR lines are collected for a peer until this long after its last request.
const MONITOR_LEASE_MS: i64 = 5000;

/// Creates a `Client` that represents a client of another node. It is not listed in CLIENT LIST, and its requests and
/// its MONITOR feed cover only this node.
fn remote_client() -> Arc<Client> {
    let nowhere = std::net::SocketAddr::from(([0; 4], 0));
    let client = Client::new(0, nowhere, nowhere, -1, clock::now().0, true);
    client.inbox.is_local.store(true, Relaxed);
    client
}

/// Executes a CLIENT subcommand here and, if [`Server::whole_cluster`] applies, on all other nodes. Merges the replies.
pub(super) fn everywhere(call: &mut Call<'_>, execute: fn(&mut Call<'_>) -> Executed) -> Executed {
    let Some(node) = call.server.whole_cluster(call.session) else { return execute(call) };
    let mut own = ReplyBuffer::default();
    match execute(&mut Call { server: call.server, session: call.session, args: call.args, out: &mut own }) {
        Ok(_) | Err(CommandError::Static(NO_SUCH_CLIENT)) => {}
        Err(error) => return Err(error),
    }
    let protocol = call.session.protocol;
    let question = ClientQuestion::Command(call.args.iter().map(|arg| arg.to_vec()).collect());
    Ok(Some(Box::pin(async move {
        let mut replies = vec![own.into_vec()];
        replies.extend(ask_all(&node, &question).await);
        replies.retain(|reply| !reply.is_empty());
        let mut bytes = Vec::new();
        let mut merged = Reply::new(&mut bytes, protocol);
        match replies.first().map(|reply| reply[0]) {
            None => return late_error(protocol, NO_SUCH_CLIENT),
            Some(b'+') => return late_ok(),
            Some(b':') => merged.integer(replies.iter().map(|reply| ReplyReader::new(reply).integer()).sum()),
            Some(_) => {
                let texts = replies.iter().map(|reply| ReplyReader::new(reply).bulk());
                merged
                    .verbatim("txt", &Vec::from_iter(texts.map(|it| it.strip_prefix(b"txt:").unwrap_or(it))).concat());
            }
        }
        bytes.into()
    })))
}

impl Server {
    /// Returns the cluster node if this client sees the whole cluster as one server.
    pub(in crate::server) fn whole_cluster(&self, session: &Session) -> Option<Arc<ClusterNode>> {
        self.cluster.as_ref().filter(|_| !self.redirects(session)).cloned()
    }

    pub(super) fn presents_as_cluster(&self, session: &Session) -> bool {
        self.cluster.is_some() && (self.redirects(session) || self.settings.word(Setting::ClusterIdentity) == "cluster")
    }

    /// Sets whether the client gets keyspace notifications, broadcast invalidations and MONITOR lines from other nodes.
    /// A client that follows redirects does not, unless it reads from replicas.
    pub(super) fn update_event_scope(&self, session: &Session) {
        let is_local = self.redirects(session) && !session.read_policy.is_some_and(ReadPolicy::any_replica);
        session.client.inbox.is_local.store(is_local, Relaxed);
    }

    pub(in crate::server) async fn serve_peer_request(
        self: Arc<Self>,
        node: NodeId,
        question: ClientQuestion,
    ) -> Vec<Vec<u8>> {
        match question {
            ClientQuestion::Command(args) => {
                let (mut session, mut reply) = (Session::new(remote_client(), true), ReplyBuffer::default());
                session.kind = ClientKind::new(true);
                let args = Vec::from_iter(args.iter().map(Vec::as_slice));
                let executed = super::execute(&self, &mut session, ServerCommand::Client, &args, &mut reply);
                executed.map(|_| vec![reply.into_vec()]).unwrap_or_default()
            }
            ClientQuestion::Scripts(_, flushed) if flushed != self.known_scripts().flushed => Vec::new(),
            ClientQuestion::Scripts(names, _) => {
                names.iter().filter_map(|name| self.script_named(name)).map(|it| it.source.text.to_vec()).collect()
            }
            ClientQuestion::Search(message) => Vec::from_iter(crate::server::search::serve(&self, &message).await),
            ClientQuestion::Redirected(message) => Vec::from_iter(deliver(&self, message).map(|()| Vec::new())),
            ClientQuestion::Export(message) => self.supply(&message).await,
            ClientQuestion::KeyCounts(shards) => self.serve_key_counts(&shards),
            ClientQuestion::BeginMonitor => {
                self.monitor_for(node).feed.lock().clear();
                Vec::new()
            }
            ClientQuestion::MonitorLines => {
                let client = self.monitor_for(node);
                let _ = tokio::time::timeout(LINES_WAIT, poll_fn(|cx| client.mailbox.poll_poked(cx))).await;
                vec![std::mem::take(&mut *client.feed.lock())]
            }
        }
    }

    /// Fetches the scripts with these SHA1 names from the other nodes, and caches them.
    pub(in crate::server) async fn fetch_scripts(self: Arc<Self>, node: Arc<ClusterNode>, mut names: Vec<Vec<u8>>) {
        names.cold_sort();
        names.dedup();
        let flushed = self.known_scripts().flushed.clone();
        for text in ask_all(&node, &ClientQuestion::Scripts(names, flushed.clone())).await {
            if self.known_scripts().flushed != flushed {
                return;
            }
            // A script that does not compile here stays unknown.
            let _ = self.script_with_text(&text, false);
        }
    }

    /// Makes the other nodes start collecting MONITOR lines for this node.
    pub(in crate::server) async fn announce_monitor(self: Arc<Self>, node: Arc<ClusterNode>) {
        if !self.monitors.any_of_all_nodes() {
            ask_all(&node, &ClientQuestion::BeginMonitor).await;
        }
    }

    /// Relays the commands of the other nodes to this node's cluster-wide monitors, for as long as there are any.
    pub(super) async fn relay_remote_monitors(self: Arc<Self>, node: Arc<ClusterNode>) {
        let (monitors, node) = (&self.monitors, &node);
        while monitors.any_of_all_nodes() && !monitors.is_following.swap(true, Relaxed) {
            let until = tokio::time::Instant::now() + MONITOR_ROUND;
            let follow = |peer| async move {
                while tokio::time::Instant::now() < until
                    && let Some(lines) = ask(node, peer, &ClientQuestion::MonitorLines).await
                {
                    lines.iter().filter(|it| !it.is_empty()).for_each(|lines| monitors.show_of_node(lines));
                }
            };
            join_all(Vec::from_iter(live_peers(node).into_iter().map(follow))).await;
            tokio::time::sleep_until(until).await;
            monitors.is_following.store(false, Relaxed);
        }
    }

    /// Returns the `Client` that collects MONITOR lines for `node`, creating it if necessary, and renews its lease.
    fn monitor_for(self: &Arc<Self>, node: NodeId) -> Arc<Client> {
        let mut of_nodes = self.monitors.of_nodes.lock();
        let client = of_nodes.entry(node).or_insert_with(|| {
            let (server, client) = (Arc::clone(self), remote_client());
            self.monitors.add(&client);
            let watched = Arc::clone(&client);
            runtime::spawn(async move {
                while !watched.is_killed() && clock::now().0 - watched.active_ms.load(Relaxed) < MONITOR_LEASE_MS {
                    tokio::time::sleep(MONITOR_ROUND).await;
                }
                server.monitors.of_nodes.lock().remove(&node);
                server.monitors.remove(&watched);
            });
            client
        });
        client.active_ms.store(clock::now().0, Relaxed);
        Arc::clone(client)
    }
}
