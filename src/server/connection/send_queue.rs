//! Inspects the kernel's send queue of a TCP connection.

#![expect(unsafe_code, reason = "neither rustix nor socket2 has SIOCOUTQ")]

use std::os::fd::AsRawFd;

use tokio::net::TcpStream;

/// Returns whether the peer is still connected and has not acknowledged all data. The write side must be shut down.
pub(super) fn is_delivering(socket: &TcpStream) -> bool {
    /// The FIN counts as a byte.
    const FIN_BYTES: libc::c_int = 1;
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the request (the same as SIOCOUTQ) writes one `int` to the pointer.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    result == 0 && bytes > FIN_BYTES && socket.peer_addr().is_ok()
}
