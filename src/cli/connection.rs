//! A blocking connection to a node.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::credentials::{Credentials, Transport};
use crate::resp::client::{ReplyDecoder, ReplyLimits, Value, push_request};
use crate::resp::error_kind::ErrorKind;
use crate::types::text;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a node that is still loading its data.
const LOADING_TIMEOUT: Duration = Duration::from_secs(600);
const LOADING_RETRY: Duration = Duration::from_millis(50);
/// The limits for replies to administrative commands.
pub(super) const REPLY_LIMITS: ReplyLimits =
    ReplyLimits { line_max_bytes: 64 << 10, bulk_max_bytes: 256 << 20, depth_max: 8 };

#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error("'{0}' is not a valid address; expected HOST:PORT")]
    BadAddress(String),
    #[error("connection to {address} failed: {source}")]
    Io { address: String, source: std::io::Error },
    /// The node replied with an error, or the operation is not allowed.
    #[error("{address} rejected the request: {message}")]
    Refused { address: String, message: String },
    /// A file cannot be read or written.
    #[error("{}: {message}", path.display())]
    File { path: PathBuf, message: String },
    /// The response is malformed or unexpected.
    #[error("unexpected response from {address}: {message}")]
    Strange { address: String, message: String },
}

pub struct Connection {
    address: String,
    stream: BufReader<Box<dyn Transport>>,
    /// Whether the connection is unencrypted and no reply has arrived yet. An error then suggests TLS.
    may_need_tls: bool,
}

pub(super) fn split(address: &str) -> Result<(&str, u16), AdminError> {
    if address.contains(['@', '=']) {
        return Err(AdminError::BadAddress("(not shown, because it may have a password)".to_owned()));
    }
    let bad = || AdminError::BadAddress(address.to_owned());
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if host.is_empty() {
        return Err(bad());
    }
    Ok((host, port.parse().map_err(|_| bad())?))
}

