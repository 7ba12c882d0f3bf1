//! A client's socket, with or without TLS, behind the interface of a plain socket.
//!
//! A Unix socket connection is stored as a `TcpStream` too, because reads, writes and shutdowns are the same system
//! calls for both. So supporting Unix sockets costs TCP clients nothing.
//!
//! # Invariants
//! - Bytes count as written only once their TLS records have reached the kernel. So no reply is buffered here without
//!   the connection knowing, and the output limits apply as they do without TLS.
//! - After `WouldBlock` the caller must pass the same bytes again, because they are already encrypted.

use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::rustls::ServerConnection;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::server::TlsStream;

use crate::limits::TLS_OUTPUT_MAX_BYTES;

pub struct Stream {
    tcp: TcpStream,
    tls: Option<Box<Tls>>,
    is_unix: bool,
}

struct Tls {
    session: ServerConnection,
    /// Number of bytes that are encrypted but not yet reported as written.
    encrypted: usize,
    /// Decrypted bytes that [`Stream::peek`] has returned but not consumed.
    peeked: Vec<u8>,
}

impl From<TcpStream> for Stream {
    fn from(tcp: TcpStream) -> Self {
        Self { tcp, tls: None, is_unix: false }
    }
}

impl TryFrom<UnixStream> for Stream {
    type Error = io::Error;

    fn try_from(stream: UnixStream) -> io::Result<Self> {
        let tcp = TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())?;
        Ok(Self { tcp, tls: None, is_unix: true })
    }
}

impl From<TlsStream<TcpStream>> for Stream {
    fn from(stream: TlsStream<TcpStream>) -> Self {
        let (tcp, mut session) = stream.into_inner();
        session.set_buffer_limit(Some(TLS_OUTPUT_MAX_BYTES));
        Self { tcp, tls: Some(Box::new(Tls { session, encrypted: 0, peeked: Vec::new() })), is_unix: false }
    }
}

impl Stream {
    pub(crate) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Returns whether this is a Unix socket connection, which has no IP addresses and no TCP options.
    pub(crate) fn is_unix(&self) -> bool {
        self.is_unix
    }

    /// Returns the client's certificate, which the handshake has verified.
    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.tls.as_ref()?.session.peer_certificates()?.first()
    }

    /// Returns `Ready` when a read may return data.
    #[inline]
    pub(crate) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.tls {
            Some(tls) if !tls.session.wants_read() || !tls.peeked.is_empty() => Poll::Ready(Ok(())),
            _ => self.tcp.poll_read_ready(cx),
        }
    }

    #[inline]
    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_write_ready(cx)
    }

    #[inline]
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_write(bytes),
            Some(tls) => tls.write(&self.tcp, &[IoSlice::new(bytes)]),
        }
    }

    pub(crate) fn try_write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_write_vectored(slices),
            Some(tls) => tls.write(&self.tcp, slices),
        }
    }

    /// Waits for input, and copies its beginning without consuming it. Returns 0 at the end of the input.
    pub(crate) async fn peek(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.tcp.peek(bytes).await };
        let mut buffer = ReadBuf::new(bytes);
        std::future::poll_fn(|cx| tls.poll_read(&mut self.tcp, cx, &mut buffer)).await?;
        tls.peeked.splice(..0, buffer.filled().iter().copied());
        Ok(buffer.filled().len())
    }

    /// Sends the TLS `close_notify` alert, if needed, and shuts the socket down.
    pub fn close(&mut self, how: Shutdown) {
        self.notify_close();
        let _ = socket2::SockRef::from(&self.tcp).shutdown(how);
    }

    /// Sends `close_notify`, without which a client's TLS library reports the close as a truncation attack.
    fn notify_close(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.session.send_close_notify();
            let _ = tls.flush(&self.tcp);
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.notify_close();
    }
}

impl Tls {
    fn write(&mut self, tcp: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(tcp)?;
        if self.encrypted == 0 {
            self.encrypted = self.session.writer().write_vectored(slices)?;
            self.flush(tcp)?;
        }
        let written = self.encrypted.min(slices.iter().map(|slice| slice.len()).sum());
        self.encrypted -= written;
        Ok(written)
    }

    fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(&mut Sending(tcp))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Decrypts records until the buffer is full or the socket is empty.
    fn poll_read(&mut self, tcp: &mut TcpStream, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room = out.remaining();
        out.put_slice(self.peeked.drain(..room.min(self.peeked.len())).as_slice());
        while out.remaining() > 0 {
            let mut reader = self.session.reader();
            match reader.fill_buf() {
                Ok(plain @ [_, ..]) => {
                    let count = plain.len().min(out.remaining());
                    out.put_slice(&plain[..count]);
                    reader.consume(count);
                    continue;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // EOF without `close_notify` is harmless, because a truncated request is never executed.
                Ok([]) | Err(_) => break,
            }
            match self.session.read_tls(&mut Receiving(tcp, cx)) {
                Ok(_) => {}
                Err(_) if out.remaining() < room => break,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
            self.session.process_new_packets().map_err(io::Error::other)?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { tcp, tls, .. } = self.get_mut();
        match tls {
            None => Pin::new(tcp).poll_read(cx, out),
            Some(tls) => tls.poll_read(tcp, cx, out),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.poll_write_ready(cx))?;
            match self.try_write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close(Shutdown::Write);
        Poll::Ready(Ok(()))
    }
}

/// Adapts the socket to the `Write` interface that rustls uses.
struct Sending<'a>(&'a TcpStream);

impl Write for Sending<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Adapts the socket to the `Read` interface that rustls uses. After `WouldBlock`, the next input wakes the task.
struct Receiving<'a, 'c>(&'a mut TcpStream, &'a mut Context<'c>);

impl Read for Receiving<'_, '_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(bytes);
        match Pin::new(&mut *self.0).poll_read(self.1, &mut buffer) {
            Poll::Ready(read) => read.map(|()| buffer.filled().len()),
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    }
}
