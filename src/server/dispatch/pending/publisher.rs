//! Preserves the order of the messages that a connection publishes directly, from scripts and from MULTI blocks.

use crate::cluster::node::ClusterNode;
use crate::shard::CommandBatch;

/// The source of a connection's latest messages. PUBLISH sends from the client's node, but a script or a block from its
/// shard's leader. So when a client switches between the two, its earlier messages must be delivered first.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LastPublisher {
    #[default]
    Nobody,
    /// PUBLISH or SPUBLISH.
    Client,
    /// A script or a block that may have published.
    Script,
}

impl LastPublisher {
    /// Waits until the scripts and blocks of a batch may publish.
    pub(crate) async fn before_batch(&mut self, node: &ClusterNode, batch: &CommandBatch) {
        if batch.may_publish() && std::mem::replace(self, Self::Script) == Self::Client {
            Box::pin(node.flush_messages()).await;
        }
    }

    /// Waits until the client may publish.
    pub(crate) async fn before_publish(&mut self, node: &ClusterNode) {
        if std::mem::replace(self, Self::Client) == Self::Script {
            Box::pin(node.flush_messages_of_peers()).await;
            Box::pin(node.flush_messages()).await;
        }
    }
}
