//! The process's listening ports, TLS, the addresses that are advertised to clients, and connections to other servers.

pub(super) mod listeners;
pub(super) mod loading;
pub(super) mod member_ports;
pub(super) mod ports;
pub(super) mod remote;
pub(super) mod sentinel;
pub(crate) mod tls;
pub(super) mod topology;
pub(super) mod unix_socket;
