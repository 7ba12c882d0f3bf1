//! The socket through which `kvorum health` and `kvorum prepare-stop` reach the server of their own container.
//!
//! These tools must work whatever ports, certificates and passwords the server has. So the socket is an abstract one,
//! which needs no writable file system, and admits the server's user and root, who could also kill the server. A request
//! is one byte. The reply is a line: empty for yes, or else the reason.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::coordinator::status::prepare_stop;
use crate::metrics::Source as _;
use crate::runtime;
use crate::server::monitoring::health::Health;

/// Names the socket. Without this variable, there is none.
const VARIABLE: &str = "KVORUM_CONTROL_SOCKET";
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Longer than two orders to the cluster may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    Health,
    Stop,
    /// Remove the node from its cluster, and then stop.
    Leave,
}

/// Containers on the host's network share their abstract sockets, so the name includes the mount namespace.
fn address() -> io::Result<Option<SocketAddr>> {
    let Some(mut name) = std::env::var_os(VARIABLE) else { return Ok(None) };
    name.push(std::fs::read_link("/proc/self/ns/mnt")?);
    SocketAddr::from_abstract_name(name.as_encoded_bytes()).map(Some)
}

/// Starts to serve the socket. A failure is only logged, because a container may run several servers.
pub(super) fn serve(health: &Arc<Health>) {
    let listen = |address: SocketAddr| {
        let listener = UnixListener::bind_addr(&address)?;
        listener.set_nonblocking(true)?;
        tokio::net::UnixListener::from_std(listener)
    };
    match address().and_then(|address| address.map(listen).transpose()) {
        Ok(Some(listener)) => drop(runtime::spawn(accept_forever(listener, Arc::clone(health)))),
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, "cannot open {VARIABLE}, so 'kvorum health' does not see this server"),
    }
}

async fn accept_forever(listener: tokio::net::UnixListener, health: Arc<Health>) {
    let trusted = [0, rustix::process::geteuid().as_raw()];
    loop {
        match listener.accept().await {
            Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| trusted.contains(&peer.uid())) => {
                runtime::spawn(answer(stream, Arc::clone(&health)));
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
        }
    }
}

async fn answer(mut stream: tokio::net::UnixStream, health: Arc<Health>) -> io::Result<()> {
    let requests = [Request::Health, Request::Stop, Request::Leave];
    let Some(&request) = requests.get(usize::from(stream.read_u8().await?)) else { return Ok(()) };
    let reason = match (request, health.server.get().and_then(|server| server.cluster.as_ref())) {
        (Request::Health, _) => health.why_not_ready(),
        (_, Some(node)) => prepare_stop(node, request == Request::Leave).await,
        (_, None) => None,
    };
    stream.write_all(format!("{}\n", reason.unwrap_or_default()).as_bytes()).await
}

impl Request {
    /// Asks the server, and returns its reason if the answer is no. Blocking.
    pub(crate) fn send(self) -> anyhow::Result<Option<String>> {
        let address = address()?.with_context(|| format!("{VARIABLE} is not set; this command is for containers"))?;
        let mut stream = UnixStream::connect_addr(&address).context("no server runs in this container")?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let mut line = String::new();
        let replied = stream.write_all(&[self as u8]).and_then(|()| BufReader::new(stream).read_line(&mut line));
        let unanswered = "the server did not answer; it answers only its own user and root";
        replied.context(unanswered)?;
        let reason = line.strip_suffix('\n').context(unanswered)?;
        Ok((!reason.is_empty()).then(|| reason.to_owned()))
    }
}
