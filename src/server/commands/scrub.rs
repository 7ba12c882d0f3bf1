//! `SCRUB`: starts a pass of the background scrub now.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::call::{Call, Executed, late_error, late_ok};
use crate::cluster::scrub::start_everywhere;

/// Starts a pass, on all nodes in a cluster. A node that is in the middle of a pass starts another one afterwards.
pub(super) fn scrub(call: &mut Call<'_>) -> Executed {
    let Some(node) = call.server.cluster.as_ref().map(Arc::clone) else {
        call.server.counters.scrub.is_requested.store(true, SeqCst);
        return call.ok();
    };
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        let silent = start_everywhere(&node).await;
        if silent.is_empty() {
            return late_ok();
        }
        let text = format!("ERR the scrub has started, except on nodes that do not answer: {}", silent.join(", "));
        late_error(protocol, &text)
    })))
}
