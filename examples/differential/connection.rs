//! Connections to a server: one for commands, and one that hears their keyspace events.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::reply::{Value, end_of};

/// A server that is silent for so long has lost a reply or an event.
const PATIENCE: Duration = Duration::from_secs(120);

/// Appends a request.
pub(crate) fn encode(args: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    write!(out, "*{}\r\n", args.len()).expect("vectors take everything");
    for arg in args {
        write!(out, "${}\r\n", arg.as_ref().len()).expect("vectors take everything");
        out.extend_from_slice(arg.as_ref());
        out.extend_from_slice(b"\r\n");
    }
}

/// One connection.
pub(crate) struct Connection {
    name: Arc<str>,
    stream: TcpStream,
    buffer: Vec<u8>,
    at: usize,
}

impl Connection {
    fn open(name: &Arc<str>, port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap_or_else(|error| panic!("{name}: {error}"));
        stream.set_nodelay(true).expect("sockets have this option");
        stream.set_read_timeout(Some(PATIENCE)).expect("sockets have this option");
        Self { name: name.clone(), stream, buffer: Vec::new(), at: 0 }
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap_or_else(|error| panic!("{} takes no commands: {error}", self.name));
    }

    /// The next reply.
    pub(crate) fn receive(&mut self) -> &[u8] {
        let end = loop {
            if let Some(end) = end_of(&self.buffer, self.at) {
                break end;
            }
            if self.at > 0 {
                self.buffer.drain(..self.at);
                self.at = 0;
            }
            let mut chunk = [0; 64 * 1024];
            let read = self.stream.read(&mut chunk).unwrap_or_else(|error| panic!("{}: {error}", self.name));
            assert!(read > 0, "{} has closed the connection: did it crash?", self.name);
            self.buffer.extend_from_slice(&chunk[..read]);
        };
        let start = std::mem::replace(&mut self.at, end);
        &self.buffer[start..end]
    }

    pub(crate) fn call(&mut self, args: &[&str]) -> Value {
        let mut request = Vec::new();
        encode(args, &mut request);
        self.send(&request);
        Value::read(self.receive())
    }
}

/// One server under test, or the peer.
pub(crate) struct Server {
    pub(crate) name: Arc<str>,
    pub(crate) commands: Connection,
    events: Connection,
    /// To the other nodes of its cluster.
    members: Vec<Connection>,
    /// A key of each shard. Their `set` events end the events of the commands before them.
    pub(crate) end_keys: Vec<String>,
}

impl Server {
    pub(crate) fn connect(name: &str, ports: &[u16], end_keys: &[String]) -> Self {
        let name: Arc<str> = name.into();
        let members = ports[1..].iter().map(|&port| Connection::open(&name, port)).collect();
        let mut events = Connection::open(&name, ports[0]);
        events.call(&["PSUBSCRIBE", "__keyevent@*"]);
        Self { commands: Connection::open(&name, ports[0]), events, members, end_keys: end_keys.to_vec(), name }
    }

    /// Sends a CONFIG SET to the other nodes too. They would get a shared setting only later, and a node's own never.
    pub(crate) fn configure_members(&mut self, args: &[Vec<u8>]) {
        let mut request = Vec::new();
        encode(args, &mut request);
        for member in &mut self.members {
            member.send(&request);
            assert_eq!(member.receive(), b"+OK\r\n", "a node of {} refuses a setting", self.name);
        }
        if !self.members.is_empty() && args[2] == b"maxmemory" && args[3] == b"0" {
            self.wait_for_room();
        }
    }

    /// A node refuses writes for a full leader until it hears that the leader has room again.
    fn wait_for_room(&mut self) {
        let begun = Instant::now();
        for key in &self.end_keys {
            // It may need memory, but changes nothing.
            let mut probe = Vec::new();
            encode(&["SETRANGE", key.as_str(), "0", ""], &mut probe);
            self.commands.send(&probe);
            while self.commands.receive().starts_with(b"-OOM") {
                assert!(begun.elapsed() < PATIENCE, "{} stays above maxmemory", self.name);
                std::thread::sleep(Duration::from_millis(10));
                self.commands.send(&probe);
            }
        }
    }

    /// The events up to the next write of all end keys, each as `name key`, and `@database` unless that is 0.
    pub(crate) fn events(&mut self) -> Vec<String> {
        let (mut events, mut ends) = (Vec::new(), 0);
        while ends < self.end_keys.len() {
            let message = Value::read(self.events.receive());
            let [_, _, Value::Bulk(channel), Value::Bulk(key)] = message.elements() else {
                panic!("{}: not an event: {message}", self.name)
            };
            let channel = String::from_utf8_lossy(&channel[b"__keyevent".len()..]);
            let (database, name) = channel.split_once("__:").expect("the channel names the event");
            if self.end_keys.iter().any(|end| end.as_bytes() == &key[..]) {
                ends += usize::from(name == "set");
            } else {
                events.push(format!("{name} {}{}", key.escape_ascii(), database.trim_start_matches("@0")));
            }
        }
        if self.end_keys.len() > 1 {
            // The events of different shards have no order.
            events.sort_by_cached_key(|event| event.split_once(' ').map(|(_, key)| key.to_owned()));
        }
        events
    }
}
