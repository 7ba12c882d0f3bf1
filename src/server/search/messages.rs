//! What nodes ask each other for searches.

use std::sync::Arc;
use std::time::Duration;

use super::cursors::CursorRequest;
use crate::bus::Class;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::subscriber::ClientQuestion;
use crate::cluster::relay::clients::ask_within;
use crate::codec::{self, Decode, Encode};
use crate::server::Server;
use crate::shard::Shard;
use crate::shard::search::{Answer, Question, define};
use crate::types::{NodeId, ReadPolicy};

/// New variants go at the end.
#[derive(Encode, Decode)]
pub(super) enum Message {
    /// To a shard's leader, which must confirm its leadership if the flag is set. It gets an [`Answer`].
    Part(Arc<Question>, bool),
    /// It gets the reply for the client, or an error.
    Cursor(CursorRequest),
}

impl Message {
    /// `None` if the node does not answer.
    pub(super) async fn send<T: Decode<()>>(&self, node: &ClusterNode, to: NodeId, timeout: Duration) -> Option<T> {
        let question = ClientQuestion::Search(codec::encode(self).ok()?);
        codec::decode_large(ask_within(node, to, &question, Class::Forward, timeout).await?.first()?).ok()
    }
}

/// Answers another node.
pub(in crate::server) async fn serve(server: &Server, message: &[u8]) -> Option<Vec<u8>> {
    match codec::decode_large(message).ok()? {
        Message::Part(question, confirms) => {
            let shard = server.cluster.as_ref()?.shard(question.shard)?;
            let policy = if confirms { ReadPolicy::ReadIndex } else { ReadPolicy::Lease };
            codec::encode(&answer_here(server, &shard, &question, policy).await).ok()
        }
        Message::Cursor(request) => codec::encode(&server.search.cursors.lock().serve(request)).ok(),
    }
}

pub(super) async fn answer_here(
    server: &Server,
    shard: &Arc<Shard>,
    question: &Arc<Question>,
    policy: ReadPolicy,
) -> Answer {
    define(shard, &server.catalog()).await;
    match question.answer(shard, policy).await {
        Answer::Undefined => {}
        answer => return answer,
    }
    match server.current_catalog().await {
        Ok(catalog) => define(shard, &catalog).await,
        Err(error) => return Answer::Failed(error),
    }
    question.answer(shard, policy).await
}
