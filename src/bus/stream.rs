//! A connection's byte stream, with or without TLS, and the reader that splits it into frames.

use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

use super::frame::{HEADER_BYTES, Header, LENGTH_BYTES};
use super::greeting::Binding;
use super::socket::Socket;
use super::tls::Tls;
use crate::certificates::Failure;
use crate::limits::{BUS_READ_CHUNK_BYTES, BUS_SHORT_FRAME_BYTES};
use crate::runtime::block_in_place;

pub(super) enum BusStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    #[cfg(test)]
    Simulated(turmoil::net::TcpStream),
}

impl BusStream {
    pub(super) async fn dialled(socket: Socket, tls: Option<&Tls>) -> io::Result<Self> {
        match socket {
            Socket::Os(stream) => {
                tune(&stream)?;
                let Some(tls) = tls else { return Ok(BusStream::Plain(stream)) };
                // The server name is not verified; see `tls`.
                let name = ServerName::from(stream.peer_addr()?.ip());
                Ok(BusStream::Tls(Box::new(
                    tls.connector().connect(name, stream).await.map_err(Failure::explain)?.into(),
                )))
            }
            #[cfg(test)]
            Socket::Simulated(stream) => Ok(BusStream::Simulated(stream)),
        }
    }

    pub(super) async fn accepted(socket: Socket, tls: Option<&Tls>) -> io::Result<Self> {
        match socket {
            Socket::Os(stream) => {
                tune(&stream)?;
                let Some(tls) = tls else { return Ok(BusStream::Plain(stream)) };
                let mut accepting = pin!(tls.acceptor().accept(stream));
                // Each TLS handshake costs a signature, and anyone can start many. Keep them from delaying heartbeats.
                let stream = poll_fn(|context| block_in_place(|| accepting.as_mut().poll(context))).await;
                Ok(BusStream::Tls(Box::new(stream.map_err(Failure::explain)?.into())))
            }
            #[cfg(test)]
            Socket::Simulated(stream) => Ok(BusStream::Simulated(stream)),
        }
    }

