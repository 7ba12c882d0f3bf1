//! The wait queues of this node's clients that block on keys in several slots.
//!
//! Each [`Topic`] has a queue and at most one poller. When the poller finds data, it wakes the first client, waits for
//! that client to finish, and probes again. So elements are delivered in order of arrival, and one element wakes one
//! client.
//!
//! A new client does not overtake waiting ones. If there are enough elements for it too, it is *deferred*: it waits for
//! the earlier clients, and then runs together with the other deferred clients. Otherwise the workers of a full list
//! would keep running one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock;
use crate::command::CommandSpec;
use crate::shard::{PATIENCE, QueuePosition, arrival_order};
use crate::stats::awaited::KeyHash;
use crate::types::{Db, Slot};

/// The queue position, behind all other clients, of those whose probes or attempts have run for over `PATIENCE`.
pub(super) const OVERDUE: u64 = QueuePosition::NOBODY - 1;

/// The subject of a wait: a key and its expected type, and for a stream also the ID and any consumer group.
pub(super) struct Topic {
    /// The database, and a blocking command that waits for this topic alone. Competing clients have the same name.
    pub(super) name: Name,
    pub(super) spec: &'static CommandSpec,
    pub(super) slot: Slot,
    pub(super) key: KeyHash,
}

type Name = Arc<(Db, Vec<Vec<u8>>)>;

struct Member {
    topics: Vec<Arc<Topic>>,
    wake: Arc<Notify>,
    /// The start of the client's probes or attempt; `None` while the client waits.
    busy_since: Option<Instant>,
    /// The client has found all its keys empty at least once.
    has_slept: bool,
    /// The index in `topics` of the topic that woke the client.
    woken_by: Option<usize>,
}

impl Member {
    /// Returns whether the client has been busy for too long, perhaps at another shard. It then blocks no later client.
    fn is_overdue(&self, now: Instant) -> bool {
        self.busy_since.is_some_and(|since| now.saturating_duration_since(since) >= PATIENCE)
    }
}

#[derive(Default)]
struct Queue {
    /// The members' arrival orders.
    members: BTreeSet<u64>,
    /// The members that have found their keys empty, or are deferred. New clients must not overtake them.
    waiters: BTreeSet<u64>,
    /// Notifies the poller that a member has left or is waiting again.
    settled: Arc<Notify>,
    has_poller: bool,
}

#[derive(Default)]
struct State {
    last_order: u64,
    members: BTreeMap<u64, Member>,
    queues: BTreeMap<Name, Queue>,
}

#[derive(Default)]
pub(in crate::server) struct WaitQueues(Mutex<State>);

