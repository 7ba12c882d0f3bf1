//! Feeds: the effects of applied entries, queued for Redis replicas.
//!
//! Until it ends, a feed has every change since the replica's full synchronization. A change to a key that the replica
//! cannot load ends the feed, or is skipped if that loss is accepted. The state machine never waits for a slow replica.

mod joining;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock;
use crate::codec::{Decode, Encode};
use crate::command::effects::{Effects, request, word};
use crate::ordered::VecMap;
use crate::shard::locks::TransactionId;
use crate::types::{Db, NodeId, ShardId, SlotSet};
use joining::{Joining, Requests, bytes_of};

const SKIPPED_MAX_KEYS: usize = 1000;
/// Maximum lag behind another node's writes at which a feed still counts as current.
const CURRENT_WITHIN: Duration = Duration::from_secs(2);
/// Searching the held changes for complete transactions blocks the shards. If a search takes longer than this and
/// changes remain held, `take` searches next only `RELEASE_PAUSE_FACTOR` times that duration after the search began.
const SLOW_RELEASE: Duration = Duration::from_micros(200);
const RELEASE_PAUSE_FACTOR: u32 = 10;

/// An item that a shard adds to a feed. It is sent over the bus, so new variants must go at the end.
#[derive(Clone, Encode, Decode)]
pub(crate) enum Change {
    /// The description of a key that the replica could not load.
    Skipped(String),
    /// Effects, which may be one shard's part of a transaction across the listed shards.
    Effects(ShardId, Requests, Option<(TransactionId, Vec<ShardId>)>),
}

/// The replication stream of one Redis replica. All shards append to it.
pub(crate) struct Feed {
    state: Mutex<State>,
    max_bytes: usize,
    /// Whether changes are only queued here, to be relayed to a feed on another node.
    is_relayed: bool,
    changed: Notify,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    taken_bytes: u64,
    joining: Joining,
    next_release: Option<Instant>,
    relayed: Vec<Change>,
    relayed_bytes: usize,
    /// For each other node, the time up to which it has sent all acknowledged writes.
    current_at: VecMap<NodeId, Instant>,
    /// The shards that append to this feed.
    shards: BTreeSet<ShardId>,
    /// The database of the stream's last SELECT.
    db: Option<Db>,
    end: Option<String>,
    /// Descriptions of the keys that were not sent to the replica, up to `SKIPPED_MAX_KEYS`.
    skipped: BTreeSet<String>,
    refuses_skips: bool,
}

impl State {
    fn all_nodes_are_current(&self) -> bool {
        self.current_at.values().all(|at| at.elapsed() < CURRENT_WITHIN)
    }

    fn add(&mut self, change: &Change, is_relayed: bool) {
        match change {
            Change::Skipped(what) if self.refuses_skips => self.end = Some(format!("it would lack {what}")),
            Change::Skipped(what) if self.skipped.len() >= SKIPPED_MAX_KEYS || self.skipped.contains(what) => {}
            Change::Skipped(what) => {
                tracing::warn!("a Redis replica does not get {what}");
                self.skipped.insert(what.clone());
                self.relayed.extend(is_relayed.then(|| change.clone()));
            }
            Change::Effects(_, requests, _) if is_relayed => {
                self.relayed_bytes += size_of::<Change>() + bytes_of(requests);
                self.relayed.push(change.clone());
            }
            Change::Effects(shard, requests, transaction) => {
                let parts = |shards: &[ShardId]| shards.iter().filter(|shard| self.shards.contains(shard)).count();
                let whole = transaction.as_ref().map(|(id, shards)| (*id, parts(shards))).filter(|it| it.1 > 1);
                if whole.is_none() && self.joining.is_empty() {
                    self.append(requests);
                } else {
                    self.joining.hold(*shard, whole, requests.clone());
                }
            }
        }
    }

    /// Appends requests, wrapped in MULTI/EXEC if there are several.
    fn append(&mut self, requests: &Requests) {
        if requests.len() > 1 {
            self.bytes.extend(request(&[b"MULTI"]));
        }
        for (db, bytes) in requests {
            self.select(*db);
            self.bytes.extend_from_slice(bytes);
        }
        if requests.len() > 1 {
            self.bytes.extend(request(&[b"EXEC"]));
        }
    }

    fn release(&mut self) {
        let (begun, requests) = (clock::instant(), self.joining.release());
        let is_slow = begun.elapsed() > SLOW_RELEASE && !self.joining.is_empty();
        self.next_release = is_slow.then(|| begun + begun.elapsed() * RELEASE_PAUSE_FACTOR);
        self.append(&requests);
    }

    fn select(&mut self, db: Db) {
        if self.db.replace(db) != Some(db) {
            self.bytes.extend(request(&[b"SELECT", &word(db.0)]));
        }
    }
}

