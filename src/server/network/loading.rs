//! While the data are loaded: clients are accepted and told so, and served as soon as everything is there.
//!
//! Clients and health checks know Redis's LOADING error and try again. A connection in the backlog that nobody accepts tells
//! them nothing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::command::{Flags, Handler, ServerCommand};
use crate::limits::{LINGER_MAX, LOADING_REQUEST_MAX_BYTES};
use crate::resp::{ParseLimits, Parsed, Protocol, Reply, RequestParser};
use crate::runtime;
use crate::server::Server;
use crate::server::connection::accept::{TOO_MANY_CLIENTS, welcome};
use crate::server::connection::serve;
use crate::server::connection::stream::Stream;
use crate::server::dispatch::renames;
use crate::server::persistence::save::progress;

const LOADING: &str = "LOADING Redis is loading the dataset in memory";
/// What INFO begins with meanwhile.
const INFO: &str = "# Persistence\r\nloading:1\r\n";
/// How long a client may take to take an answer, and to send the rest of a request when the server is there.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Where connections wait for the server.
#[derive(Clone)]
pub(in crate::server) struct Entrance {
    server: watch::Receiver<Option<Arc<Server>>>,
    waiting: Arc<AtomicUsize>,
    clients_max: usize,
}

impl Entrance {
    /// An entrance for so many clients; it is open when the sender has sent the server.
    pub(in crate::server) fn new(clients_max: usize) -> (watch::Sender<Option<Arc<Server>>>, Self) {
        let (sender, server) = watch::channel(None);
        (sender, Self { server, waiting: Arc::default(), clients_max })
    }

    /// The server, if it has loaded its data.
    pub(in crate::server) fn server(&self) -> Option<Arc<Server>> {
        self.server.borrow().clone()
    }

    /// Answers a client until the server can.
    pub(in crate::server) fn wait_with(self, mut stream: Stream, peer: SocketAddr) {
        if self.waiting.fetch_add(1, Ordering::Relaxed) >= self.clients_max {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            return serve::refuse(&mut stream, TOO_MANY_CLIENTS);
        }
        runtime::spawn(async move {
            let waiting = Arc::clone(&self.waiting);
            let served = self.answer(stream).await;
            waiting.fetch_sub(1, Ordering::Relaxed);
            if let Some((server, stream)) = served {
                welcome(&server, stream, peer);
            }
        });
    }

    /// Answers requests. The server gets the connection between two of them, unless a request was refused that the next
    /// ones build on: then it ends, and the client reconnects.
    async fn answer(mut self, mut stream: Stream) -> Option<(Arc<Server>, Stream)> {
        let mut input = Vec::new();
        let mut lacks_state = false;
        let mut half_sent_until = None;
        loop {
            match self.server() {
                Some(_) if lacks_state => {
                    say_goodbye(stream).await;
                    return None;
                }
                Some(server) if input.is_empty() => return Some((server, stream)),
                Some(_) => half_sent_until = half_sent_until.or_else(|| Some(Instant::now() + ANSWER_TIMEOUT)),
                None => {}
            }
            let rest_is_late = async {
                match half_sent_until {
                    Some(until) => tokio::time::sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                changed = self.server.changed() => {
                    changed.ok()?;
                    continue;
                }
                () = rest_is_late => return None,
                read = stream.read_buf(&mut input) => if read.ok()? == 0 { return None },
            }
            let (replies, goes_on) = replies(&mut input, &mut lacks_state);
            tokio::time::timeout(ANSWER_TIMEOUT, stream.write_all(&replies)).await.ok()?.ok()?;
            if !goes_on {
                return None;
            }
        }
    }
}

/// Ends a connection. If what the client sends were left unread, the system would drop the last replies.
async fn say_goodbye(mut stream: Stream) {
    let _ = stream.shutdown().await;
    let mut dropped = vec![0; 4096];
    let dropping = async { while matches!(stream.read(&mut dropped).await, Ok(1..)) {} };
    let _ = tokio::time::timeout(LINGER_MAX, dropping).await;
}

/// Takes the complete requests from the input and answers them; answers too whether the connection can go on. Notes if one
/// was among them that later ones build on.
fn replies(input: &mut Vec<u8>, lacks_state: &mut bool) -> (Vec<u8>, bool) {
    let bytes_max = LOADING_REQUEST_MAX_BYTES;
    let limits = ParseLimits { max_args: i64::from(i32::MAX), max_bulk_bytes: i64::MAX, authenticated: true };
    let mut parser = RequestParser::new();
    let mut out = Vec::new();
    loop {
        match parser.parse(input, &limits) {
            Ok(Parsed::Request) => {
                let mut reply = Reply::new(&mut out, Protocol::Resp2);
                let spec = renames::find(parser.arg(input, 0));
                *lacks_state |= spec.is_some_and(|spec| spec.flags.has(Flags::STATEFUL));
                let is_info = spec.is_some_and(|spec| matches!(spec.handler, Handler::Server(ServerCommand::Info)));
                if is_info {
                    reply.bulk(format!("{INFO}{}", progress::info_lines()).as_bytes())
                } else {
                    reply.error(LOADING)
                }
            }
            Ok(Parsed::Incomplete) if input.len() - parser.consumed() < bytes_max => break,
            // What it sends is not kept.
            Ok(Parsed::Incomplete) => {
                Reply::new(&mut out, Protocol::Resp2).error(LOADING);
                return (out, false);
            }
            Err(error) => {
                Reply::new(&mut out, Protocol::Resp2).error(&format!("ERR Protocol error: {error}"));
                return (out, false);
            }
        }
    }
    input.drain(..parser.consumed());
    (out, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_is_answered_and_the_rest_is_kept() {
        let mut input = b"PING\r\n*1\r\n$4\r\ninfo\r\n*2\r\n$3\r\nGET\r\n".to_vec();
        let mut lacks_state = false;
        let (out, goes_on) = replies(&mut input, &mut lacks_state);
        let expected = format!("-{LOADING}\r\n${}\r\n{INFO}\r\n", INFO.len());
        assert_eq!((String::from_utf8_lossy(&out).into_owned(), goes_on), (expected, true));
        assert_eq!(input, b"*2\r\n$3\r\nGET\r\n");
        input.extend_from_slice(b"$1\r\na\r\n");
        assert_eq!(replies(&mut input, &mut lacks_state).0, format!("-{LOADING}\r\n").into_bytes());
        assert!(input.is_empty());
        let mut giant = b"*2\r\n$3\r\nGET\r\n$1000000\r\n".to_vec();
        giant.resize(LOADING_REQUEST_MAX_BYTES + 100, b'x');
        assert!(!replies(&mut giant, &mut lacks_state).1);
        assert!(!replies(&mut b"*x\r\n".to_vec(), &mut lacks_state).1);
        assert!(!lacks_state);
        replies(&mut b"PING\r\nmulti\r\nPING\r\n".to_vec(), &mut lacks_state);
        assert!(lacks_state);
    }
}
