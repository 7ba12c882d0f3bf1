//! CLIENT PAUSE and UNPAUSE across nodes.
//!
//! A write waits on its client's node. An order is repeated until each node has confirmed it, and meanwhile the leaders hold
//! that node's writes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use crate::cluster::node::pause::{ClientPause, IN_FLIGHT_MS, PauseOrder};
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, services};
use crate::types::NodeId;
use crate::{clock, codec, runtime};

const RETRY: Duration = Duration::from_millis(200);
/// UNPAUSE is repeated at least so long, because a restarted node does not know when the pause ends.
const UNPAUSE_MIN_MS: i64 = 60_000;

fn apply(node: &ClusterNode, server: &Arc<dyn Subscriber>, order: PauseOrder) -> BoxFuture<'static, bool> {
    node.pauses.accept(order, |pause| Arc::clone(server).apply_pause(pause)).unwrap_or_else(|| Box::pin(async { true }))
}

/// Answers the other nodes.
pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>, server: Weak<dyn Subscriber>) {
    let handler = node.frame_handler(move |node, incoming| {
        let server = server.upgrade();
        async move {
            let order = codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
            let settling = apply(&node, &server.ok_or("the node is shutting down")?, order);
            node.on_workers(async { codec::encode(&settling.await).map(Into::into).map_err(|error| error.to_string()) })
                .await
        }
    });
    node.bus.serve(services::PAUSE, handler);
}

/// Begins or ends a pause on all nodes. The future tells whether each has confirmed it at once, with no write left in flight.
pub fn pause_cluster(
    node: &Arc<ClusterNode>,
    server: &Arc<dyn Subscriber>,
    pause: Option<ClientPause>,
) -> BoxFuture<'static, bool> {
    let (order, until_ms) = (
        node.pauses.order(pause),
        pause.map_or(node.pauses.until_ms().max(clock::now().0 + UNPAUSE_MIN_MS), |it| it.until_ms),
    );
    let (here, state) = (apply(node, server, order), node.state().unwrap_or_default());
    let tell = |&other: &NodeId| {
        let (node, (first, first_answer)) = (Arc::clone(node), oneshot::channel());
        runtime::spawn(async move {
            let mut answer = node.call::<_, bool>(other, services::PAUSE, &order).await.ok();
            let _ = first.send(answer);
            while answer.is_none() && clock::now().0 < until_ms && !node.pauses.overrule(order) && !node.is_ending() {
                tokio::time::sleep(RETRY).await;
                answer = node.call(other, services::PAUSE, &order).await.ok();
            }
        });
        first_answer
    };
    let others = join_all(state.nodes.keys().filter(|&&other| other != node.number).map(tell));
    Box::pin(async move {
        let answers = others.await;
        if pause.is_some() && answers.contains(&Ok(None)) {
            // Until then, the leaders accept the transactions of a node that has missed the order.
            tokio::time::sleep(Duration::from_millis(IN_FLIGHT_MS.unsigned_abs()) + RETRY).await;
        }
        answers.iter().all(|answer| *answer == Ok(Some(true))) & here.await
    })
}

/// Whether a pause of all nodes is in force.
pub fn is_cluster_paused(node: &ClusterNode) -> bool {
    node.pauses.lasted_ms().is_some()
}
