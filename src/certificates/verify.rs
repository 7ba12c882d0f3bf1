//! Verifies peers' certificates against a CA file.
//!
//! `openssl req -x509` marks its certificate as a CA, and rustls rejects a CA certificate from a peer. This module
//! accepts such a certificate if it is self-signed and the CA file contains it byte for byte. Its dates and purposes
//! are still checked, as are any alternative names with `Names::Checked`, and the handshake proves that the peer has
//! its key. That key is already trusted to sign any certificate, so this grants no additional access.
//!
//! A `CA:FALSE` certificate in the CA file is accepted in the same way, but certificates signed by its key are not.

use std::path::PathBuf;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, Der, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName};

use super::pem::{self, Entry};
use super::{Failure, FileError, Problem, Source};

const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");

/// Whether a server's certificate must match the host name that was dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    Checked,
    /// Any certificate from the CA is accepted.
    Ignored,
}

/// Checks the validity period and the extended key usage of a server's certificate, as every client does whichever CAs
/// it trusts.
pub(crate) fn check_server(file: Source<'_>, chain: &[CertificateDer<'_>]) -> Result<(), FileError> {
    let Some(parsed) = chain.first().and_then(|der| Certificate::from_der(der).ok()) else { return Ok(()) };
    let (signed, now) = (parsed.tbs_certificate(), UnixTime::now().as_secs());
    let [first, last] =
        [signed.validity().not_before, signed.validity().not_after].map(|it| it.to_unix_duration().as_secs());
    match signed.get_extension::<ExtendedKeyUsage>() {
        _ if !(first..=last).contains(&now) => Err(file.error(Problem::OutOfDate)),
        Ok(Some((_, usage))) if !usage.0.contains(&SERVER_AUTH) => Err(file.error(Problem::NotForServers)),
        _ => Ok(()),
    }
}

/// The certificates of a CA file.
pub(crate) struct Authorities {
    setting: &'static str,
    path: PathBuf,
    entries: Vec<Entry>,
}

impl Authorities {
    /// Reads a PEM file, which must contain at least one certificate.
    pub(crate) fn read(file: Source<'_>) -> Result<Self, FileError> {
        let entries = pem::certificates(file.1).map_err(|problem| file.error(problem))?;
        Ok(Self { setting: file.0, path: file.1.to_owned(), entries })
    }

    pub(crate) fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.entries.iter().map(|entry| &entry.der)
    }

    /// Returns a verifier for client certificates. Unless `is_mandatory`, a client may present none. Fails if no CA is
    /// trusted for client authentication.
    pub(crate) fn of_clients(&self, is_mandatory: bool) -> Result<Arc<dyn ClientCertVerifier>, FileError> {
        let (roots, listed) = self.trusted_for(CLIENT_AUTH);
        let chains = WebPkiClientVerifier::builder_with_provider(roots, Arc::new(ring::default_provider())).build();
        let chains = chains.map_err(|_| self.none_trusted("client"))?;
        Ok(Arc::new(ClientVerifier { chains, listed, is_mandatory }))
    }

    /// Returns a verifier for server certificates. Fails if no CA is trusted for server authentication.
    pub(crate) fn of_servers(&self, names: Names) -> Result<Arc<dyn ServerCertVerifier>, FileError> {
        let (roots, listed) = self.trusted_for(SERVER_AUTH);
        let chains = WebPkiServerVerifier::builder_with_provider(roots, Arc::new(ring::default_provider())).build();
        let chains = chains.map_err(|_| self.none_trusted("server"))?;
        Ok(Arc::new(ServerVerifier { chains, listed, names }))
    }

    /// Verifies a node's own chain as a peer with the same CA file would, both as a server and as a client.
    pub(crate) fn check_node(&self, file: Source<'_>, chain: &[CertificateDer<'_>]) -> Result<(), FileError> {
        let (own, rest) = chain.split_first().ok_or_else(|| file.error(Problem::NoCertificate))?;
        let (now, any_name) = (UnixTime::now(), ServerName::from(std::net::Ipv4Addr::UNSPECIFIED));
        let as_server = self.of_servers(Names::Ignored)?.verify_server_cert(own, rest, &any_name, &[], now).map(drop);
        let as_client = self.of_clients(true)?.verify_client_cert(own, rest, now).map(drop);
        as_server.and(as_client).map_err(|error| {
            file.error(match Failure::of(&std::io::Error::other(error.clone())) {
                Failure::OutOfDate => Problem::OutOfDate,
                Failure::WrongPurpose => Problem::NotForNodes,
                Failure::Untrusted => Problem::Untrusted(self.path.clone()),
                _ => Problem::rejected(&error),
            })
        })
    }

    /// Returns the roots and the listed certificates for a purpose. Skips roots that rustls cannot parse, which a
    /// system bundle may contain.
    fn trusted_for(&self, purpose: ObjectIdentifier) -> (Arc<RootCertStore>, Listed) {
        let trusted = self.entries.iter().filter(|entry| entry.is_trusted_for(purpose));
        let certificates: Vec<_> = trusted.map(|entry| entry.der.clone()).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().filter(|der| is_marked_not_ca(der)).cloned());
        // rustls treats every root as a signer, so remove the keys of the `CA:FALSE` certificates. Keep their names:
        // clients choose a certificate by them, and rustls rejects an empty store.
        for root in &mut roots.roots {
            root.subject_public_key_info = Der::from_slice(&[]);
        }
        roots.add_parsable_certificates(certificates.iter().filter(|der| !is_marked_not_ca(der)).cloned());
        (Arc::new(roots), Listed { certificates, purpose })
    }

    fn none_trusted(&self, side: &'static str) -> FileError {
        Source(self.setting, &self.path).error(Problem::NoneTrusted(side))
    }
}

