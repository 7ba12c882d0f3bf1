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
//! # No wake-up is lost
//! A client is entered under the store's read lock, after the store was seen to have nothing for it; the machine notes a
//! change under the write lock. A change that happens while a client is being served is seen when the client goes back to
//! waiting: then its keys are looked at once more.

mod offers;
mod readers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::key_events::{KeyEvent, KeyIndex, KeySubscriber};
use crate::clock;
use crate::command::error::CROSS_SLOT;
use crate::command::streams::{has_work, stream_wait};
use crate::command::{CommandOutcome, Flags, Handler, ReadContext, Waiting};
use crate::limits::FORWARD_TIMEOUT;
use crate::raft::{Leadership, Role};
use crate::resp::ReplyBuffer;
use crate::shard::queue::command_batch::{CommandBatch, Mailbox, Step};
use crate::shard::{ExecuteOptions, Executed, SentTo, Shard, wait_done};
use crate::storage::store::Store;
use crate::storage::{EncodingSettings, Kind};
use crate::types::slot::slot_of;
use crate::types::{Db, NodeId, ReadPolicy, SlotSet};

/// Why a client stops waiting without having been served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unserved {
    /// Its time is over.
    TimedOut,
    /// Somebody called it off.
    Cancelled,
    /// This replica does not lead any more, or never did. Who does, if known.
    NotLeader(Option<NodeId>),
    /// The shard does not own the slot of its first key, or has given away another.
    Moved {
        /// Where to ask next.
        sent_to: SentTo,
        /// The shard owned the slot when the client came.
        has_waited: bool,
    },
}

/// What became of a request that may wait.
#[derive(Debug)]
pub enum Blocked {
    /// The reply, which may be cut.
    Served(ReplyBuffer),
    /// The answer is this error.
    Refused(&'static str),
    /// It stopped waiting.
    Unserved(Unserved),
}

/// Calls a waiting client off.
#[derive(Default)]
pub struct CallOff {
    done: AtomicBool,
    changed: Notify,
}

impl CallOff {
    /// Calls it off.
    pub fn call_off(&self) {
        self.done.store(true, Ordering::Release);
        self.changed.notify_waiters();
        self.changed.notify_one();
    }

    /// Whether it was called off.
    pub fn is_off(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }

    /// Waits until it is called off.
    pub async fn wait(&self) {
        while !self.is_off() {
            self.changed.notified().await;
        }
    }
}

/// Where a client stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It came just now, and has not tried.
    New,
    /// It waits.
    Idle,
    /// Its command is on its way.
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
    /// It has stopped waiting while it was being served.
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
    /// How many of the clients read streams.
    readers: usize,
    /// Those that time alone can serve: pending entries become idle enough for XREADGROUP with CLAIM.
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
pub(in crate::shard) struct BlockedClients {
    count: AtomicUsize,
    state: Mutex<State>,
    /// The queue was full when somebody should have been served.
    retry: AtomicBool,
    /// Shared by the clients that wait for a slot to be taken, until they have entered.
    pub(in crate::shard) arriving: tokio::sync::RwLock<()>,
}

impl BlockedClients {
    /// A key was changed; see [`Shard::serve_changed`].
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
    fn take_changed(&self) -> Vec<(Db, Vec<u8>)> {
        let mut state = self.state.lock();
        state.seen.clear();
        state.fresh.clear();
        state.drained.clear();
        std::mem::take(&mut state.changed)
    }

    /// Enters a client, behind all who wait, or in the place that it had before.
    fn enter(&self, client: BlockedClient, order: Option<u64>) -> u64 {
        let mut state = self.state.lock();
        let time = clock::now().0.unsigned_abs() << 20;
        let fresh = time.max(state.last_order + 1);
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

    /// A client leaves unless it is being served: what is popped for it would be nobody's. Answers whether it has left.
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

    /// A client goes on waiting; answers whether its keys are to be looked at again.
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
            KeyEvent::Changed(db, key) | KeyEvent::Expired(db, key) | KeyEvent::Evicted(db, key) => {
                self.note_change(db, key)
            }
            KeyEvent::Given(slots) => self.note_given(slots),
            // Clients wait at the leader, and a leader restores no snapshot.
            KeyEvent::Restored => {}
        }
    }
}

