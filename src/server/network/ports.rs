//! Listening sockets, and the port of the bus.

use std::net::SocketAddr;

use anyhow::Context as _;
use tokio::net::{TcpListener, TcpSocket};

use crate::cluster::node::access::bus_host;
use crate::settings::{Setting, Settings};

/// The default offset of the bus port from the client port, as in Redis Cluster.
const BUS_PORT_OFFSET: i64 = 10_000;

pub(in crate::server) fn bus_port(settings: &Settings, port: u16) -> anyhow::Result<u16> {
    anyhow::ensure!(port != 0, "a cluster node needs a TCP port: set port or tls-port");
    let bus_port = match settings.int(Setting::ClusterPort) {
        0 => i64::from(port) + BUS_PORT_OFFSET,
        port => port,
    };
    u16::try_from(bus_port).ok().with_context(|| {
        format!("the default cluster bus port ({port} + {BUS_PORT_OFFSET}) is out of range; set cluster-port")
    })
}

/// Listens for the other nodes of the cluster, on the first `bind` address.
pub(in crate::server) fn listen_to_peers(settings: &Settings, port: u16) -> anyhow::Result<TcpListener> {
    let bus_port = bus_port(settings, port)?;
    let host = bus_host(settings);
    listen_on(&host, bus_port, 511)
        .with_context(|| format!("cannot listen on {host} port {bus_port} (settings bind and cluster-port)"))
}

pub(in crate::server) fn listen_on(host: &str, port: u16, backlog: u32) -> std::io::Result<TcpListener> {
    let address = std::net::ToSocketAddrs::to_socket_addrs(&(host, port))?.next().ok_or_else(|| {
        std::io::Error::new(std::io::ErrorKind::NotFound, "the host name does not resolve to an address")
    })?;
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => {
            let socket = TcpSocket::new_v6()?;
            socket2::SockRef::from(&socket).set_only_v6(true)?;
            socket
        }
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(backlog)
}