impl Feed {
    /// Creates a feed that ends when more than `max_bytes` are buffered.
    pub(crate) fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), max_bytes, is_relayed: false, changed: Notify::new() })
    }

    /// Like `new`, but for a relayed feed, which is read with [`take_changes`](Self::take_changes).
    pub(crate) fn for_other_node(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), max_bytes, is_relayed: true, changed: Notify::new() })
    }

    /// Sets whether a key that the replica cannot load ends the feed.
    pub(crate) fn refuse_skips(&self, refuses: bool) {
        self.state.lock().refuses_skips = refuses;
    }

    pub(crate) fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// Registers all shards that will append to the feed. Must precede the first append, unless the feed is relayed.
    pub(crate) fn begin(&self, shards: &[ShardId]) {
        self.state.lock().shards.extend(shards);
    }

    pub(crate) fn has_begun(&self) -> bool {
        !self.state.lock().shards.is_empty()
    }

    /// Records that `node` has sent all writes that were acknowledged before `at`.
    pub(crate) fn note_current(&self, node: NodeId, at: Instant) {
        self.change(|state| _ = state.current_at.insert(node, at));
    }

    /// Returns false if the feed has ended, or if changes may be delayed on another node.
    pub(crate) fn is_current(&self) -> bool {
        let state = self.state.lock();
        state.end.is_none() && state.all_nodes_are_current()
    }

    /// Returns the replication offset: the total number of bytes added, including those that are still held back.
    pub(crate) fn offset(&self) -> u64 {
        let mut state = self.state.lock();
        state.release();
        state.taken_bytes + (state.bytes.len() + state.joining.bytes) as u64
    }

    /// Appends a change. A skipped key is reported at most once.
    pub(crate) fn add(&self, change: &Change) {
        self.change(|state| state.add(change, self.is_relayed));
    }

    /// Ends the feed. The replica then reconnects for a full resynchronization.
    pub(crate) fn end(&self, why: &str) {
        self.change(|state| state.end = Some(why.to_owned()));
    }

    pub(crate) fn skipped_keys(&self) -> usize {
        self.state.lock().skipped.len()
    }

    /// Appends a request that does not depend on the selected database.
    pub(crate) fn push(&self, args: &[&[u8]]) {
        self.push_encoded(&request(args));
    }

    /// Like `push`, for encoded requests. Returns their offset, unless the feed has ended.
    pub(crate) fn push_encoded(&self, requests: &[u8]) -> Option<u64> {
        let mut offset = None;
        self.change(|state| {
            offset = Some(state.taken_bytes + state.bytes.len() as u64);
            state.bytes.extend_from_slice(requests);
        });
        offset
    }

    /// Waits for buffered bytes and returns them. Fails with the reason once the feed has ended.
    pub(crate) async fn take(&self) -> Result<Vec<u8>, String> {
        self.wait_for(|state| {
            // Another node's writes are delayed, and the buffered writes may depend on them, so send nothing.
            if !state.all_nodes_are_current() {
                return Vec::new();
            }
            state.release();
            state.taken_bytes += state.bytes.len() as u64;
            std::mem::take(&mut state.bytes)
        })
        .await
    }

    /// Waits for changes queued for another node and returns them. Fails with the reason once the feed has ended.
    pub(crate) async fn take_changes(&self) -> Result<Vec<Change>, String> {
        self.wait_for(|state| {
            state.relayed_bytes = 0;
            std::mem::take(&mut state.relayed)
        })
        .await
    }

    async fn wait_for<T>(&self, take: fn(&mut State) -> Vec<T>) -> Result<Vec<T>, String> {
        loop {
            let next_release = self.state.lock().next_release;
            if let Some(at) = next_release {
                tokio::time::sleep_until(at.into()).await;
            }
            {
                let mut state = self.state.lock();
                let taken = take(&mut state);
                if !taken.is_empty() {
                    return Ok(taken);
                }
                state.end.clone().map_or(Ok(()), Err)?;
            }
            self.changed.notified().await;
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        if state.end.is_none() {
            change(&mut state);
            if state.bytes.len() + state.joining.bytes + state.relayed_bytes > self.max_bytes {
                (state.joining, state.relayed) = Default::default();
                (state.bytes, state.end) = (Vec::new(), Some("it is over its client-output-buffer-limit".to_owned()));
            }
            self.changed.notify_one();
        }
    }
}

#[derive(Default)]
pub(in crate::shard) struct Feeds {
    any: AtomicBool,
    /// Each feed, with the slots that the shard owned when the feed began.
    list: Mutex<Vec<(Weak<Feed>, SlotSet)>>,
}

impl Feeds {
    /// Returns whether there may be a feed. The result turns true only under the store's write lock.
    pub(in crate::shard) fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    pub(in crate::shard) fn add(&self, feed: &Arc<Feed>, owned: &SlotSet) {
        let mut list = self.list.lock();
        list.retain(|(feed, _)| feed.strong_count() > 0);
        list.push((Arc::downgrade(feed), owned.clone()));
        self.any.store(true, Relaxed);
    }

    /// Drains `effects` into all feeds. `transaction` is set if they are part of a transaction across shards.
    #[cold]
    pub(in crate::shard) fn send(
        &self,
        shard: ShardId,
        effects: &mut Effects,
        transaction: Option<(TransactionId, Vec<ShardId>)>,
    ) {
        for change in effects.take_skipped().into_iter().map(Change::Skipped) {
            self.for_each(|feed| feed.add(&change));
        }
        let Some(requests) = effects.take() else {
            return self.end("a change is too large or cannot be expressed as a command");
        };
        if !requests.is_empty() || transaction.is_some() {
            let change = Change::Effects(shard, requests, transaction);
            self.for_each(|feed| feed.add(&change));
        }
    }

    /// Ends all feeds. Their replicas reconnect for a full resynchronization.
    pub(in crate::shard) fn end(&self, why: &'static str) {
        self.for_each(|feed| feed.end(why));
    }

    /// Ends the feeds that began when the shard owned different slots. Writes from a slot's old and new owner are not
    /// ordered, and the new owner may have no replica on this node.
    #[cold]
    pub(in crate::shard) fn end_if_slots_changed(&self, owned: &SlotSet) {
        let list = self.list.lock();
        for feed in list.iter().filter(|(_, slots)| slots != owned).filter_map(|(feed, _)| feed.upgrade()) {
            feed.end("slots have moved to another shard");
        }
    }

    fn for_each(&self, visit: impl Fn(&Feed)) {
        let mut list = self.list.lock();
        list.retain(|(feed, _)| feed.upgrade().map(|feed| visit(&feed)).is_some());
        self.any.store(!list.is_empty(), Relaxed);
    }
}