/// A client that waits; dropped, it waits no more.
struct Place<'a> {
    shard: &'a Arc<Shard>,
    order: u64,
    keys: Vec<(Db, Vec<u8>)>,
    mailbox: Arc<Mailbox>,
    wake: Arc<Notify>,
    given: Arc<Notify>,
    /// False for a reader of streams that had something to read at once: its `$` is not resolved.
    is_prepared: bool,
    /// Its command was executed here at least once.
    has_run: AtomicBool,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        // What it was to be served, or has left, is for the next. Readers take nothing.
        if self.shard.events.blocked.leave(self.order).is_some_and(|left| left.stage == Stage::Served && !left.is_read)
        {
            self.shard.serve_keys(&self.keys, None);
        }
    }
}

impl Shard {
    /// Number of keys that clients wait for here.
    pub fn waited_keys(&self) -> usize {
        self.events.blocked.state.lock().keys.len()
    }

    /// Serves who waits for keys that the last applied entry has changed.
    pub(in crate::shard) fn serve_changed(self: &Arc<Self>) {
        if self.events.blocked.any() {
            self.serve_keys(&self.events.blocked.take_changed(), None);
        }
    }

    /// Serves who could not be served for lack of room in the queue, and who may claim an idle entry by now.
    pub(in crate::shard) fn serve_again(self: &Arc<Self>) {
        if self.events.blocked.any() && self.events.blocked.retry.swap(false, Ordering::Relaxed) {
            self.serve_keys(&self.events.blocked.keys_of(&|_| true), None);
        } else if self.events.blocked.any() {
            self.serve_keys(&self.events.blocked.claimed_keys(), None);
        }
    }

    /// Serves who waits for keys, or `only` one of them, as far as they have something. Answers whether there was room in the queue.
    fn serve_keys(self: &Arc<Self>, keys: &[(Db, Vec<u8>)], only: Option<u64>) -> bool {
        if keys.is_empty() || !self.events.blocked.any() {
            return true;
        }
        if self.counters.import.is_held() {
            // A pop would take an element that the source still has.
            self.events.blocked.retry.store(true, Ordering::Relaxed);
            return true;
        }
        let shared = self.shared();
        let store = self.replica();
        let now = self.read_time(clock::now());
        let mut state = self.events.blocked.state.lock();
        let State { clients, keys: waiting, busy, readers, .. } = &mut *state;
        // Whether there is something for a reader of streams. That is a look at all its keys, and it may wait for each of these.
        let mut news: BTreeMap<u64, bool> = BTreeMap::new();
        for (db, key) in keys {
            let Some(orders) = waiting.get(*db, key) else { continue };
            let context = self.read_context(&store, &shared, *db, now);
            let (kind, mut left) = available(&context, key);
            if kind.is_none() && *readers == 0 {
                left = 0;
            }
            let busy_here: Vec<&BlockedClient> =
                busy.iter().filter(|&order| orders.contains(order)).filter_map(|order| clients.get(order)).collect();
            let mut busy_left = busy_here.len();
            let served = busy_here.into_iter().filter(|client| client.stage == Stage::Served);
            left = left.saturating_sub(served.clone().count());
            let mut groups: BTreeSet<Vec<u8>> = served.filter_map(|client| client.group.clone()).collect();
            // Who waits for an element comes before a newcomer. Readers of streams take nothing from each other.
            let takes = left > 0 && kind.is_some_and(|kind| kind != Kind::Stream);
            let first = only.filter(|_| !takes).unwrap_or(0);
            for order in orders.range(first..=only.unwrap_or(u64::MAX)) {
                if left == 0 && busy_left == 0 {
                    break;
                }
                let Some(client) = clients.get_mut(order) else { continue };
                busy_left -= usize::from(client.stage != Stage::Idle);
                if client.stage == Stage::Served {
                    client.again = true;
                    continue;
                }
                // The next of a group is looked at when the one before it is done.
                let is_idle = client.stage == Stage::Idle;
                if is_idle && client.group.as_ref().is_some_and(|group| groups.contains(group)) {
                    continue;
                }
                // At first a value of another kind is an answer too; so is, for a group's reader, a stream that is gone.
                let mut is_ready = || match &client.reads {
                    // A reader without a group waits on when the stream has become something else.
                    Some(step) => {
                        (kind == Some(Kind::Stream) || matches!(step.spec.handler, Handler::Write(_)))
                            && *news.entry(*order).or_insert_with(|| has_work(&context, &step.borrowed()))
                    }
                    None => left > 0 && kind == Some(client.kind),
                };
                if is_idle && !is_ready() {
                    continue;
                }
                if client.stage == Stage::New && kind.is_none() && client.kind != Kind::Stream {
                    continue;
                }
                if let Some(group) = client.group.clone().filter(|_| is_idle) {
                    groups.insert(group);
                }
                if !self.serve(client) {
                    self.events.blocked.retry.store(true, Ordering::Relaxed);
                    return false;
                }
                busy.insert(*order);
                left = left.saturating_sub(1);
            }
        }
        true
    }

