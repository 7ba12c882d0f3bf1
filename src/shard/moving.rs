//! Carries out a changed list of keyspaces.
//!
//! The leader goes through the keys in the order of their positions (`storage::placement`). The proposer decides each step when no entry is in flight, as it does for commands across engines (`across`). It reads the
//! values that are in another engine than the new list says, and writes them into one log entry with the position that is reached by it. The entry has the leader's term as a fence. No engine is read when it is applied,
//! so engines that recover to different points each do their own part again. After a step clients have the shard for as long as the step took.
//!
//! No step is taken while a slot is locked: a trial must find its keys in the engines in which they were.
//!
//! A command whose keys may be in two engines while keys move takes the cross-engine path. The connection decides that, and may
//! not know yet that a list was changed. So a command that would read one engine and change another is refused where it is
//! applied, on every replica alike; the leader waits between the record that begins a change and the first keys that move, so
//! that this hardly ever happens.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::Shard;
use super::apply::Execution;
use super::lifecycle::tasks::SingleFlightGuard;
use super::locks::Mode;
use super::log_entry::Encoder;
use super::write::cross_engine::Engines;
use crate::clock;
use crate::command::CommandSpec;
use crate::limits::{ENTRY_TARGET_BYTES, KEYSPACE_STEP_MAX_KEYS, LOCK_WAIT_MAX, LOG_PAYLOAD_MAX_BYTES};
use crate::runtime;
use crate::storage::placement::{EngineSet, share_below};
use crate::storage::store::{Moving, Portion, Store, Transfer};
use crate::storage::{Address, EngineKind, KeyspaceLists, KeyspaceRules, Placement, StorageError, StorageResult};
use crate::types::{Db, SlotSet, UnixMs};

/// The answer to a command that would read one engine and change another.
pub(super) const KEYS_ARE_MOVING: &str = "TRYAGAIN the keys of this command are being moved to another storage engine; \
    the command was not executed";
/// How long the nodes of a cluster have to hear of a changed list before keys move.
const ANNOUNCED: Duration = Duration::from_secs(1);
/// Shortest time between two steps.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Pause after a step that failed.
const RETRY: Duration = Duration::from_secs(1);
/// Room in an entry for what is not the value.
const ENTRY_OVERHEAD_BYTES: usize = 1 << 20;

/// What is known of the keyspaces without a hold of the store.
pub struct Keyspaces {
    lists: RwLock<Arc<KeyspaceLists>>,
    /// Whether these name more than one engine.
    several_engines: AtomicBool,
    /// The position that a change has reached.
    reached: AtomicU64,
    /// The list that is to be carried out.
    wanted: Mutex<Option<Arc<KeyspaceRules>>>,
    /// Whether the leader knows that there is nothing to do.
    settled: AtomicBool,
    running: AtomicBool,
    /// Whether a change may begin. One that has begun is always completed.
    may_begin: AtomicBool,
    /// Why the last step failed.
    trouble: Mutex<Option<String>>,
}

/// How far a change of keyspaces is.
#[derive(Clone, Debug, PartialEq)]
pub struct Progress {
    /// The share of the slots that is done, from 0 to 1.
    pub done: f64,
    /// Why it does not go on, if it does not.
    pub trouble: Option<String>,
}

impl Keyspaces {
    pub(super) fn new(rules: Arc<KeyspaceRules>) -> Self {
        let lists = KeyspaceLists::new(vec![rules]);
        Self {
            several_engines: AtomicBool::new(!lists.single_engine()),
            lists: RwLock::new(Arc::new(lists)),
            reached: AtomicU64::new(0),
            wanted: Mutex::default(),
            settled: AtomicBool::new(true),
            running: AtomicBool::new(false),
            may_begin: AtomicBool::new(true),
            trouble: Mutex::default(),
        }
    }

    /// Whether keys may be in more than one engine.
    #[inline]
    pub(super) fn are_several_engines(&self) -> bool {
        self.several_engines.load(Ordering::Relaxed)
    }

    /// Notes what the store's placement has become.
    pub(super) fn follow(&self, placement: &Placement) {
        let lists = KeyspaceLists::of(placement);
        self.several_engines.store(!lists.single_engine(), Ordering::Relaxed);
        *self.lists.write() = Arc::new(lists);
        self.reached.store(placement.change().map_or(0, |(_, reached)| reached), Ordering::Relaxed);
        let _wanted = self.wanted.lock();
        self.settled.store(false, Ordering::Relaxed);
    }

    /// The list to begin with, if another one than that of the placement is wanted.
    fn next(&self, placement: &Placement) -> Option<Arc<KeyspaceRules>> {
        let wanted = self.wanted.lock();
        let next = wanted.as_ref().filter(|wanted| !placement.lists().all(|rules| rules.places_as(wanted))).cloned();
        self.settled.store(next.is_none(), Ordering::Relaxed);
        next.filter(|_| self.may_begin.load(Ordering::Relaxed))
    }

