//! Serves the search requests of other nodes.

use std::sync::Arc;

use super::cursors;
use super::messages::{Message, answer_here};
use crate::codec;
use crate::server::Server;
use crate::types::ReadPolicy;

pub(in crate::server) async fn serve(server: &Arc<Server>, message: &[u8]) -> Option<Vec<u8>> {
    let node = server.cluster.as_ref()?;
    let answer = match codec::decode_large(message).ok()? {
        Message::Part(question, confirms) => {
            let policy = if confirms { ReadPolicy::ReadIndex } else { ReadPolicy::Lease };
            answer_here(server, &node.shard(question.shard)?, &question, policy).await
        }
        Message::IfBuilt(question) => {
            let shard = node.shard(question.shard).filter(|shard| shard.search.is_built(question.index.0))?;
            question.answer(&shard, ReadPolicy::Follower).await
        }
        Message::Cursor(request) => return codec::encode(&cursors::serve(server, request).await).ok(),
    };
    codec::encode(&answer).ok()
}
