//! The listeners for clients: the TCP port, the TLS port and the Unix socket.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use tokio::net::TcpListener;

use super::loading::LoadingGate;
use super::ports::listen_on;
use super::tls::Tls;
use super::unix_socket;
use crate::runtime;
use crate::server::connection::accept::{accept_forever, accept_unix_forever};
use crate::settings::{Setting, Settings};

/// The TCP listeners for clients. The TLS listeners come last.
pub(in crate::server) struct Listeners(Vec<TcpListener>);

/// Returns the settings of the ports to open.
fn ports(settings: &Settings) -> Vec<Setting> {
    let has_tls = settings.port(Setting::TlsPort).is_some();
    // In Redis's format, `bind ""` means no address and `port 0` no port. Otherwise they mean all addresses and, unless
    // there is a TLS port or a Unix socket, any free port.
    if settings.is_redis_format() && settings.bind_addresses().is_empty() {
        return Vec::new();
    }
    let picks_free_port = !has_tls && !settings.is_redis_format() && unix_socket::path(settings).is_none();
    let has_plain = picks_free_port || settings.port(Setting::Port).is_some();
    has_plain.then_some(Setting::Port).into_iter().chain(has_tls.then_some(Setting::TlsPort)).collect()
}

/// Returns whether clients can connect by TCP without TLS.
pub(in crate::server) fn has_plain_port(settings: &Settings) -> bool {
    ports(settings).contains(&Setting::Port)
}

/// Rejects settings with which no client could connect.
pub(in crate::server) fn check(settings: &Settings) -> anyhow::Result<()> {
    if let Some(path) = unix_socket::path(settings) {
        unix_socket::check(settings)
            .with_context(|| format!("cannot listen on {} (setting unixsocket)", path.display()))?;
    }
    if ports(settings).is_empty() {
        ensure!(
            unix_socket::path(settings).is_some(),
            "the server is configured to listen nowhere: set port or tls-port, with bind, or unixsocket"
        );
        ensure!(!settings.bool(Setting::ClusterEnabled), "a cluster node needs a TCP port: set port or tls-port");
    }
    Ok(())
}

impl Listeners {
    pub(in crate::server) fn open(settings: &Settings) -> anyhow::Result<Self> {
        check(settings)?;
        let mut listeners = Vec::new();
        for setting in ports(settings) {
            listeners.extend(listen_at(settings, settings.port(setting).unwrap_or(0), setting.spec().name)?);
        }
        Ok(Self(listeners))
    }

    pub(in crate::server) fn addresses(&self) -> std::io::Result<Vec<SocketAddr>> {
        self.0.iter().map(TcpListener::local_addr).collect()
    }

    /// Opens the Unix socket, which may be in the data directory, and starts accepting clients on all listeners.
    pub(in crate::server) fn accept(
        self,
        settings: &Settings,
        entrance: &LoadingGate,
        tls: &Arc<Tls>,
    ) -> anyhow::Result<()> {
        if let Some(path) = unix_socket::path(settings) {
            let listener = unix_socket::listen(settings, &path, backlog(settings))
                .with_context(|| format!("cannot listen on {} (setting unixsocket)", path.display()))?;
            runtime::spawn(accept_unix_forever(entrance.clone(), listener));
        }
        for listener in self.0 {
            let tls = tls.serves(listener.local_addr()?).then(|| Arc::clone(tls));
            runtime::spawn(accept_forever(entrance.clone(), listener, tls));
        }
        Ok(())
    }
}

fn backlog(settings: &Settings) -> u32 {
    u32::try_from(settings.int(Setting::TcpBacklog)).unwrap_or(511)
}

/// Opens a port on all addresses of `bind`. `name` is the port's setting, for errors.
pub(in crate::server) fn listen_at(settings: &Settings, port: u16, name: &str) -> anyhow::Result<Vec<TcpListener>> {
    let mut hosts: Vec<(String, bool)> =
        settings.bind_addresses().into_iter().map(|address| (address.host, address.optional)).collect();
    if hosts.is_empty() {
        hosts = vec![("0.0.0.0".to_owned(), false), ("::".to_owned(), true)];
    }
    let mut listeners: Vec<TcpListener> = Vec::new();
    for (host, optional) in hosts {
        // With port 0, the port that the first address gets is used for all.
        let port = match listeners.first() {
            Some(first) => first.local_addr()?.port(),
            None => port,
        };
        match listen_on(&host, port, backlog(settings)) {
            Ok(listener) => listeners.push(listener),
            // An optional address that is in use is not skipped: clients would reach the other process instead.
            Err(error) if optional && error.kind() != std::io::ErrorKind::AddrInUse => {
                tracing::debug!(host, %error, "not listening on an optional address")
            }
            Err(error) => {
                return Err(error)
                    .with_context(|| format!("cannot listen on {host} port {port} (settings bind and {name})"));
            }
        }
    }
    ensure!(!listeners.is_empty(), "cannot listen on any address in the 'bind' setting");
    Ok(listeners)
}
