//! Loads the credentials with which nodes authenticate each other.

use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::Context as _;

use crate::bus::{Secrets, Tls};
use crate::disk::text;
use crate::settings::{Setting, Settings, cluster_secret};

/// The file in the data directory that holds the secret if no setting provides one.
const SECRET_FILE: &str = "cluster-secret";

/// A node would have passwords, and a bus that needs none.
#[derive(Debug, thiserror::Error)]
#[error(
    "a cluster with a password needs cluster-secret or tls-cluster, also on loopback, because its bus would give any \
     local user the data: restart all nodes together with the same cluster-secret (generate one with 'openssl rand \
     -hex 32')"
)]
pub(crate) struct Unguarded;

pub(crate) struct Access {
    /// `None` if the bus is not encrypted.
    pub(crate) tls: Option<Tls>,
    /// Empty if the cluster has no secret.
    pub(crate) secrets: Secrets,
}

impl Access {
    /// Loads the credentials from the settings and the files that they name. Fails if a file is unusable, or if other
    /// machines could use the bus without authentication.
    pub(crate) fn load(settings: &Settings) -> anyhow::Result<Self> {
        let access = Self { tls: load_tls(settings)?, secrets: load_secrets(settings)? };
        if settings.bool(Setting::ClusterEnabled) {
            access.check_not_exposed(settings)?;
        }
        Ok(access)
    }

    /// Reloads the secrets for a standalone server that becomes a node. `tls` is the configuration that it loaded at
    /// startup. Fails if a file is unusable, or if an unauthenticated bus would be reachable from other machines or
    /// bypass the clients' passwords.
    pub(crate) fn load_for_conversion(settings: &Settings, tls: Option<Tls>, has_users: bool) -> anyhow::Result<Self> {
        let access = Self { tls, secrets: load_secrets(settings)? };
        anyhow::ensure!(
            access.is_guarded() || (!has_users && access.check_not_exposed(settings).is_ok()),
            "this server has passwords or is reachable from other machines, but its bus port would be \
             unauthenticated: write the cluster secret to the file {SECRET_FILE} in its data directory, and \
             repeat the command"
        );
        Ok(access)
    }

    /// Returns whether the bus will be authenticated, without reading any file: a secret may come from a pipe.
    pub(crate) fn is_configured(settings: &Settings) -> bool {
        settings.bool(Setting::TlsCluster)
            || [Setting::ClusterSecret, Setting::ClusterSecretFile].iter().any(|it| !settings.string(*it).is_empty())
            || settings.dir().join(SECRET_FILE).exists()
    }

    fn is_guarded(&self) -> bool {
        self.tls.is_some() || !self.secrets.is_empty()
    }

