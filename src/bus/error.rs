//! Why a call has no answer, and whether its request may have been handled.

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BusError {
    /// The peer cannot be connected to. The request was not sent.
    #[error("cannot connect to {0}")]
    Unreachable(String),
    /// Nobody said where the node is. The request was not sent.
    #[error("the address of node {0} is not known")]
    NoAddress(u64),
    /// Who answers there is not who was meant. The request was not sent.
    #[error("handshake failed: {0}")]
    Stranger(String),
    /// The connection broke. Whether the request was handled is unknown.
    #[error("connection lost")]
    Disconnected,
    /// There was no answer in time. Whether the request was handled is unknown.
    #[error("the request timed out")]
    Timeout,
    /// The peer's service said no.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer's service panicked. Whether the request was handled is unknown.
    #[error("internal error on the peer: {PANICKED}")]
    Panicked,
    /// The peer has no such service, or not for this node. The request was not handled.
    #[error("service unavailable: {0}")]
    Unserved(String),
    /// The request is longer than a frame may be. It was not sent.
    #[error("the request is too large")]
    TooLarge,
    /// This bus has been shut down.
    #[error("the bus is closed")]
    Closed,
}

impl BusError {
    /// The request certainly was not handled.
    pub fn is_unsent(&self) -> bool {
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

/// The refusal that stands for [`BusError::Panicked`]. Released nodes match this text, so it must not change.
pub(super) const PANICKED: &str = "the request's handler panicked";
