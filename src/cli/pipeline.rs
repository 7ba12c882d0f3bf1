//! A pipelined connection with binary-safe arguments and replies.

use std::io::Read;
use std::time::Duration;

use super::connection::REPLY_LIMITS;
use super::credentials::Credentials;
use super::{AdminError, Connection};
use crate::resp::client::{ReplyLimits, Value, push_request};
use crate::resp::error_kind::ErrorKind;

/// The timeout is long, because the server takes a long time to produce the reply for a huge value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum length of a string in a reply.
const STRING_MAX_BYTES: u64 = 8 << 30;
const LIBRARY_COUNT: &str = "number_of_libraries";
/// Bounds the retries of a request after transient errors, redirects and unknown outcomes.
pub(super) const ATTEMPTS_MAX: usize = 150;
pub(super) const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);

/// Returns whether an error means that the request was not executed and can be retried.
pub(super) fn is_transient(message: &str) -> bool {
    matches!(ErrorKind::of(message), ErrorKind::NoLeader | ErrorKind::Unavailable | ErrorKind::Loading)
}

/// Returns whether an error may mean that the server lacks a command or option, or denies it to the user.
pub(super) fn is_unavailable(message: &str) -> bool {
    matches!(message.split(' ').next(), Some("ERR" | "NOPERM" | "NOPROTO"))
}

pub(super) struct Pipeline {
    connection: Connection,
    unsent: Vec<u8>,
}

