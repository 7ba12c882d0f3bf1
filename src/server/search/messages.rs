//! The search requests that nodes send each other.

use std::sync::Arc;
use std::time::Duration;

use crate::bus::Class;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::subscriber::ClientQuestion;
use crate::cluster::relay::clients::ask_within;
use crate::codec::{self, Decode, Encode};
use crate::limits::FORWARD_TIMEOUT;
use crate::ordered::ColdSort;
use crate::server::Server;
use crate::shard::Shard;
use crate::shard::search::{Answer, Question, define};
use crate::types::{NodeId, ReadPolicy};

/// FT.CURSOR READ or DEL.
#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct CursorRequest {
    pub(super) index: u64,
    pub(super) id: u64,
    pub(super) deletes: bool,
    pub(super) count: Option<usize>,
    pub(super) is_resp3: bool,
}

/// Sent over the bus, so new variants must be added at the end.
#[derive(Encode, Decode)]
pub(super) enum Message {
    /// For a shard's leader, which must confirm its leadership if the flag is set. The response is an [`Answer`].
    Part(Arc<Question>, bool),
    /// The response is the reply for the client, or an error.
    Cursor(CursorRequest),
    /// For any replica, which responds only if it has built the index.
    IfBuilt(Arc<Question>),
}

impl Message {
    /// Sends the message. Returns `None` if the node does not respond.
    pub(super) async fn send<T: Decode<()>>(&self, node: &ClusterNode, to: NodeId, timeout: Duration) -> Option<T> {
        let question = ClientQuestion::Search(codec::encode(self).ok()?);
        codec::decode_large(ask_within(node, to, &question, Class::Forward, timeout).await?.first()?).ok()
    }

    /// Like `send`, but stops waiting as soon as the node is considered down.
    pub(super) async fn send_while_up<T: Decode<()>>(
        &self,
        node: &ClusterNode,
        to: NodeId,
        timeout: Duration,
    ) -> Option<T> {
        const POLL: Duration = Duration::from_millis(100);
        let mut sending = std::pin::pin!(self.send(node, to, timeout));
        loop {
            match tokio::time::timeout(POLL, &mut sending).await {
                Err(_) if !node.is_down(to) => {}
                ended => return ended.ok().flatten(),
            }
        }
    }
}

/// Asks the shard's other replicas, leader first. Used while this replica's index is not built, or is far behind.
async fn ask_built_replica(node: &ClusterNode, shard: &Shard, question: &Arc<Question>) -> Option<Answer> {
    let mut others =
        Vec::from_iter(shard.status().voters.into_iter().filter(|it| *it != node.number && node.is_connected(*it)));
    others.cold_sort_by_key(|other| Some(*other) != shard.leader());
    let message = Message::IfBuilt(Arc::clone(question));
    for other in others {
        match message.send_while_up(node, other, question.timeout + FORWARD_TIMEOUT).await {
            None | Some(Answer::NotLeader(_) | Answer::Undefined) => {}
            answer => return answer,
        }
    }
    None
}

pub(super) async fn answer_here(
    server: &Server,
    shard: &Arc<Shard>,
    question: &Arc<Question>,
    policy: ReadPolicy,
) -> Answer {
    define(shard, &server.catalog()).await;
    if let Some(node) = server.cluster.as_ref()
        && !shard.search.is_built(question.index.0)
        && let Some(answer) = Box::pin(ask_built_replica(node, shard, question)).await
    {
        return answer;
    }
    match question.answer(shard, policy).await {
        Answer::Undefined => {}
        answer => return answer,
    }
    match server.current_catalog().await {
        Ok(catalog) if define(shard, &catalog).await => {}
        Ok(_) => return Answer::NotLeader(shard.leader()),
        Err(error) => return Answer::Failed(error),
    }
    question.answer(shard, policy).await
}