    /// Lets a client's command run; answers whether there was room for it.
    fn serve(&self, client: &mut BlockedClient) -> bool {
        let options = client.options;
        if self.has_own_task(client) {
            client.wake.notify_one();
        } else if self.queue.submit(&client.batch, &client.mailbox, options.protocol, options.touch).is_err() {
            return false;
        }
        client.stage = Stage::Served;
        true
    }

    /// Whether a client's own task runs its command: it is a read, or reads one engine and changes another.
    fn has_own_task(&self, client: &BlockedClient) -> bool {
        client.is_read || self.executes_alone(&client.batch)
    }

    /// Executes a request that may wait, at the leader, and waits. `order` is the place that it had before, at this
    /// leader or the one before it. A reply beyond `reply_max_bytes` is cut; 0 is no limit.
    pub async fn execute_blocking(
        self: &Arc<Self>,
        batch: &mut CommandBatch,
        options: ExecuteOptions,
        deadline: Option<Instant>,
        order: &mut Option<u64>,
        call_off: &CallOff,
        reply_max_bytes: usize,
    ) -> Blocked {
        loop {
            if let Some(blocked) = self.wait_once(batch, options, deadline, order, call_off, reply_max_bytes).await {
                return blocked;
            }
        }
    }

    /// `None` when it is to be tried again from the beginning.
    async fn wait_once(
        self: &Arc<Self>,
        batch: &mut CommandBatch,
        options: ExecuteOptions,
        deadline: Option<Instant>,
        order: &mut Option<u64>,
        call_off: &CallOff,
        reply_max_bytes: usize,
    ) -> Option<Blocked> {
        if self.lifecycle.is_out_of_service() || !self.is_leader() || !self.read_barrier().await {
            return Some(self.not_leader());
        }
        // Who comes back to its place was let in before.
        if self.lacks_disk_for_batch(batch) && order.is_none() {
            return Some(Blocked::Refused(crate::shard::DISK_FULL));
        }
        let Some(step) = batch.single() else { return Some(Blocked::Refused("ERR this command cannot wait")) };
        let Some(waiting) = Waiting::of(step.spec, &step.borrowed()) else {
            return Some(Blocked::Refused("ERR this command cannot wait"));
        };
        if waiting.kind != Kind::Stream
            && let Some(error) = self.wrong_arguments(&step, options)
        {
            return Some(Blocked::Served(error));
        }
        let leadership = self.leadership();
        let keys: Vec<(Db, Vec<u8>)> =
            waiting.keys(step.spec, &step.borrowed()).into_iter().map(|key| (step.db, key.to_vec())).collect();
        let mut arriving = None;
        if let Some(slot) = keys.first().map(|(_, key)| slot_of(key)).filter(|&slot| !self.owns(slot)) {
            arriving = self.events.blocked.arriving.try_read().ok();
            self.wait_for_take(&[slot]).await;
        }
        if call_off.is_off() {
            // It went while nobody knew whether this replica leads.
            return Some(Blocked::Unserved(Unserved::Cancelled));
        }
        let makes_consumer = order.is_none() && group_of(&step).is_some();
        let (place, stage) = match self.block(batch, (step, waiting, keys), options, order, reply_max_bytes) {
            Ok(entered) => entered,
            Err(blocked) => return Some(blocked),
        };
        // Who is idle was found to have nothing when it entered. For the others, nobody has looked before the command has run.
        if stage == Stage::New {
            let timeout = clock::instant() + FORWARD_TIMEOUT;
            while !self.serve_keys(&place.keys, Some(place.order)) && !call_off.is_off() && clock::instant() < timeout {
                self.room().await;
            }
        }
        self.events.blocked.settle(place.order);
        drop(arriving);
        let blocked = self.wait_until_served(&place, batch, options, deadline, call_off, leadership).await;
        if makes_consumer && !place.has_run.load(Ordering::Relaxed) {
            // With a place it would not make the consumer at its next shard or leader either.
            *order = None;
        }
        blocked
    }

    /// Sends a client on to the leader, if one is known.
    fn not_leader(&self) -> Blocked {
        Blocked::Unserved(Unserved::NotLeader(self.leader().filter(|_| !self.is_leader())))
    }

