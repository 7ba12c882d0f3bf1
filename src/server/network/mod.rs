//! The ports of the process, TLS, the addresses that clients are sent to, and connections to other servers.

pub(super) mod listeners;
pub(super) mod loading;
pub(super) mod member_ports;
pub(super) mod ports;
pub(super) mod remote;
pub(super) mod sentinel;
pub mod tls;
pub(super) mod topology;
pub(super) mod unix_socket;
