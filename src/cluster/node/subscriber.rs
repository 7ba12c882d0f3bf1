//! The callbacks through which the cluster layer passes metadata changes and other nodes' requests to the server.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::pause::ClientPause;
use super::router::Router;
use crate::codec::{Decode, Encode};
use crate::settings::SettingError;
use crate::stats::problems::Problem;
use crate::storage::KeyspaceRules;
use crate::types::{NodeId, ShardId};

/// A request from one node's server to another's. It is sent over the bus, so new variants must go at the end.
#[derive(Encode, Decode)]
pub enum ClientQuestion {
    /// A CLIENT command. The response is its reply.
    Command(Vec<Vec<u8>>),
    /// Script SHA-1s, and the marker of the last SCRIPT FLUSH. The response has the sources of those scripts that are
    /// cached. It is empty if the receiver's marker differs.
    Scripts(Vec<Vec<u8>>, Option<Vec<u8>>),
    /// The sender has got its first MONITOR client.
    BeginMonitor,
    /// Fetches the MONITOR lines since the previous request.
    MonitorLines,
    /// An encoded part of a search, or a request for one of its cursors.
    Search(Vec<u8>),
    /// Delivers invalidations to a client. The response is empty unless that client is connected to the receiving node.
    Redirected(Redirected),
    /// An encoded request for a part of an RDB file, or for the changes after it.
    Export(Vec<u8>),
    /// Fetches the key counts of those listed shards that the node holds.
    KeyCounts(Vec<ShardId>),
}

/// Invalidations that a client has redirected to a client of another node.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Redirected {
    /// The receiving client's ID.
    pub(crate) target: u64,
    /// Identifies the stream of messages.
    pub(crate) relay: u64,
    /// The push messages in RESP3. Empty in a heartbeat.
    pub(crate) pushes: Vec<u8>,
    /// Whether the redirection has ended.
    pub(crate) is_last: bool,
}

/// The server, as the cluster layer sees it.
pub trait Subscriber: Send + Sync + 'static {
    fn problems(&self) -> Vec<Problem>;
    fn commands_per_second(&self) -> u64;
    /// Returns the users in force, in the format of an ACL file.
    fn users_text(&self) -> Vec<u8> {
        Vec::new()
    }
    fn router(&self) -> Arc<Router>;
    fn set_router(&self, router: Router);
    /// Registers the lists of keyspace rules that shards may use. Called before a new list moves keys between engines.
    fn know_keyspaces(&self, lists: &[Arc<KeyspaceRules>]);
    /// Blocks clients' access to the data if the metadata shows a restore in progress.
    fn close_if_loading(&self);
    /// Starts a pause, or ends it on `None`. The future waits for writes in flight, and returns whether they finished.
    fn apply_pause(self: Arc<Self>, pause: Option<ClientPause>) -> BoxFuture<'static, bool>;
    fn answer(self: Arc<Self>, node: NodeId, question: ClientQuestion) -> BoxFuture<'static, Vec<Vec<u8>>>;
    /// Applies a cluster-wide setting. Fails if this node does not know the setting or cannot apply it.
    fn apply_setting(&self, setting: &str, value: &str) -> Result<(), SettingError>;
}
