//! Status notifications to systemd for a `Type=notify` unit, sent as sd_notify(3) datagrams.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

const REPEAT: Duration = Duration::from_secs(10);

/// The state of the service. All states but `Ready` extend systemd's timeout by 30 seconds.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum State {
    Loading,
    Ready,
    /// The final RDB file is being written.
    Saving,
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

/// Runs `work`, and repeats the notification meanwhile so that systemd does not time out.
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

/// Notifies systemd. A no-op unless `NOTIFY_SOCKET` is set.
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
