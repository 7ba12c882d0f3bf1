//! Asynchronous work that some commands need before they run in a cluster, such as fetching a script from another node.

use std::sync::Arc;

use super::dispatcher::{Dispatcher, Outcome, Prerequisite};
use super::request::Request;
use crate::command::{Flags, Handler, ServerCommand};
use crate::script::Kind;
use crate::server::commands::remote_redirect::{locate_target, named_target};

impl Dispatcher<'_> {
    /// Returns `None` if the request may run, or be queued, now.
    pub(super) fn await_prerequisite(&self, request: &Request<'_>) -> Option<Outcome> {
        if request.session.has_prerequisite || self.server.cluster.is_none() {
            return None;
        }
        let prerequisite = self.prerequisite(request)?;
        Some(if request.batches.is_empty() { Outcome::After(prerequisite) } else { Outcome::FlushFirst })
    }

    /// Returns a prerequisite that fetches the key counts for these INFO sections from other nodes, if any are needed.
    pub(super) fn key_counts(&self, request: &Request<'_>, sections: &[&[u8]]) -> Option<Prerequisite> {
        let (fetching, server) =
            (self.server.fetch_counts_for_info(request.session, sections)?, Arc::clone(self.server));
        Some(Box::pin(async move {
            server.driver.early_replies.outwait().await;
            fetching.await;
        }))
    }

    fn prerequisite(&self, request: &Request<'_>) -> Option<Prerequisite> {
        let Request { spec, args, .. } = *request;
        if matches!(spec.handler, Handler::Server(ServerCommand::Client))
            && let Some(target) = named_target(args).filter(|&id| self.server.clients.get(id).is_none())
            && let Some(node) = self.server.whole_cluster(request.session)
        {
            let (server, client) = (Arc::clone(self.server), Arc::clone(&request.session.client));
            client.remote_targets.lock().retain(|&id, _| id != target && request.session.transaction.is_some());
            return Some(Box::pin(async move {
                locate_target(node, client, target).await;
                server.driver.early_replies.outwait().await;
            }));
        }
        if matches!(spec.handler, Handler::Server(ServerCommand::Info))
            && let Some(counts) = self.key_counts(request, &args[1..])
        {
            return Some(counts);
        }
        let names = match spec.handler {
            Handler::Server(command) if self.server.driver.early_replies.precede(command, args) => {
                let server = Arc::clone(self.server);
                return Some(Box::pin(async move { server.driver.early_replies.outwait().await }));
            }
            Handler::Server(ServerCommand::Monitor) => {
                let node = self.server.whole_cluster(request.session)?;
                return Some(Box::pin(Arc::clone(self.server).announce_monitor(node)));
            }
            Handler::Server(ServerCommand::Script) if args[1].eq_ignore_ascii_case(b"EXISTS") => &args[2..],
            _ if spec.flags.has(Flags::SCRIPT) && !Kind::of(spec).has_text() && !Kind::of(spec).is_function() => {
                &args[1..2]
            }
            _ => return None,
        };
        let missing =
            Vec::from_iter(names.iter().filter(|name| self.server.script_named(name).is_none()).map(|it| it.to_vec()));
        let node = self.server.whole_cluster(request.session).filter(|_| !missing.is_empty())?;
        Some(Box::pin(Arc::clone(self.server).fetch_scripts(node, missing)))
    }
}
