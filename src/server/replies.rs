//! Replies that come later, and texts of errors, for both the dispatcher and the handlers.

use std::borrow::Cow;
use std::future::Future;
use std::pin::Pin;

use crate::command::CommandError;
use crate::resp::{Protocol, Reply};

/// The error while the server loads its data.
pub(super) const LOADING: &str = "LOADING Redis is loading the dataset in memory";

/// The reply to a command that had to wait for something.
pub struct LateReply {
    /// As the client is sent it.
    pub bytes: Vec<u8>,
    /// Whether it is an error.
    pub is_error: bool,
}

impl LateReply {
    /// An error.
    pub fn error(text: &str, protocol: Protocol) -> Self {
        let mut bytes = Vec::new();
        Reply::new(&mut bytes, protocol).error(text);
        Self { bytes, is_error: true }
    }
}

impl From<Vec<u8>> for LateReply {
    /// The reply to a command that did what it does.
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, is_error: false }
    }
}

/// A reply that is still to come.
pub type Pending = Pin<Box<dyn Future<Output = LateReply> + Send>>;

/// This node cannot read a shard now.
pub const CANNOT_SERVE_TEXT: &str = "CLUSTERDOWN this node cannot serve the shard now";

/// This node has no metadata. `redis-cli --cluster add-node` shows this error.
pub const NO_CLUSTER: CommandError = CommandError::Static(
    "CLUSTERDOWN this node is not in a cluster yet; use 'kvorum cluster create' or 'kvorum cluster add-node'",
);

/// Text of an argument for error messages.
pub fn lossy(arg: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(arg)
}

/// The answer while a script or a function runs long.
pub fn busy_error(is_function: bool) -> CommandError {
    let kind = if is_function { "FUNCTION" } else { "SCRIPT" };
    CommandError::Text(format!(
        "BUSY Redis is busy running a script. You can only call {kind} KILL or SHUTDOWN NOSAVE."
    ))
}
