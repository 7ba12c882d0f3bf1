//! The options with which the tools connect to a node: user, password and TLS. The TLS options are named as in
//! redis-cli.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;

use clap::builder::{FalseyValueParser, ValueParser};
use clap::{Arg, ArgAction, ArgMatches};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use crate::certificates::{Failure, Names, Source, client_config, system_authorities};

const WRONG_NAME_HINT: &str = "pass its name with --sni, or --source-any-name for the source of an import";

/// A connection, with or without TLS.
pub(super) trait Transport: Read + Write + Send {}

impl<T: Read + Write + Send> Transport for T {}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) uses_tls: bool,
    pub(super) authority: Option<PathBuf>,
    /// The paths of the client certificate and its key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    pub(super) server_name: Option<String>,
    /// Any certificate from `authority` is accepted, whatever its names.
    pub(super) ignores_name: bool,
}

impl Credentials {
    pub(super) fn arguments() -> [Arg; 7] {
        let option = |name: &'static str, help: &'static str| {
            let variable = format!("KVORUM_{}", name.to_ascii_uppercase());
            Arg::new(name).long(name).env(variable).hide_env_values(true).help(help).global(true)
        };
        let file = |name, help| option(name, help).value_name("FILE").value_parser(ValueParser::path_buf());
        [
            option("user", "ACL user name, if not the default user").value_name("NAME").requires("password"),
            option("password", "Password for AUTH").value_name("PASSWORD"),
            option("tls", "Connect with TLS; the options below imply it")
                .action(ArgAction::SetTrue)
                .value_parser(FalseyValueParser::new()),
            file("cacert", "CA certificate to verify the nodes with, instead of the system's CAs"),
            file("cert", "Client certificate to authenticate with").requires("key"),
            file("key", "Private key of the client certificate").requires("cert"),
            option("sni", "Server name for SNI and certificate verification, if not the node's host")
                .value_name("NAME"),
        ]
    }

    pub(super) fn of(matches: &ArgMatches) -> Self {
        let text = |name| matches.get_one::<String>(name).cloned();
        let file = |name| matches.get_one::<PathBuf>(name).cloned();
        let (authority, identity, server_name) = (file("cacert"), file("cert").zip(file("key")), text("sni"));
        let uses_tls = matches.get_flag("tls") || authority.is_some() || identity.is_some() || server_name.is_some();
        Self {
            user: text("user"),
            password: text("password"),
            uses_tls,
            authority,
            identity,
            server_name,
            ignores_name: false,
        }
    }

    /// Wraps a connection to `host` in TLS, if that is enabled.
    pub(super) fn secure(&self, host: &str, mut tcp: TcpStream) -> io::Result<Box<dyn Transport>> {
        if !self.uses_tls {
            return Ok(Box::new(tcp));
        }
        let authorities = self.authority.clone().unwrap_or_else(system_authorities);
        let identity =
            self.identity.as_ref().map(|(certificate, key)| [Source("--cert", certificate), Source("--key", key)]);
        let names = if self.ignores_name { Names::Ignored } else { Names::Checked };
        let config = client_config(Source("--cacert", &authorities), names, identity)?;
        let name = ServerName::try_from(self.server_name.as_deref().unwrap_or(host)).map_err(io::Error::other)?;
        let mut session = ClientConnection::new(config, name.to_owned()).map_err(io::Error::other)?;
        tcp.set_nodelay(true)?;
        session.complete_io(&mut tcp).map_err(|error| match (Failure::of(&error), Failure::explain(error)) {
            (Failure::WrongName, error) => io::Error::other(format!("{error}; {WRONG_NAME_HINT}")),
            (_, error) => error,
        })?;
        Ok(Box::new(StreamOwned::new(session, tcp)))
    }
}
