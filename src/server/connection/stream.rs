//! A client's socket, with or without TLS, behind the interface of a plain one.
//!
//! A plain connection pays one branch for each system call. A connection to the Unix socket is held as a `TcpStream` too,
//! because reads, writes and shutdowns are the same system calls for both: so TCP clients pay nothing for the other kind.
//!
//! # Invariants
//! - Bytes count as written only when the kernel has their records. So no reply waits here unknown to the connection, and
//!   the limits of output hold as they do without TLS.
//! - After `WouldBlock` the caller offers the same bytes again, because they are encrypted already.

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

/// A connection to a client.
pub struct Stream {
    tcp: TcpStream,
    tls: Option<Box<Tls>>,
    is_unix: bool,
}

struct Tls {
    session: ServerConnection,
    /// Bytes that are encrypted and were not yet reported as written.
    encrypted: usize,
    /// Decrypted bytes that [`Stream::peek`] has looked at.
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
    /// The socket, for its options and to drop input unread.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Whether it came through the Unix socket. Then it has no IP addresses and no TCP options.
    pub fn is_unix(&self) -> bool {
        self.is_unix
    }

    /// The client's certificate, which the handshake has verified.
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.tls.as_ref()?.session.peer_certificates()?.first()
    }

    /// Is ready when a read may find something.
    #[inline]
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.tls {
            Some(tls) if !tls.session.wants_read() || !tls.peeked.is_empty() => Poll::Ready(Ok(())),
            _ => self.tcp.poll_read_ready(cx),
        }
    }

    /// Is ready when the socket has room.
    #[inline]
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_write_ready(cx)
    }

    /// Writes without waiting.
    #[inline]
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_write(bytes),
            Some(tls) => tls.write(&self.tcp, &[IoSlice::new(bytes)]),
        }
    }

    /// Writes several slices without waiting.
    pub fn try_write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_write_vectored(slices),
            Some(tls) => tls.write(&self.tcp, slices),
        }
    }

    /// Waits for input, and copies its beginning without taking it. Answers 0 at the end of the input.
    pub async fn peek(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.tcp.peek(bytes).await };
        let mut buffer = ReadBuf::new(bytes);
        std::future::poll_fn(|cx| tls.poll_read(&mut self.tcp, cx, &mut buffer)).await?;
        tls.peeked.splice(..0, buffer.filled().iter().copied());
        Ok(buffer.filled().len())
    }

    /// Tells the client that nothing more comes.
    pub fn close(&mut self, how: Shutdown) {
        self.notify_close();
        let _ = socket2::SockRef::from(&self.tcp).shutdown(how);
    }

    /// Without this alert, a client's library reports the end of the connection as an attack.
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
                // An end without an alert does no harm: a request that is cut short is never executed.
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

/// The socket as rustls writes to it.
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

/// The socket as rustls reads from it. After `WouldBlock` the task is woken by the next input.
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
