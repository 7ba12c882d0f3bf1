//! Errors of bus calls, and whether the request may have been handled.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BusError {
    /// The connection could not be opened. The request was not sent.
    #[error("cannot connect to {0}")]
    Unreachable(String),
    /// The node's address is unknown. The request was not sent.
    #[error("the address of node {0} is not known")]
    NoAddress(u64),
    /// One side rejected the other in the handshake, or a different node is at the address. The request was not sent.
    #[error("handshake failed: {0}")]
    Stranger(String),
    /// The connection broke. Whether the request was handled is unknown.
    #[error("connection lost")]
    Disconnected,
    /// No response arrived in time. Whether the request was handled is unknown.
    #[error("the request timed out")]
    Timeout,
    /// The peer's handler returned an error, or a response that is too large. Some callers also use this for a response
    /// that they cannot decode.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer's handler panicked. Whether the request had any effect is unknown.
    #[error("internal error on the peer: {PANICKED}")]
    Panicked,
    /// The peer has no such service, or does not offer it to this node. The request was not handled.
    #[error("service unavailable: {0}")]
    Unserved(String),
    /// The request exceeds the frame size limit. It was not sent.
    #[error("the request is too large")]
    TooLarge,
    #[error("the bus is closed")]
    Closed,
}

impl BusError {
    /// Returns whether the request was certainly not handled.
    pub(crate) fn is_unsent(&self) -> bool {
        match self {
            BusError::Unreachable(_)
            | BusError::NoAddress(_)
            | BusError::Stranger(_)
            | BusError::Unserved(_)
            | BusError::TooLarge => true,
            BusError::Disconnected
            | BusError::Timeout
            | BusError::Refused(_)
            | BusError::Panicked
            | BusError::Closed => false,
        }
    }
}

/// The error text that encodes [`BusError::Panicked`]. Released versions match this text, so it must not change.
pub(super) const PANICKED: &str = "the request's handler panicked";