    /// The lists of keyspaces that may be in force.
    pub fn lists(&self) -> Arc<KeyspaceLists> {
        Arc::clone(&self.lists.read())
    }

    /// Says whether a change to the wanted list may begin. A node that may have outdated metadata forbids it.
    pub fn allow_change(&self, may_begin: bool) {
        let _wanted = self.wanted.lock();
        self.may_begin.store(may_begin, Ordering::Relaxed);
    }

    /// The list by which keys are to be kept, if one was asked for.
    pub fn wanted(&self) -> Option<Arc<KeyspaceRules>> {
        self.wanted.lock().clone()
    }

    /// How far the change of keyspaces is; `None` when keys are kept as is wanted.
    pub fn progress(&self) -> Option<Progress> {
        let lists = self.lists();
        let wanted = self.wanted.lock().clone();
        let is_done =
            lists.iter().count() == 1 && wanted.is_none_or(|wanted| lists.iter().all(|rules| rules.places_as(&wanted)));
        let done = share_below(self.reached.load(Ordering::Relaxed));
        (!is_done).then(|| Progress { done, trouble: self.trouble.lock().clone() })
    }

    /// The list of keyspaces by which keys are kept, encoded; `None` while it changes or is to change.
    pub fn settled_list(&self) -> Option<Vec<u8>> {
        let mut list = Vec::new();
        self.lists().iter().next().filter(|_| self.progress().is_none())?.encode(&mut list);
        Some(list)
    }

    /// Whether keys are kept in files, so that a read may wait for a disk.
    pub fn has_row_engines(&self) -> bool {
        self.are_several_engines() || self.lists().iter().any(|rules| rules.default_engine() != EngineKind::Hash)
    }
}

impl Shard {
    /// Has keys kept as a list says, from now on and until another is wanted. If they are kept otherwise, they move
    /// while this replica leads.
    pub fn want_keyspaces(&self, rules: &Arc<KeyspaceRules>) {
        let mut wanted = self.keyspaces.wanted.lock();
        if wanted.as_ref().is_none_or(|wanted| !wanted.places_as(rules)) {
            *wanted = Some(Arc::clone(rules));
            self.keyspaces.settled.store(false, Ordering::Relaxed);
            self.lifecycle.wake_ticker();
        }
    }
}

/// Begins or goes on to move keys, if there is a reason to and this replica leads.
pub(super) fn start_if_due(shard: &Arc<Shard>) {
    let keyspaces = &shard.keyspaces;
    if keyspaces.settled.load(Ordering::Relaxed)
        || !shard.leads()
        || shard.space.is_full()
        || keyspaces.running.load(Ordering::Relaxed)
    {
        return;
    }
    let shard = Arc::clone(shard);
    runtime::spawn(async move {
        let Some(_guard) = SingleFlightGuard::take(&shard.keyspaces.running) else { return };
        while shard.leads() && !shard.space.is_full() {
            let began = clock::instant();
            let step = step(&shard).await;
            let pause = match &step {
                Ok(Step::Settled) => break,
                Ok(Step::Begun) if shard.is_replicated() => ANNOUNCED,
                Ok(Step::Begun | Step::Moved) => began.elapsed().max(PAUSE_MIN),
                Ok(Step::NotNow) | Err(_) => RETRY,
            };
            let trouble = step.err().map(|error| error.to_string());
            if let Some(trouble) = &trouble
                && shard.keyspaces.trouble.lock().as_ref() != Some(trouble)
            {
                tracing::error!(shard = shard.id.0, %trouble, "cannot apply the keyspace change");
            }
            *shard.keyspaces.trouble.lock() = trouble;
            tokio::time::sleep(pause).await;
        }
    });
}

/// What a step has done.
enum Step {
    /// Nothing: all keys are where they should be.
    Settled,
    /// The new list is in the log.
    Begun,
    /// Keys have moved.
    Moved,
    /// Nothing: the shard takes no entry now.
    NotNow,
}

