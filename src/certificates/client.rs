//! TLS client configuration for the CLI and for live imports.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::crypto::ring;

use super::{Authorities, Identity, Names, Source};

/// The CA bundles of Debian, Red Hat, SUSE and their derivatives.
const SYSTEM_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem"];

/// Returns the path of the system's CA bundle.
pub(crate) fn system_authorities() -> PathBuf {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).into_iter();
    named
        .chain(SYSTEM_BUNDLES.map(PathBuf::from))
        .find(|path| path.is_file())
        .unwrap_or_else(|| SYSTEM_BUNDLES[0].into())
}

/// Builds a client configuration from a CA file and, optionally, a client certificate and its key. Blocking.
pub(crate) fn client_config(
    authorities: Source<'_>,
    names: Names,
    identity: Option<[Source<'_>; 2]>,
) -> io::Result<Arc<ClientConfig>> {
    let verifier = Authorities::read(authorities).and_then(|read| read.of_servers(names));
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(verifier.map_err(io::Error::other)?);
    let Some([certificate, key]) = identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let Identity { chain, key } = Identity::read(certificate, key).map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?))
}
