//! Feeds: the effects of applied entries, queued for Redis replicas.
//!
//! A feed has every change since its images were taken, or it has ended. The state machine never waits for one.

mod joining;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::command::effects::{Effects, request, word};
use crate::shard::locks::TransactionId;
use crate::types::{Db, ShardId, SlotSet};
use joining::{Joining, Requests};

/// The most skipped keys that a feed logs and counts.
const SKIPPED_MAX_KEYS: usize = 1000;

/// The stream of one Redis replica. All shards append to it.
pub struct Feed {
    state: Mutex<State>,
    max_bytes: usize,
    changed: Notify,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    taken_bytes: u64,
    joining: Joining,
    /// The shards that append to it.
    shards: BTreeSet<ShardId>,
    /// The database that the stream has selected.
    db: Option<Db>,
    /// The reason why nothing is appended any more.
    end: Option<&'static str>,
    /// Descriptions of the keys that the replica does not get.
    skipped: BTreeSet<String>,
}

impl State {
    fn skip(&mut self, what: &str) {
        if self.skipped.len() < SKIPPED_MAX_KEYS && self.skipped.insert(what.to_owned()) {
            tracing::warn!("a Redis replica does not get {what}");
        }
    }

    /// Several requests become a transaction.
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
        let requests = self.joining.release();
        self.append(&requests);
    }

    fn select(&mut self, db: Db) {
        if self.db.replace(db) != Some(db) {
            self.bytes.extend(request(&[b"SELECT", &word(db.0)]));
        }
    }
}

impl Feed {
    /// A feed that ends when more than `max_bytes` wait in it.
    pub fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), max_bytes, changed: Notify::new() })
    }

    /// Bytes that were ever appended.
    pub fn offset(&self) -> u64 {
        let mut state = self.state.lock();
        state.release();
        state.taken_bytes + (state.bytes.len() + state.joining.bytes) as u64
    }

    /// Reports a key that the replica could not load, once.
    pub fn skip(&self, what: &str) {
        self.state.lock().skip(what);
    }

    /// The number of keys that were reported.
    pub fn skipped_keys(&self) -> usize {
        self.state.lock().skipped.len()
    }

    /// Appends a request that concerns no database.
    pub fn push(&self, args: &[&[u8]]) {
        self.change(|state| state.bytes.extend(request(args)));
    }

    /// Waits for bytes and takes them.
    ///
    /// # Errors
    /// The reason why no more will come.
    pub async fn take(&self) -> Result<Vec<u8>, &'static str> {
        loop {
            {
                let mut state = self.state.lock();
                state.release();
                if !state.bytes.is_empty() {
                    state.taken_bytes += state.bytes.len() as u64;
                    return Ok(std::mem::take(&mut state.bytes));
                }
                state.end.map_or(Ok(()), Err)?;
            }
            self.changed.notified().await;
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        if state.end.is_none() {
            change(&mut state);
            if state.bytes.len() + state.joining.bytes > self.max_bytes {
                state.joining = Joining::default();
                (state.bytes, state.end) = (Vec::new(), Some("it is over its client-output-buffer-limit"));
            }
            self.changed.notify_one();
        }
    }
}

/// The feeds of a shard.
#[derive(Default)]
pub(in crate::shard) struct Feeds {
    any: AtomicBool,
    /// Each with the slots that the shard owned when it began.
    list: Mutex<Vec<(Weak<Feed>, SlotSet)>>,
}

impl Feeds {
    /// Whether there may be a feed. It becomes true only under the store's write lock.
    pub(in crate::shard) fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    pub(in crate::shard) fn add(&self, feed: &Arc<Feed>, shard: ShardId, owned: &SlotSet) {
        feed.state.lock().shards.insert(shard);
        let mut list = self.list.lock();
        list.retain(|(feed, _)| feed.strong_count() > 0);
        list.push((Arc::downgrade(feed), owned.clone()));
        self.any.store(true, Relaxed);
    }

    /// Moves effects to all feeds. Several become a transaction.
    #[cold]
    pub(in crate::shard) fn send(&self, effects: &mut Effects) {
        self.send_part(effects, None);
    }

    /// The same for what may be this shard's part of a transaction across shards.
    #[cold]
    pub(in crate::shard) fn send_part(&self, effects: &mut Effects, transaction: Option<(TransactionId, &[ShardId])>) {
        for what in effects.take_skipped() {
            self.change(|state| state.skip(&what));
        }
        let Some(requests) = effects.take() else {
            return self.end("a change is too large or cannot be expressed as a command");
        };
        if requests.is_empty() && transaction.is_none() {
            return;
        }
        self.change(|state| {
            let parts = |shards: &[ShardId]| shards.iter().filter(|shard| state.shards.contains(shard)).count();
            let whole = transaction.map(|(id, shards)| (id, parts(shards))).filter(|&(_, parts)| parts > 1);
            if whole.is_none() && state.joining.is_empty() {
                state.append(&requests);
            } else {
                state.joining.hold(std::ptr::from_ref(self).addr(), whole, requests.clone());
            }
        });
    }

    /// Ends all feeds. Their replicas come back for a new copy.
    pub(in crate::shard) fn end(&self, why: &'static str) {
        self.change(|state| state.end = Some(why));
    }

    /// Ends the feeds that began with other slots. Nothing orders the writes of a slot's old and new owner, and the new one
    /// may have no replica here.
    #[cold]
    pub(in crate::shard) fn end_unless_of(&self, owned: &SlotSet) {
        let list = self.list.lock();
        for feed in list.iter().filter(|(_, slots)| slots != owned).filter_map(|(feed, _)| feed.upgrade()) {
            feed.change(|state| state.end = Some("slots have moved to another shard"));
        }
    }

    fn change(&self, change: impl Fn(&mut State)) {
        let mut list = self.list.lock();
        list.retain(|(feed, _)| feed.upgrade().map(|feed| feed.change(&change)).is_some());
        self.any.store(!list.is_empty(), Relaxed);
    }
}