    /// Fails if the bus is unauthenticated and reachable from other machines.
    fn check_not_exposed(&self, settings: &Settings) -> anyhow::Result<()> {
        if !self.is_guarded() {
            let host = bus_host(settings);
            let mut addresses =
                (host.as_str(), 0).to_socket_addrs().with_context(|| format!("setting bind: {host}"))?;
            anyhow::ensure!(addresses.all(is_loopback), "{}", unauthenticated_bus_error(&host));
        }
        Ok(())
    }
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

fn unauthenticated_bus_error(host: &str) -> String {
    format!(
        "this cluster node is reachable from other machines at {host} (setting bind), and its unauthenticated bus \
         would let them read and change its data: give all nodes the same cluster-secret (as a flag, in the \
         configuration file, in KVORUM_CLUSTER_SECRET, or in a file named by cluster-secret-file; generate one \
         with 'openssl rand -hex 32'), or use certificates with tls-cluster"
    )
}

pub(crate) fn bus_host(settings: &Settings) -> String {
    settings.bind_addresses().into_iter().next().map_or_else(|| "0.0.0.0".to_owned(), |address| address.host)
}

fn load_secrets(settings: &Settings) -> anyhow::Result<Secrets> {
    let text = settings.string(Setting::ClusterSecret);
    let mut path = settings.path(Setting::ClusterSecretFile).to_string_lossy().into_owned();
    let usual = settings.dir().join(SECRET_FILE);
    if text.is_empty() && path.is_empty() && usual.exists() {
        path = usual.to_string_lossy().into();
    }
    if path.is_empty() {
        return Ok(Secrets::new(text.split_whitespace()));
    }
    anyhow::ensure!(text.is_empty(), "cluster-secret and cluster-secret-file are both set: set only one of them");
    let text = text::read_secret(path.as_ref()).with_context(|| format!("cluster-secret-file {path}"))?;
    let text =
        cluster_secret("", &text).map_err(|reason| anyhow::anyhow!("the secret in {path} cannot be used: {reason}"))?;
    anyhow::ensure!(!text.is_empty(), "there is no secret in {path} (setting cluster-secret-file)");
    Ok(Secrets::new(text.split_whitespace()))
}

/// Loads the bus's TLS configuration, or returns `None` if `tls-cluster` is off.
pub(crate) fn load_tls(settings: &Settings) -> anyhow::Result<Option<Tls>> {
    if !settings.bool(Setting::TlsCluster) {
        return Ok(None);
    }
    let file = |setting, name: &str| {
        let path = settings.string(setting);
        anyhow::ensure!(!path.is_empty(), "'tls-cluster yes' requires the setting {name}");
        Ok(settings.path(setting))
    };
    let certificate = file(Setting::TlsCertFile, "tls-cert-file")?;
    let key = file(Setting::TlsKeyFile, "tls-key-file")?;
    let authority = file(Setting::TlsCaCertFile, "tls-ca-cert-file")?;
    Ok(Some(Tls::load(&certificate, &key, &authority)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(pairs: &[(&str, &str)]) -> Result<Access, String> {
        let settings = Settings::with(pairs).map_err(|error| error.to_string())?;
        Access::load(&settings).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn only_loopback_needs_no_secret() {
        let clustered = |bind, more: &[(&'static str, &'static str)]| {
            load(&[&[("cluster-enabled", "yes"), ("bind", bind)], more].concat())
                .map(|access| access.secrets.is_empty())
        };
        for bind in ["127.0.0.1 -::1", "127.0.0.7", "::1", "localhost", "127.0.0.1 0.0.0.0"] {
            assert_eq!(clustered(bind, &[]), Ok(true), "{bind}");
        }
        let secret = [("cluster-secret", "0123456789abcdef")];
        for bind in ["0.0.0.0", "*", "", "10.1.2.3", "::*"] {
            let error = clustered(bind, &[]).expect_err(bind);
            assert!(error.contains("give all nodes the same cluster-secret"), "{error}");
            assert_eq!(clustered(bind, &secret), Ok(false), "{bind}");
        }
        assert!(load(&[("bind", "0.0.0.0")]).is_ok(), "a server that is in no cluster has no such port");
    }

    #[test]
    fn secrets_come_from_settings_or_a_file_and_are_not_told() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("secret").to_string_lossy().into_owned();
        let from_file = |text: &str| {
            std::fs::write(&path, text).expect("written");
            load(&[("cluster-secret-file", &path)]).map(|access| access.secrets.is_empty())
        };
        assert_eq!(from_file("a-secret-of-the-new-kind\na-secret-of-the-old-kind\n"), Ok(false));
        for (text, reason) in [("hunter2", "too short"), ("\n", "no secret")] {
            let error = from_file(text).expect_err(text);
            assert!(error.contains(reason) && !error.contains("hunter2"), "{error}");
        }
        let both = [("cluster-secret-file", path.as_str()), ("cluster-secret", "0123456789abcdef")];
        assert!(load(&both).is_err_and(|error| error.contains("set only one of them")));
        assert!(load(&[("cluster-secret-file", "/absent")]).is_err_and(|error| error.contains("/absent")));
        let error = load(&[("cluster-secret", "hunter2")]).err().expect("too short");
        assert!(error.contains("cluster-secret cannot be '(secret)'") && !error.contains("hunter2"), "{error}");
    }
}
