//! Fetches the shards that have no local replica: their images as fragments of an RDB file, and their later changes.

use std::io::{self, Write};
use std::sync::{Arc, Weak};

use futures_util::future::try_join_all;
use tokio::sync::mpsc;

use super::error::ImageError;
use super::supply::{Changes, PIECES_AHEAD, Piece, Request, SILENCE_MAX};
use super::values::Format;
use crate::bus::Class;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::router::Target;
use crate::cluster::node::subscriber::ClientQuestion;
use crate::cluster::relay::clients::{TIMEOUT, ask_within};
use crate::codec::{self, Decode};
use crate::datadir::random_id;
use crate::disk::Reserve;
use crate::limits::{FORWARD_RETRY, FORWARD_TIMEOUT};
use crate::ordered::VecMap;
use crate::server::Server;
use crate::shard::Feed;
use crate::storage::rdb::file::FileWriter;
use crate::types::{NodeId, ShardId, SlotSet};
use crate::{clock, runtime};

const NO_ROOM: &str = "the keys of all shards do not fit on this node's disk; use the member ports or `kvorum export`, or for SAVE set `cluster-data-scope node`";

/// Another node that supplies shards for one RDB file. It keeps their images while this value or the feed is in use.
pub(super) struct Source {
    node: Arc<ClusterNode>,
    peer: NodeId,
    /// Never empty.
    shards: Vec<ShardId>,
    id: String,
}

impl Source {
    /// Finds nodes with complete replicas of the `targets`, preferably their leaders.
    pub(super) async fn find(server: &Server, targets: &[&Target]) -> Result<Vec<Arc<Self>>, ImageError> {
        let Some(node) = server.cluster.as_ref().filter(|_| !targets.is_empty()) else { return Ok(Vec::new()) };
        let mut by_peer = VecMap::<NodeId, Vec<&Target>>::new();
        for target in targets {
            let unknown = || ImageError::Unavailable(target.id().0, "its leader is unknown".to_owned());
            by_peer.entry(target.leader(node.number, None).ok_or_else(unknown)?).or_default().push(target);
        }
        let mut checks = Vec::new();
        for (peer, targets) in by_peer {
            let shards = targets.iter().map(|target| target.id()).collect();
            let source = Self { node: Arc::clone(node), peer, shards, id: random_id()? };
            checks.push(async move {
                let checked = source.ask(Request::Check(source.shards.clone())).await;
                if checked.is_err() {
                    targets.iter().for_each(|target| target.heard().note_in_vain(peer));
                }
                checked.map(|()| Arc::new(source))
            });
        }
        try_join_all(checks).await
    }

    fn failure(&self, reason: &str) -> ImageError {
        let address = self.node.state().and_then(|state| Some(state.nodes.get(&self.peer)?.client_address()));
        ImageError::Unavailable(self.shards[0].0, format!("{}: {reason}", address.unwrap_or_default()))
    }

    async fn ask<T: Decode<()>>(&self, request: Request) -> Result<T, ImageError> {
        let (class, timeout) = match request {
            Request::Check(_) => (Class::Forward, TIMEOUT),
            Request::Open(..) => (Class::Forward, FORWARD_TIMEOUT),
            _ => (Class::Bulk, SILENCE_MAX),
        };
        let is_repeated = matches!(request, Request::Encode(..) | Request::Piece(_) | Request::Changes(_));
        let (question, begun) = (ClientQuestion::Export(codec::encode(&(&self.id, request))?), clock::instant());
        loop {
            match ask_within(&self.node, self.peer, &question, class, timeout).await.as_deref() {
                Some([value]) => return Ok(codec::decode_large(value)?),
                Some([_, reason]) => return Err(self.failure(&String::from_utf8_lossy(reason))),
                _ if is_repeated && begun.elapsed() < timeout => tokio::time::sleep(FORWARD_RETRY).await,
                _ => return Err(self.failure("it does not answer")),
            }
        }
    }

    /// Makes the other node take its shards' images, and returns their slots. `feed` receives all later changes.
    pub(super) async fn open(self: &Arc<Self>, feed: Option<&Arc<Feed>>) -> Result<SlotSet, ImageError> {
        feed.inspect(|feed| feed.note_current(self.peer, clock::instant()));
        let slots = self.ask(Request::Open(self.shards.clone(), feed.map(|feed| feed.max_bytes()))).await?;
        runtime::spawn(Arc::clone(self).follow(feed.map(Arc::downgrade).unwrap_or_default()));
        Ok(slots)
    }

    async fn follow(self: Arc<Self>, feed: Weak<Feed>) {
        for number in 1.. {
            if Arc::strong_count(&self) == 1 && feed.strong_count() == 0 {
                break;
            }
            let asked_at = clock::instant();
            match (self.ask(Request::Changes(number)).await, feed.upgrade()) {
                (Ok(Changes { changes, age }), Some(feed)) => {
                    changes.iter().for_each(|change| feed.add(change));
                    asked_at.checked_sub(age).inspect(|&at| feed.note_current(self.peer, at));
                }
                (Ok(_), None) => {}
                (Err(error), feed) => {
                    feed.inspect(|feed| feed.end(&error.to_string()));
                    break;
                }
            }
        }
        // If this fails, the export times out on the other node.
        drop(self.ask::<()>(Request::Close).await);
    }

    /// Appends the node's keys outside the `covered` slots to the file. An error may wrap an [`ImageError`]. Blocking.
    pub(super) fn copy_to(
        self: Arc<Self>,
        writer: &mut FileWriter<impl Write>,
        (format, covered): (Format, SlotSet),
        reserve: Option<&Reserve>,
    ) -> io::Result<()> {
        let (sender, mut pieces) = mpsc::channel(PIECES_AHEAD);
        runtime::spawn(async move {
            let mut piece = self.ask(Request::Encode(format, covered)).await.map(|()| Piece::Bytes(Vec::new()));
            for number in 1.. {
                let is_last = !matches!(piece, Ok(Piece::Bytes(_)));
                if sender.send(piece).await.is_err() || is_last {
                    return;
                }
                piece = self.ask(Request::Piece(number)).await;
            }
        });
        loop {
            match pieces.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?.map_err(io::Error::other)? {
                // Fail before the file fills the disk, which was sized for this node's shards: they must stay writable.
                Piece::Bytes(bytes) if reserve.is_some_and(|it| !it.can_spare(bytes.len())) => {
                    return Err(io::Error::other(NO_ROOM));
                }
                Piece::Bytes(bytes) => writer.splice(&bytes)?,
                Piece::End(end) => {
                    writer.end_splice(end);
                    return Ok(());
                }
            }
        }
    }
}
