//! Clients that are blocked until a key has data to pop or read.
//!
//! Blocked clients wait in the leader's memory and are not replicated. When one of a client's keys changes, the leader
//! proposes the client's command as an ordinary write, or executes it as a read if it is an XREAD. So waiting costs a
//! few hundred bytes. Except for XREADGROUP's first attempt, nothing is logged until the client may be served.
//!
//! # Order
//! The clients of a key are served in arrival order. While a client is being served, its write is in the shard's queue
//! or in flight. Apart from first attempts and offers, no more clients of a key are served at once than it has
//! elements. If another client takes the element first, the write returns nil, and the client keeps its position.
//!
//! Redis serves a blocked client immediately after the request that made its key ready. To match that, a log entry
//! carries the commands of the clients that its writes may serve (`offers`), and the state machine replies to XREAD
//! clients between requests (`readers`). All other clients are checked after the entry.
//!
//! # Migrating slots
//! When the shard gives a slot away, the clients that wait for its keys are redirected with their queue positions. At
//! the target they wait for the hand-over to finish, and register again before the writes that waited for it run.
//!
//! # Locks
//! A client whose command hits a lock keeps its position and its right to an element. It takes a ticket in the waiting
//! line of [`locks`](crate::shard::locks), and its command is resubmitted when the lock is released.
//!
//! # No lost wake-ups
//! A client is registered under the store's read lock, and its keys are checked under the same lock or afterwards. The
//! state machine records changes under the write lock. If a key changes while a client is being served, the client's
//! keys are checked again before it resumes waiting.

pub(in crate::shard) mod claims;
pub(in crate::shard) mod offers;
pub(in crate::shard) mod probes;
mod readers;
mod request;
mod serving;
#[cfg(test)]
mod tests;
pub(in crate::shard) mod yielding;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::key_events::{KeyEvent, KeyIndex, KeySubscriber};
use crate::command::CommandOutcome;
use crate::resp::ReplyBuffer;
use crate::shard::ExecuteOptions;
use crate::shard::queue::Offer;
use crate::shard::queue::command_batch::{CommandBatch, Step};
use crate::shard::queue::mailbox::Mailbox;
use crate::storage::Kind;
use crate::types::slot::slot_of;
use crate::types::{Db, SlotSet};
pub(crate) use request::Unserved;
pub use request::{Blocked, CallOff};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Just registered; the command has not been tried yet.
    New,
    Idle,
    /// The client's command is queued, in flight or waiting for a lock.
    Served,
}

struct BlockedClient {
    batch: CommandBatch,
    /// The command, if the client reads streams.
    reads: Option<Step>,
    /// For XREADGROUP: the form of the command that replaces `batch` after the first attempt.
    later: Option<CommandBatch>,
    keys: Vec<(Db, Vec<u8>)>,
    kind: Kind,
    stage: Stage,
    options: ExecuteOptions,
    mailbox: Arc<Mailbox>,
    /// Wakes the client's task, which then runs the command itself.
    wake: Arc<Notify>,
    /// Notifies the client's task that the shard has given away the slot of one of its keys.
    given: Arc<Notify>,
    /// Whether the command is a read, which is not logged.
    is_read: bool,
    /// How many elements the command may take from a value on disk, if it takes more than one.
    disk_elements: u64,
    /// Whether a key changed while the client was being served, so that its keys must be checked again.
    again: bool,
    /// Whether the client stopped waiting while it was being served, or is making a final attempt.
    is_leaving: bool,
    /// The consumer group, for XREADGROUP. Clients of the same group compete for the same entries.
    group: Option<Vec<u8>>,
}

#[derive(Default)]
struct State {
    clients: BTreeMap<u64, BlockedClient>,
    /// The clients that are not idle. Usually few, however many clients wait.
    busy: BTreeSet<u64>,
    keys: KeyIndex<BTreeSet<u64>>,
    /// The keys changed by the entry being applied, ordered by first change.
    changed: Vec<(Db, Vec<u8>)>,
    /// Deduplicates `changed`, because an entry may change a key thousands of times.
    seen: BTreeSet<(Db, Vec<u8>)>,
    last_order: u64,
    claims: claims::Claims,
    /// The number of clients that read streams.
    readers: usize,
    /// Clients in XREADGROUP with CLAIM. They can become ready without a write, as pending entries become idle.
    claimers: BTreeSet<u64>,
    /// Changed keys whose XREAD clients the state machine has not checked yet.
    fresh: BTreeSet<(Db, Vec<u8>)>,
    /// Keys whose XREAD clients have all been served during the current entry.
    drained: BTreeSet<(Db, Vec<u8>)>,
}

impl State {
    fn note_change(&mut self, db: Db, key: &[u8]) {
        if self.keys.get(db, key).is_none() {
            return;
        }
        if self.readers > 0 {
            self.fresh.insert((db, key.to_vec()));
        }
        if self.seen.insert((db, key.to_vec())) {
            self.changed.push((db, key.to_vec()));
        }
    }
}

#[derive(Default)]
pub(crate) struct BlockedClients {
    count: AtomicUsize,
    state: Mutex<State>,
    has_claims: AtomicBool,
    /// Set when a full queue or an import kept a client from being served. The ticker then checks all keys again.
    retry: AtomicBool,
    /// Read-locked by clients that wait for a slot's hand-over, until they are registered. Batches that waited for a
    /// hand-over take the write lock, so that they run after these clients.
    pub(in crate::shard) arriving: tokio::sync::RwLock<()>,
}

