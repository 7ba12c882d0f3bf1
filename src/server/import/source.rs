//! The source of an import: discovering and connecting to its masters.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio_rustls::TlsConnector;

use crate::certificates::{self, Names, system_authorities};
use crate::clock;
use crate::cluster::metadata::records;
use crate::ordered::ColdSort;
use crate::runtime::block_in_place;
use crate::server::network::remote::{Remote, connector};
use crate::settings::{Setting, Settings};
use crate::types::{Db, text};

/// How far the source's clock may be behind this server's.
pub(super) const CLOCK_MARGIN_MS: i64 = 2_000;

/// An import failure, classified by how to recover from it.
#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum Fault {
    /// A transient error, such as an unreachable master.
    #[error("{0}")]
    Link(String),
    /// The local keys may differ from the source's. A full sync fixes that.
    #[error("{0}")]
    FullResync(String),
    /// A permanent error.
    #[error("{0}")]
    Stop(String),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Link(format!("the connection to the source failed: {error}"))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The replication ID. Empty until the full sync is complete.
    pub(super) history: String,
    pub(super) offset: u64,
}

pub(super) type Write = (Db, Vec<Vec<u8>>);

/// Commands from one master. A transaction is never split across chunks.
pub(super) struct Chunk {
    pub(super) master: usize,
    pub(super) writes: Vec<Write>,
    /// The stream position after these commands, or `None` for a chunk of the full sync.
    pub(super) reaches: Option<Position>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&records::address(&self.host, self.port))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Master {
    pub(super) address: Address,
    /// The master's slots as CLUSTER NODES lists them; `None` outside a cluster.
    pub(super) slots: Option<String>,
}

pub(super) struct Source {
    pub(super) settings: Arc<Settings>,
    /// The addresses to ask for the list of masters.
    pub(super) seeds: Vec<Address>,
}

/// Sends a command, and turns an error reply into a `Fault`.
pub(super) async fn ask(remote: &mut Remote, args: &[&str]) -> Result<String, Fault> {
    remote.call(args).await?.map_err(|error| refusal(args[0], &error.0))
}

/// Classifies an error reply from the source as transient or permanent.
pub(super) fn refusal(command: &str, error: &str) -> Fault {
    let passes = ["LOADING", "BUSY", "NOMASTERLINK", "ERR max number"].iter().any(|code| error.starts_with(code));
    let problem = format!("the source rejected {command}: {}", text::auth_error(error));
    match command {
        _ if passes => Fault::Link(problem),
        "PSYNC" | "REPLCONF" => {
            Fault::Stop(format!("{problem}; 'kvorum import redis://HOST:PORT' needs no replication"))
        }
        _ => Fault::Stop(problem),
    }
}

pub(super) fn field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Parses the masters that have slots from the CLUSTER NODES reply of the node at `asked`.
pub(super) fn masters_in(nodes: &str, asked: &Address) -> Result<Vec<Master>, Fault> {
    let mut masters = Vec::new();
    for line in nodes.lines() {
        let words: Vec<&str> = line.splitn(9, ' ').collect();
        let [_, address, _, _, _, _, _, _, slots] = words[..] else { continue };
        if slots.contains('[') {
            return Err(Fault::FullResync("the source is migrating slots".to_owned()));
        }
        let address = address.split('@').next().and_then(|address| address.rsplit_once(':'));
        let Some((host, Ok(port))) = address.map(|(host, port)| (host, port.parse())) else {
            return Err(Fault::Stop(format!("a source master has no valid address in CLUSTER NODES: {line}")));
        };
        // A node that has never met another node reports an empty host for itself.
        let host = if host.is_empty() { &asked.host } else { host }.to_owned();
        masters.push(Master { address: Address { host, port }, slots: Some(slots.to_owned()) });
    }
    masters.cold_sort();
    if masters.is_empty() {
        Err(Fault::Link("the source cluster has no assigned slots".to_owned()))
    } else {
        Ok(masters)
    }
}

