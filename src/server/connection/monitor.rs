//! `MONITOR`: streams the commands of all clients to the clients that ask for them.
//!
//! While there is no monitor, a command costs one relaxed load. Each monitor has a feed of lines, which its connection
//! takes when it is woken. A monitor that does not read is closed when its feed grows too large.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::clients::Client;
use crate::clock;
use crate::command::{CommandSpec, Flags, Handler, find_subcommand};
use crate::ordered::VecMap;
use crate::script::{Invocation, Source};
use crate::server::access::redact::redacted;
use crate::types::{Db, NodeId};

const FEED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Limit on the argument bytes in one line, so that a monitor that reads its feed can keep up with any request.
const SHOWN_BYTES_MAX: usize = 1024 * 1024;

#[derive(Default)]
pub(crate) struct Monitors {
    count: AtomicUsize,
    clients: Mutex<Vec<Arc<Client>>>,
    /// The entries of `clients` that are proxies for the monitors of another node.
    pub(in crate::server) of_nodes: Mutex<VecMap<NodeId, Arc<Client>>>,
    /// A task is fetching the lines of the other nodes.
    pub(in crate::server) is_following: AtomicBool,
}

impl Monitors {
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn add(&self, client: &Arc<Client>) {
        let mut clients = self.clients.lock();
        if !client.monitor.swap(true, Ordering::Relaxed) {
            clients.push(Arc::clone(client));
            self.count.store(clients.len(), Ordering::Relaxed);
        }
    }

    pub(crate) fn remove(&self, client: &Client) {
        let mut clients = self.clients.lock();
        if client.monitor.swap(false, Ordering::Relaxed) {
            clients.retain(|other| !std::ptr::eq(&**other, client));
            self.count.store(clients.len(), Ordering::Relaxed);
        }
    }

    /// Sends a command to the monitors, except for administrative commands and non-scripts flagged `SKIP_MONITOR`.
    #[cold]
    pub(crate) fn show(&self, from: &Client, db: Db, spec: &CommandSpec, args: &[&[u8]]) {
        let subcommand = args.get(1).and_then(|name| find_subcommand(spec, name));
        let flags = subcommand.map_or(spec.flags, |subcommand| subcommand.flags);
        // Redis flags scripts as SKIP_MONITOR only because it reports them by other means.
        if flags.has(Flags::ADMIN) || (flags.has(Flags::SKIP_MONITOR) && !flags.has(Flags::SCRIPT)) {
            return;
        }
        let line = match spec.handler {
            Handler::Server(command) => match redacted(command, args) {
                Some(shown) => line(&from.peer.in_monitor(), db, &shown),
                None => line(&from.peer.in_monitor(), db, args),
            },
            _ if flags.has(Flags::SCRIPT)
                && let Some((invocation, request)) = Invocation::split(args) =>
            {
                let name = invocation.kind.spec().name.to_ascii_lowercase();
                let source = Source::find(&invocation.source).filter(|_| invocation.kind.has_text());
                let first = [name.as_bytes(), source.as_ref().map_or(request[1], |source| &source.text)];
                line(&from.peer.in_monitor(), db, &[&first, &request[2..]].concat())
            }
            _ => line(&from.peer.in_monitor(), db, args),
        };
        self.feed(line.as_bytes(), Some(from), |_| true);
    }

    /// Sends a command that a script has called to the monitors.
    #[cold]
    pub(crate) fn show_of_script(&self, db: Db, args: &[&[u8]]) {
        self.feed(line("lua", db, args).as_bytes(), None, |_| true);
    }

    /// Returns whether any monitor also gets the commands of other nodes.
    pub(crate) fn any_of_all_nodes(&self) -> bool {
        self.clients.lock().iter().any(|client| monitors_all_nodes(client))
    }

    /// Sends another node's lines to the monitors that follow all nodes.
    pub(crate) fn show_of_node(&self, lines: &[u8]) {
        self.feed(lines, None, monitors_all_nodes);
    }

