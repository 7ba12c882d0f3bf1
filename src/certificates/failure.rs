//! Classifies failed TLS handshakes, with messages for operators.

use std::io::{self, ErrorKind};

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer did not complete it in time")]
    TimedOut,
    #[error("the peer does not speak TLS")]
    NotTls,
    #[error("the peer has no TLS version, cipher or signature algorithm in common with this side")]
    Incompatible,
    #[error("the peer presented no certificate, and tls-auth-clients requires one")]
    NoCertificate,
    #[error("the peer's certificate is not signed by a trusted CA")]
    Untrusted,
    #[error("the peer's certificate has expired or is not valid yet")]
    OutOfDate,
    #[error("the key usage of the peer's certificate does not allow this use")]
    WrongPurpose,
    #[error("the peer's certificate is for another host name")]
    WrongName,
    #[error("the peer's certificate is marked as a CA, and is not a self-signed certificate from the CA file")]
    MarkedAsCa,
    #[error("the peer's certificate is X.509 version 1; issue it again with an extension, which makes it version 3")]
    Version1,
    #[error("the peer's certificate is signed with an unsupported algorithm, such as SHA-1 or ECDSA with P-521")]
    UnsupportedSignature,
    #[error("the peer's certificate is invalid")]
    InvalidCertificate,
    #[error("the peer does not accept this side's certificate")]
    RejectedByPeer,
    #[error("protocol error")]
    Protocol,
}

impl Failure {
    pub(crate) fn of(error: &io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            None if error.kind() == ErrorKind::TimedOut => Self::TimedOut,
            None => Self::Closed,
            Some(Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            )) => Self::NotTls,
            Some(Error::PeerIncompatible(_)) => Self::Incompatible,
            Some(Error::NoCertificatesPresented) => Self::NoCertificate,
            Some(Error::InvalidCertificate(why)) => Self::of_certificate(why),
            Some(Error::AlertReceived(alert)) => Self::of_alert(*alert),
            Some(_) => Self::Protocol,
        }
    }

    fn of_certificate(why: &CertificateError) -> Self {
        use CertificateError as Why;
        match why {
            Why::UnknownIssuer | Why::BadSignature => Self::Untrusted,
            Why::Expired | Why::ExpiredContext { .. } | Why::NotValidYet | Why::NotValidYetContext { .. } => {
                Self::OutOfDate
            }
            Why::InvalidPurpose | Why::InvalidPurposeContext { .. } => Self::WrongPurpose,
            Why::NotValidForName | Why::NotValidForNameContext { .. } => Self::WrongName,
            Why::UnsupportedSignatureAlgorithmContext { .. }
            | Why::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Self::UnsupportedSignature,
            // rustls does not export the type of these errors, so match their debug output.
            Why::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => Self::MarkedAsCa,
            Why::Other(other) if format!("{other:?}").contains("UnsupportedCertVersion") => Self::Version1,
            _ => Self::InvalidCertificate,
        }
    }

    fn of_alert(alert: AlertDescription) -> Self {
        use AlertDescription as Alert;
        match alert {
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown => Self::RejectedByPeer,
            Alert::ProtocolVersion | Alert::HandshakeFailure | Alert::InsufficientSecurity => Self::Incompatible,
            Alert::CloseNotify | Alert::UserCanceled => Self::Closed,
            _ => Self::Protocol,
        }
    }

    /// Prefixes a rustls error with its cause. Other errors are returned unchanged.
    pub(crate) fn explain(error: io::Error) -> io::Error {
        match Self::of(&error) {
            Self::Closed | Self::TimedOut => error,
            cause => io::Error::new(error.kind(), format!("TLS handshake failed: {cause} ({error})")),
        }
    }
}
