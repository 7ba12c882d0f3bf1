//! Moves keys between engines after the list of keyspaces has changed.
//!
//! The leader walks the keys in position order (`storage::placement`). The proposer decides each step while no entry is
//! in flight, as it does for cross-engine commands (`write/cross_engine.rs`). A step reads the values that are in the
//! wrong engine and writes them into one fenced log entry, together with the position reached. Applying that entry
//! reads no value from an engine, so engines that recover to different log indexes can each replay their own part.
//! After each step, the leader pauses for at least as long as the step took, to leave time for clients.
//!
//! No step runs while the shard has any locks, because keys must not change engines while a transaction uses them.
//!
//! While keys move, a command whose keys may be in two engines takes the cross-engine path. The client's connection
//! makes that choice, possibly from an outdated list. So every replica rejects a logged command that would read one
//! engine and change another. To make such rejections rare, a cluster's leader waits between starting a change and
//! moving the first keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::Shard;
use super::apply::Execution;
use super::lifecycle::tasks::SingleFlightGuard;
use super::locks::{LockName, Mode};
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

/// Error for a logged command that would read one engine and change another.
pub(super) const KEYS_ARE_MOVING: &str = "TRYAGAIN the keys of this command are being moved to another storage engine; \
    the command was not executed";
/// Time allowed for all nodes to receive a new list before keys start to move.
const ANNOUNCED: Duration = Duration::from_secs(1);
/// Minimum pause between two steps.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Pause after a step that failed or could not run.
const RETRY: Duration = Duration::from_secs(1);
/// Space reserved in an entry for everything except keys and values.
const ENTRY_OVERHEAD_BYTES: usize = 1 << 20;

/// A copy of the store's keyspace state that is readable without the store's lock.
pub struct Keyspaces {
    lists: RwLock<Arc<KeyspaceLists>>,
    /// Whether `lists` uses more than one engine.
    several_engines: AtomicBool,
    /// The key position that the current change has reached.
    reached: AtomicU64,
    /// The configured list of keyspaces, which the store's list is changed to match.
    wanted: Mutex<Option<Arc<KeyspaceRules>>>,
    /// False while the leader still has to check whether keys need to move, or is moving them.
    settled: AtomicBool,
    running: AtomicBool,
    /// Whether a new change may begin. A change in progress is always completed.
    may_begin: AtomicBool,
    trouble: Mutex<Option<String>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Progress {
    /// The completed fraction, from 0 to 1.
    pub(crate) done: f64,
    /// The error that is blocking progress, if any.
    pub(crate) trouble: Option<String>,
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

    /// Returns whether keys may be in more than one engine.
    #[inline]
    pub(super) fn are_several_engines(&self) -> bool {
        self.several_engines.load(Ordering::Relaxed)
    }

    pub(super) fn follow(&self, placement: &Placement) {
        let lists = KeyspaceLists::of(placement);
        self.several_engines.store(!lists.single_engine(), Ordering::Relaxed);
        *self.lists.write() = Arc::new(lists);
        self.reached.store(placement.change().map_or(0, |(_, reached)| reached), Ordering::Relaxed);
        let _wanted = self.wanted.lock();
        self.settled.store(false, Ordering::Relaxed);
    }

    /// Returns the target list if it differs from the placement and a change may begin.
    fn next(&self, placement: &Placement) -> Option<Arc<KeyspaceRules>> {
        let wanted = self.wanted.lock();
        let next = wanted.as_ref().filter(|wanted| !placement.lists().all(|rules| rules.places_as(wanted))).cloned();
        self.settled.store(next.is_none(), Ordering::Relaxed);
        next.filter(|_| self.may_begin.load(Ordering::Relaxed))
    }

    /// Returns the keyspace lists that may be in force.
    pub(crate) fn lists(&self) -> Arc<KeyspaceLists> {
        Arc::clone(&self.lists.read())
    }

    /// Sets whether a change to the target list may begin. A node whose metadata may be stale passes `false`.
    pub(crate) fn allow_change(&self, may_begin: bool) {
        let _wanted = self.wanted.lock();
        self.may_begin.store(may_begin, Ordering::Relaxed);
    }

    pub(crate) fn wanted(&self) -> Option<Arc<KeyspaceRules>> {
        self.wanted.lock().clone()
    }

    /// Returns the progress of the keyspace change, or `None` if all keys are in their configured engines.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let lists = self.lists();
        let wanted = self.wanted.lock().clone();
        let is_done =
            lists.iter().count() == 1 && wanted.is_none_or(|wanted| lists.iter().all(|rules| rules.places_as(&wanted)));
        let done = share_below(self.reached.load(Ordering::Relaxed));
        (!is_done).then(|| Progress { done, trouble: self.trouble.lock().clone() })
    }

