//! Serves the requests of a node that fetches shards from this one for an RDB file or a full sync.

use std::io;
use std::sync::Arc;

use tokio::time::{sleep, timeout};

use super::supply::{EXPORT_ABANDONED, HEARTBEAT, Request, SILENCE_MAX, Supply};
use crate::runtime::join_all;
use crate::server::Server;
use crate::shard::{Feed, Shard};
use crate::types::{ShardId, SlotSet};
use crate::{clock, codec, runtime};

impl Server {
    /// Serves another node's [`Request`]. Returns one encoded value, or an empty element followed by an error text.
    pub(in crate::server) async fn supply(self: &Arc<Self>, message: &[u8]) -> Vec<Vec<u8>> {
        self.try_supply(message).await.map_or_else(|error| vec![Vec::new(), error.to_string().into()], |it| vec![it])
    }

    async fn try_supply(self: &Arc<Self>, message: &[u8]) -> io::Result<Vec<u8>> {
        let (id, request): (String, Request) = codec::decode(message)?;
        let supplies = &self.saves.supplies;
        let open = supplies.lock().get(&id).cloned().ok_or_else(|| io::Error::other(EXPORT_ABANDONED));
        match request {
            Request::Check(shards) => drop(self.replicas_to_supply(&shards).await?),
            Request::Open(shards, limit) => return codec::encode(&self.open_supply(id, &shards, limit).await?),
            Request::Encode(format, covered) => open?.encode(format, covered),
            Request::Piece(number) => return open?.piece(number).await,
            Request::Changes(number) => return open?.changes(number).await,
            Request::Close => drop(supplies.lock().remove(&id)),
        }
        codec::encode(&())
    }

    async fn replicas_to_supply(&self, shards: &[ShardId]) -> io::Result<Vec<Arc<Shard>>> {
        self.complete_replicas(shards).await.map_err(|error| io::Error::other(format!("it answers \"{error}\"")))
    }

    async fn open_supply(
        self: &Arc<Self>,
        id: String,
        shards: &[ShardId],
        limit: Option<usize>,
    ) -> io::Result<SlotSet> {
        let (feed, begun) = (limit.map(Feed::for_other_node), clock::instant());
        // Catch up first, so that the replicas have applied the requesting node's locks and all earlier transactions.
        let replicas = self.replicas_to_supply(shards).await?;
        let images = self.images(replicas.clone(), feed.clone()).await.map_err(io::Error::other)?;
        self.saves.supplies.lock().insert(id.clone(), Arc::new(Supply::new(images.local, feed, begun)));
        runtime::spawn(Arc::clone(self).watch_supply(id, replicas));
        Ok(images.covered)
    }

    /// Drops the export when its requests stop, and otherwise keeps `current_at` up to date.
    async fn watch_supply(self: Arc<Self>, id: String, replicas: Vec<Arc<Shard>>) {
        loop {
            sleep(HEARTBEAT).await;
            let Some(supply) = self.saves.supplies.lock().get(&id).cloned() else { return };
            if supply.asked_at.lock().elapsed() > SILENCE_MAX {
                self.saves.supplies.lock().remove(&id);
            } else if supply.feed.is_some() {
                let (begun, all) = (clock::instant(), Vec::from_iter(replicas.iter().map(|it| it.catch_up())));
                if timeout(SILENCE_MAX, join_all(all)).await.is_ok_and(|all| !all.contains(&false)) {
                    *supply.current_at.lock() = begun;
                }
            }
        }
    }
}