impl WaitQueues {
    /// Appends a client to the queues of its topics. The client starts out busy.
    pub(super) fn enter(&self, topics: Vec<Arc<Topic>>) -> QueueTicket<'_> {
        let (mut state, wake) = (self.0.lock(), Arc::new(Notify::new()));
        state.last_order = arrival_order().max(state.last_order + 1);
        let order = state.last_order;
        for topic in &topics {
            state.queues.entry(Arc::clone(&topic.name)).or_default().members.insert(order);
        }
        let member = Member {
            topics,
            wake: Arc::clone(&wake),
            busy_since: Some(clock::instant()),
            has_slept: false,
            woken_by: None,
        };
        state.members.insert(order, member);
        QueueTicket { queues: self, order, wake }
    }

    pub(super) fn count(&self) -> usize {
        self.0.lock().queues.len()
    }

    /// Returns the position of a topic's first waiter. After `None`, the poller must exit.
    pub(super) fn first_waiter(&self, topic: &Topic) -> Option<u64> {
        let mut state = self.0.lock();
        let (State { members, queues, .. }, now) = (&mut *state, clock::instant());
        let queue = queues.get_mut(&topic.name)?;
        let first = queue.waiters.iter().copied().find(|order| !members[order].is_overdue(now));
        // Overdue clients keep their poller running, but rank after all other clients.
        let first = first.or(queue.waiters.first().map(|_| OVERDUE));
        queue.has_poller = first.is_some();
        if queue.members.is_empty() {
            state.queues.remove(&topic.name);
        }
        first
    }

    /// Wakes up to `elements` clients of a topic, in order of arrival. Returns a signal that is notified when a client
    /// leaves or waits again, or `None` if no waiter has a queue position up to `before`.
    pub(super) fn wake(&self, topic: &Topic, elements: usize, before: u64) -> Option<Arc<Notify>> {
        let (mut state, now) = (self.0.lock(), clock::instant());
        let State { members, queues, .. } = &mut *state;
        let queue =
            queues.get(&topic.name).filter(|queue| queue.waiters.first().is_some_and(|&first| first <= before))?;
        let settled = Arc::clone(&queue.settled);
        let (mut rank, mut deferred) = (0, Vec::new());
        for order in &queue.members {
            let Some(member) = members.get_mut(order).filter(|member| !member.is_overdue(now)) else { continue };
            // Readers do not consume elements, so they can run together.
            let runs_alone = member.has_slept && topic.spec.is_write();
            if rank == elements || (runs_alone && rank > 0) {
                break;
            }
            if member.busy_since.is_none() {
                member.busy_since = Some(now);
                member.woken_by = member.topics.iter().position(|it| it.name == topic.name);
                member.wake.notify_one();
                if !member.has_slept {
                    deferred.extend(member.topics.iter().map(|topic| (Arc::clone(&topic.name), *order)));
                }
            }
            if runs_alone {
                break;
            }
            rank += 1;
        }
        for (name, order) in deferred {
            if let Some(queue) = queues.get_mut(&name) {
                queue.waiters.remove(&order);
            }
        }
        Some(settled)
    }
}

/// A client's position in the queues of its keys. Dropping the ticket lets the next client run.
pub(super) struct QueueTicket<'a> {
    queues: &'a WaitQueues,
    pub(super) order: u64,
    wake: Arc<Notify>,
}

impl QueueTicket<'_> {
    /// Counts the earlier waiters for one of the client's keys that are not overdue, up to `most`; 0 for a read.
    pub(super) fn ahead(&self, position: usize, most: usize) -> usize {
        let (state, now) = (self.queues.0.lock(), clock::instant());
        let topic = &state.members[&self.order].topics[position];
        if !topic.spec.is_write() {
            return 0;
        }
        let earlier = state.queues[&topic.name].waiters.range(..self.order);
        earlier.filter(|&order| !state.members[order].is_overdue(now)).take(most).count()
    }

    /// Marks the client as waiting. Returns the topics for which the caller must start a poller.
    pub(super) fn rest(&self, is_deferred: bool) -> Vec<Arc<Topic>> {
        let mut state = self.queues.0.lock();
        let State { members, queues, .. } = &mut *state;
        let mut unpolled = Vec::new();
        let Some(member) = members.get_mut(&self.order) else { return unpolled };
        (member.busy_since, member.has_slept) = (None, !is_deferred);
        for topic in &member.topics {
            let Some(queue) = queues.get_mut(&topic.name) else { continue };
            queue.waiters.insert(self.order);
            if std::mem::replace(&mut queue.has_poller, true) {
                queue.settled.notify_one();
            } else {
                unpolled.push(Arc::clone(topic));
            }
        }
        unpolled
    }

    /// Waits until the client is woken. Returns the position of the key that has an element.
    pub(super) async fn woken(&self) -> Option<usize> {
        self.wake.notified().await;
        self.queues.0.lock().members.get_mut(&self.order)?.woken_by.take()
    }
}

impl Drop for QueueTicket<'_> {
    fn drop(&mut self) {
        let mut state = self.queues.0.lock();
        let Some(member) = state.members.remove(&self.order) else { return };
        for topic in &member.topics {
            let Some(queue) = state.queues.get_mut(&topic.name) else { continue };
            queue.members.remove(&self.order);
            queue.waiters.remove(&self.order);
            if queue.has_poller {
                queue.settled.notify_one();
            } else if queue.members.is_empty() {
                state.queues.remove(&topic.name);
            }
        }
    }
}