    /// Sends a client on to the shard that got the slot of its first key.
    fn moved_away(&self, keys: &[(Db, Vec<u8>)], has_waited: bool) -> Unserved {
        let slot = keys.first().map(|(_, key)| slot_of(key));
        // If this shard has that slot, the client comes back and is told what is wrong.
        let sent_to = slot.and_then(|slot| if self.owns(slot) { Some(self.id) } else { self.sent_to(slot) });
        Unserved::Moved { sent_to: SentTo(sent_to), has_waited }
    }

    /// The reply to a request that fails on an empty store. There, only the arguments can be wrong.
    fn wrong_arguments(&self, step: &Step, options: ExecuteOptions) -> Option<ReplyBuffer> {
        let (mut nothing, now) = (Store::scratch(&EncodingSettings::DEFAULT), self.read_time(clock::now()));
        let mut replies = ReplyBuffer::default();
        let reply = replies.reply(options.protocol);
        let tried = self.run_steps(&mut nothing, now, 0, std::slice::from_ref(step), false, reply);
        matches!(tried, Ok((_, CommandOutcome::Failed(_)))).then_some(replies)
    }

    /// Enters a client among those who wait for its keys, if the shard owns them.
    fn block<'a>(
        self: &'a Arc<Self>,
        batch: &mut CommandBatch,
        (step, waiting, keys): (Step, Waiting, Vec<(Db, Vec<u8>)>),
        options: ExecuteOptions,
        order: &mut Option<u64>,
        reply_max_bytes: usize,
    ) -> Result<(Place<'a>, Stage), Blocked> {
        let mailbox = Mailbox::new();
        mailbox.set_tracker(batch.tracker);
        mailbox.limit_replies(reply_max_bytes);
        let is_read = batch.is_read_only();
        let (wake, given) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let group = group_of(&step);
        let mut is_prepared = true;
        // No entry is applied between the look at the keys and the entering.
        let store = self.replica();
        if !store.owns_all() {
            if keys.first().is_some_and(|(_, key)| !store.owns(slot_of(key))) {
                return Err(Blocked::Unserved(self.moved_away(&keys, false)));
            }
            // Keys of several slots were let in while one shard had all. It may not wait for all of them, as BLMOVE.
            if !batch.needs().are_owned(&store) {
                return Err(Blocked::Refused(CROSS_SLOT));
            }
        }
        let (mut stage, mut first, mut later, mut reads) = (Stage::New, None, None, None);
        if waiting.kind == Kind::Stream {
            let shared = self.shared();
            let context = self.read_context(&store, &shared, step.db, clock::now());
            let wait = stream_wait(&context, &step.borrowed()).ok().flatten();
            is_prepared = wait.is_some();
            reads = Some(Step { args: wait.map_or(step.args.clone(), |wait| wait.args), ..step });
            if let Some(step) = reads.as_ref().filter(|_| is_prepared) {
                if batch.is_read_only() {
                    *batch = batch_of(step);
                    stage = Stage::Idle;
                } else if order.is_some() && !may_claim(step) {
                    (first, stage) = (Some(batch_of(step)), Stage::Idle);
                } else {
                    // The consumer is made whether or not there is anything to read, once. So is a claimer's index,
                    // which this replica may lack.
                    later = Some(batch_of(step));
                }
            }
        }
        let client = BlockedClient {
            batch: first.unwrap_or_else(|| batch.clone()),
            reads,
            later,
            keys: keys.clone(),
            kind: waiting.kind,
            stage,
            options,
            mailbox: Arc::clone(&mailbox),
            wake: Arc::clone(&wake),
            given: Arc::clone(&given),
            is_read,
            again: false,
            is_speculative: false,
            is_leaving: false,
            group,
        };
        let order = *order.insert(self.events.blocked.enter(client, *order));
        Ok((
            Place { shard: self, order, keys, mailbox, wake, given, is_prepared, has_run: AtomicBool::new(false) },
            stage,
        ))
    }

    /// Waits until a client is served or stops waiting. `None` when it has to enter again.
    async fn wait_until_served(
        self: &Arc<Self>,
        place: &Place<'_>,
        batch: &mut CommandBatch,
        options: ExecuteOptions,
        deadline: Option<Instant>,
        call_off: &CallOff,
        mut leadership: watch::Receiver<Leadership>,
    ) -> Option<Blocked> {
        let options = ExecuteOptions { policy: ReadPolicy::Lease, ..options };
        let mut replies = ReplyBuffer::default();
        let mut end: Option<Unserved> = None;
        loop {
            if let Some(end) = end.filter(|_| self.events.blocked.leave_at_rest(place.order)) {
                return Some(Blocked::Unserved(end));
            }
            let due = async {
                match deadline {
                    Some(at) if end.is_none() => tokio::time::sleep_until(at.into()).await,
                    _ => std::future::pending().await,
                }
            };
            let called_off = async {
                if end.is_some() {
                    std::future::pending::<()>().await;
                }
                call_off.wait().await;
            };
            let other_leads = async {
                let _ = leadership.wait_for(|now| now.role != Role::Leader).await;
                // Asked afterwards: the shard may have joined a cluster during the wait.
                if end.is_some() || !self.is_replicated() {
                    std::future::pending::<()>().await;
                }
            };
            let outcome = tokio::select! {
                biased;
                outcome = wait_done(&place.mailbox, &mut replies) => outcome,
                () = place.wake.notified() => match self.execute(batch, &place.mailbox, options).await {
                    Executed::Done(done) => {
                        replies = done.bytes;
                        Some(done.outcome)
                    }
                    Executed::Refused(text) => return Some(Blocked::Refused(text)),
                    Executed::NotLeader(_) | Executed::Moved(_) => None,
                },
                () = due => {
                    end = Some(Unserved::TimedOut);
                    continue;
                }
                () = called_off => {
                    end = Some(Unserved::Cancelled);
                    continue;
                }
                () = place.given.notified(), if end.is_none() => {
                    end = Some(self.moved_away(&place.keys, true));
                    continue;
                }
                () = other_leads => {
                    end = Some(Unserved::NotLeader(self.leader()));
                    continue;
                }
            };
            let Some(outcome) = outcome else {
                let is_moved = self.moved(batch).is_some();
                return Some(if is_moved {
                    Blocked::Unserved(self.moved_away(&place.keys, true))
                } else {
                    self.not_leader()
                });
            };
            place.has_run.store(true, Ordering::Relaxed);
            // A value of another kind is no answer then, unless it still is one when it is looked at.
            let is_refused = self.events.blocked.was_speculative(place.order) && outcome.is_wrong_type();
            if !is_refused && !matches!(outcome, CommandOutcome::Nothing) {
                return Some(Blocked::Served(replies));
            }
            replies = ReplyBuffer::default();
            if let Some(end) = end {
                // There was nothing after all. Until it has left, it counts as served, so that nobody serves it again.
                return Some(Blocked::Unserved(end));
            }
            if !place.is_prepared {
                // What there was is gone again. What `$` stands for is still to be found out.
                return None;
            }
            if self.events.blocked.set_idle(place.order) || is_refused {
                self.serve_keys(&place.keys, None);
            }
        }
    }
}