    /// Returns the encoded list in force, or `None` while a change is running or pending.
    pub(crate) fn settled_list(&self) -> Option<Vec<u8>> {
        let mut list = Vec::new();
        self.lists().iter().next().filter(|_| self.progress().is_none())?.encode(&mut list);
        Some(list)
    }

    /// Returns whether keys may be stored on disk, so that a read may block on I/O.
    pub(crate) fn has_row_engines(&self) -> bool {
        self.are_several_engines() || self.lists().iter().any(|rules| rules.default_engine() != EngineKind::Hash)
    }
}

impl Shard {
    /// Sets the target list of keyspaces. While this replica leads, it moves keys to match the list.
    pub(crate) fn want_keyspaces(&self, rules: &Arc<KeyspaceRules>) {
        let mut wanted = self.keyspaces.wanted.lock();
        if wanted.as_ref().is_none_or(|wanted| !wanted.places_as(rules)) {
            *wanted = Some(Arc::clone(rules));
            self.keyspaces.settled.store(false, Ordering::Relaxed);
            self.lifecycle.wake_ticker();
        }
    }
}

/// Starts or resumes moving keys if a change is pending, this replica leads and its disk is not full.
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

enum Step {
    /// No change is running, and none is pending or allowed to begin.
    Settled,
    /// The new list was logged.
    Begun,
    /// The change advanced over a range of keys.
    Moved,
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
        let all = LockName::of_slots(SlotSet::all().iter());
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
            // Discard the partially encoded step.
            encoder.0.truncate(length);
        }
        let _ = sender.send(step);
    });
    let written = written.await;
    match receiver.await {
        Ok(Ok(_)) if !written => Ok(Step::NotNow),
        Ok(step) => step,
        Err(_) => Ok(Step::NotNow),
    }
}

/// Encodes the next step from the applied state. Called only while no entry is in flight.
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
        // The keys of slots being handed over are hidden, so the walk would leave them in the wrong engine.
        return Ok(Step::NotNow);
    }
    let mut list = Vec::new();
    rules.encode(&mut list);
    encoder.keyspaces(&list);
    Ok(Step::Begun)
}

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
    pub(super) fn begin_change(&mut self, list: &[u8]) -> StorageResult<()> {
        let rules = KeyspaceRules::decode(list)?;
        self.shard.slots.end_copies(self.store, "the shard's keyspaces are changing");
        self.store.begin_change(Arc::new(rules))?;
        self.shard.keyspaces.follow(self.store.placement());
        tracing::info!(shard = self.shard.id.0, "applying a keyspace change");
        Ok(())
    }

    /// Moves a value to another engine. This is invisible to clients.
    pub(super) fn transfer(
        &mut self,
        at: Address<'_>,
        engines: (u8, u8),
        expires_at: Option<UnixMs>,
        object: &[u8],
    ) -> StorageResult<()> {
        self.store.transfer(&Transfer { at, from: engine(engines.0)?, to: engine(engines.1)?, object, expires_at })
    }

    pub(super) fn reach(&mut self, position: u64) {
        if self.store.reach(position) {
            // Make the end of the change durable soon, so that a restart does not load the keys into their old engine:
            // they may have been moved because memory was short.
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
