//! Reads PEM files, tolerating OpenSSL's section variants and byte order marks.

use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::{self, Decode, Reader, SliceReader};

use super::Problem;
use crate::disk::text;

/// The maximum size of a PEM file. A bundle of all public CAs has a few hundred kilobytes.
const FILE_MAX_BYTES: usize = 16 << 20;
const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
const SEQUENCE_TAG: u8 = 0x30;
const REJECTED_TAG: u8 = 0xa0;

/// A certificate with the trust settings that follow it in a `TRUSTED CERTIFICATE` section.
pub(super) struct Entry {
    pub(super) der: CertificateDer<'static>,
    /// If listed, the only purposes for which the certificate is trusted.
    trusted: Option<Vec<ObjectIdentifier>>,
    rejected: Vec<ObjectIdentifier>,
}

impl Entry {
    /// Parses a section with this layout:
    ///
    /// ```text
    /// certificate
    /// SEQUENCE { SEQUENCE OF purpose (trusted), [0] SEQUENCE OF purpose (rejected), others }    all optional
    /// ```
    fn parse(section: &[u8]) -> der::Result<Self> {
        let mut reader = SliceReader::new(section)?;
        let mut entry = Self { der: reader.tlv_bytes()?.to_vec().into(), trusted: None, rejected: Vec::new() };
        if !reader.is_finished() {
            let purposes = |list: &[u8]| -> der::Result<Vec<_>> {
                elements(list)?.into_iter().map(ObjectIdentifier::from_der).collect()
            };
            for field in elements(reader.tlv_bytes()?)? {
                match field.first() {
                    Some(&SEQUENCE_TAG) => entry.trusted = Some(purposes(field)?),
                    Some(&REJECTED_TAG) => entry.rejected = purposes(field)?,
                    _ => {}
                }
            }
        }
        Ok(entry)
    }

    pub(super) fn is_trusted_for(&self, purpose: ObjectIdentifier) -> bool {
        let names_it = |list: &[ObjectIdentifier]| list.contains(&purpose) || list.contains(&ANY_PURPOSE);
        !names_it(&self.rejected) && self.trusted.as_deref().is_none_or(names_it)
    }
}

/// Splits a constructed DER value into its encoded elements.
fn elements(encoded: &[u8]) -> der::Result<Vec<&[u8]>> {
    let mut reader = SliceReader::new(AnyRef::from_der(encoded)?.value())?;
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(reader.tlv_bytes()?);
    }
    Ok(elements)
}

/// Reads all certificates in a file. Fails if there are none.
pub(super) fn certificates(path: &Path) -> Result<Vec<Entry>, Problem> {
    let text = read(path)?;
    let text = text.replace(" TRUSTED CERTIFICATE-", " CERTIFICATE-").replace(" X509 CERTIFICATE-", " CERTIFICATE-");
    let mut entries = Vec::new();
    for section in CertificateDer::pem_slice_iter(text.as_bytes()) {
        entries.push(Entry::parse(&section.map_err(|_| damage(&text))?).map_err(|_| Problem::Damaged)?);
    }
    if entries.is_empty() { Err(Problem::NoCertificate) } else { Ok(entries) }
}

/// Reads the first private key in a file.
pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, Problem> {
    let text = read(path)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound if text.contains("BEGIN ENCRYPTED PRIVATE KEY") => Problem::EncryptedKey,
        pem::Error::NoItemsFound => Problem::NoKey,
        _ => damage(&text),
    })
}

/// Classifies a section that cannot be decoded. A key in the legacy encrypted format has header lines, which are not
/// Base64.
fn damage(text: &str) -> Problem {
    if text.contains("Proc-Type: 4,ENCRYPTED") { Problem::EncryptedKey } else { Problem::Damaged }
}

/// Reads a file as text, and removes all byte order marks. Concatenated files may have several.
fn read(path: &Path) -> Result<String, Problem> {
    let bytes = text::read_file(path, FILE_MAX_BYTES).map_err(Problem::Unreadable)?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', ""))
}