/// A batch of one command.
fn batch_of(step: &Step) -> CommandBatch {
    let mut batch = CommandBatch::default();
    batch.push(step.spec, step.db, &step.borrowed());
    batch
}

/// Whether a read of streams may have the option CLAIM.
fn may_claim(step: &Step) -> bool {
    step.args.iter().any(|arg| arg.eq_ignore_ascii_case(b"CLAIM"))
}

/// The consumer group of a write that waits for a stream.
fn group_of(step: &Step) -> Option<Vec<u8>> {
    let at = step.args.iter().position(|arg| arg.eq_ignore_ascii_case(b"group"));
    let consumes = step.spec.flags.has(Flags::WRITE) && step.spec.waits.is_some_and(|waits| waits.kind == Kind::Stream);
    at.filter(|_| consumes).and_then(|at| step.args.get(at + 1)).cloned()
}

/// The kind of a key's value, and how many clients it has something for.
fn available(context: &ReadContext<'_>, key: &[u8]) -> (Option<Kind>, usize) {
    let kind = context.meta(key).ok().flatten().map(|meta| meta.kind);
    let len = match kind {
        Some(Kind::List) => context.list(key).map(|list| list.map_or(0, |list| list.len())),
        Some(Kind::Zset) => context.zset(key).map(|zset| zset.map_or(0, |zset| zset.len())),
        _ => return (kind, usize::MAX),
    };
    (kind, len.ok().and_then(|len| usize::try_from(len).ok()).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_was_changed_often_is_looked_at_once() {
        let blocked = BlockedClients::default();
        let key = |name: &[u8]| (Db(0), name.to_vec());
        for name in [b"a", b"b"] {
            blocked.state.lock().keys.entry(Db(0), name).insert(1);
        }
        for name in [b"b", b"b", b"c", b"a", b"b"] {
            blocked.note_change(Db(0), name);
        }
        assert_eq!(blocked.take_changed(), [key(b"b"), key(b"a")], "nobody waits for c");
        assert!(blocked.take_changed().is_empty());
    }
}