impl Pipeline {
    /// Returns the source code of the node's function libraries.
    pub(super) fn libraries(&mut self) -> Result<Vec<Vec<u8>>, AdminError> {
        match self.call_with_retry(&[b"FUNCTION", b"DUMP"], true) {
            Ok(Value::Bytes(payload)) => {
                crate::storage::rdb::functions::restore(&payload).map_err(|error| self.strange(&error.to_string()))
            }
            Ok(_) => Err(self.strange("the reply to FUNCTION DUMP is not a string")),
            // A server may lack functions altogether, or only FUNCTION DUMP, as Kvrocks does.
            Err(AdminError::Refused { message, .. }) if ErrorKind::of(&message) == ErrorKind::Generic => {
                match self.ask(&[b"FUNCTION", b"LIST"])? {
                    Some(Value::Array(libraries)) if !libraries.is_empty() => {
                        Err(self.refused(format!("it has function libraries, but FUNCTION DUMP fails: {message}")))
                    }
                    _ if self.info_number("memory", LIBRARY_COUNT)?.is_some_and(|count| count > 0) => {
                        Err(self.refused(format!("it has function libraries, but FUNCTION DUMP fails: {message}")))
                    }
                    _ => Ok(Vec::new()),
                }
            }
            Err(AdminError::Refused { .. }) if self.info_number("memory", LIBRARY_COUNT)? == Some(0) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Returns a numeric field of INFO, or `None` if the node lacks it or denies access.
    pub(super) fn info_number(&mut self, section: &str, name: &str) -> Result<Option<u64>, AdminError> {
        let info = self.ask(&[b"INFO", section.as_bytes()])?.map(|reply| reply.text()).unwrap_or_default();
        Ok(info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()))
    }

    /// Sends SYNC, and returns the connection at the first byte of the RDB file.
    pub(super) fn sync(mut self) -> Result<impl Read, AdminError> {
        self.push(&[b"SYNC"]);
        self.send()?;
        self.connection.into_transfer()
    }

    /// Returns the value of a setting, or `None` if the node lacks it or denies access.
    pub(super) fn setting(&mut self, name: &str) -> Result<Option<String>, AdminError> {
        let Some(Value::Array(pair)) = self.ask(&[b"CONFIG", b"GET", name.as_bytes()])? else { return Ok(None) };
        Ok(pair.get(1).map(Value::text))
    }

    /// Sends a read command. Returns `None` if the node lacks the command, or denies it to this user.
    pub(super) fn ask(&mut self, args: &[&[u8]]) -> Result<Option<Value>, AdminError> {
        match self.call_with_retry(args, true) {
            Ok(reply) => Ok(Some(reply)),
            Err(AdminError::Refused { message, .. }) if is_unavailable(&message) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Connects, and authenticates if there is a password.
    pub(super) fn open(address: &str, credentials: &Credentials) -> Result<Self, AdminError> {
        let mut pipeline =
            Self { connection: Connection::open(address, credentials, REPLY_TIMEOUT)?, unsent: Vec::new() };
        // Let kvorum run commands for different shards concurrently: the tools need only the order per key. Other
        // servers reject this command, so the reply is ignored.
        pipeline.push(&[b"CLIENT", b"ORDERED", b"OFF"]);
        pipeline.send()?;
        pipeline.reply()?;
        Ok(pipeline)
    }

    /// Builds the error for an unexpected response.
    pub(super) fn strange(&self, message: &str) -> AdminError {
        self.connection.strange(message)
    }

    /// Builds the error for a rejected request.
    pub(super) fn refused(&self, message: String) -> AdminError {
        self.connection.refused(message)
    }

    pub(super) fn push(&mut self, args: &[&[u8]]) {
        push_request(&mut self.unsent, args);
    }

    /// Buffers requests that were encoded by [`push_request`].
    pub(super) fn push_raw(&mut self, requests: &[u8]) {
        self.unsent.extend_from_slice(requests);
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    pub(super) fn send(&mut self) -> Result<(), AdminError> {
        self.connection.send(&self.unsent)?;
        self.unsent.clear();
        Ok(())
    }

    /// Sends a request and waits for its reply; an error reply becomes `Err`. No other request may be in flight.
    pub(super) fn call(&mut self, args: &[&[u8]]) -> Result<Value, AdminError> {
        self.push(args);
        self.send()?;
        match self.reply()? {
            Value::Error(message) => Err(self.refused(message)),
            reply => Ok(reply),
        }
    }

    /// Like `call`, but retries after a transient error. An idempotent request is also retried after an unknown
    /// outcome.
    pub(super) fn call_with_retry(&mut self, args: &[&[u8]], is_idempotent: bool) -> Result<Value, AdminError> {
        self.repeat(is_idempotent, |node| node.call(args))
    }

    /// Runs an arbitrary exchange with the retries of `call_with_retry`.
    pub(super) fn repeat<T>(
        &mut self,
        is_idempotent: bool,
        exchange: impl Fn(&mut Self) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        let passes = |message: &str| {
            is_transient(message) || (is_idempotent && ErrorKind::of(message) == ErrorKind::OutcomeUnknown)
        };
        for _ in 1..ATTEMPTS_MAX {
            match exchange(self) {
                Err(AdminError::Refused { message, .. }) if passes(&message) => std::thread::sleep(ATTEMPT_PAUSE),
                done => return done,
            }
        }
        exchange(self)
    }

    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), AdminError> {
        self.call_with_retry(&[b"CONFIG", b"SET", name.as_bytes(), value.as_bytes()], true).map(drop)
    }

    pub(super) fn reply(&mut self) -> Result<Value, AdminError> {
        self.connection.read(ReplyLimits { bulk_max_bytes: STRING_MAX_BYTES, ..REPLY_LIMITS })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn requests_and_replies_are_of_any_bytes() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let address = listener.local_addr().expect("bound").to_string();
        let node = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("accepts");
            let mut unordered = [0; 38];
            stream.read_exact(&mut unordered).expect("reads");
            assert_eq!(&unordered, b"*3\r\n$6\r\nCLIENT\r\n$7\r\nORDERED\r\n$3\r\nOFF\r\n");
            stream.write_all(b"-ERR unknown subcommand\r\n").expect("writes");
            let mut request = [0; 21];
            stream.read_exact(&mut request).expect("reads");
            assert_eq!(&request, b"*2\r\n$3\r\nGET\r\n$2\r\n\xff\0\r\n");
            stream.write_all(b"*4\r\n$2\r\n\r\n\r\n:7\r\n$-1\r\n-ERR no\r\n-ERR again\r\n").expect("writes");
        });
        let mut pipeline = Pipeline::open(&address, &Credentials::default()).expect("connects");
        let reply = pipeline.call(&[b"GET", b"\xff\0"]).expect("a reply");
        let expected = [
            Value::Bytes(b"\r\n".to_vec()),
            Value::Bytes(b"7".to_vec()),
            Value::Nil,
            Value::Error("ERR no".to_owned()),
        ];
        assert_eq!(reply, Value::Array(expected.to_vec()));
        assert_eq!(pipeline.reply().expect("a reply"), Value::Error("ERR again".to_owned()));
        node.join().expect("the node ends");
        assert!(pipeline.reply().is_err());
    }
}
