//! CLIENT PAUSE and UNPAUSE across nodes.
//!
//! A paused write waits on its client's node. Each PAUSE or UNPAUSE (a `PauseOrder`) is resent until it is confirmed or
//! obsolete. Meanwhile, the shard leaders hold back the writes from a node that has missed the PAUSE.
//!
//! As in Redis, a pause ends with the process that received the command. A node withdraws its pauses when it stops and,
//! in case it crashed, when it starts.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::cluster::node::pause::{ClientPause, IN_FLIGHT_MS, PauseOrder};
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, services};
use crate::runtime::join_all;
use crate::types::NodeId;
use crate::{clock, codec, runtime};

const RETRY: Duration = Duration::from_millis(200);
/// An unconfirmed UNPAUSE is resent for at least this long, because a restarted node does not know when the pause ends.
const UNPAUSE_MIN_MS: i64 = 60_000;
/// How long a node keeps trying to withdraw its pauses from the other nodes.
const WITHDRAW_AT_START: Duration = Duration::from_secs(60);
const WITHDRAW_AT_STOP: Duration = Duration::from_secs(1);

fn apply(node: &ClusterNode, server: &Arc<dyn Subscriber>, order: (NodeId, PauseOrder)) -> BoxFuture<'static, bool> {
    node.pauses.accept(order, |pause| Arc::clone(server).apply_pause(pause)).unwrap_or_else(|| Box::pin(async { true }))
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>, server: Weak<dyn Subscriber>) {
    let handler = node.frame_handler(move |node, incoming| {
        let server = server.upgrade();
        async move {
            let order = codec::decode(&incoming.payload).map_err(|error| error.to_string())?;
            let settling = apply(&node, &server.ok_or("the node is shutting down")?, (incoming.node, order));
            node.on_workers(async { codec::encode(&settling.await).map(Into::into).map_err(|error| error.to_string()) })
                .await
        }
    });
    node.bus.serve(services::PAUSE, handler);
    let handler = node.handler(|node, origin, order| async move {
        if let Some(server) = node.server.get().and_then(Weak::upgrade) {
            node.pauses.withdraw((origin, order), |pause| drop(Arc::clone(&server).apply_pause(pause)));
        }
        Ok::<_, Infallible>(())
    });
    node.bus.serve(services::WITHDRAW_PAUSES, handler);
    if node.bus.cluster() != 0 {
        runtime::spawn(withdraw(Arc::clone(node), node.pauses.order(None), WITHDRAW_AT_START));
    }
}

/// Ends the pauses that this node issued. Called at shutdown.
pub(crate) async fn withdraw_pauses(node: &Arc<ClusterNode>) {
    if is_cluster_paused(node) && node.state().is_some() {
        withdraw(Arc::clone(node), node.pauses.order(None), WITHDRAW_AT_STOP).await;
    }
}

async fn withdraw(node: Arc<ClusterNode>, order: PauseOrder, timeout: Duration) {
    let node = &node;
    let tell = |other: NodeId| async move {
        while other != node.number && node.call::<_, ()>(other, services::WITHDRAW_PAUSES, &order).await.is_err() {
            tokio::time::sleep(RETRY).await;
        }
    };
    let tell_all = async {
        loop {
            match node.state() {
                Some(state) => return join_all(state.nodes.keys().copied().map(tell)).await,
                None => tokio::time::sleep(RETRY).await,
            }
        }
    };
    // Ignore a timeout: a pause that remains is shown in the status.
    let _ = tokio::time::timeout(timeout, tell_all).await;
}

/// Starts or ends a pause on all nodes. The future returns false if a node still has a write in flight.
pub(crate) fn pause_cluster(
    node: &Arc<ClusterNode>,
    server: &Arc<dyn Subscriber>,
    pause: Option<ClientPause>,
) -> BoxFuture<'static, bool> {
    let (order, until_ms) = (
        node.pauses.order(pause),
        pause.map_or(node.pauses.until_ms().max(clock::now().0 + UNPAUSE_MIN_MS), |it| it.until_ms),
    );
    let (here, state) = (apply(node, server, (node.number, order)), node.state().unwrap_or_default());
    let tell = |&other: &NodeId| {
        let (node, (first, first_answer)) = (Arc::clone(node), oneshot::channel());
        runtime::spawn(async move {
            let mut answer = node.call::<_, bool>(other, services::PAUSE, &order).await.ok();
            let _ = first.send(answer);
            while answer.is_none()
                && clock::now().0 < until_ms
                && !node.pauses.is_overridden(order)
                && !node.is_ending()
            {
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
            // A node has missed the PAUSE. Wait until the leaders no longer accept its cross-shard transactions.
            tokio::time::sleep(Duration::from_millis(IN_FLIGHT_MS.unsigned_abs()) + RETRY).await;
        }
        !answers.contains(&Ok(Some(false))) & here.await
    })
}

pub(crate) fn is_cluster_paused(node: &ClusterNode) -> bool {
    node.pauses.lasted_ms().is_some()
}
