//! Loads and reloads the process's certificates, and performs the handshakes of `tls-port`.
//!
//! A reload is all or nothing, for clients and for the bus together. It affects only new connections.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::{Mutex, RwLock};
use tokio::net::TcpStream;
use tokio::signal::unix::Signal;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{ServerConfig, SupportedProtocolVersion, version};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;

use crate::bus::{self, Lobby};
use crate::certificates::{Authorities, Failure, Identity, Source, check_server};
use crate::clock;
use crate::cluster::node::access::{Access, load_tls};
use crate::limits::TLS_HANDSHAKE_TIMEOUT;
use crate::runtime;
use crate::server::connection::stream::Stream;
use crate::settings::descriptors::Descriptors;
use crate::settings::{Setting, Settings};
use crate::stats::problems::{Code, Problem};
use crate::stats::process::Seldom;
use crate::types::human;

/// A certificate is reported this long before it expires.
const EXPIRY_NOTICE_SECONDS: i64 = 7 * 24 * 3600;
/// How often the files and `tls-auto-reload-interval` are checked.
const RELOAD_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The expiry time and serial number of a certificate. For a file with several, the one that expires first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    pub(crate) unix_seconds: i64,
    /// The serial number in hexadecimal.
    pub(crate) serial: String,
}

/// The inode, the size and the change time of the certificate, the key and the CA file.
type FileVersions = [Option<(u64, u64, i64, i64)>; 3];

#[derive(Default)]
struct Loaded {
    acceptor: Option<TlsAcceptor>,
    server: Option<Expiry>,
    authority: Option<Expiry>,
    /// The expiry of the server's own certificate, without its chain.
    own: Option<Expiry>,
    /// The certificate that `tls-port` presents.
    presented: Option<CertificateDer<'static>>,
    /// Why peers would reject the certificate.
    flaw: Option<String>,
}

/// The process's TLS state. Without `tls-port` and `tls-cluster`, no file is read.
pub struct Tls {
    settings: Arc<Settings>,
    loaded: RwLock<Loaded>,
    /// Why the files currently on disk would not work after a restart.
    files_error: Mutex<Option<String>>,
    /// Serializes reloads, so that the last one uses the newest settings.
    reloading: Mutex<()>,
    bus: Option<bus::Tls>,
    bus_has_secret: bool,
    lobby: Arc<Lobby>,
    /// A log rate limit for each cause of failed handshakes, so that a port scanner does not hide other causes.
    logged_failures: Mutex<HashMap<Failure, Seldom>>,
    /// Handshakes that failed, timed out or were evicted by newer ones.
    pub(crate) failed_handshakes: AtomicU64,
    /// Reloads that left the old certificates in use.
    pub(crate) failed_reloads: AtomicU64,
}

impl Tls {
    pub(in crate::server) fn open(settings: &Arc<Settings>, access: &Access) -> anyhow::Result<Arc<Self>> {
        let tls = Self {
            settings: Arc::clone(settings),
            loaded: RwLock::default(),
            files_error: Mutex::default(),
            reloading: Mutex::default(),
            bus: access.tls.clone(),
            bus_has_secret: !access.secrets.is_empty(),
            lobby: Lobby::new(Descriptors::of(settings).handshakes, TLS_HANDSHAKE_TIMEOUT),
            logged_failures: Mutex::default(),
            failed_handshakes: AtomicU64::new(0),
            failed_reloads: AtomicU64::new(0),
        };
        *tls.loaded.write() = tls.load()?;
        tls.problem().inspect(|problem| tracing::warn!("{}", problem.text));
        Ok(Arc::new(tls))
    }

    /// Returns a handle to the bus's TLS configuration. A reload updates it too.
    pub(in crate::server) fn of_nodes(&self) -> Option<bus::Tls> {
        self.bus.clone()
    }

    pub(crate) fn port(&self) -> Option<u16> {
        self.settings.port(Setting::TlsPort)
    }

    pub(crate) fn serves(&self, local: SocketAddr) -> bool {
        self.port() == Some(local.port())
    }

