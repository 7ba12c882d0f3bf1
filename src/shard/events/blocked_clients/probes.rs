//! Probes check whether a key has data for a blocking command whose keys are in several slots.
//!
//! Such a client waits on its own node. A probe pops nothing and is not logged. It may wait until there is data, and it
//! returns the key's state rather than a change. So a lost probe can simply be retried, at any leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::claims::{IdleClaim, PATIENCE, QueuePosition, claim};
use super::may_claim;
use super::serving::available;
use super::yielding::Contested;
use crate::clock;
use crate::codec::{Decode, Encode};
use crate::command::streams::{consumer_group, has_work, stream_wait};
use crate::command::{Waiting, find};
use crate::limits::LOCK_WAIT_MAX;
use crate::raft::Role;
use crate::resp::Protocol;
use crate::shard::events::key_events::{KeyEvent, KeyIndex, KeySubscriber};
use crate::shard::locks::{LockName, Mode};
use crate::shard::queue::command_batch::Step;
use crate::shard::{SentTo, Shard};
use crate::storage::Kind;
use crate::storage::store::Store;
use crate::types::slot::slot_of;
use crate::types::{Db, NodeId, Slot};

pub(crate) const PROBE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Polling interval for a key that may become ready without a write, or that an earlier client waits for.
const RECHECK: Duration = Duration::from_millis(100);

/// A request to the leader of a key's shard. Requests and responses are sent over the bus.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Probe {
    pub(crate) db: Db,
    /// A blocking command on a single key, or [just a key](Self::of_claims).
    pub(crate) args: Vec<Vec<u8>>,
    /// Whether this is the client's first probe. If so, bad arguments and wrong types are errors, and `$` is resolved.
    pub(crate) is_first: bool,
    /// How long to wait for data.
    pub(crate) wait_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Finding {
    Nothing,
    /// The first probe of a stream found nothing. The command must wait for entries after this ID.
    NothingAfter(Vec<u8>),
    /// The number of elements, at least one. For a stream this is `usize::MAX`: the command will return data or fail.
    Elements(usize),
    Error,
    /// Replaces `Elements` for a probe with a claim. Adds the queue position of the first competing client, or `NOBODY`
    /// if there is none or `PATIENCE` ran out. The node may serve its clients that are before that position.
    Granted(usize, u64),
    /// The response to [`Probe::of_claims`]: the earliest waiting position, or `NOBODY` if the key has no claim.
    FirstWaiter(u64),
}

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Probed {
    /// The probe's result. A key's value is checked only while it is unlocked.
    Found(Finding),
    /// This replica is not the leader. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// The shard does not own the key's slot.
    Moved(SentTo),
    /// Timed out waiting for the key to be unlocked.
    Locked,
}

#[derive(Default)]
pub(in crate::shard) struct Probes {
    count: AtomicUsize,
    last_number: AtomicU64,
    keys: Mutex<KeyIndex<BTreeMap<u64, Arc<Notify>>>>,
}

impl Probes {
    fn subscribe<'a>(&'a self, db: Db, key: &'a [u8], changed: &Arc<Notify>) -> Subscription<'a> {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed);
        self.keys.lock().entry(db, key).insert(number, Arc::clone(changed));
        self.count.fetch_add(1, Ordering::Relaxed);
        Subscription { probes: self, db, key, number }
    }

    pub(super) fn wake(&self, db: Db, key: &[u8]) {
        if let Some(probes) = self.keys.lock().get(db, key) {
            probes.values().for_each(|changed| changed.notify_one());
        }
    }
}

impl KeySubscriber for Probes {
    #[inline]
    fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    fn has(&self, db: Db, key: &[u8]) -> bool {
        self.any() && self.keys.lock().get(db, key).is_some()
    }

    fn keys_of(&self, wanted: &dyn Fn(Db) -> bool) -> Vec<(Db, Vec<u8>)> {
        self.keys.lock().keys_of(wanted)
    }

