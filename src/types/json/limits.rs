//! Limits on JSON documents. They decide whether a write succeeds, so changing one requires a feature level.

/// Maximum nesting depth of arrays and objects, which bounds all recursion over values. Redis rejects the 128th level,
/// so it could not load a deeper document.
pub(crate) const DEPTH_MAX: usize = 127;

/// Maximum [`size_bytes`](super::Value::size_bytes) of a document.
pub(crate) const DOCUMENT_MAX_BYTES: usize = 512 << 20;

pub(crate) const REPLY_MAX_BYTES: usize = 512 << 20;

/// Maximum bytes that a command may move, compare or measure across all its path matches, which can overlap and repeat.
pub(crate) const WORK_MAX_BYTES: usize = 4 * DOCUMENT_MAX_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    #[error("recursion limit exceeded")]
    Depth,
    #[error("JSON document exceeds the maximum size of 512 MiB")]
    Document,
    #[error("JSON reply exceeds the maximum size of 512 MiB")]
    Reply,
    #[error("JSON command would process more than 2 GiB")]
    Work,
}

/// The work that a command has done so far, in bytes.
#[derive(Debug, Default)]
pub struct Work {
    bytes: usize,
}

impl Work {
    /// Fails if the total exceeds [`WORK_MAX_BYTES`].
    pub(crate) fn charge(&mut self, bytes: usize) -> Result<(), LimitError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > WORK_MAX_BYTES { Err(LimitError::Work) } else { Ok(()) }
    }
}

pub(super) fn check_depth(depth: usize) -> Result<(), LimitError> {
    if depth > DEPTH_MAX { Err(LimitError::Depth) } else { Ok(()) }
}

pub(crate) fn check_size(size_bytes: usize) -> Result<(), LimitError> {
    if size_bytes > DOCUMENT_MAX_BYTES { Err(LimitError::Document) } else { Ok(()) }
}
