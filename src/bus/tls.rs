//! Mutual TLS on the bus: each side presents a certificate and verifies the other's.
//!
//! A peer is authenticated if the cluster's CA signed its certificate. Host names are not verified, because nodes move
//! and have several addresses, and the bus handshake identifies the node. So a CA that signs node certificates must
//! sign nothing else, unless the nodes also have a secret.

use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::{self, ClientConfig, ServerConfig, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certificates::{Authorities, FileError, Identity, Names, Source};

#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("tls-cert-file, tls-key-file and tls-ca-cert-file cannot be used together")]
    Together(#[from] rustls::Error),
}

/// A node's TLS configuration for both directions. Clones share the configuration.
#[derive(Clone)]
pub(crate) struct Tls(Arc<RwLock<(TlsConnector, TlsAcceptor)>>);

impl Tls {
    pub(super) fn connector(&self) -> TlsConnector {
        self.0.read().0.clone()
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.0.read().1.clone()
    }

    /// Replaces the certificates for new connections.
    pub(crate) fn replace(&self, other: &Self) {
        let new = other.0.read().clone();
        *self.0.write() = new;
    }

    /// Loads this node's certificate chain, its private key and the CA certificates from PEM files. Fails if a file
    /// cannot be read, or the key does not match the certificate.
    pub(crate) fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Self, TlsError> {
        let Identity { chain, key } =
            Identity::read(Source("tls-cert-file", certificate), Source("tls-key-file", key))?;
        let authorities = Authorities::read(Source("tls-ca-cert-file", authority))?;
        let provider = Arc::new(ring::default_provider());
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(authorities.of_clients(true)?)
            .with_single_cert(chain.clone(), key.clone_key())?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(authorities.of_servers(Names::Ignored)?)
            .with_client_auth_cert(chain, key)?;
        Ok(Self(Arc::new(RwLock::new((Arc::new(client).into(), Arc::new(server).into())))))
    }
}
