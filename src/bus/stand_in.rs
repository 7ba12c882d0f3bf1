//! Sends pongs for the incoming connections that run on the workers, while a slow command blocks the workers. The peer
//! would otherwise consider the node dead, and lose the requests in flight.
//!
//! The workers may have written half a frame to such a connection, so the pongs go over the peer's raft connection.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::runtime::Handle;

use super::frame::{Header, Kind};
use super::inbound::{Inbound, KEEPALIVE_INTERVAL};
use super::{Class, Shared};
use crate::runtime::spawn_on;

/// A pong that restarts the peer's silence timers for forwarding connections. Builds before level 8 see a plain pong.
pub(super) const PONG: Header = Header { kind: Kind::Pong, service: 1, group: 0, request: 0 };

/// What the bus's thread can see of a connection that runs on the workers.
pub(super) struct Watched {
    /// A second descriptor of the socket.
    socket: OwnedFd,
    /// Whether the reader waits because the outbox is full or too many requests are in flight, not for a thread.
    pub(super) is_reader_full: AtomicBool,
    pub(super) is_writing: AtomicBool,
    /// The number of frames that had been sent at the last check.
    frames_seen: AtomicU64,
}

impl Watched {
    pub(super) fn new(socket: OwnedFd) -> Arc<Self> {
        Arc::new(Self { socket, is_reader_full: false.into(), is_writing: false.into(), frames_seen: 0.into() })
    }

    /// Returns whether the connection could read or write if a worker were free, and sent nothing since the last call.
    fn is_held_up(&self, inbound: &Inbound) -> bool {
        let sent = inbound.counters.frames_out.load(Relaxed);
        let could_read =
            || !self.is_reader_full.load(Relaxed) && rustix::io::ioctl_fionread(&self.socket).is_ok_and(|it| it > 0);
        let could_write = || !self.is_writing.load(Relaxed) && inbound.queued_bytes() > 0;
        self.frames_seen.swap(sent, Relaxed) == sent && (could_read() || could_write())
    }
}

/// Runs on the bus's thread until the bus is closed.
pub(super) async fn watch(shared: Arc<Shared>, workers: Handle) {
    while !shared.is_closed() {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
        let all = shared.inbound.lock();
        for held_up in all.iter().filter(|it| it.watched.upgrade().is_some_and(|watched| watched.is_held_up(it))) {
            let beside = all.iter().filter(|it| it.node == held_up.node && it.class == Class::Raft);
            beside.for_each(|it| it.send(&PONG));
            // Wake an idle worker to poll the sockets, because the worker that last polled them may be the busy one.
            spawn_on(&workers, async {});
        }
    }
}
