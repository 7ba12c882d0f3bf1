//! Delivers invalidations from shard leaders to the nodes whose clients cache keys.
//!
//! A node with such clients keeps one long poll open at each other node. The polled node collects the keys that change
//! in its shards in a *feed*, and responds with those keys and with the shards that it leads.
//!
//! ```text
//! request  feed number u64, or 0 for a new feed
//! response feed number u64 | shards: varint | for each: shard u32, term u64 | records, see `pubsub::tracking`
//! ```
//!
//! A node has missed no change to a shard as long as that shard keeps being reported in the same term and through the
//! same feed. A feed that overflows or loses a response gets a new number. The polling node flushes its clients' caches
//! when the term or the feed changes, and repeatedly while no leader reports the shard.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::bus::{Body, Class};
use crate::clock;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{DecodeError, Reader, push_varint};
use crate::limits::TRACKING_SILENCE_MAX;
use crate::ordered::VecMap;
use crate::pubsub::{PeerQueue, Tracking};
use crate::runtime;
use crate::types::{NodeId, ShardId};

/// A poll is answered after this time even if no key has changed. Also the interval of the checks in `listen`.
const HEARTBEAT: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(100);
/// A feed is dropped after this time without a poll, and polling stops after this time without a tracking client. Also
/// the timeout of a poll.
const LINGER: Duration = Duration::from_secs(10);

/// The changed keys that are queued for one other node.
struct Feed {
    number: u64,
    queue: Arc<PeerQueue>,
    asked_at: Instant,
}

struct Feeds {
    by_node: VecMap<NodeId, Feed>,
    /// Starts at a random value, so that feed numbers differ after a restart.
    last_number: u64,
}

impl Feeds {
    /// Returns a peer's feed: a new one, unless the peer names its current feed and that feed has dropped nothing.
    fn open(&mut self, tracking: &Tracking, peer: NodeId, number: u64) -> (u64, Arc<PeerQueue>) {
        let asked_at = clock::instant();
        match self.by_node.get_mut(&peer).filter(|feed| feed.number == number && !feed.queue.take_dropped()) {
            Some(feed) => feed.asked_at = asked_at,
            None => {
                self.last_number += 1;
                self.by_node.insert(peer, Feed { number: self.last_number, queue: Arc::default(), asked_at });
                self.install(tracking);
            }
        }
        let feed = &self.by_node[&peer];
        (feed.number, Arc::clone(&feed.queue))
    }

    /// Drops the feeds that are no longer polled, and registers the rest with `tracking`.
    fn install(&mut self, tracking: &Tracking) {
        self.by_node.retain(|_, feed| feed.asked_at.elapsed() < LINGER);
        tracking.set_feeds(self.by_node.values().map(|feed| Arc::clone(&feed.queue)).collect());
    }
}

pub(in crate::cluster) fn serve(node: &Arc<ClusterNode>) {
    let feeds = Arc::new(Mutex::new(Feeds { by_node: VecMap::new(), last_number: node.process / 2 }));
    let served = Arc::clone(&feeds);
    node.bus.serve(
        services::INVALIDATIONS,
        node.frame_handler(move |node, incoming| {
            let feeds = Arc::clone(&served);
            async move {
                let asked = Reader::new(&incoming.payload, "feed").u64().map_err(|error| error.to_string())?;
                let (number, queue) = feeds.lock().open(&node.factory.pubsub.tracking, incoming.node, asked);
                let records = if number == asked {
                    timeout(HEARTBEAT, queue.next()).await.unwrap_or_default()
                } else {
                    Bytes::new()
                };
                Ok(answer(number, &led_shards(&node), records))
            }
        }),
    );
    let pubsub = Arc::clone(&node.factory.pubsub);
    runtime::spawn(async move {
        loop {
            sleep(LINGER).await;
            feeds.lock().install(&pubsub.tracking);
        }
    });
    let node = Arc::clone(node);
    runtime::spawn(async move {
        loop {
            node.factory.pubsub.tracking.demand.notified().await;
            listen(&node).await;
        }
    });
}

/// Returns the shards whose lease this node holds, with their terms.
fn led_shards(node: &ClusterNode) -> Vec<(ShardId, u64)> {
    let shards = node.shards.all();
    let terms = shards.iter().map(|shard| (shard, shard.leadership().borrow().term));
    terms.filter(|(shard, _)| shard.is_leader() && shard.leads()).map(|(shard, term)| (shard.id(), term)).collect()
}

