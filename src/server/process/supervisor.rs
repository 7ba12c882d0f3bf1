//! What systemd is told of a unit with `Type=notify`: sd_notify(3), which is a datagram.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How often a state that asks for more time is repeated.
const REPEAT: Duration = Duration::from_secs(10);

/// What there is to say.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum State {
    /// The data are being loaded: half a minute more.
    Loading,
    /// Clients are served.
    Ready,
    /// The last RDB file is being written: half a minute more.
    Saving,
    /// The process ends: half a minute more.
    Stopping,
}

impl State {
    fn text(self) -> &'static str {
        match self {
            State::Loading => "STATUS=Loading the data\nEXTEND_TIMEOUT_USEC=30000000",
            State::Ready => "READY=1\nSTATUS=Ready to accept connections",
            State::Saving => "STATUS=Saving the final RDB file\nEXTEND_TIMEOUT_USEC=30000000",
            State::Stopping => "STOPPING=1\nSTATUS=Shutting down\nEXTEND_TIMEOUT_USEC=30000000",
        }
    }
}

/// Does some work, and keeps the supervisor from timing out meanwhile.
pub(in crate::server) async fn during<T>(state: State, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    let mut repeats = tokio::time::interval(REPEAT);
    notify(state);
    repeats.reset();
    loop {
        tokio::select! {
            done = &mut work => return done,
            _ = repeats.tick() => notify(state),
        }
    }
}

/// Tells the supervisor, if there is one that wants to be told.
pub(in crate::server) fn notify(state: State) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let address = match socket.as_encoded_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(&socket),
    };
    let sent = address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(state.text().as_bytes(), &address));
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot notify systemd of the state {state:?}");
    }
}