impl BlockedClients {
    fn note_change(&self, db: Db, key: &[u8]) {
        self.state.lock().note_change(db, key);
    }

    /// Notifies the clients that wait for keys in `slots` to retry on another shard.
    fn note_given(&self, slots: &SlotSet) {
        for client in self.state.lock().clients.values() {
            if client.keys.iter().any(|(_, key)| slots.contains(slot_of(key))) {
                client.given.notify_one();
            }
        }
    }

    /// Returns the keys changed since the last call, deduplicated because checking a key iterates over its clients.
    pub(in crate::shard) fn take_changed(&self) -> Vec<(Db, Vec<u8>)> {
        let mut state = self.state.lock();
        state.seen.clear();
        state.fresh.clear();
        state.drained.clear();
        std::mem::take(&mut state.changed)
    }

    /// Registers a client at its previous position `order` if that is free, or else last. Returns the position.
    fn enter(&self, client: BlockedClient, order: Option<u64>) -> u64 {
        let mut state = self.state.lock();
        let fresh = claims::arrival_order().max(state.last_order + 1);
        let order = order.filter(|order| !state.clients.contains_key(order)).unwrap_or(fresh);
        state.last_order = state.last_order.max(order);
        for (db, key) in &client.keys {
            state.keys.entry(*db, key).insert(order);
        }
        if client.stage != Stage::Idle {
            state.busy.insert(order);
        }
        state.readers += usize::from(client.reads.is_some());
        state.drained.clear();
        if client.reads.as_ref().is_some_and(may_claim) {
            state.claimers.insert(order);
        }
        state.clients.insert(order, client);
        self.count.store(state.clients.len(), Ordering::Relaxed);
        order
    }

    fn leave(&self, order: u64) -> Option<BlockedClient> {
        self.remove(&mut self.state.lock(), order)
    }

    /// Removes a client and returns true, unless it is being served. Removing it then could lose a popped element, so
    /// it is only marked as leaving.
    fn leave_unless_served(&self, order: u64) -> bool {
        let mut state = self.state.lock();
        if let Some(client) = state.clients.get_mut(&order).filter(|client| client.stage == Stage::Served) {
            client.is_leaving = true;
            return false;
        }
        self.remove(&mut state, order);
        true
    }

    fn remove(&self, state: &mut State, order: u64) -> Option<BlockedClient> {
        let client = state.clients.remove(&order)?;
        state.busy.remove(&order);
        state.claimers.remove(&order);
        state.readers -= usize::from(client.reads.is_some());
        self.count.store(state.clients.len(), Ordering::Relaxed);
        for (db, key) in &client.keys {
            state.keys.remove(*db, key, |orders| {
                orders.remove(&order);
                orders.is_empty()
            });
        }
        Some(client)
    }

    /// Returns a client to waiting. Returns whether its keys must be checked again.
    fn set_idle(&self, order: u64) -> bool {
        let mut state = self.state.lock();
        state.busy.remove(&order);
        let Some(client) = state.clients.get_mut(&order) else { return false };
        client.stage = Stage::Idle;
        if let Some(batch) = client.later.take() {
            client.batch = batch;
        }
        std::mem::take(&mut client.again)
    }

    /// Marks a newly registered client as idle, without a first attempt.
    fn settle(&self, order: u64) {
        let mut state = self.state.lock();
        if let Some(client) = state.clients.get_mut(&order)
            && client.stage == Stage::New
        {
            client.stage = Stage::Idle;
            state.busy.remove(&order);
        }
    }

    pub(crate) fn waited_keys(&self) -> usize {
        self.state.lock().keys.len()
    }

    /// Takes back the offers of an applied entry: its unserved clients resume waiting, unless they are leaving.
    pub(in crate::shard) fn take_back_offers(&self, offers: Vec<Offer>) {
        for Offer { order, submitted } in offers.into_iter().filter(|offer| !offer.submitted.is_answered()) {
            let mut state = self.state.lock();
            let client = state.clients.get_mut(&order).filter(|it| Arc::ptr_eq(&it.mailbox, &submitted.mailbox));
            let Some(client) = client.filter(|client| !client.is_leaving) else {
                drop(state);
                submitted.deliver(ReplyBuffer::default(), CommandOutcome::Nothing).into_iter().for_each(Waker::wake);
                continue;
            };
            client.stage = Stage::Idle;
            let changed = if std::mem::take(&mut client.again) { client.keys.clone() } else { Vec::new() };
            changed.iter().for_each(|(db, key)| state.note_change(*db, key));
            state.busy.remove(&order);
            submitted.dismiss();
        }
    }
}

impl KeySubscriber for BlockedClients {
    #[inline]
    fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    fn has(&self, db: Db, key: &[u8]) -> bool {
        self.state.lock().keys.get(db, key).is_some()
    }

    fn keys_of(&self, wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        self.state.lock().keys.keys_of(wanted)
    }

    fn hear(&self, event: KeyEvent<'_>) {
        match event {
            // Expiry counts too, because XREADGROUP gets a reply when its stream expires.
            KeyEvent::Changed(db, key)
            | KeyEvent::StreamMetadata(db, key)
            | KeyEvent::Expired(db, key)
            | KeyEvent::Evicted(db, key) => self.note_change(db, key),
            KeyEvent::Given(slots) => self.note_given(slots),
            // Clients wait only at the leader, and a leader never restores a snapshot.
            KeyEvent::Restored => {}
        }
    }
}

/// Returns whether a stream read may have the CLAIM option.
fn may_claim(step: &Step) -> bool {
    crate::command::streams::asks_to_claim(&step.borrowed())
}