    /// Returns the certificates that expire first, with the names that INFO and the metrics use for their files.
    pub(crate) fn expiries(&self) -> [(&'static str, Option<Expiry>); 2] {
        let loaded = self.loaded.read();
        [("server", loaded.server.clone()), ("ca", loaded.authority.clone())]
    }

    /// Returns the problem, if any, with the certificate in use or with the files that a restart would load.
    pub(in crate::server) fn problem(&self) -> Option<Problem> {
        const RENEW: &str = "put a valid certificate in place, and send SIGHUP";
        let loaded = self.loaded.read();
        let left_seconds = loaded.own.as_ref()?.unix_seconds - clock::wall().0 / 1000;
        let (code, cause) = match (&loaded.flaw, &*self.files_error.lock()) {
            (Some(flaw), _) => (Code::CertificateUnusable, format!("new TLS connections fail: {flaw}")),
            _ if left_seconds < 0 => (Code::CertificateUnusable, "the certificate in use has expired".to_owned()),
            (_, Some(flaw)) => (Code::CertificateUnusable, format!("TLS would fail after a restart: {flaw}")),
            _ if left_seconds < EXPIRY_NOTICE_SECONDS => (
                Code::CertificateExpiring,
                format!("the certificate expires in {}", human::duration(left_seconds as f64)),
            ),
            _ => return None,
        };
        Some(code.with(format_args!("{cause}; {RENEW}")))
    }

    /// Returns whether the certificate of `tls-port`, if there is one, is valid for the name `host`.
    pub(in crate::server) fn is_valid_for(&self, host: &str) -> Option<bool> {
        let loaded = self.loaded.read();
        let certificate = ParsedCertificate::try_from(loaded.presented.as_ref()?).ok()?;
        Some(verify_server_name(&certificate, &ServerName::try_from(host).ok()?).is_ok())
    }

    /// Validates the files if they were faulty or have changed since `seen`. Returns their versions. Blocks the thread.
    fn check_files(&self, seen: FileVersions) -> FileVersions {
        let versions = [Setting::TlsCertFile, Setting::TlsKeyFile, Setting::TlsCaCertFile].map(|setting| {
            self.settings.path(setting).metadata().ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
        });
        if versions != seen || self.files_error.lock().is_some() {
            let flaw = self.load().map_or_else(|error| Some(format!("{error:#}")), |loaded| loaded.flaw);
            *self.files_error.lock() = flaw;
        }
        versions
    }

    /// Reloads the files. A certificate that peers would reject never replaces a good one. Blocks the thread.
    pub(in crate::server) fn reload(&self) -> anyhow::Result<()> {
        let _one_at_a_time = self.reloading.lock();
        let both = self.load().and_then(|loaded| match &loaded.flaw {
            Some(flaw) if self.loaded.read().flaw.is_none() => Err(anyhow::anyhow!("{flaw}")),
            _ => Ok((loaded, load_tls(&self.settings)?)),
        });
        self.failed_reloads.fetch_add(both.is_err().into(), Relaxed);
        let (loaded, for_bus) = both?;
        if let Some((in_use, new)) = self.bus.as_ref().zip(for_bus) {
            in_use.replace(&new);
        }
        if let Some(Expiry { serial, .. }) = loaded.own.as_ref().filter(|_| loaded.own != self.loaded.read().own) {
            tracing::info!(%serial, "new TLS connections use a new certificate");
        }
        *self.files_error.lock() = None;
        *self.loaded.write() = loaded;
        Ok(())
    }

    /// Reloads on SIGHUP, and every `tls-auto-reload-interval` seconds.
    pub(in crate::server) async fn reload_forever(self: Arc<Self>, mut hangup: Signal) {
        let (mut last, mut versions) = (clock::instant(), FileVersions::default());
        loop {
            let is_asked = tokio::time::timeout(RELOAD_POLL_INTERVAL, hangup.recv()).await.is_ok();
            let interval_seconds = self.settings.unsigned(Setting::TlsAutoReloadInterval);
            if is_asked || (interval_seconds > 0 && last.elapsed().as_secs() >= interval_seconds) {
                let tls = Arc::clone(&self);
                if let Ok(Err(error)) = runtime::run_blocking(move || tls.reload()).await {
                    tracing::warn!("TLS reload failed; the old certificates stay in use: {error:#}");
                }
                last = clock::instant();
            }
            if self.port().is_some() || self.bus.is_some() {
                let tls = Arc::clone(&self);
                versions = runtime::run_blocking(move || tls.check_files(versions)).await.unwrap_or_default();
            }
        }
    }

    /// Immediately counts a handshake towards the limit on pending handshakes, and returns the future that performs it.
    pub(in crate::server) fn accept(
        self: Arc<Self>,
        tcp: TcpStream,
        peer: SocketAddr,
    ) -> impl Future<Output = Option<Stream>> {
        let place = self.lobby.enter(peer.ip());
        async move {
            let acceptor = self.loaded.read().acceptor.clone()?;
            // Ignore errors: this affects only the speed of the handshake.
            let _ = tcp.set_nodelay(true);
            let accepted = tokio::select! {
                accepted = acceptor.accept(tcp) => accepted,
                () = place.is_lost() => Err(io::ErrorKind::TimedOut.into()),
            };
            if let Err(error) = &accepted {
                self.note_failure(peer, error);
            }
            accepted.ok().map(Stream::from)
        }
    }

    fn note_failure(&self, peer: SocketAddr, error: &io::Error) {
        self.failed_handshakes.fetch_add(1, Relaxed);
        let cause = Failure::of(error);
        let suppressed = self.logged_failures.lock().entry(cause).or_default().say(clock::now().0);
        match suppressed {
            Some(suppressed) => tracing::warn!(%peer, %error, suppressed, "TLS handshake failed: {cause}"),
            None => tracing::debug!(%peer, %error, "TLS handshake failed: {cause}"),
        }
    }

    /// Returns the user that a client's certificate names, with `tls-auth-clients-user CN`.
    pub(crate) fn user_of(&self, stream: &Stream) -> Option<String> {
        stream.certificate().filter(|_| self.settings.word(Setting::TlsAuthClientsUser) == "CN").and_then(common_name)
    }

    fn load(&self) -> anyhow::Result<Loaded> {
        let (settings, has_port) = (&*self.settings, self.port().is_some());
        if !has_port && self.bus.is_none() {
            return Ok(Loaded::default());
        }
        let checks_clients = has_port && settings.word(Setting::TlsAuthClients) != "no";
        ensure!(
            !checks_clients || self.bus.is_none() || self.bus_has_secret,
            "with tls-cluster, a client certificate would also grant access to the cluster bus: set cluster-secret, \
             or 'tls-auth-clients no'"
        );
        let (certificate, key) = (file(settings, Setting::TlsCertFile)?, file(settings, Setting::TlsKeyFile)?);
        let identity = Identity::read(Source("tls-cert-file", &certificate), Source("tls-key-file", &key))?;
        let authorities = if checks_clients || self.bus.is_some() {
            Some(Authorities::read(Source("tls-ca-cert-file", &file(settings, Setting::TlsCaCertFile)?))?)
        } else {
            None
        };
        let checked = match authorities.as_ref().filter(|_| self.bus.is_some()) {
            Some(authorities) => authorities.check_node(Source("tls-cert-file", &certificate), &identity.chain),
            None => check_server(Source("tls-cert-file", &certificate), &identity.chain),
        };
        let (own, server) = (first_expiry(identity.chain.iter().take(1)), first_expiry(identity.chain.iter()));
        let authority = first_expiry(authorities.iter().flat_map(Authorities::certificates));
        let presented = identity.chain.first().filter(|_| has_port).cloned();
        let of_clients = authorities.as_ref().filter(|_| checks_clients);
        let acceptor = has_port.then(|| acceptor(settings, identity, of_clients)).transpose()?;
        Ok(Loaded { acceptor, server, authority, own, presented, flaw: checked.err().map(|error| error.to_string()) })
    }
}

fn file(settings: &Settings, setting: Setting) -> anyhow::Result<PathBuf> {
    let (name, text) = (setting.spec().name, settings.string(setting));
    ensure!(!text.is_empty(), "TLS requires {name} to be set");
    let path = settings.path(setting);
    // A pipe or a device would be read forever.
    ensure!(
        path.metadata().with_context(|| format!("{name} {text}"))?.is_file(),
        "{name} {text} is not a regular file"
    );
    Ok(path)
}

/// Without `authorities`, clients are not asked for a certificate.
fn acceptor(settings: &Settings, identity: Identity, authorities: Option<&Authorities>) -> anyhow::Result<TlsAcceptor> {
    let verifier = match authorities {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(authorities) => authorities.of_clients(settings.word(Setting::TlsAuthClients) != "optional")?,
    };
    // A resumed session could outlive the client's certificate.
    let resumes = settings.bool(Setting::TlsSessionCaching) && !verifier.offer_client_auth();
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(&versions(&settings.string(Setting::TlsProtocols))?)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(identity.chain, identity.key)
        .context("tls-cert-file and tls-key-file cannot be used together")?;
    config.ignore_client_order = settings.bool(Setting::TlsPreferServerCiphers);
    if !resumes {
        (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    }
    Ok(Arc::new(config).into())
}

fn versions(names: &str) -> anyhow::Result<Vec<&'static SupportedProtocolVersion>> {
    let names = if names.is_empty() { "TLSv1.2 TLSv1.3" } else { names };
    let version = |name: &str| match name.to_ascii_lowercase().as_str() {
        "tlsv1.2" => Ok(&version::TLS12),
        "tlsv1.3" => Ok(&version::TLS13),
        _ => Err(anyhow::anyhow!("tls-protocols contains {name}; only TLSv1.2 and TLSv1.3 are supported")),
    };
    names.split_whitespace().map(version).collect()
}

fn first_expiry<'a>(certificates: impl Iterator<Item = &'a CertificateDer<'static>>) -> Option<Expiry> {
    let expiry = |der: &CertificateDer<'_>| {
        let certificate = Certificate::from_der(der).ok()?;
        let signed = certificate.tbs_certificate();
        let digits = signed.serial_number().as_bytes().iter().skip_while(|byte| **byte == 0);
        Some(Expiry {
            unix_seconds: signed.validity().not_after.to_unix_duration().as_secs().cast_signed(),
            serial: digits.map(|byte| format!("{byte:02X}")).collect(),
        })
    };
    certificates.filter_map(expiry).min()
}

/// Returns the subject's common name. Returns `None` if there are several, because the CA may have checked only one.
fn common_name(der: &CertificateDer<'_>) -> Option<String> {
    const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
    let certificate = Certificate::from_der(der).ok()?;
    let subject = certificate.tbs_certificate().subject();
    let name = subject.common_name().ok()??;
    (subject.iter().filter(|part| part.oid == COMMON_NAME).count() == 1).then(|| name.value().into_owned())
}