    fn hear(&self, event: KeyEvent<'_>) {
        match event {
            KeyEvent::Changed(db, key)
            | KeyEvent::StreamMetadata(db, key)
            | KeyEvent::Expired(db, key)
            | KeyEvent::Evicted(db, key) => self.wake(db, key),
            KeyEvent::Given(_) | KeyEvent::Restored => {
                self.keys_of(&|_| true).iter().for_each(|(db, key)| self.wake(*db, key));
            }
        }
    }
}

/// Subscribes a probe to changes of its key until dropped.
struct Subscription<'a> {
    probes: &'a Probes,
    db: Db,
    key: &'a [u8],
    number: u64,
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.probes.count.fetch_sub(1, Ordering::Relaxed);
        self.probes.keys.lock().remove(self.db, self.key, |probes| {
            probes.remove(&self.number);
            probes.is_empty()
        });
    }
}

/// Returns a probe's command, its key and the type that it waits for.
fn parse(probe: &Probe) -> Option<(Step, Vec<u8>, Kind)> {
    let spec = find(probe.args.first()?).filter(|spec| spec.arity.accepts(probe.args.len()))?;
    let step = Step { spec, db: probe.db, args: probe.args.clone() };
    let waiting = Waiting::of(spec, &step.borrowed())?;
    let key = waiting.keys(spec, &step.borrowed()).first()?.to_vec();
    Some((step, key, waiting.kind))
}

impl Probe {
    /// Creates a probe that waits until the clients with a claim on `key` have had their turn.
    pub(crate) fn of_claims(db: Db, key: &[u8]) -> Self {
        Self { db, args: vec![key.to_vec()], is_first: false, wait_ms: 0 }
    }

    /// Returns the group of an XREADGROUP that reads only new entries. Consumers do not compete for pending ones.
    pub(crate) fn group(&self) -> Option<Vec<u8>> {
        let (step, ..) =
            parse(self).filter(|(step, ..)| step.args.last().is_some_and(|id| id == b">") && !may_claim(step))?;
        consumer_group(&step.borrowed())
    }

    pub(crate) fn slot(&self) -> Option<Slot> {
        parse(self).map(|(_, key, _)| slot_of(&key))
    }

    /// Returns the claim that this probe created or moved with `turn.claim`, if it still exists.
    pub(crate) fn idle_claim(&self, shard: &Arc<Shard>, turn: QueuePosition) -> Option<IdleClaim> {
        let id = turn.claim?;
        IdleClaim::find(shard, (self.db, parse(self)?.1), id)
    }

    /// Executes the probe on a replica of its shard. `turn` is the client's queue position. If it is set, the probe
    /// waits up to `PATIENCE` for earlier clients before it reports elements. The future may be dropped at any time.
    pub(crate) async fn answer(&self, shard: &Arc<Shard>, turn: Option<QueuePosition>) -> Probed {
        let [key] = &self.args[..] else { return self.find(shard, turn).await };
        if !shard.is_leader() {
            return Probed::NotLeader(shard.leader());
        }
        Contested([(self.db, key.clone())].into()).outwait(shard).await;
        Probed::Found(Finding::FirstWaiter(shard.events.blocked.first_waiter(self.db, key)))
    }

