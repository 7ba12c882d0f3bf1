//! Listeners and sockets, either from the operating system or, in tests, from a simulated network.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpStream};

pub(crate) enum Listener {
    Os(TcpListener),
    #[cfg(test)]
    Simulated(turmoil::net::TcpListener),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Listener::Os(listener)
    }
}

#[cfg(test)]
impl From<turmoil::net::TcpListener> for Listener {
    fn from(listener: turmoil::net::TcpListener) -> Self {
        Listener::Simulated(listener)
    }
}

impl Listener {
    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Listener::Os(listener) => listener.local_addr(),
            #[cfg(test)]
            Listener::Simulated(listener) => listener.local_addr(),
        }
    }

    pub(super) async fn accept(&self) -> io::Result<(Socket, SocketAddr)> {
        Ok(match self {
            Listener::Os(listener) => {
                let (stream, address) = listener.accept().await?;
                (Socket::Os(stream), address)
            }
            #[cfg(test)]
            Listener::Simulated(listener) => {
                let (stream, address) = listener.accept().await?;
                (Socket::Simulated(stream), address)
            }
        })
    }
}

pub(super) enum Socket {
    Os(TcpStream),
    #[cfg(test)]
    Simulated(turmoil::net::TcpStream),
}

impl Socket {
    /// Makes a close discard unsent data, which the kernel would otherwise keep sending for minutes.
    pub(super) fn reset_on_close(&self) -> io::Result<()> {
        match self {
            Socket::Os(stream) => socket2::SockRef::from(stream).set_linger(Some(std::time::Duration::ZERO)),
            #[cfg(test)]
            Socket::Simulated(_) => Ok(()),
        }
    }

    pub(super) async fn connect(address: &str) -> io::Result<Self> {
        #[cfg(test)]
        if turmoil::in_simulation() {
            return Ok(Socket::Simulated(turmoil::net::TcpStream::connect(address).await?));
        }
        Ok(Socket::Os(TcpStream::connect(address).await?))
    }
}
