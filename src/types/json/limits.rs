//! The limits of documents. They decide whether a write succeeds, so a change needs a feature level.

/// The most arrays and objects that may be nested in each other. It bounds all recursion over values. Redis
/// refuses the 128th level, so it could not load a deeper document.
pub const DEPTH_MAX: usize = 127;

/// The largest [`size_bytes`](super::Value::size_bytes) of a document.
pub const DOCUMENT_MAX_BYTES: usize = 512 << 20;

/// The longest reply of a JSON command.
pub const REPLY_MAX_BYTES: usize = 512 << 20;

/// The bytes that a command may move, compare or measure at all of its matches, which can overlap and repeat.
pub const WORK_MAX_BYTES: usize = 4 * DOCUMENT_MAX_BYTES;

/// The limit that an operation would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    /// [`DEPTH_MAX`]
    #[error("recursion limit exceeded")]
    Depth,
    /// [`DOCUMENT_MAX_BYTES`]
    #[error("JSON document exceeds the maximum size of 512 MiB")]
    Document,
    /// [`REPLY_MAX_BYTES`]
    #[error("JSON reply exceeds the maximum size of 512 MiB")]
    Reply,
    /// [`WORK_MAX_BYTES`]
    #[error("JSON command would process more than 2 GiB")]
    Work,
}

/// The work that a command has done at its matches.
#[derive(Debug, Default)]
pub struct Work {
    bytes: usize,
}

impl Work {
    /// Counts work.
    ///
    /// # Errors
    /// Above [`WORK_MAX_BYTES`].
    pub fn charge(&mut self, bytes: usize) -> Result<(), LimitError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > WORK_MAX_BYTES { Err(LimitError::Work) } else { Ok(()) }
    }
}

pub(super) fn check_depth(depth: usize) -> Result<(), LimitError> {
    if depth > DEPTH_MAX { Err(LimitError::Depth) } else { Ok(()) }
}

/// Checks the size of a document.
///
/// # Errors
/// Above [`DOCUMENT_MAX_BYTES`].
pub fn check_size(size_bytes: usize) -> Result<(), LimitError> {
    if size_bytes > DOCUMENT_MAX_BYTES { Err(LimitError::Document) } else { Ok(()) }
}
