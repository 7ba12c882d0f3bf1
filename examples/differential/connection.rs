//! Connections to a server: one for commands, and one that hears their keyspace events.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use super::reply::{Value, end_of};

/// A server that is silent for so long has lost a reply or an event.
const PATIENCE: Duration = Duration::from_secs(120);
/// The key whose `set` event ends the events of the commands before it.
pub(crate) const END_KEY: &[u8] = b"end";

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
}

impl Server {
    pub(crate) fn connect(name: &str, port: u16) -> Self {
        let name = name.into();
        let mut events = Connection::open(&name, port);
        events.call(&["PSUBSCRIBE", "__keyevent@*"]);
        Self { commands: Connection::open(&name, port), events, name }
    }

    /// The events up to the next write of [`END_KEY`], each as `name key`, and `@database` unless that is 0.
    pub(crate) fn events(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        loop {
            let message = Value::read(self.events.receive());
            let [_, _, Value::Bulk(channel), Value::Bulk(key)] = message.elements() else {
                panic!("{}: not an event: {message}", self.name)
            };
            let channel = String::from_utf8_lossy(&channel[b"__keyevent".len()..]);
            let (database, name) = channel.split_once("__:").expect("the channel names the event");
            match name {
                "set" if key == END_KEY => return events,
                _ if key == END_KEY => {}
                _ => events.push(format!("{name} {}{}", key.escape_ascii(), database.trim_start_matches("@0"))),
            }
        }
    }
}
