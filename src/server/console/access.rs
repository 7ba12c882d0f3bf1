//! Decides which peers the console serves. The HTTP port has no TLS, and is often more exposed than the client port.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;

use hyper::StatusCode;
use hyper::http::uri::Authority;

use crate::server::Server;
use crate::server::network::listeners;
use crate::settings::Setting;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("The server is loading its dataset.")]
    Loading,
    #[error("This node does not have the cluster's users yet.")]
    UsersUnknown,
    #[error("The server is in protected mode and has no password. Connect from its own machine, or set a password.")]
    Protected,
    #[error("The server has no password. Connect from its own machine, set a password, or set 'http-console yes'.")]
    NoPassword,
    #[error(
        "The server accepts clients only over TLS or a Unix socket, and this port is plain HTTP. Log in with a \
         password from its own machine, or put a TLS proxy in front and set 'http-console yes'."
    )]
    NoPlainPort,
    #[error("The server has no password, so open the console by IP address or as localhost, not by a host name.")]
    HostName,
    #[error("Log in to continue.")]
    NoLogin,
    #[error("The login is no longer valid: it has expired, the user has changed, or the server has restarted.")]
    StaleLogin,
    #[error("Wrong user name or password, or the user is disabled.")]
    WrongPassword,
    #[error("A login is a short application/json object with the strings 'user' and 'password'.")]
    MalformedLogin,
    #[error("This path allows only {0}.")]
    Method(&'static str),
    #[error("There is no such page.")]
    NotFound,
}

impl Refusal {
    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::Loading | Self::UsersUnknown => StatusCode::SERVICE_UNAVAILABLE,
            Self::Protected | Self::NoPassword | Self::NoPlainPort | Self::HostName => StatusCode::FORBIDDEN,
            Self::NoLogin | Self::StaleLogin | Self::WrongPassword => StatusCode::UNAUTHORIZED,
            Self::MalformedLogin => StatusCode::BAD_REQUEST,
            Self::Method(_) => StatusCode::METHOD_NOT_ALLOWED,
            Self::NotFound => StatusCode::NOT_FOUND,
        }
    }
}

#[derive(Clone, Copy)]
struct Policy {
    has_password: bool,
    has_plain_port: bool,
    is_protected: bool,
    /// `http-console yes`: the operator protects the port by other means.
    is_forced: bool,
}

/// Checks a peer and its `Host` header. Called before authentication.
pub(super) fn check(server: &Server, peer: IpAddr, host: &str) -> Result<(), Refusal> {
    if server.acl.shared.get().is_some_and(|users| users.is_awaited() || (users.is_unknown() && users.is_member())) {
        return Err(Refusal::UsersUnknown);
    }
    let policy = Policy {
        has_password: server.limits.password_required.load(Relaxed),
        has_plain_port: listeners::has_plain_port(&server.settings),
        is_protected: server.settings.bool(Setting::ProtectedMode),
        is_forced: server.settings.word(Setting::HttpConsole) == "yes",
    };
    policy.check(peer.to_canonical().is_loopback(), host)
}

impl Policy {
    fn check(self, is_local: bool, host: &str) -> Result<(), Refusal> {
        let Self { has_password, has_plain_port, is_protected, is_forced } = self;
        let refusals = [
            (!has_password && !is_local && is_protected, Refusal::Protected),
            (!(is_forced || has_plain_port || (is_local && has_password)), Refusal::NoPlainPort),
            (!(is_forced || has_password || is_local), Refusal::NoPassword),
            (!has_password && !is_literal(host), Refusal::HostName),
        ];
        refusals.into_iter().find(|(holds, _)| *holds).map_or(Ok(()), |(_, refusal)| Err(refusal))
    }
}

/// Returns whether the host is `localhost` or an IP address. Any other name may belong to a web site that resolves it
/// to this machine (DNS rebinding).
fn is_literal(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host();
        name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: Policy = Policy { has_password: false, has_plain_port: true, is_protected: true, is_forced: false };

    #[test]
    fn other_machines_need_a_password_and_a_plain_client_port() {
        use Refusal::{NoPassword, NoPlainPort, Protected};
        let tls_only = Policy { has_plain_port: false, ..OPEN };
        for (policy, local, remote) in [
            (OPEN, None, Some(Protected)),
            (Policy { is_forced: true, ..OPEN }, None, Some(Protected)),
            (Policy { is_protected: false, ..OPEN }, None, Some(NoPassword)),
            (Policy { is_protected: false, is_forced: true, ..OPEN }, None, None),
            (Policy { has_password: true, ..OPEN }, None, None),
            (Policy { is_protected: false, ..tls_only }, Some(NoPlainPort), Some(NoPlainPort)),
            (Policy { has_password: true, ..tls_only }, None, Some(NoPlainPort)),
            (Policy { has_password: true, is_forced: true, ..tls_only }, None, None),
        ] {
            assert_eq!([true, false].map(|is_local| policy.check(is_local, "localhost").err()), [local, remote]);
        }
    }

    #[test]
    fn a_host_name_needs_a_password() {
        for host in ["localhost", "LOCALHOST:9121", "127.0.0.1:9121", "[::1]:9121"] {
            assert_eq!(OPEN.check(true, host), Ok(()), "{host}");
        }
        for host in ["", "example.com:9121", "localhost.example.com", "127.0.0.1.example.com"] {
            assert_eq!(Policy { is_forced: true, ..OPEN }.check(true, host), Err(Refusal::HostName), "{host}");
            assert_eq!(Policy { has_password: true, ..OPEN }.check(true, host), Ok(()), "{host}");
        }
    }
}