    fn feed(&self, lines: &[u8], from: Option<&Client>, is_for: fn(&Client) -> bool) {
        for client in self.clients.lock().iter().filter(|client| !client.is_killed() && is_for(client)) {
            let mut feed = client.feed.lock();
            feed.extend_from_slice(lines);
            let over = feed.len() > FEED_BYTES_MAX;
            if over {
                *feed = Vec::new();
            }
            drop(feed);
            if over {
                tracing::warn!(client = %client.peer, "closing a MONITOR client that does not read its output");
                client.kill();
            } else if from.is_none_or(|from| client.id != from.id) {
                client.mailbox.poke();
            }
        }
    }
}

fn monitors_all_nodes(client: &Client) -> bool {
    !client.inbox.is_local.load(Ordering::Relaxed)
}

/// Formats one command as Redis does.
fn line(peer: &str, db: Db, args: &[&[u8]]) -> String {
    const MICROS_PER_SECOND: i64 = 1_000_000;
    let now = clock::now_micros();
    let mut line = String::new();
    let _ = write!(line, "+{}.{:06} [{} {peer}]", now / MICROS_PER_SECOND, now % MICROS_PER_SECOND, db.0);
    let mut room = SHOWN_BYTES_MAX;
    for (index, arg) in args.iter().enumerate() {
        let shown = &arg[..arg.len().min(room)];
        line.push_str(" \"");
        escape(&mut line, shown);
        if shown.len() < arg.len() {
            let _ = write!(line, "... ({} more bytes)", arg.len() - shown.len());
        }
        line.push('"');
        // The 3 bytes are the space and the quotes.
        room = room.saturating_sub(shown.len() + 3);
        let left = args.len() - index - 1;
        if room == 0 && left > 0 {
            let _ = write!(line, " \"... ({left} more arguments)\"");
            break;
        }
    }
    line.push_str("\r\n");
    line
}

fn escape(line: &mut String, arg: &[u8]) {
    for &byte in arg {
        match byte {
            b'\\' | b'"' => line.extend(['\\', byte.into()]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            b' '..=b'~' => line.push(byte.into()),
            _ => {
                let _ = write!(line, "\\x{byte:02x}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;

    fn client(id: u64) -> Arc<Client> {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 5));
        Client::new(id, address, address, 3, 0, true)
    }

    fn shown(line: &str) -> String {
        let monitors = Monitors::default();
        let (monitor, other) = (client(1), client(2));
        monitors.add(&monitor);
        monitors.add(&monitor);
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        monitors.show(&other, Db(3), find(args[0]).unwrap(), &args);
        let feed = String::from_utf8(monitor.feed.lock().clone()).unwrap();
        monitors.remove(&monitor);
        assert!(!monitors.any());
        feed.split_once(' ').map(|(_time, rest)| rest.to_owned()).unwrap_or_default()
    }

    #[test]
    fn commands_are_shown_as_redis_does() {
        assert_eq!(shown("set k a\"\n\u{1}"), "[3 127.0.0.1:5] \"set\" \"k\" \"a\\\"\\n\\x01\"\r\n");
        assert_eq!(shown("auth secret"), "[3 127.0.0.1:5] \"auth\" \"(redacted)\"\r\n");
        assert_eq!(shown("config set requirepass x"), "");
        assert_eq!(shown("client getname"), "[3 127.0.0.1:5] \"client\" \"getname\"\r\n");
    }

    #[test]
    fn long_commands_are_shown_in_part() {
        let (long, end) = ("x".repeat(SHOWN_BYTES_MAX + 10), "... (20 more bytes)\" \"... (2 more arguments)\"\r\n");
        let line = shown(&format!("set k {long} px 5"));
        assert!(line.ends_with(end), "{}", &line[line.len() - 80..]);
        let line = shown(&format!("exists{}", " k".repeat(SHOWN_BYTES_MAX)));
        assert!(line.ends_with(" more arguments)\"\r\n") && line.len() < 2 * SHOWN_BYTES_MAX);
    }
}
