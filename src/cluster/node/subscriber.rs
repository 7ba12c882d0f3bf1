//! Notifies this node's server of changes in the metadata, and of what other nodes want from it.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::pause::ClientPause;
use super::router::Router;
use crate::codec::{Decode, Encode};
use crate::settings::SettingError;
use crate::stats::problems::Problem;
use crate::storage::KeyspaceRules;
use crate::types::{NodeId, ShardId};

/// What one node's server asks another's. It crosses the bus, so new variants go at the end.
#[derive(Encode, Decode)]
pub enum ClientQuestion {
    /// A CLIENT command. The answer is its reply.
    Command(Vec<Vec<u8>>),
    /// The SHA-1s of scripts, and the mark of the last SCRIPT FLUSH. The answer has the texts of those cached since then.
    Scripts(Vec<Vec<u8>>, Option<Vec<u8>>),
    /// The asking node has its first MONITOR client.
    BeginMonitor,
    /// The answer has the lines for MONITOR since the last question.
    MonitorLines,
    /// An encoded part of a search, or a request for one of its cursors.
    Search(Vec<u8>),
    /// The answer is empty unless the node has the target.
    Redirected(Redirected),
    /// An encoded request for a part of an RDB file, or for the changes after it.
    Export(Vec<u8>),
    /// The answer has the numbers of keys in those of the shards that the node has.
    KeyCounts(Vec<ShardId>),
}

/// Invalidations that a client has redirected to one of another node.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Redirected {
    /// The ID of the receiver.
    pub target: u64,
    /// Names the series of messages.
    pub relay: u64,
    /// In RESP3; none in a heartbeat.
    pub pushes: Vec<u8>,
    /// The redirection has ended.
    pub is_last: bool,
}

/// Applies the metadata to the server. The controller calls it from a single task.
pub trait Subscriber: Send + Sync + 'static {
    /// What the server finds wrong with itself.
    fn problems(&self) -> Vec<Problem>;
    /// The routing table in force.
    fn router(&self) -> Arc<Router>;
    /// Puts another routing table in force.
    fn set_router(&self, router: Router);
    /// Takes note of lists of keyspaces, before any key moves from one to the other.
    fn know_keyspaces(&self, lists: &[Arc<KeyspaceRules>]);
    /// Closes the data to clients if the metadata has a restore.
    fn obey_restore(&self);
    /// Begins a pause, or with `None` ends it. The future waits for the writes in flight, and tells whether they have ended.
    fn apply_pause(self: Arc<Self>, pause: Option<ClientPause>) -> BoxFuture<'static, bool>;
    /// Answers another node.
    fn answer(self: Arc<Self>, node: NodeId, question: ClientQuestion) -> BoxFuture<'static, Vec<Vec<u8>>>;
    /// Applies a cluster-wide setting.
    ///
    /// # Errors
    /// When this node does not know the setting, or cannot apply it.
    fn obey(&self, setting: &str, value: &str) -> Result<(), SettingError>;
}
