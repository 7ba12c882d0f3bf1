//! Carries a `ClientQuestion`, such as a CLIENT command or a search, to the other nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::bus::Class;
use crate::cluster::node::subscriber::{ClientQuestion, Subscriber};
use crate::cluster::node::{ClusterNode, services};
use crate::codec;
use crate::runtime::join_all;
use crate::types::NodeId;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>, server: Weak<dyn Subscriber>) {
    let handler = node.frame_handler(move |node, incoming| {
        let server = server.upgrade();
        let answering = async move {
            let question = codec::decode_large(&incoming.payload).map_err(|error| error.to_string())?;
            let answer = server.ok_or("the node is shutting down")?.answer(incoming.node, question).await;
            codec::encode(&answer).map(Into::into).map_err(|error| error.to_string())
        };
        async move { node.on_workers(answering).await }
    });
    node.bus.serve(services::CLIENTS, handler);
}

pub(crate) fn live_peers(node: &ClusterNode) -> Vec<NodeId> {
    let state = node.state().unwrap_or_default();
    state.nodes.keys().copied().filter(|&peer| peer != node.number && !node.is_down(peer)).collect()
}

/// Sends a request to a peer. Returns `None` if the call fails or times out.
pub(crate) async fn ask(node: &ClusterNode, peer: NodeId, question: &ClientQuestion) -> Option<Vec<Vec<u8>>> {
    ask_within(node, peer, question, Class::Publish, TIMEOUT).await
}

pub(crate) async fn ask_within(
    node: &ClusterNode,
    peer: NodeId,
    question: &ClientQuestion,
    class: Class,
    timeout: Duration,
) -> Option<Vec<Vec<u8>>> {
    let answer = node.bus.call(&peer.into(), class, services::CLIENTS, 0, codec::encode(question).ok()?, timeout).await;
    codec::decode_large(&answer.ok()?).ok()
}

/// Sends a request to all live peers, and concatenates the responses that arrive.
pub(crate) async fn ask_all(node: &ClusterNode, question: &ClientQuestion) -> Vec<Vec<u8>> {
    let asking = Vec::from_iter(live_peers(node).into_iter().map(|peer| ask(node, peer, question)));
    join_all(asking).await.into_iter().flatten().flatten().collect()
}
