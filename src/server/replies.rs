//! Deferred replies and error texts, shared by the dispatcher and the handlers.

use std::borrow::Cow;
use std::future::Future;
use std::pin::Pin;

use crate::command::CommandError;
use crate::resp::{Protocol, Reply};

pub(super) const LOADING: &str = "LOADING Redis is loading the dataset in memory";

/// The reply to a command that completes asynchronously.
pub(crate) struct LateReply {
    /// The RESP-encoded reply.
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_error: bool,
}

impl LateReply {
    pub(crate) fn error(text: &str, protocol: Protocol) -> Self {
        let mut bytes = Vec::new();
        Reply::new(&mut bytes, protocol).error(text);
        Self { bytes, is_error: true }
    }
}

impl From<Vec<u8>> for LateReply {
    /// Wraps an encoded success reply.
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, is_error: false }
    }
}

/// A future that resolves to a command's reply.
pub(crate) type Pending = Pin<Box<dyn Future<Output = LateReply> + Send>>;

/// The error when this node cannot currently serve a read or a write of a shard.
pub(crate) const CANNOT_SERVE_TEXT: &str = "CLUSTERDOWN this node cannot serve the shard now";

/// The error when this node has no cluster metadata. `redis-cli --cluster add-node` displays it.
pub(crate) const NO_CLUSTER: CommandError = CommandError::Static(
    "CLUSTERDOWN this node is not in a cluster yet; use 'kvorum cluster create' or 'kvorum cluster add-node'",
);

pub(crate) fn lossy(arg: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(arg)
}

/// Returns the error for commands that are rejected during a long-running script or function.
pub(crate) fn busy_error(is_function: bool) -> CommandError {
    let kind = if is_function { "FUNCTION" } else { "SCRIPT" };
    CommandError::Text(format!(
        "BUSY Redis is busy running a script. You can only call {kind} KILL or SHUTDOWN NOSAVE."
    ))
}
