//! Errors of searches and index definitions. Client libraries match on some of these messages.

use crate::codec::{Decode, Encode};

/// Sent over the bus, so new variants must go at the end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub(crate) enum SearchError {
    #[error("ERR {0}")]
    Invalid(String),
    #[error("Syntax error at offset {offset} near {near}: {detail}")]
    Syntax { offset: usize, near: String, detail: String },
    #[error("ERR {0} is not supported")]
    Unsupported(String),
    #[error("SEARCH_INDEX_NOT_FOUND Index not found: {0}: no such index")]
    NoIndex(String),
    #[error("Unknown Index name")]
    NothingToDrop,
    #[error("Index already exists")]
    IndexExists,
    #[error("ERR Timeout limit was reached")]
    TimedOut,
    #[error("LOADING the index is still being built; FT.INFO shows the progress")]
    Building,
    #[error("OOM the index cannot be built while used memory is above 'maxmemory'")]
    OutOfMemory,
    /// The version of the data that the query was reading is no longer available.
    #[error("TRYAGAIN the index kept changing during the search")]
    Outdated,
    /// An error reply from another layer, passed through unchanged.
    #[error("{0}")]
    Unavailable(String),
}

pub(crate) type Result<T> = std::result::Result<T, SearchError>;

pub(crate) fn invalid<T>(text: impl Into<String>) -> Result<T> {
    Err(SearchError::Invalid(text.into()))
}

pub(super) fn unsupported<T>(what: impl Into<String>) -> Result<T> {
    Err(SearchError::Unsupported(what.into()))
}

/// Truncates client input and replaces its control characters, for use in an error message.
pub(crate) fn quoted(text: &[u8]) -> String {
    const MAX_BYTES: usize = 128;
    String::from_utf8_lossy(&text[..text.len().min(MAX_BYTES)]).replace(char::is_control, " ")
}
