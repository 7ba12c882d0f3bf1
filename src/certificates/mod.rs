//! TLS certificates and keys, shared by the client port, the cluster bus, live imports, S3 backups and the CLI.
//!
//! [`Identity`] is a certificate chain with its private key, and [`Authorities`] is a CA file. Both are read from PEM
//! files (`pem`), and errors name the setting, the file and the cause. `Failure` classifies failed handshakes in terms
//! that an operator can act on.
//!
//! Verification is that of rustls, with one main exception: as with OpenSSL, a self-signed certificate is trusted if
//! the CA file contains it byte for byte (`verify`).

mod client;
mod failure;
mod pem;
mod verify;

use std::path::{Path, PathBuf};

pub(crate) use client::{client_config, system_authorities};
pub(crate) use failure::Failure;
use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
pub(crate) use verify::{Authorities, Names, check_server};
use x509_cert::der::Decode;
use x509_cert::{Certificate, Version};

/// The name of a setting or option, and the file that it specifies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a>(pub &'static str, pub &'a Path);

impl Source<'_> {
    fn error(self, problem: Problem) -> FileError {
        FileError { setting: self.0, path: self.1.to_owned(), problem }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{setting} {path}: {problem}")]
pub(crate) struct FileError {
    setting: &'static str,
    path: PathBuf,
    problem: Problem,
}

/// The reason why a file cannot be used. Messages never quote the file's content, which may include a key.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("{0}")]
    Unreadable(std::io::Error),
    #[error("a PEM section is truncated or damaged")]
    Damaged,
    #[error("the file contains no certificate in PEM format")]
    NoCertificate,
    #[error("the file contains no private key in PEM format (PKCS#8, PKCS#1 or SEC1)")]
    NoKey,
    #[error("encrypted private keys are not supported; decrypt it with 'openssl pkey -in FILE -out NEW'")]
    EncryptedKey,
    #[error("keys on the curve P-521 are not supported; use {KEY_TYPES}")]
    P521,
    #[error("the key is damaged or of an unsupported type; use {KEY_TYPES}")]
    UnsupportedKey,
    #[error(
        "X.509 version 1 certificates are not supported; issue it again with an extension, such as subjectAltName, \
         which makes it version 3"
    )]
    Version1,
    #[error("the key and the first certificate in {0} cannot be used together: their public keys differ")]
    Mismatch(PathBuf),
    #[error("the certificate cannot be used: {0}")]
    Rejected(String),
    #[error("the certificate has expired or is not valid yet")]
    OutOfDate,
    #[error("the certificate's extended key usage lacks serverAuth")]
    NotForServers,
    #[error("with tls-cluster, the certificate's extended key usage must include both serverAuth and clientAuth")]
    NotForNodes,
    #[error("the certificate is not signed by a CA in {0}, or an intermediate certificate is missing")]
    Untrusted(PathBuf),
    #[error("no certificate in the file is trusted for {0} authentication")]
    NoneTrusted(&'static str),
}

const KEY_TYPES: &str = "RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519";

/// A certificate with its intermediate certificates, and its private key.
pub(crate) struct Identity {
    /// Starts with the end-entity certificate.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads a certificate chain and its key from two PEM files, which may be the same.
    ///
    /// # Errors
    /// Fails if a file cannot be read, rustls does not support its content, or the key does not match the certificate.
    pub(crate) fn read(certificate_file: Source<'_>, key_file: Source<'_>) -> Result<Self, FileError> {
        /// The DER encoding of the object identifier 1.3.132.0.35, the curve P-521.
        const P521: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x23";
        let entries = pem::certificates(certificate_file.1).map_err(|problem| certificate_file.error(problem))?;
        let chain: Vec<_> = entries.into_iter().map(|entry| entry.der).collect();
        let key = pem::key(key_file.1).map_err(|problem| key_file.error(problem))?;
        let Ok(signer) = ring::default_provider().key_provider.load_private_key(key.clone_key()) else {
            let is_p521 = memchr::memmem::find(key.secret_der(), P521).is_some();
            return Err(key_file.error(if is_p521 { Problem::P521 } else { Problem::UnsupportedKey }));
        };
        let is_version_1 = |der: &CertificateDer<'_>| {
            Certificate::from_der(der).is_ok_and(|parsed| parsed.tbs_certificate().version() == Version::V1)
        };
        match CertifiedKey::new(chain.clone(), signer).keys_match() {
            Ok(()) => Ok(Self { chain, key }),
            Err(Error::InconsistentKeys(_)) => Err(key_file.error(Problem::Mismatch(certificate_file.1.to_owned()))),
            Err(_) if chain.first().is_some_and(is_version_1) => Err(certificate_file.error(Problem::Version1)),
            Err(error) => Err(certificate_file.error(Problem::rejected(&error))),
        }
    }
}

impl Problem {
    /// Converts a rustls error without its prefix "invalid peer certificate", because this certificate is our own.
    fn rejected(error: &Error) -> Self {
        match error {
            Error::InvalidCertificate(why) => Self::Rejected(why.to_string()),
            other => Self::Rejected(other.to_string()),
        }
    }
}
