//! Moves pushes from a client's inbox to its output, between two replies.

use std::sync::atomic::Ordering::Relaxed;

use super::session::Session;
use crate::command::{CommandError, CommandSpec, Handler, ServerCommand, find_subcommand};
use crate::pubsub::{Overflow, Unannounced};
use crate::resp::{Protocol, ReplyBuffer};
use crate::server::Server;

impl Session {
    /// Appends the received pushes to the replies. The caller must ensure that no read is still waiting for its reply.
    #[inline]
    pub(in crate::server) fn take_pushes(&self, server: &Server, out: &mut ReplyBuffer) {
        if self.client.inbox.has_pushes() && !self.is_in_exec && !self.closing {
            self.move_pushes(server, out);
        }
    }

    fn move_pushes(&self, server: &Server, out: &mut ReplyBuffer) {
        match self.client.inbox.take() {
            Ok(mut pushes) => {
                if !out.is_empty() {
                    // Spare capacity counts against the output limit.
                    pushes.shrink_to_fit();
                }
                if self.is_subscribed {
                    // For subscribers, the socket enforces the output limit.
                    out.limit(0);
                }
                out.push(pushes);
                out.limit(server.limits.replies_max_bytes.load(Relaxed));
            }
            Err(Overflow) if self.client.inbox.has_gap() => self.client.kill(),
            Err(Overflow) => {
                tracing::warn!(client = %self.client.peer, id = self.client.id, "closing a client whose push messages exceed its output buffer limit");
                server.stats.output_limit_disconnections.fetch_add(1, Relaxed);
                self.client.kill();
            }
        }
    }

    /// Ends tracking and all subscriptions, and discards undelivered pushes.
    pub(in crate::server) fn end_pushes(&mut self, server: &Server) {
        self.stop_tracking(server);
        server.pubsub.unsubscribe_all(&self.client.inbox);
        if std::mem::take(&mut self.is_subscribed) && server.cluster.is_some() {
            self.unannounced = Some(Unannounced::Counts);
        }
        if self.client.inbox.take().is_err() {
            self.client.kill();
        }
    }

    /// Returns whether the client is a subscriber in RESP2, where it could not tell a reply from a message.
    #[inline]
    pub(in crate::server) fn is_resp2_subscriber(&self) -> bool {
        self.is_subscribed && self.protocol == Protocol::Resp2
    }
}

/// Rejects the commands that a subscriber may not send in RESP2.
#[cold]
pub(in crate::server) fn check_listener(spec: &CommandSpec, args: &[&[u8]]) -> Result<(), CommandError> {
    use ServerCommand::{
        Ping, Psubscribe, Punsubscribe, Quit, Reset, Ssubscribe, Subscribe, Sunsubscribe, Unsubscribe,
    };
    if let Handler::Server(
        Subscribe | Psubscribe | Ssubscribe | Unsubscribe | Punsubscribe | Sunsubscribe | Ping | Quit | Reset,
    ) = spec.handler
    {
        return Ok(());
    }
    let name = match args.get(1).and_then(|name| find_subcommand(spec, name)) {
        Some(subcommand) => format!("{}|{}", spec.name, subcommand.name),
        None => spec.name.to_owned(),
    };
    Err(CommandError::Text(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        name.to_ascii_lowercase()
    )))
}