    /// Registers the socket with another runtime, whose threads then poll it. Returns a second descriptor of it.
    pub(super) fn move_to(&mut self, runtime: &Handle) -> io::Result<OwnedFd> {
        let socket = match self {
            BusStream::Plain(stream) => stream,
            BusStream::Tls(stream) => stream.get_mut().0,
            #[cfg(test)]
            BusStream::Simulated(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        let _entered = runtime.enter();
        let moved = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(std::mem::replace(socket, moved).into_std()?.into())
    }

    /// Returns the TLS channel binding, or zeros without TLS.
    pub(super) fn binding(&self) -> io::Result<Binding> {
        let BusStream::Tls(stream) = self else { return Ok(Binding::default()) };
        let label = b"EXPORTER-kvorum-bus";
        let exported = match &**stream {
            TlsStream::Client(stream) => stream.get_ref().1.export_keying_material(Binding::default(), label, None),
            TlsStream::Server(stream) => stream.get_ref().1.export_keying_material(Binding::default(), label, None),
        };
        exported.map_err(io::Error::other)
    }
}

/// Disables Nagle's algorithm, and enables TCP keepalive so that a dead peer is detected on an idle connection.
fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(std::time::Duration::from_secs(15))
        .with_interval(std::time::Duration::from_secs(5))
        .with_retries(3);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

impl AsyncRead for BusStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            BusStream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            BusStream::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
            #[cfg(test)]
            BusStream::Simulated(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for BusStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            BusStream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            BusStream::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            #[cfg(test)]
            BusStream::Simulated(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            BusStream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            BusStream::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            #[cfg(test)]
            BusStream::Simulated(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            BusStream::Plain(stream) => stream.is_write_vectored(),
            BusStream::Tls(stream) => stream.is_write_vectored(),
            #[cfg(test)]
            BusStream::Simulated(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            BusStream::Plain(stream) => Pin::new(stream).poll_flush(context),
            BusStream::Tls(stream) => Pin::new(stream).poll_flush(context),
            #[cfg(test)]
            BusStream::Simulated(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            BusStream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            BusStream::Tls(stream) => Pin::new(stream).poll_shutdown(context),
            #[cfg(test)]
            BusStream::Simulated(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

pub(super) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
    limit: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(stream: R, limit: usize) -> Self {
        Self { stream, buffer: BytesMut::new(), limit }
    }

    /// Creates a reader that first returns the frames in `buffer`.
    pub(super) fn after(buffer: BytesMut, stream: R, limit: usize) -> Self {
        Self { stream, buffer, limit }
    }

    pub(super) fn into_buffer(self) -> BytesMut {
        self.buffer
    }

    /// Changes the payload size limit, once the peer is authenticated.
    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Returns the next frame, or `None` if the stream ends between frames. `read` is called with the size of each
    /// read.
    ///
    /// `is_wanted` is called before a large payload is buffered. If it returns false, the payload is skipped and the
    /// frame is returned without it.
    pub(super) async fn next(
        &mut self,
        mut read: impl FnMut(usize),
        is_wanted: impl Fn(&Header) -> bool,
    ) -> io::Result<Option<(Header, Option<Bytes>)>> {
        let bad = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        let mut is_let_in = false;
        loop {
            let mut wanted = HEADER_BYTES;
            if let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() {
                let length = u32::from_le_bytes(*length) as usize;
                let Some(payload) = length.checked_sub(HEADER_BYTES - LENGTH_BYTES) else {
                    return Err(bad(format!("a frame of {length} bytes is too short")));
                };
                if payload > self.limit {
                    return Err(bad(format!("a frame of {length} bytes is too long")));
                }
                wanted = HEADER_BYTES + payload;
                if self.buffer.len() >= HEADER_BYTES {
                    // Check the header before the payload is read, so that an invalid frame is not buffered.
                    let header = Header::decode(&self.buffer[LENGTH_BYTES..HEADER_BYTES]);
                    let header = header.map_err(|error| bad(error.to_string()))?;
                    if self.buffer.len() >= wanted {
                        let mut frame = self.buffer.split_to(wanted);
                        let payload = frame.split_off(HEADER_BYTES).freeze();
                        return Ok(Some((header, Some(payload))));
                    }
                    is_let_in = is_let_in || payload <= BUS_SHORT_FRAME_BYTES || is_wanted(&header);
                    if !is_let_in {
                        self.skip_frame(wanted, read).await?;
                        return Ok(Some((header, None)));
                    }
                }
            }
            // Allocate as data arrives, not for the declared length.
            let missing = wanted.saturating_sub(self.buffer.len());
            let chunk = self.limit.saturating_add(HEADER_BYTES).min(BUS_READ_CHUNK_BYTES);
            // Reserve only when space is low: while a returned frame is still in use, reserving allocates a new buffer.
            if self.buffer.capacity() - self.buffer.len() < missing.clamp(chunk / 4, 16 * chunk) {
                self.buffer.reserve(missing.clamp(chunk, 16 * chunk));
            }
            let count = self.stream.read_buf(&mut self.buffer).await?;
            read(count);
            if count == 0 {
                return if self.buffer.is_empty() { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            }
        }
    }

    /// Reads and discards the rest of the frame at the start of the buffer.
    async fn skip_frame(&mut self, frame_bytes: usize, mut read: impl FnMut(usize)) -> io::Result<()> {
        let mut left = frame_bytes - self.buffer.len();
        while left > 0 {
            self.buffer.clear();
            self.buffer.reserve(BUS_READ_CHUNK_BYTES);
            let count = (&mut self.stream).take(left as u64).read_buf(&mut self.buffer).await?;
            read(count);
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            left -= count;
        }
        self.buffer.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::Kind;
    use super::*;

    fn bytes_of(payload: &[u8]) -> Vec<u8> {
        let header = Header { kind: Kind::Request, service: 3, group: 2, request: 1 };
        [&header.encode(payload.len())[..], payload].concat()
    }

    async fn next<R: AsyncRead + Unpin>(reader: &mut FrameReader<R>) -> io::Result<Option<(Header, Option<Bytes>)>> {
        reader.next(|_| {}, |_| true).await
    }

    #[tokio::test]
    async fn frames_are_found_however_the_stream_is_cut() {
        let large = vec![7; 300_000];
        let stream = [bytes_of(b"one"), bytes_of(b""), bytes_of(&large)].concat();
        for step in [1, 7, 1000, stream.len()] {
            let mut builder = tokio_stream_of(&stream, step);
            let mut reader = FrameReader::new(&mut builder, usize::MAX);
            for expected in [&b"one"[..], b"", &large] {
                let (header, payload) = next(&mut reader).await.expect("sound").expect("a frame");
                assert_eq!((header.service, header.group, header.request), (3, 2, 1));
                assert!(payload.expect("wanted") == expected, "step {step}");
            }
            assert!(next(&mut reader).await.expect("sound").is_none());
        }
    }

    #[tokio::test]
    async fn long_frames_that_nobody_wants_are_passed_over() {
        let long = vec![7; 20 * BUS_READ_CHUNK_BYTES];
        let stream = [bytes_of(&long), bytes_of(b"next"), bytes_of(&long)].concat();
        for step in [1000, stream.len()] {
            let mut reader = FrameReader::new(tokio_stream_of(&stream[..stream.len() - 1], step), usize::MAX);
            let frame = reader.next(|_| {}, |_| false).await.expect("sound").expect("a frame");
            assert_eq!((frame.0.service, frame.1), (3, None));
            assert!(reader.buffer.capacity() <= 2 * BUS_READ_CHUNK_BYTES);
            let frame = reader.next(|_| {}, |_| false).await.expect("sound").expect("a frame");
            assert_eq!(frame.1.as_deref(), Some(&b"next"[..]), "a short one is not worth a question");
            assert!(reader.next(|_| {}, |_| false).await.is_err(), "it is cut off");
        }
    }

    #[tokio::test]
    async fn oversized_short_and_torn_frames_are_errors() {
        let mut reader = FrameReader::new(&b"\xff\xff\xff\xff"[..], 100);
        assert!(next(&mut reader).await.is_err());
        let mut reader = FrameReader::new(&b"\x03\0\0\0"[..], 100);
        assert!(next(&mut reader).await.is_err());
        let whole = bytes_of(b"payload");
        for cut in 1..whole.len() {
            let mut reader = FrameReader::new(&whole[..cut], 100);
            assert!(next(&mut reader).await.is_err(), "cut at {cut}");
        }
    }

    /// Returns a stream that yields at most `step` bytes per read.
    fn tokio_stream_of(bytes: &[u8], step: usize) -> impl AsyncRead + Unpin {
        struct Steps(std::io::Cursor<Vec<u8>>, usize);
        impl AsyncRead for Steps {
            fn poll_read(
                mut self: Pin<&mut Self>,
                _context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                let count = self.1.min(buffer.remaining());
                let mut part = vec![0; count];
                let count = io::Read::read(&mut self.0, &mut part)?;
                buffer.put_slice(&part[..count]);
                Poll::Ready(Ok(()))
            }
        }
        Steps(std::io::Cursor::new(bytes.to_vec()), step)
    }
}
