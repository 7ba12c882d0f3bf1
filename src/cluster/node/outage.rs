//! Keeps the waits of a pipeline from adding up while a shard has no majority.
//!
//! Each request waits five seconds for a leader, and a pipeline's requests may run one after the other. So once the
//! pipeline is that old, its requests for a shard that has evidently lost its majority fail at once. Every other shard
//! keeps the full wait, so a failover remains a pause.

use std::cell::Cell;

use super::ClusterNode;
use super::router::Target;
use crate::clock;
use crate::limits::FORWARD_TIMEOUT;
use crate::types::NodeId;

/// How long a node must have been silent to count as lost: the wait for a leader, plus the interval of the probes.
const LOST_AFTER_MS: i64 = FORWARD_TIMEOUT.as_millis() as i64 + 1000;

/// The first and the latest time that was noted during a pipeline, in `clock::steady_us` time.
#[derive(Clone, Copy)]
struct Pipeline {
    began_us: i64,
    latest_us: i64,
}

tokio::task_local! {
    /// `None` between pipelines.
    static PIPELINE: Cell<Option<Pipeline>>;
}

/// Runs a client's connection. The other functions have no effect on any other task.
pub(crate) fn scope<F: Future>(connection: F) -> impl Future<Output = F::Output> {
    PIPELINE.scope(Cell::new(None), connection)
}

/// Records that the pipeline is still running at `now_us`, or begins then.
#[inline]
pub(crate) fn note_time(now_us: i64) {
    let _ = PIPELINE.try_with(|pipeline| {
        pipeline.set(Some(Pipeline { began_us: pipeline.get().map_or(now_us, |it| it.began_us), latest_us: now_us }));
    });
}

#[inline]
pub(crate) fn end_pipeline() {
    let _ = PIPELINE.try_with(Cell::take);
}

/// Returns whether the current pipeline has already taken as long as a request waits for a leader. Reads no clock.
#[inline]
pub(crate) fn is_pipeline_late() -> bool {
    let pipeline = PIPELINE.try_with(Cell::get).ok().flatten();
    pipeline.is_some_and(|it| it.latest_us - it.began_us >= FORWARD_TIMEOUT.as_micros() as i64)
}

/// Returns whether the current pipeline must not wait for a leader of `target`.
pub(crate) fn ends_wait(node: Option<&ClusterNode>, target: &Target) -> bool {
    node.is_some_and(|node| is_pipeline_late() && has_lost_majority(node, target))
}

fn has_lost_majority(node: &ClusterNode, target: &Target) -> bool {
    let is_silent = |peer| node.last_heard_ms(peer).is_none_or(|at| clock::now().0 - at >= LOST_AFTER_MS);
    let lost = target.replicas().iter().filter(|&&peer| node.is_down(peer) && is_silent(peer)).count();
    // During a move or a recovery, not all listed replicas are voters. So a leader that is running overrules the count.
    let is_running = |leader: NodeId| leader != node.number && !node.is_down(leader);
    2 * lost >= target.replicas().len().max(1)
        && target.serving().is_none()
        && !target.known_leader().is_some_and(is_running)
}
