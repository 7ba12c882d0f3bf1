//! Clients that wait for a key to have something to pop or to read.
//!
//! They wait at the leader, outside of the log. Nothing of them is replicated: what they wait for is served by an
//! ordinary write, proposed for them when a key they wait for has been changed by an applied entry. So a client that
//! waits costs a few hundred bytes here, and one log entry when it is served.
//!
//! # Order
//! The clients of a key are served in the order in which they came, whichever of its keys a client is served from. A
//! client that is being served has its write in the shard's queue; for each key there are never more of these than the
//! key has elements. If another client took the element meanwhile the write answers nil, and the client waits on *in its
//! place*.
//!
//! Redis serves a waiting client right behind the request that made its key ready. For that, a log entry carries the commands
//! of the clients that its writes may serve (`offers`), and the state machine answers readers of streams in between
//! (`readers`). Whoever is left is looked at after the entry.
//!
//! # Slots that migrate
//! When the shard gives a slot away, the clients that wait for its keys are sent on with their places in the order. At the
//! target they wait for the hand-over's end, and enter before the writes that have waited for it too.
//!
//! # Locked slots
//! A client whose command meets a lock keeps its place and its claim to an element. It takes a ticket in the line of
//! [`locks`](crate::shard::locks), and its command is submitted again when its slots are unlocked.
//!
//! # No wake-up is lost
//! A client is entered under the store's read lock, after the store was seen to have nothing for it; the machine notes a
//! change under the write lock. A change that happens while a client is being served is seen when the client goes back to
//! waiting: then its keys are looked at once more.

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
pub use request::{Blocked, CallOff, Unserved};

/// Where a client stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It came just now, and has not tried.
    New,
    /// It waits.
    Idle,
    /// Its command is in flight.
    Served,
}

struct BlockedClient {
    batch: CommandBatch,
    /// What a reader of streams asks for.
    reads: Option<Step>,
    /// What it runs from the second time on.
    later: Option<CommandBatch>,
    keys: Vec<(Db, Vec<u8>)>,
    kind: Kind,
    stage: Stage,
    options: ExecuteOptions,
    mailbox: Arc<Mailbox>,
    /// Wakes its task, which then runs the command by itself.
    wake: Arc<Notify>,
    /// Tells its task that the shard has given away a slot of its keys.
    given: Arc<Notify>,
    /// It is a read, which is not in the log.
    is_read: bool,
    /// A key was changed while it was being served.
    again: bool,
    /// It is being served although nobody knows yet whether there is something for it.
    is_speculative: bool,
    /// It has stopped waiting while it was being served, or takes a last look.
    is_leaving: bool,
    /// Clients with the same name cannot be served at the same time: they read a stream in the same group.
    group: Option<Vec<u8>>,
}

#[derive(Default)]
struct State {
    clients: BTreeMap<u64, BlockedClient>,
    /// Those of them that are not idle: few, however many wait.
    busy: BTreeSet<u64>,
    keys: KeyIndex<BTreeSet<u64>>,
    /// Keys that were changed by the entry being applied, in the order of their first changes.
    changed: Vec<(Db, Vec<u8>)>,
    /// The same keys: an entry may change one thousands of times.
    seen: BTreeSet<(Db, Vec<u8>)>,
    last_order: u64,
    claims: claims::Claims,
    /// How many of the clients read streams.
    readers: usize,
    /// Those that can become ready without a write: pending entries become idle enough for XREADGROUP with CLAIM.
    claimers: BTreeSet<u64>,
    /// Changed keys whose readers the state machine has not looked at yet.
    fresh: BTreeSet<(Db, Vec<u8>)>,
    /// Keys of which it has answered all readers in this entry.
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

/// The waiting clients of a shard.
#[derive(Default)]
pub struct BlockedClients {
    count: AtomicUsize,
    state: Mutex<State>,
    has_claims: AtomicBool,
    /// The queue was full when somebody should have been served.
    retry: AtomicBool,
    /// Shared by the clients that wait for a slot to be taken, until they have entered.
    pub(in crate::shard) arriving: tokio::sync::RwLock<()>,
}

impl BlockedClients {
    /// A key was changed; see `Shard::serve_changed`.
    fn note_change(&self, db: Db, key: &[u8]) {
        self.state.lock().note_change(db, key);
    }

    /// Tells the clients that wait for keys in slots to go on elsewhere.
    fn note_given(&self, slots: &SlotSet) {
        for client in self.state.lock().clients.values() {
            if client.keys.iter().any(|(_, key)| slots.contains(slot_of(key))) {
                client.given.notify_one();
            }
        }
    }

    /// The keys that were changed since it was asked last, each once: a look at one goes through the clients that wait for it.
    pub(in crate::shard) fn take_changed(&self) -> Vec<(Db, Vec<u8>)> {
        let mut state = self.state.lock();
        state.seen.clear();
        state.fresh.clear();
        state.drained.clear();
        std::mem::take(&mut state.changed)
    }

    /// Enters a client, behind all who wait, or in the place that it had before.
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

    /// A client leaves unless it is being served: what is popped for it would be nobody's. Returns whether it has left.
    fn leave_at_rest(&self, order: u64) -> bool {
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

    /// A client goes on waiting; returns whether its keys are to be looked at again.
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

    /// Whether a client was served before anybody knew that there was something for it.
    fn was_speculative(&self, order: u64) -> bool {
        self.state.lock().clients.get_mut(&order).is_some_and(|client| std::mem::take(&mut client.is_speculative))
    }

    /// A client that came just now has nothing to try.
    fn settle(&self, order: u64) {
        let mut state = self.state.lock();
        if let Some(client) = state.clients.get_mut(&order)
            && client.stage == Stage::New
        {
            client.stage = Stage::Idle;
            state.busy.remove(&order);
        }
    }

    /// Number of keys that clients wait for here.
    pub fn waited_keys(&self) -> usize {
        self.state.lock().keys.len()
    }

    /// Lets the clients that an applied entry has not served wait on.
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
            // A client that reads a stream in a group is answered when the stream has expired.
            KeyEvent::Changed(db, key)
            | KeyEvent::StreamMetadata(db, key)
            | KeyEvent::Expired(db, key)
            | KeyEvent::Evicted(db, key) => self.note_change(db, key),
            KeyEvent::Given(slots) => self.note_given(slots),
            // Clients wait at the leader, and a leader restores no snapshot.
            KeyEvent::Restored => {}
        }
    }
}

/// Whether a read of streams may have the option CLAIM.
fn may_claim(step: &Step) -> bool {
    crate::command::streams::asks_to_claim(&step.borrowed())
}