async fn step(shard: &Arc<Shard>) -> StorageResult<Step> {
    let is_settled = {
        let store = shard.store.read();
        store.placement().change().is_none() && shard.keyspaces.next(store.placement()).is_none()
    };
    if is_settled {
        return Ok(Step::Settled);
    }
    let _ticket = if shard.queue.knows_locks() {
        let all = SlotSet::all().iter().collect();
        shard.wait_in_line(all, Mode::Exclusive, clock::instant() + LOCK_WAIT_MAX).await
    } else {
        None
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let own = Arc::clone(shard);
    let written = shard.queue.write_decided(move |store, _now, encoder| {
        let length = encoder.0.len();
        let step = decide(&own.keyspaces, store, encoder);
        if step.is_err() {
            // What was encoded before the error is a part of a step.
            encoder.0.truncate(length);
        }
        // The receiver may have been dropped.
        let _ = sender.send(step);
    });
    let written = written.await;
    match receiver.await {
        Ok(Ok(_)) if !written => Ok(Step::NotNow),
        Ok(step) => step,
        Err(_) => Ok(Step::NotNow),
    }
}

/// Writes what comes next by what is applied, when no entry is in flight.
fn decide(keyspaces: &Keyspaces, store: &Store, encoder: &mut Encoder<'_>) -> StorageResult<Step> {
    if store.has_locks() {
        return Ok(Step::NotNow);
    }
    if let Some(Portion { values, until }) = store.next_portion(KEYSPACE_STEP_MAX_KEYS, ENTRY_TARGET_BYTES)? {
        check_size(&values)?;
        for value in &values {
            let engines = (value.from as u8, value.to as u8);
            encoder.transfer(value.db, engines, &value.key, value.expires_at, &value.object);
        }
        encoder.reached(until);
        return Ok(Step::Moved);
    }
    let Some(rules) = keyspaces.next(store.placement()) else { return Ok(Step::Settled) };
    if store.has_given() {
        // Their keys are hidden, so they would stay in the wrong engine.
        return Ok(Step::NotNow);
    }
    let mut list = Vec::new();
    rules.encode(&mut list);
    encoder.keyspaces(&list);
    Ok(Step::Begun)
}

/// A value has to fit into a log entry to move.
fn check_size(values: &[Moving]) -> StorageResult<()> {
    let bytes: usize = values.iter().map(|value| value.key.len() + value.object.len()).sum();
    let Some(largest) = values.iter().max_by_key(|value| value.object.len()) else { return Ok(()) };
    if bytes + ENTRY_OVERHEAD_BYTES <= LOG_PAYLOAD_MAX_BYTES {
        return Ok(());
    }
    let detail = format!(
        "key '{}' of database {} has {} bytes, and a value that moves to another engine may have {LOG_PAYLOAD_MAX_BYTES}; \
         it stays in engine {} and can be used there, and no key behind it moves until it is smaller or removed",
        largest.key.escape_ascii(),
        largest.db.0,
        largest.object.len(),
        largest.from
    );
    Err(StorageError::Corrupt { what: "list of keyspaces", detail })
}

fn engine(number: u8) -> StorageResult<EngineKind> {
    let unknown = || StorageError::Corrupt { what: "log entry", detail: format!("there is no engine {number}") };
    EngineKind::ALL.get(usize::from(number)).copied().ok_or_else(unknown)
}

impl Execution<'_, '_> {
    /// Begins to carry out a list of keyspaces.
    pub(super) fn begin_change(&mut self, list: &[u8]) -> StorageResult<()> {
        let rules = KeyspaceRules::decode(list)?;
        self.shard.slots.end_copies(self.store, "the shard's keyspaces are changing");
        self.store.begin_change(Arc::new(rules))?;
        self.shard.keyspaces.follow(self.store.placement());
        tracing::info!(shard = self.shard.id.0, "applying a keyspace change");
        Ok(())
    }

    /// Moves a value to another engine. For clients nothing changes.
    pub(super) fn transfer(
        &mut self,
        at: Address<'_>,
        engines: (u8, u8),
        expires_at: Option<UnixMs>,
        object: &[u8],
    ) -> StorageResult<()> {
        self.store.transfer(&Transfer { at, from: engine(engines.0)?, to: engine(engines.1)?, object, expires_at })
    }

    /// All keys below a position have moved.
    pub(super) fn reach(&mut self, position: u64) {
        if self.store.reach(position) {
            // A restart must not bring the keys back into their old engine: it may have been left for lack of memory.
            self.shard.log.view(self.shard.id).write_committed();
            self.shard.snapshots.request();
            self.shard.keyspaces.follow(self.store.placement());
            tracing::info!(
                shard = self.shard.id.0,
                "keyspace change complete: all keys are in their configured engines"
            );
        } else {
            self.shard.keyspaces.reached.store(position, Ordering::Relaxed);
        }
    }

    /// Whether a command would read one engine and change another.
    pub(super) fn spans_engines(&self, spec: &CommandSpec, db: Db, args: &[&[u8]]) -> bool {
        if !self.shard.keyspaces.are_several_engines() {
            return false;
        }
        let placement = self.store.placement();
        let for_key = |db, key: &[u8]| EngineSet::default().with(placement.engine_for(db, key));
        let of_db = |db| placement.engines_of(db).fold(EngineSet::default(), EngineSet::with);
        Engines { for_key: &for_key, of_db: &of_db }.are_spanned(self.shared.databases, spec, db, args)
    }
}