impl Connection {
    /// Connects, and authenticates if there is a password.
    pub fn open(address: &str, credentials: &Credentials, timeout: Duration) -> Result<Self, AdminError> {
        let io_error = |source| AdminError::Io { address: address.to_owned(), source };
        let (host, port) = split(address)?;
        let mut problem =
            std::io::Error::new(std::io::ErrorKind::NotFound, "the host name does not resolve to an address");
        for socket in (host, port).to_socket_addrs().map_err(io_error)? {
            match TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT) {
                Ok(stream) => {
                    stream.set_read_timeout(Some(timeout)).map_err(io_error)?;
                    stream.set_write_timeout(Some(timeout)).map_err(io_error)?;
                    let stream = credentials.secure(host, stream).map_err(io_error)?;
                    let mut connection = Self {
                        address: address.to_owned(),
                        stream: BufReader::new(stream),
                        may_need_tls: !credentials.uses_tls,
                    };
                    if let Some(password) = &credentials.password {
                        connection.authenticate(credentials.user.as_deref(), password)?;
                    }
                    return Ok(connection);
                }
                Err(error) => problem = error,
            }
        }
        Err(io_error(problem))
    }

    /// Sends a command and waits for its reply. Retries while the node replies LOADING.
    ///
    /// # Errors
    /// If the connection fails, or the reply is an error.
    pub fn call(&mut self, args: &[&str]) -> Result<Value, AdminError> {
        let mut request = Vec::new();
        push_request(&mut request, args);
        let begun = Instant::now();
        loop {
            self.send(&request)?;
            match self.read(REPLY_LIMITS)? {
                Value::Error(message)
                    if ErrorKind::of(&message) == ErrorKind::Loading && begun.elapsed() < LOADING_TIMEOUT =>
                {
                    std::thread::sleep(LOADING_RETRY);
                }
                Value::Error(message) => return Err(self.refused(message)),
                reply => return Ok(reply),
            }
        }
    }

    /// Builds the error for an unexpected response.
    pub(crate) fn strange(&self, message: &str) -> AdminError {
        AdminError::Strange { address: self.address.clone(), message: message.to_owned() }
    }

    /// Builds the error for a rejected request.
    pub(super) fn refused(&self, mut message: String) -> AdminError {
        if ErrorKind::of(&message) == ErrorKind::NoAuth {
            message += " Set KVORUM_PASSWORD, or pass --password.";
        }
        AdminError::Refused { address: self.address.clone(), message }
    }

    fn io_error(&self, source: std::io::Error) -> AdminError {
        AdminError::Io { address: self.address.clone(), source }
    }

    /// Sends encoded requests.
    pub(super) fn send(&mut self, requests: &[u8]) -> Result<(), AdminError> {
        self.stream.get_mut().write_all(requests).map_err(|error| self.io_error(error))
    }

    /// Reads the line that precedes the RDB file after SYNC, and returns the rest of the connection.
    pub(super) fn into_transfer(mut self) -> Result<impl Read, AdminError> {
        let mut line = b"\n".to_vec();
        // Empty lines are keepalives.
        while line == b"\n" {
            line.clear();
            let read = (&mut self.stream).take(REPLY_LIMITS.line_max_bytes).read_until(b'\n', &mut line);
            read.map_err(|error| self.io_error(error))?;
        }
        match line.split_first() {
            Some((b'$' | b'+', _)) => Ok(self.stream),
            Some((b'-', error)) => Err(self.refused(String::from_utf8_lossy(error.trim_ascii_end()).into_owned())),
            _ => Err(self.strange("the reply to SYNC is not an RDB file")),
        }
    }

    /// Logs in. Without a user, or if the server has no users, as Redis 5, sends only the password.
    fn authenticate(&mut self, user: Option<&str>, password: &str) -> Result<(), AdminError> {
        let reply = match self.call(&Vec::from_iter(["AUTH"].into_iter().chain(user).chain([password]))) {
            Err(AdminError::Refused { message, .. })
                if user == Some("default") && !message.starts_with("WRONGPASS") =>
            {
                self.call(&["AUTH", password])
            }
            reply => reply,
        };
        reply.map(drop).map_err(|error| match error {
            AdminError::Refused { address, message } => {
                AdminError::Refused { address, message: text::auth_error(&message).to_owned() }
            }
            other => other,
        })
    }

    /// Reads the next reply, which may be an error reply.
    pub(super) fn read(&mut self, limits: ReplyLimits) -> Result<Value, AdminError> {
        let reply = ReplyDecoder::new(limits).read_from(&mut self.stream);
        let hint = if std::mem::take(&mut self.may_need_tls) {
            "; if this is a TLS port, pass --tls or --cacert (in a URL, use rediss://)"
        } else {
            ""
        };
        // Redis resets a connection that sends plain text to its TLS port.
        let reply = reply.map_err(|error| match error.kind() {
            std::io::ErrorKind::ConnectionReset => {
                self.io_error(std::io::Error::new(error.kind(), format!("{error}{hint}")))
            }
            _ => self.io_error(error),
        })?;
        reply.map_err(|error| self.strange(&format!("{error}{hint}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split() {
        assert_eq!(split("127.0.0.1:7000").expect("an address"), ("127.0.0.1", 7000));
        assert_eq!(split("[::1]:7000").expect("an address"), ("::1", 7000));
        for bad in ["", "host", "host:", ":7000", "host:70000", "host:x"] {
            assert!(split(bad).is_err(), "{bad}");
        }
        assert!(!split("redis://:secret@host:7000").unwrap_err().to_string().contains("secret"));
    }

    #[test]
    fn replies_are_read() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let address = listener.local_addr().expect("bound").to_string();
        let node = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("accepts");
            let mut request = [0; 14];
            stream.read_exact(&mut request).expect("reads");
            assert_eq!(&request, b"*1\r\n$4\r\nPING\r\n");
            stream.write_all(b"*3\r\n$2\r\nhi\r\n:7\r\n$-1\r\n-ERR no\r\n").expect("writes");
            stream.read_exact(&mut request).expect("reads");
        });
        let mut connection =
            Connection::open(&address, &Credentials::default(), Duration::from_secs(5)).expect("connects");
        let reply = connection.call(&["PING"]).expect("a reply");
        assert_eq!(reply.text(), "hi 7 ");
        let error = connection.call(&["PING"]).expect_err("an error").to_string();
        assert_eq!(error, format!("{address} rejected the request: ERR no"));
        node.join().expect("the node ends");
    }
}
