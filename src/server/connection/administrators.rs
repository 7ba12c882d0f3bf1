//! Admits administrators when `maxclients` is reached.
//!
//! A few loopback connections are accepted beyond the limit. Such a connection is rejected like any other unless its
//! first command is administrative, and is closed when a periodic check finds that its latest command is not. Otherwise
//! the clients that have exhausted `maxclients` would take these connections too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use super::accept::TOO_MANY_CLIENTS;
use super::clients::Client;
use super::serve;
use super::stream::Stream;
use crate::command::{Flags, table};
use crate::resp::{ParseLimits, Parsed, RequestParser};
use crate::server::Server;
use crate::server::dispatch::renames;

/// Timeout for the first command, so that silent clients do not occupy the reserved connections.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The first request must fit into this many bytes.
const FIRST_BYTES: usize = 4096;

/// Serves a connection beyond the limit, until a check finds that its latest command is not administrative.
pub(super) async fn serve(server: Arc<Server>, mut stream: Stream, client: Arc<Client>) {
    let begins = tokio::select! {
        begins = tokio::time::timeout(TIMEOUT, begins_as_administrator(&mut stream)) => matches!(begins, Ok(true)),
        () = until_killed(&client) => false,
    };
    if !begins {
        server.stats.rejected_connections.fetch_add(1, Ordering::Relaxed);
        server.clients.remove(client.id);
        serve::refuse(&mut stream, TOO_MANY_CLIENTS);
        // Closing a socket with unread input resets it, and the client may lose the reply.
        let _ = stream.tcp().try_read(&mut [0; FIRST_BYTES]);
        return;
    }
    let mut serving = std::pin::pin!(serve::serve(server, stream, Arc::clone(&client), Vec::new()));
    loop {
        tokio::select! {
            () = &mut serving => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {
                let last = client.last_command.load(Ordering::Relaxed).checked_sub(1);
                let last = last.and_then(|position| table::all().nth(position));
                if last.is_some_and(|spec| !spec.flags.has(Flags::BEYOND_MAXCLIENTS)) {
                    client.kill();
                }
            }
        }
    }
}

async fn until_killed(client: &Client) {
    std::future::poll_fn(|context| {
        while client.mailbox.poll_poked(context).is_ready() {
            if client.is_killed() {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    })
    .await;
}

/// Returns whether the first request is administrative, without consuming it.
async fn begins_as_administrator(stream: &mut Stream) -> bool {
    let mut first = [0; FIRST_BYTES];
    loop {
        match stream.peek(&mut first).await {
            Ok(0) | Err(_) => return false,
            Ok(count) => {
                if let Some(is_one) = is_admin_request(&first[..count]) {
                    return is_one;
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a request is administrative, or `None` while it is incomplete.
fn is_admin_request(request: &[u8]) -> Option<bool> {
    let limits = ParseLimits { max_args: 1024, max_bulk_bytes: FIRST_BYTES as i64, authenticated: true };
    let mut parser = RequestParser::new();
    match parser.parse(request, &limits) {
        Ok(Parsed::Request) => {
            let name = parser.arg(request, 0);
            Some(renames::find(name).is_some_and(|spec| spec.flags.has(Flags::BEYOND_MAXCLIENTS)))
        }
        Ok(Parsed::Incomplete) if request.len() < FIRST_BYTES => None,
        Ok(Parsed::Incomplete) | Err(_) => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_request_decides() {
        assert_eq!(is_admin_request(b"*1\r\n$4\r\ninfo\r\n"), Some(true));
        assert_eq!(is_admin_request(b"CLIENT LIST\r\nGET a\r\n"), Some(true));
        assert_eq!(is_admin_request(b"*1\r\n$4\r\nPING\r\n"), Some(false));
        assert_eq!(is_admin_request(b"*2\r\n$3\r\nGET\r\n"), None);
        assert_eq!(is_admin_request(b"*1\r\nx\r\n"), Some(false));
        assert_eq!(is_admin_request(&[b'a'; FIRST_BYTES]), Some(false));
    }
}
