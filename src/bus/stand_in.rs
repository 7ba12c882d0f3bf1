//! Sends pongs for the incoming connections that run on the workers, while a slow command holds those up. The peer would
//! otherwise take the node for dead, and lose the requests in flight.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::io::WriteHalf;
use tokio::sync::Mutex;

use super::Shared;
use super::frame::{Body, Header, Kind, OutFrame};
use super::inbound::{Inbound, KEEPALIVE_INTERVAL};
use super::outbox::write_frames;
use super::stream::BusStream;

/// The sending half of an incoming connection.
pub(super) struct Sender {
    pub(super) writer: Mutex<WriteHalf<BusStream>>,
    /// A second descriptor of the socket, if the connection runs on the workers.
    socket: Option<OwnedFd>,
    /// The reader waits for requests in flight to complete, and decides itself whether to send pongs.
    pub(super) is_reader_full: AtomicBool,
    /// The number of frames that had been sent at the last check.
    frames_seen: AtomicU64,
}

impl Sender {
    pub(super) fn new(writer: WriteHalf<BusStream>, socket: Option<OwnedFd>) -> Arc<Self> {
        Arc::new(Self { writer: writer.into(), socket, is_reader_full: false.into(), frames_seen: 0.into() })
    }

    /// Returns whether a connection on the workers has work to do, and has sent nothing since the last call.
    fn is_held_up(&self, inbound: &Inbound) -> bool {
        let Some(socket) = self.socket.as_ref().filter(|_| !self.is_reader_full.load(Relaxed)) else { return false };
        let sent = inbound.counters.frames_out.load(Relaxed);
        self.frames_seen.swap(sent, Relaxed) == sent
            && (inbound.queued_bytes() > 0 || rustix::io::ioctl_fionread(socket).is_ok_and(|unread| unread > 0))
    }

    async fn pong(self: Arc<Self>) {
        // A writer in the middle of a frame cannot be interrupted.
        if let Ok(mut writer) = self.writer.try_lock() {
            let pong = VecDeque::from([OutFrame::new(&Header::plain(Kind::Pong), Body::default())]);
            // The connection's own task notices a broken socket.
            drop(write_frames(&mut *writer, &pong, || {}).await);
        }
    }
}

/// Runs on the bus's thread until the bus is closed.
pub(super) async fn watch(shared: Arc<Shared>) {
    while !shared.is_closed() {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
        for inbound in shared.inbound.lock().iter() {
            if let Some(sender) = inbound.sender.upgrade().filter(|sender| sender.is_held_up(inbound)) {
                crate::runtime::spawn(tokio::time::timeout(super::link::STALLED_WRITE_MAX, sender.pong()));
            }
        }
    }
}
