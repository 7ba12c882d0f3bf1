//! Handles clients that connect while the data is loading, and hands them to the server once it is ready.
//!
//! Clients and health checks recognize Redis's LOADING error and retry, whereas a connection that waits in the listen
//! backlog gives them no information. Clients do not retry AUTH, SELECT and similar commands, so the reply to such a
//! command is delayed until the server is ready.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

use crate::command::{CommandSpec, Flags, Handler, ServerCommand};
use crate::limits::LOADING_REQUEST_MAX_BYTES;
use crate::resp::{ParseLimits, Parsed, Protocol, Reply, RequestParser};
use crate::runtime;
use crate::server::Server;
use crate::server::connection::accept::{TOO_MANY_CLIENTS, welcome};
use crate::server::connection::serve;
use crate::server::connection::stream::Stream;
use crate::server::dispatch::renames;
use crate::server::replies::LOADING;

const INFO: &str = "# Persistence\r\nloading:1\r\n";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Holds connections until the server is ready.
#[derive(Clone)]
pub(in crate::server) struct LoadingGate {
    server: watch::Receiver<Option<Arc<Server>>>,
    waiting: Arc<AtomicUsize>,
    clients_max: usize,
}

impl LoadingGate {
    /// Creates a gate for up to `clients_max` clients. Sending the server through the sender opens the gate.
    pub(in crate::server) fn new(clients_max: usize) -> (watch::Sender<Option<Arc<Server>>>, Self) {
        let (sender, server) = watch::channel(None);
        (sender, Self { server, waiting: Arc::default(), clients_max })
    }

    /// Returns the server once the gate is open. It may still be loading Redis's files, and then sends LOADING itself.
    pub(in crate::server) fn server(&self) -> Option<Arc<Server>> {
        self.server.borrow().clone()
    }

    /// Serves a client with LOADING errors until the server is ready.
    pub(in crate::server) fn serve_while_loading(self, mut stream: Stream, peer: SocketAddr) {
        if self.waiting.fetch_add(1, Ordering::Relaxed) >= self.clients_max {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            return serve::refuse(&mut stream, TOO_MANY_CLIENTS);
        }
        runtime::spawn(async move {
            let waiting = Arc::clone(&self.waiting);
            let served = self.answer(&mut stream).await;
            waiting.fetch_sub(1, Ordering::Relaxed);
            if let Some((server, input)) = served {
                welcome(&server, stream, peer, input);
            }
        });
    }

    /// Replies to requests until the server is ready. Returns the server and the input that has no reply yet.
    async fn answer(mut self, stream: &mut Stream) -> Option<(Arc<Server>, Vec<u8>)> {
        let (mut input, mut next) = (Vec::new(), Next::Answer);
        loop {
            if let Some(server) = self.server() {
                return Some((server, input));
            }
            let has_room = input.len() < LOADING_REQUEST_MAX_BYTES;
            tokio::select! {
                biased;
                changed = self.server.changed() => changed.ok()?,
                read = stream.read_buf(&mut input), if has_room => if read.ok()? == 0 { return None },
            }
            if next == Next::Answer {
                let mut out = Vec::new();
                next = reply(&mut input, &mut out);
                tokio::time::timeout(ANSWER_TIMEOUT, stream.write_all(&out)).await.ok()?.ok()?;
            }
            if next == Next::Close {
                return None;
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    Answer,
    WaitForServer,
    Close,
}

/// Consumes complete requests from the input and replies to them, up to the first one that sets up connection state.
fn reply(input: &mut Vec<u8>, out: &mut Vec<u8>) -> Next {
    let limits = ParseLimits { max_args: i64::from(i32::MAX), max_bulk_bytes: i64::MAX, authenticated: true };
    let (mut parser, mut reply, mut answered_bytes) = (RequestParser::new(), Reply::new(out, Protocol::Resp2), 0);
    let next = loop {
        match parser.parse(input, &limits) {
            Ok(Parsed::Request) => {
                match renames::find(parser.arg(input, 0)) {
                    Some(spec) if sets_up_connection(spec) => break Next::WaitForServer,
                    Some(spec) if matches!(spec.handler, Handler::Server(ServerCommand::Info)) => {
                        reply.bulk(INFO.as_bytes())
                    }
                    _ => reply.error(LOADING),
                }
                answered_bytes = parser.consumed();
            }
            Ok(Parsed::Incomplete) if input.len() - answered_bytes < LOADING_REQUEST_MAX_BYTES => break Next::Answer,
            Ok(Parsed::Incomplete) => {
                reply.error(LOADING);
                break Next::Close;
            }
            Err(error) => {
                reply.error(&format!("ERR Protocol error: {error}"));
                break Next::Close;
            }
        }
    };
    input.drain(..answered_bytes);
    next
}

fn sets_up_connection(spec: &CommandSpec) -> bool {
    spec.flags.has(Flags::STATEFUL) || matches!(spec.name, "AUTH" | "HELLO") || spec.changes_subscriptions()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the replies, the remaining input, and the next action.
    fn answer(input: &str) -> (String, String, Next) {
        let (mut input, mut out) = (input.as_bytes().to_vec(), Vec::new());
        let next = reply(&mut input, &mut out);
        (String::from_utf8(out).unwrap(), String::from_utf8(input).unwrap(), next)
    }

    #[test]
    fn complete_requests_are_answered_and_the_rest_is_kept() {
        let expected = format!("-{LOADING}\r\n${}\r\n{INFO}\r\n", INFO.len());
        let half = "*2\r\n$3\r\nGET\r\n";
        assert_eq!(answer(&format!("PING\r\n*1\r\n$4\r\ninfo\r\n{half}")), (expected, half.into(), Next::Answer));
        assert_eq!(answer(&format!("{half}$9000000\r\n{}", "x".repeat(LOADING_REQUEST_MAX_BYTES))).2, Next::Close);
        assert_eq!(answer("*x\r\n").2, Next::Close);
    }

    #[test]
    fn a_request_that_others_build_on_is_left_for_the_server() {
        for request in ["multi", "AUTH \"a b\"", "HELLO 3", "SELECT 1", "PSUBSCRIBE *"] {
            let rest = format!("{request}\r\nPING\r\n");
            assert_eq!(answer(&format!("PING\r\n{rest}")), (format!("-{LOADING}\r\n"), rest, Next::WaitForServer));
        }
    }
}
