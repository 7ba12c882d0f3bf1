//! A connection to another server that speaks Redis's protocol, for MIGRATE and REPLICAOF.
//!
//! The other server is not trusted: every wait and every reply has a bound.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::replies::lossy;
use crate::limits::REMOTE_REPLY_MAX_BYTES;
use crate::resp::{Protocol, Reply};

/// The text of a reply, or that of an error reply.
pub(super) type Answer = Result<String, String>;

/// The connection.
pub(super) struct Remote {
    pub(super) stream: BufReader<TcpStream>,
    /// The longest silence.
    pub(super) timeout: Duration,
}

/// Fails when the work takes too long.
pub(super) async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await?
}

/// Appends a request.
pub(super) fn push_request(out: &mut Vec<u8>, args: &[&[u8]]) {
    Reply::new(out, Protocol::Resp2).strings(args);
}

impl Remote {
    pub(super) async fn connect(host: &str, port: u16, timeout: Duration) -> io::Result<Self> {
        let stream = within(timeout, TcpStream::connect((host, port))).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), timeout })
    }

    pub(super) async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            within(self.timeout, self.stream.write_buf(&mut bytes)).await?;
        }
        Ok(())
    }

    /// Waits for as long as a master sends newlines, as it does while it prepares a copy.
    pub(super) async fn skip_keepalives(&mut self) -> io::Result<()> {
        while within(self.timeout, self.stream.fill_buf()).await?.starts_with(b"\n") {
            self.stream.consume(1);
        }
        Ok(())
    }

    pub(super) async fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        let mut bounded = (&mut self.stream).take(REMOTE_REPLY_MAX_BYTES as u64);
        within(self.timeout, bounded.read_until(b'\n', &mut line)).await?;
        if !line.ends_with(b"\n") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(lossy(line.trim_ascii()).into_owned())
    }

    /// Reads a reply that is not an array.
    pub(super) async fn reply(&mut self) -> io::Result<Answer> {
        let strange = || io::Error::other("the reply is not valid RESP");
        match self.line().await?.split_at_checked(1) {
            Some(("+" | ":", text)) => Ok(Ok(text.to_owned())),
            Some(("-", text)) => Ok(Err(text.to_owned())),
            Some(("$", length)) => {
                let length =
                    length.parse().ok().filter(|&bytes| bytes <= REMOTE_REPLY_MAX_BYTES).ok_or_else(strange)?;
                let mut bytes = vec![0; length + 2];
                within(self.timeout, self.stream.read_exact(&mut bytes)).await?;
                Ok(Ok(lossy(&bytes[..length]).into_owned()))
            }
            _ => Err(strange()),
        }
    }

    pub(super) async fn request(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let mut request = Vec::new();
        push_request(&mut request, &args.iter().map(AsRef::as_ref).collect::<Vec<_>>());
        self.send(&request).await
    }

    pub(super) async fn call(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<Answer> {
        self.request(args).await?;
        self.reply().await
    }
}
