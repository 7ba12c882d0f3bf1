//! A removed node forwards its clients' commands until it is stopped, so it needs the current users, settings and routes.
//! It is no member of the metadata group any more, and fetches copies from a member instead. Since feature level 5.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::error::ServiceError;
use crate::cluster::metadata::records::Map;
use crate::cluster::node::{ClusterNode, services};
use crate::level::Level;
use crate::runtime;
use crate::types::NodeId;

/// How long a member holds a request back while the metadata does not change.
const LONG_POLL: Duration = Duration::from_secs(2);
/// The pause after a request has failed, and between two checks whether this node was removed.
const PAUSE: Duration = Duration::from_millis(100);

/// Answers removed nodes, and follows the metadata once this node is one.
pub(in crate::cluster) fn start(node: &Arc<ClusterNode>) {
    node.bus.serve(services::METADATA_COPY, node.try_handler(copy_if_newer));
    runtime::spawn(follow_forever(Arc::downgrade(node)));
}

/// The metadata as soon as it is newer than `epoch`; `None` if that does not happen in time.
async fn copy_if_newer(node: Arc<ClusterNode>, _: NodeId, epoch: u64) -> Result<Option<Map>, ServiceError> {
    let metadata = node.metadata().filter(|_| Level::INTEGRITY.is_in_force() && !node.is_removed());
    let metadata = metadata.ok_or(ServiceError::NoCopies)?;
    // A member that is cut off must refuse, or the other node would keep asking it.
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
        // The level may have been raised since the removal, so the member decides whether it is in force.
        let mut members = node.bus.known_nodes();
        members.retain(|member| node.newest_level_of(*member) >= Some(Level::INTEGRITY));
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
