//! A connection to another server that speaks the Redis protocol, for MIGRATE and REPLICAOF.
//!
//! The other server is not trusted: every wait has a timeout, and every reply a size limit.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::certificates::{Failure, Names, Source, client_config};
use crate::limits::REMOTE_REPLY_MAX_BYTES;
use crate::resp::client::{Needed, ReplyDecoder, ReplyLimits, Value, push_request};
use crate::server::replies::lossy;
use crate::settings::{Setting, Settings};

const MAX_BYTES: u64 = REMOTE_REPLY_MAX_BYTES as u64;
const LIMITS: ReplyLimits = ReplyLimits { line_max_bytes: MAX_BYTES, bulk_max_bytes: MAX_BYTES, depth_max: 0 };

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::server) struct ErrorReply(pub(in crate::server) String);

type Answer = Result<String, ErrorReply>;

pub(in crate::server) trait Transport: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Transport for T {}

pub(in crate::server) struct Remote {
    pub(in crate::server) stream: BufReader<Box<dyn Transport>>,
    /// The timeout of each I/O operation.
    pub(in crate::server) timeout: Duration,
}

/// Runs `work` with a timeout, which is reported as an I/O error.
pub(in crate::server) async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await?
}

/// Reads the certificate that this server presents as a client, if it has one, and the CAs. Blocking.
pub(in crate::server) fn connector(
    settings: &Settings,
    authorities: Source<'_>,
    names: Names,
) -> io::Result<TlsConnector> {
    let file = |setting: Setting| {
        (!settings.string(setting).is_empty()).then(|| (setting.spec().name, settings.path(setting)))
    };
    let pairs = [(Setting::TlsClientCertFile, Setting::TlsClientKeyFile), (Setting::TlsCertFile, Setting::TlsKeyFile)];
    let files = pairs.into_iter().find_map(|(certificate, key)| Some([file(certificate)?, file(key)?]));
    let identity = files.as_ref().map(|both| both.each_ref().map(|(setting, path)| Source(setting, path)));
    client_config(authorities, names, identity).map(Into::into)
}

impl Remote {
    pub(in crate::server) async fn connect(host: &str, port: u16, timeout: Duration) -> io::Result<Self> {
        let stream = within(timeout, TcpStream::connect((host, port))).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(Box::new(stream)), timeout })
    }

    pub(in crate::server) async fn secure(self, host: &str, connector: &TlsConnector) -> io::Result<Self> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = within(self.timeout, connector.connect(name, self.stream.into_inner())).await;
        Ok(Self { stream: BufReader::new(Box::new(stream.map_err(Failure::explain)?)), timeout: self.timeout })
    }

    pub(in crate::server) async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            within(self.timeout, self.stream.write_buf(&mut bytes)).await?;
        }
        within(self.timeout, self.stream.flush()).await
    }

    /// Skips the newlines that a master sends as keepalives while it prepares a full sync.
    pub(in crate::server) async fn skip_keepalives(&mut self) -> io::Result<()> {
        while within(self.timeout, self.stream.fill_buf()).await?.starts_with(b"\n") {
            self.stream.consume(1);
        }
        Ok(())
    }

    /// Reads the header of an RDB payload, which is not a RESP reply.
    pub(in crate::server) async fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        let mut bounded = (&mut self.stream).take(MAX_BYTES);
        within(self.timeout, bounded.read_until(b'\n', &mut line)).await?;
        if !line.ends_with(b"\n") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(lossy(line.trim_ascii()).into_owned())
    }

    /// Reads a reply that is not an array.
    pub(in crate::server) async fn reply(&mut self) -> io::Result<Answer> {
        match self.value(0).await? {
            Value::Error(message) => Ok(Err(ErrorReply(message))),
            Value::Nil => Err(io::Error::other("unexpected nil reply")),
            reply => Ok(Ok(reply.text())),
        }
    }

    /// Reads a reply with at most `depth_max` levels of nested arrays.
    pub(in crate::server) async fn value(&mut self, depth_max: usize) -> io::Result<Value> {
        let mut decoder = ReplyDecoder::new(ReplyLimits { depth_max, ..LIMITS });
        loop {
            let stream = &mut self.stream;
            match decoder.needed() {
                Needed::Line(max) => within(self.timeout, stream.take(max).read_until(b'\n', decoder.input())).await?,
                Needed::Bytes(count) => within(self.timeout, stream.take(count).read_to_end(decoder.input())).await?,
            };
            if let Some(value) = decoder.advance().map_err(io::Error::other)? {
                return Ok(value);
            }
            if decoder.input().len() > 2 * REMOTE_REPLY_MAX_BYTES {
                return Err(io::Error::other("the reply is too long"));
            }
        }
    }

    pub(in crate::server) async fn request(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let mut request = Vec::new();
        push_request(&mut request, args);
        self.send(&request).await
    }

    pub(in crate::server) async fn call(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<Answer> {
        self.request(args).await?;
        self.reply().await
    }
}