/// The certificates of the CA file that are trusted for a purpose. A peer may present a self-signed one as its own.
#[derive(Debug)]
struct Listed {
    certificates: Vec<CertificateDer<'static>>,
    purpose: ObjectIdentifier,
}

impl Listed {
    /// Accepts a certificate that failed chain verification if it is self-signed, listed and valid. Returns `refusal`
    /// if it is not self-signed and listed.
    fn check(&self, der: &CertificateDer<'_>, now: UnixTime, refusal: Error) -> Result<Certificate, Error> {
        let is_listed = self.certificates.iter().any(|listed| listed[..] == der[..]);
        let Some(certificate) = is_listed.then(|| Certificate::from_der(der).ok()).flatten() else {
            return Err(refusal);
        };
        let signed = certificate.tbs_certificate();
        if signed.subject() != signed.issuer() {
            return Err(refusal);
        }
        // This rejects X.509 version 1 and unknown critical extensions.
        ParsedCertificate::try_from(der)?;
        if now.as_secs() < signed.validity().not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > signed.validity().not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired.into());
        }
        let usage = signed.get_extension::<KeyUsage>().or(Err(CertificateError::BadEncoding))?;
        let purposes = signed.get_extension::<ExtendedKeyUsage>().or(Err(CertificateError::BadEncoding))?;
        let is_for_handshakes =
            usage.is_none_or(|(_, it)| it.digital_signature() || it.key_encipherment() || it.key_agreement());
        if !is_for_handshakes || purposes.is_some_and(|(_, purposes)| !purposes.0.contains(&self.purpose)) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        Ok(certificate)
    }
}

/// Returns whether a certificate has `CA:FALSE`.
fn is_marked_not_ca(der: &CertificateDer<'_>) -> bool {
    let Ok(certificate) = Certificate::from_der(der) else { return false };
    let constraints = certificate.tbs_certificate().get_extension::<BasicConstraints>();
    matches!(constraints, Ok(Some((_, BasicConstraints { ca: false, .. }))))
}

/// Returns whether a certificate has neither subject alternative names nor name constraints.
fn has_no_names(certificate: &Certificate) -> bool {
    let signed = certificate.tbs_certificate();
    matches!(
        (signed.get_extension::<SubjectAltName>(), signed.get_extension::<NameConstraints>()),
        (Ok(None), Ok(None))
    )
}

/// Implements the methods that both verifiers delegate to rustls.
macro_rules! delegate_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.chains.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.chains.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.chains.supported_verify_schemes()
        }
    };
}

#[derive(Debug)]
struct ClientVerifier {
    chains: Arc<dyn ClientCertVerifier>,
    listed: Listed,
    is_mandatory: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.chains
            .verify_client_cert(end_entity, intermediates, now)
            .or_else(|refusal| self.listed.check(end_entity, now, refusal).map(|_| ClientCertVerified::assertion()))
    }

    delegate_signatures!();
}

#[derive(Debug)]
struct ServerVerifier {
    chains: Arc<WebPkiServerVerifier>,
    listed: Listed,
    names: Names,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.chains.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Ok(_) => {}
            // rustls checks the name last, so a name error means that all other checks have passed.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.names == Names::Ignored => {}
            Err(refusal) => {
                let certificate = self.listed.check(end_entity, now, refusal)?;
                if self.names == Names::Checked && !has_no_names(&certificate) {
                    verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                }
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    delegate_signatures!();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_listed_certificate_is_trusted_only_while_it_is_valid() {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(2000, 1, 1), rcgen::date_time_ymd(2010, 1, 1));
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), certificate.pem()).unwrap();
        let verifier = Authorities::read(Source("ca", file.path())).unwrap().of_clients(true).unwrap();
        let error_in = |year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
            verifier.verify_client_cert(certificate.der(), &[], now).err()
        };
        assert_eq!(error_in(1999), Some(CertificateError::NotValidYet.into()));
        assert_eq!(error_in(2005), None);
        assert_eq!(error_in(2011), Some(CertificateError::Expired.into()));
    }
}