impl Source {
    /// Reads the files for `tls-replication`. Blocking.
    fn connector(&self) -> io::Result<TlsConnector> {
        let file = |setting: Setting| {
            (!self.settings.string(setting).is_empty()).then(|| (setting.spec().name, self.settings.path(setting)))
        };
        // The host name is not verified with `tls-ca-cert-file`: Redis does not verify it, so certificates from such
        // private CAs often lack it. Other CA files may hold a public CA, which signs for anyone.
        let ((setting, path), names) = match (file(Setting::TlsReplicationCaCertFile), file(Setting::TlsCaCertFile)) {
            (Some(own), _) => (own, Names::Checked),
            (None, Some(private)) => (private, Names::Ignored),
            (None, None) => (("the system's CA file", system_authorities()), Names::Checked),
        };
        connector(&self.settings, certificates::Source(setting, &path), names)
    }

    /// Connects with `masteruser` and `masterauth`.
    pub(super) async fn connect(&self, address: &Address) -> Result<Remote, Fault> {
        let timeout = Duration::from_secs(self.settings.unsigned(Setting::ReplTimeout));
        let connected = Remote::connect(&address.host, address.port, timeout).await;
        let mut remote = connected.map_err(|error| Fault::Link(format!("{address} cannot be reached: {error}")))?;
        if self.settings.bool(Setting::TlsReplication) {
            let connector = block_in_place(|| self.connector()).map_err(|error| Fault::Link(error.to_string()))?;
            let secured = remote.secure(&address.host, &connector).await;
            remote = secured.map_err(|error| Fault::Link(format!("{address} cannot be reached with TLS: {error}")))?;
        }
        let (user, password) = (self.settings.string(Setting::Masteruser), self.settings.string(Setting::Masterauth));
        if !password.is_empty() {
            ask(&mut remote, &["AUTH", if user.is_empty() { "default" } else { &user }, &password]).await?;
        }
        Ok(remote)
    }

    /// Returns the masters, according to the first seed that responds.
    pub(super) async fn masters(&self) -> Result<Vec<Master>, Fault> {
        let mut found = self.fetch_masters_from(&self.seeds[0]).await;
        for seed in &self.seeds[1..] {
            if let Err(Fault::Link(_)) = found {
                found = self.fetch_masters_from(seed).await;
            }
        }
        let masters = found?;
        // Ask every master: only the source and the target of a slot migration report it.
        for Master { address, .. } in masters.iter().filter(|master| master.slots.is_some()) {
            if self.fetch_masters_from(address).await? != masters {
                return Err(Fault::Link("the source masters disagree on slot ownership".to_owned()));
            }
        }
        Ok(masters)
    }

    async fn fetch_masters_from(&self, address: &Address) -> Result<Vec<Master>, Fault> {
        let mut remote = self.connect(address).await?;
        let asked_ms = clock::now().0;
        let info = ask(&mut remote, &["INFO"]).await?;
        if field(&info, "kvorum_version").is_some() {
            return Err(Fault::Stop(format!(
                "{address} is a kvorum server, which cannot be the source of a live import; use 'kvorum import redis://{address}'"
            )));
        }
        let time_us = field(&info, "server_time_usec").and_then(|time| time.parse::<i64>().ok());
        if let Some(behind_ms) = time_us.map(|time_us| asked_ms - time_us / 1000).filter(|&ms| ms > CLOCK_MARGIN_MS) {
            return Err(Fault::Stop(format!(
                "the clock of {address} is {behind_ms} ms behind, so keys would expire early"
            )));
        }
        if field(&info, "cluster_enabled") == Some("1") {
            return masters_in(&ask(&mut remote, &["CLUSTER", "NODES"]).await?, address);
        }
        if field(&info, "role") != Some("master") {
            return Err(Fault::Stop(format!(
                "{address} is not a master, so the import could not tell when it has caught up; use the address of its master"
            )));
        }
        Ok(vec![Master { address: address.clone(), slots: None }])
    }

    /// Adds a cluster's masters to the seeds, in case the first seed fails.
    pub(super) fn remember(&mut self, masters: &[Master]) {
        self.seeds.truncate(1);
        self.seeds.extend(masters.iter().filter(|master| master.slots.is_some()).map(|master| master.address.clone()));
    }
}