    /// Executes a probe that contains a command.
    pub(super) async fn find(&self, shard: &Arc<Shard>, turn: Option<QueuePosition>) -> Probed {
        let Some((step, key, kind)) = parse(self) else { return Probed::Found(Finding::Error) };
        if self.is_first && kind != Kind::Stream && shard.wrong_arguments(&step, Protocol::Resp2).is_some() {
            return Probed::Found(Finding::Error);
        }
        let until = clock::instant() + Duration::from_millis(self.wait_ms).min(PROBE_WAIT_MAX);
        let (slot, changed, mut leadership) = (slot_of(&key), Arc::new(Notify::new()), shard.leadership());
        // Subscribe before reading the store, so that no change is missed.
        let _subscription =
            (self.wait_ms > 0 || turn.is_some()).then(|| shard.events.probes.subscribe(step.db, &key, &changed));
        let group = if kind == Kind::Stream { self.group() } else { None };
        let (at, mut ticket, mut behind_since) = ((step.db, key.as_slice(), kind, group.as_deref()), None, None);
        let claimant = turn.filter(|turn| turn.claim.is_some() && shard.is_leader());
        if let Some(turn) = claimant {
            claim(shard, at, turn, until);
            if turn.order == QueuePosition::NOBODY {
                return Probed::Found(Finding::Nothing);
            }
        }
        loop {
            if !shard.is_leader() || !shard.read_barrier().await {
                return Probed::NotLeader(shard.leader().filter(|_| !shard.is_leader()));
            }
            let (is_owned, finding) = {
                let Some(store) = shard.wait_for_read().await.filter(|_| !shard.lifecycle.is_out_of_service()) else {
                    return Probed::NotLeader(None);
                };
                let finding =
                    shard.locks.serves_key(&store, &key).then(|| self.examine(shard, &store, &step, (&key, kind)));
                (store.owns(slot), finding)
            };
            drop(ticket.take());
            if !is_owned {
                return Probed::Moved(SentTo(shard.slots.sent_to(slot)));
            }
            let Some(finding) = finding else {
                // The key may look empty although the transaction that fills it is already visible on other shards.
                ticket = shard
                    .wait_in_line(vec![LockName::of_key(&key)], Mode::Shared, clock::instant() + LOCK_WAIT_MAX)
                    .await;
                if ticket.is_none() && shard.is_leader() {
                    return Probed::Locked;
                }
                continue;
            };
            let now = clock::instant();
            let rival = turn.map_or(QueuePosition::NOBODY, |turn| shard.events.blocked.first_rival(at, turn.node));
            let is_behind = matches!(finding, Finding::Elements(_)) && turn.is_some_and(|turn| rival < turn.order);
            behind_since = is_behind.then(|| behind_since.unwrap_or(now));
            let next = match (finding, claimant) {
                _ if behind_since.is_some_and(|since| now < since + PATIENCE) => now + RECHECK,
                (Finding::Elements(count), Some(turn)) => {
                    claim(shard, at, turn, now);
                    return Probed::Found(Finding::Granted(
                        count,
                        if is_behind { QueuePosition::NOBODY } else { rival },
                    ));
                }
                (finding, _) if finding != Finding::Nothing || now >= until => return Probed::Found(finding),
                _ if may_claim(&step) || shard.counters.import.is_held() => until.min(now + RECHECK),
                _ => until,
            };
            let other_leads = async {
                let _ = leadership.wait_for(|now| now.role != Role::Leader).await;
            };
            tokio::select! {
                () = changed.notified() => {}
                () = other_leads => {}
                () = tokio::time::sleep_until(next.into()) => {}
            }
        }
    }

    /// Checks a key's state for a command, without counting a hit or miss.
    fn examine(&self, shard: &Shard, store: &Store, step: &Step, (key, kind): (&[u8], Kind)) -> Finding {
        if !self.is_first && step.spec.is_write() && shard.counters.import.is_held() {
            // During an import, a pop would take an element that the source server still has.
            return Finding::Nothing;
        }
        let (shared, args) = (shard.shared(), step.borrowed());
        let mut context = shard.read_context(store, &shared, step.db, clock::now());
        context.touch = false;
        if kind != Kind::Stream {
            return match available(&context, key) {
                (Some(found), count) if found == kind && count > 0 => Finding::Elements(count),
                (Some(found), _) if found != kind && self.is_first => Finding::Error,
                _ => Finding::Nothing,
            };
        }
        if self.is_first {
            let id = stream_wait(&context, &args).ok().flatten().and_then(|mut wait| wait.args.pop());
            id.map_or(Finding::Elements(usize::MAX), Finding::NothingAfter)
        } else if has_work(&context, &args) {
            Finding::Elements(usize::MAX)
        } else {
            Finding::Nothing
        }
    }
}