fn answer(feed: u64, led: &[(ShardId, u64)], records: Bytes) -> Body {
    let mut bytes = feed.to_le_bytes().to_vec();
    push_varint(&mut bytes, led.len() as u64);
    for (shard, term) in led {
        bytes.extend_from_slice(&shard.0.to_le_bytes());
        bytes.extend_from_slice(&term.to_le_bytes());
    }
    let mut body = Body::from(bytes);
    body.push(records);
    body
}

/// The term and feed through which this node receives a shard's invalidations.
struct Source {
    term: u64,
    /// 0 if this node leads the shard.
    feed: u64,
    heard_at: Instant,
}

/// The receiving side. Exists while this node has tracking clients, and for `LINGER` afterwards.
struct Listener {
    node: Arc<ClusterNode>,
    sources: Mutex<VecMap<ShardId, Source>>,
}

impl Listener {
    /// Records the shards that a feed covers, and flushes the clients' caches if any has a new term or feed.
    fn record_sources(&self, feed: u64, led: &[(ShardId, u64)]) {
        let (tracking, heard_at) = (&self.node.factory.pubsub.tracking, clock::instant());
        let mut sources = self.sources.lock();
        let mut has_gap = false;
        for &(shard, term) in led {
            let before = sources.insert(shard, Source { term, feed, heard_at });
            has_gap |= before.is_none_or(|before| (before.term, before.feed) != (term, feed));
        }
        if has_gap {
            tracking.invalidate_all_here();
            drop(sources);
            if self.all_leaders_reported() {
                tracking.is_listening.send_replace(true);
            }
        }
    }

    /// Returns whether every shard's leader has reported recently.
    fn all_leaders_reported(&self) -> bool {
        let (sources, now) = (self.sources.lock(), clock::instant());
        let is_heard = |shard: &ShardId| {
            sources.get(shard).is_some_and(|source| now.duration_since(source.heard_at) < TRACKING_SILENCE_MAX)
        };
        self.node.state().is_some_and(|state| state.shards_in_use().all(|shard| is_heard(&shard)))
    }

    /// Processes a response, and returns its feed number.
    fn receive(&self, answer: &[u8]) -> Result<u64, DecodeError> {
        let mut reader = Reader::new(answer, "invalidations");
        let feed = reader.u64()?;
        let led = (0..reader.varint()?).map(|_| Ok((ShardId(reader.u32()?), reader.u64()?)));
        let led = led.collect::<Result<Vec<_>, DecodeError>>()?;
        self.node.factory.pubsub.tracking.receive(reader.take_rest())?;
        self.record_sources(feed, &led);
        Ok(feed)
    }

    async fn read_feed(self: Arc<Self>, peer: NodeId) {
        let (target, mut feed) = (peer.into(), 0u64);
        loop {
            let (bus, request) = (&self.node.bus, feed.to_le_bytes().to_vec());
            let answer = bus.call(&target, Class::Invalidations, services::INVALIDATIONS, 0, request, LINGER).await;
            feed = answer.ok().and_then(|answer| self.receive(&answer).ok()).unwrap_or(0);
            if feed == 0 {
                sleep(RETRY).await;
            }
        }
    }
}

/// Polls the feeds of all other nodes until this node has had no tracking client for `LINGER`.
async fn listen(node: &Arc<ClusterNode>) {
    let tracking = &node.factory.pubsub.tracking;
    let listener = Arc::new(Listener { node: Arc::clone(node), sources: Mutex::default() });
    let (mut tasks, mut peers) = (JoinSet::new(), VecMap::new());
    let (mut needed_at, mut emptied_at) = (clock::instant(), clock::instant());
    loop {
        if tracking.counts().clients > 0 {
            needed_at = clock::instant();
        } else if needed_at.elapsed() >= LINGER {
            break;
        }
        let state = node.state().unwrap_or_default();
        for &peer in state.nodes.keys().filter(|&&peer| peer != node.number) {
            peers.entry(peer).or_insert_with(|| tasks.spawn(Arc::clone(&listener).read_feed(peer)));
        }
        peers.iter().filter(|(peer, _)| !state.nodes.contains_key(peer)).for_each(|(_, task)| task.abort());
        peers.retain(|peer, _| state.nodes.contains_key(peer));
        listener.record_sources(0, &led_shards(node));
        if emptied_at.elapsed() >= TRACKING_SILENCE_MAX {
            if !listener.all_leaders_reported() {
                emptied_at = clock::instant();
                tracking.invalidate_all_here();
            }
            // New tracking clients wait for this flag. Set it even if a shard has no leader, so that they can proceed.
            tracking.is_listening.send_replace(true);
        }
        sleep(HEARTBEAT).await;
    }
    tasks.shutdown().await;
    tracking.is_listening.send_replace(false);
}
