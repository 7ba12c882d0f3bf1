//! Keeps a removed node's metadata current.
//!
//! A removed node forwards its clients' commands until it is stopped, so it needs the current users, settings and
//! routes. It is no longer in the metadata group, so it fetches copies from a member.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::error::ServiceError;
use crate::cluster::metadata::records::Map;
use crate::cluster::node::{ClusterNode, services};
use crate::runtime;
use crate::types::NodeId;

/// How long a member holds a request open while the metadata does not change.
const LONG_POLL: Duration = Duration::from_secs(2);
/// The delay after a failed request, and between checks of whether this node was removed.
const PAUSE: Duration = Duration::from_millis(100);

/// Serves metadata copies to removed nodes, and starts the task that fetches them if this node is removed.
pub(in crate::cluster) fn start(node: &Arc<ClusterNode>) {
    node.bus.serve(services::METADATA_COPY, node.try_handler(copy_if_newer));
    runtime::spawn(follow_forever(Arc::downgrade(node)));
}

async fn copy_if_newer(node: Arc<ClusterNode>, _: NodeId, epoch: u64) -> Result<Option<Map>, ServiceError> {
    let metadata = node.metadata().filter(|_| !node.is_removed()).ok_or(ServiceError::NoCopies)?;
    // A partitioned member must fail the request, or the removed node would keep polling it.
    node.current_state().await?;
    let mut watch = metadata.watch();
    let is_newer = matches!(tokio::time::timeout(LONG_POLL, watch.wait_for(|it| it.epoch > epoch)).await, Ok(Ok(_)));
    Ok(is_newer.then(|| metadata.copy()))
}

async fn follow_forever(node: Weak<ClusterNode>) {
    for attempt in 0.. {
        tokio::time::sleep(PAUSE).await;
        let Some(node) = node.upgrade().filter(|node| !node.is_ending()) else { return };
        let Some(metadata) = node.metadata().filter(|_| node.is_removed()) else { continue };
        let members: Vec<NodeId> = node.bus.dialled().into_keys().collect();
        let Some(&member) = members.get(attempt % members.len().max(1)) else { continue };
        while !node.is_ending()
            && let Ok(copy) = node.call::<_, Option<Map>>(member, services::METADATA_COPY, &metadata.epoch()).await
        {
            if let Some(Err(error)) = copy.map(|copy| metadata.adopt(copy)) {
                return tracing::error!(%error, "cannot read the cluster's metadata; stop this removed node");
            }
        }
    }
}
