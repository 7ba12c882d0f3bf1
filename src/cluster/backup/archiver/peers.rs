//! Asks another replica to upload the entries that the leader's log lacks.
//!
//! A replica that was filled from a snapshot has no earlier entries, and may become leader before those are archived.

use std::sync::Arc;
use std::time::Duration;

use super::segments::upload;
use super::{Archiver, Setback};
use crate::backup::{ChainId, EntryId};
use crate::bus::Class;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::types::{LogIndex, NodeId, ShardId};

/// How long a replica may take for one segment.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for an unresponsive replica when no other has the entries.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A request to upload a segment after `end`. A majority has the entries up to `last` on disk.
#[derive(Encode, Decode)]
struct Request {
    chain: ChainId,
    shard: ShardId,
    end: EntryId,
    last: LogIndex,
}

#[derive(Encode, Decode)]
enum Answer {
    Uploaded(EntryId),
    /// This node has no healthy replica with those entries.
    Lacks,
    Failed(String),
    Broken(String),
}

impl Archiver {
    /// Asks the other replicas to upload a segment, and returns the new end.
    pub(super) async fn ask_peers(&self, end: EntryId, last: LogIndex) -> Result<EntryId, Setback> {
        let request = Request { chain: self.chain, shard: self.shard.id(), end, last };
        let is_patient = self.segments_failure.lock().as_ref().is_none_or(|it| it.since.elapsed() < SILENCE_MAX);
        let mut hope = None;
        if let Some((node, state)) = self.backups.node().and_then(|node| Some((node, node.state()?))) {
            for peer in state.holders(request.shard).into_iter().filter(|peer| *peer != node.number) {
                match ask(node, peer, &request).await {
                    Ok(Answer::Uploaded(end)) => return Ok(end),
                    Ok(Answer::Broken(reason)) => return Err(Setback::Broken(reason)),
                    Ok(Answer::Failed(error)) => hope = Some(error),
                    Err(error) if is_patient => {
                        hope = Some(format!("the replica that may have the entries does not answer: {error}"));
                    }
                    Ok(Answer::Lacks) | Err(_) => {}
                }
            }
        }
        if let Some(error) = hope {
            return Err(Setback::Storage(error));
        }
        // Confirm leadership before breaking the chain, because a successor may have archived the entries.
        self.confirm_leadership().await?;
        let entry = end.index.0 + 1;
        Err(Setback::Broken(format!("log entry {entry} was deleted before it was archived; is the disk full?")))
    }
}

async fn ask(node: &ClusterNode, peer: NodeId, request: &Request) -> anyhow::Result<Answer> {
    let (request, peer) = (crate::codec::encode(request)?, peer.into());
    let answer = node.bus.call(&peer, Class::Forward, services::BACKUP_SEGMENT, 0, request, UPLOAD_TIMEOUT).await?;
    Ok(crate::codec::decode(&answer)?)
}

async fn answer(node: &ClusterNode, Request { chain, shard, end, last }: Request) -> Answer {
    let Some((backups, shard)) = node.backups().zip(node.shard(shard)) else { return Answer::Lacks };
    let is_purged = node.log.view(shard.id()).purged().is_some_and(|purged| purged.index > end.index.0);
    if is_purged || !shard.is_sound() {
        return Answer::Lacks;
    }
    if backups.chain() != Some(chain) {
        return Answer::Failed("the replica that has the entries cannot use the archive yet".to_owned());
    }
    if let Err(error) = shard.group().wait_applied(last).await {
        return Answer::Failed(error.to_string());
    }
    match upload(&backups, &shard, chain, end, last).await {
        Ok(uploaded) => uploaded.map_or(Answer::Lacks, Answer::Uploaded),
        Err(Setback::Transient(error) | Setback::Storage(error)) => Answer::Failed(error),
        Err(Setback::Broken(reason)) => Answer::Broken(reason),
    }
}

/// Registers the service for the leaders on other nodes.
pub(in crate::cluster::backup) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.handler(|node, _, request| async move { Ok(answer(&node, request).await) });
    node.bus.serve(services::BACKUP_SEGMENT, handler);
}
