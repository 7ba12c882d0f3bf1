//! Accepts new connections, or rejects them with an error.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixListener};

use super::clients::Client;
use super::peer::Peer;
use super::stream::Stream;
use super::{administrators, serve};
use crate::clock;
use crate::runtime::queued;
use crate::server::Server;
use crate::server::network::loading::LoadingGate;
use crate::server::network::tls::Tls;
use crate::settings::Setting;

const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(in crate::server) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

const PROTECTED: &str = "DENIED kvorum is running in protected mode because protected mode is enabled and no password \
    is set. In this mode connections are only accepted from the loopback interface. To accept clients from other \
    machines, set a password with the setting requirepass or, in the image, the variable KVORUM_PASSWORD. To accept them \
    without a password, start the server with '--protected-mode no', or send 'CONFIG SET protected-mode no' from the \
    same machine.";

pub(in crate::server) async fn accept_forever(entrance: LoadingGate, listener: TcpListener, tls: Option<Arc<Tls>>) {
    loop {
        match listener.accept().await {
            Ok((tcp, peer)) => match &tls {
                None => enter(&entrance, tcp.into(), peer),
                Some(tls) => {
                    let (entrance, handshake) = (entrance.clone(), Arc::clone(tls).accept(tcp, peer));
                    crate::runtime::spawn(async move {
                        if let Some(stream) = handshake.await {
                            enter(&entrance, stream, peer);
                        }
                    });
                    // Handshakes are CPU-heavy. Yield, so that a burst of them does not starve connected clients.
                    tokio::task::yield_now().await;
                }
            },
            Err(error) => pause_after(&error).await,
        }
    }
}

pub(in crate::server) async fn accept_unix_forever(entrance: LoadingGate, listener: UnixListener) {
    loop {
        match listener.accept().await.and_then(|(stream, _)| Stream::try_from(stream)) {
            Ok(stream) => enter(&entrance, stream, (Ipv4Addr::LOCALHOST, 0).into()),
            Err(error) => pause_after(&error).await,
        }
    }
}

/// Backs off after a failed `accept`, most likely for lack of file descriptors until some connections close.
async fn pause_after(error: &std::io::Error) {
    tracing::warn!(%error, "accepting a connection failed");
    tokio::time::sleep(ACCEPT_RETRY).await;
}

fn enter(entrance: &LoadingGate, stream: Stream, peer: SocketAddr) {
    match entrance.server() {
        Some(server) => welcome(&server, stream, peer, Vec::new()),
        None => entrance.clone().serve_while_loading(stream, peer),
    }
}

/// Serves a new connection, unless a shutdown, protected mode or `maxclients` rejects it.
pub(in crate::server) fn welcome(server: &Arc<Server>, mut stream: Stream, peer: SocketAddr, input: Vec<u8>) {
    if server.drain.has_begun() {
        return;
    }
    server.stats.connections.fetch_add(1, Ordering::Relaxed);
    // Held until the client is listed, so that a concurrent change of users cannot miss it.
    let _users = server.acl.users.read();
    let password_required = server.limits.password_required.load(Ordering::Relaxed);
    let loopback = peer.ip().to_canonical().is_loopback();
    if server.settings.bool(Setting::ProtectedMode) && !password_required && !loopback {
        server.stats.rejected_connections.fetch_add(1, Ordering::Relaxed);
        serve::refuse(&mut stream, PROTECTED);
        return;
    }
    let (peer, local) = if stream.is_unix() {
        (Peer::Unix(Arc::from(&*server.settings.string(Setting::Unixsocket))), (peer.ip(), server.port).into())
    } else {
        if let Err(error) = prepare_socket(stream.tcp(), server.settings.int(Setting::TcpKeepalive)) {
            tracing::debug!(%peer, %error, "setting socket options failed");
        }
        let Ok(local) = stream.tcp().local_addr() else { return };
        (Peer::Tcp(peer), local)
    };
    let fd = std::os::fd::AsRawFd::as_raw_fd(stream.tcp());
    // In a cluster, each process starts at a random client ID, so that IDs are unique across nodes. It has 46 bits, so
    // that IDs survive conversion to a double and Lua's `tostring`.
    static FIRST_ID: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| clock::entropy() >> (u64::BITS - 46));
    let first_id = if server.cluster.is_some() { *FIRST_ID } else { 0 };
    let client = Client::new(first_id + server.clients.next_id(), peer, local, fd, clock::now().0, !password_required);
    let clients_max = server.limits.clients_max.load(Ordering::Relaxed);
    if server.clients.insert(Arc::clone(&client), clients_max)
        || password_required && server.clients.insert_for_stranger(Arc::clone(&client), |other| server.admits(other))
    {
        tokio::spawn(queued(serve::serve(Arc::clone(server), stream, client, input)));
    } else if loopback && input.is_empty() {
        let is_known = |other: &Client| server.admits(other) && other.commands.load(Ordering::Relaxed) > 0;
        server.clients.insert_administrator(Arc::clone(&client), is_known);
        crate::runtime::spawn(administrators::serve(Arc::clone(server), stream, client));
    } else {
        server.stats.rejected_connections.fetch_add(1, Ordering::Relaxed);
        serve::refuse(&mut stream, TOO_MANY_CLIENTS);
    }
}

fn prepare_socket(stream: &TcpStream, keepalive_seconds: i64) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    if let Ok(seconds @ 1..) = u64::try_from(keepalive_seconds) {
        let third = Duration::from_secs((seconds / 3).max(1));
        let keepalive =
            socket2::TcpKeepalive::new().with_time(Duration::from_secs(seconds)).with_interval(third).with_retries(3);
        socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)?;
    }
    Ok(())
}
