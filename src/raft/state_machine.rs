//! Adapts a [`StateMachine`] to openraft: applies entries in order, tracks the last applied entry and membership, and
//! manages snapshot files.
//!
//! Only the adapter decides which snapshot is current. Locally written and received snapshots are both renamed on its
//! task, and the newer one wins. So a slow local snapshot never replaces a newer received one, up to which the log has
//! been purged.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_core::Stream;
use futures_util::StreamExt;
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftLogReader, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;

use super::blocking::blocking;
use super::lease::Gate;
use super::log::GroupLog;
use super::snapshot::{self, SnapshotFile, TemporarySnapshot};
use super::types::{Entry, EntryPayload, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use super::{SnapshotJob, StateMachine};
use crate::fail_point::FailPoint;
use crate::limits::APPLY_TURN_ENTRIES;
use crate::runtime::block_in_place;
use crate::types::LogIndex;

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

#[derive(Clone, Default)]
struct Current(Arc<Mutex<Option<Snapshot>>>);

impl Current {
    /// Makes a locally written file the current snapshot, unless a newer one exists. Returns the current one.
    async fn take(self, dir: PathBuf, meta: SnapshotMeta, file: TemporarySnapshot) -> io::Result<Snapshot> {
        let is_newer = |current: &Snapshot| current.meta.last_log_id > meta.last_log_id;
        let newer = self.0.lock().clone().filter(is_newer);
        if let Some(newer) = newer {
            blocking(move || drop(file)).await?;
            return Ok(newer);
        }
        let file = blocking(move || file.name(&dir)).await??;
        let mut current = self.0.lock();
        match &*current {
            Some(newer) if is_newer(newer) => Ok(newer.clone()),
            _ => Ok(current.insert(Snapshot { meta, snapshot: file }).clone()),
        }
    }
}

pub(crate) struct Adapter {
    /// The mutex only provides the `Sync` that openraft requires, and is never contended. `None` while a snapshot is
    /// being restored on another thread, and after that has failed.
    machine: Mutex<Option<Box<dyn StateMachine>>>,
    pub(super) log: GroupLog,
    dir: PathBuf,
    applied: Option<LogId>,
    membership: StoredMembership,
    current: Current,
    /// A locally written snapshot is waiting for openraft to request it.
    is_prepared: bool,
    /// The current snapshot was verified when the group was opened, so its first install need not verify it again.
    verified: bool,
    pub(super) gate: Arc<Gate>,
    /// Keeps the state machine's error, because openraft passes on only its text.
    pub(super) failure: Failure,
    /// Dropped with the adapter, which signals to `Group::shutdown` that the state machine is gone.
    _alive: Option<tokio::sync::mpsc::Sender<()>>,
}

/// The first error of a state machine, shared with the group's handle.
pub(super) type Failure = Arc<Mutex<Option<io::Error>>>;

fn missing_machine() -> io::Error {
    io::Error::other("the state machine is unavailable after a failed snapshot restore")
}

/// Returns whether the log's `entries_stream` may have omitted the entry's payload.
fn lacks_payload(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(payload) if payload.0.is_empty())
}

impl Adapter {
    /// Wraps a state machine that is empty or was loaded from its own files. `current` must have been verified.
    pub(super) fn new(
        machine: Box<dyn StateMachine>,
        log: GroupLog,
        dir: PathBuf,
        current: Option<Snapshot>,
        alive: Option<tokio::sync::mpsc::Sender<()>>,
    ) -> Self {
        Self {
            machine: Mutex::new(Some(machine)),
            log,
            dir,
            applied: None,
            membership: StoredMembership::default(),
            verified: current.is_some(),
            current: Current(Arc::new(Mutex::new(current))),
            is_prepared: false,
            gate: Arc::default(),
            failure: Failure::default(),
            _alive: alive,
        }
    }

    /// Stores the first error, and returns a copy with the same kind and message.
    fn failed(&self, error: io::Error) -> io::Error {
        let words = io::Error::new(error.kind(), error.to_string());
        self.failure.lock().get_or_insert(error);
        words
    }

    fn machine(&mut self) -> io::Result<&mut Box<dyn StateMachine>> {
        self.machine.get_mut().as_mut().ok_or_else(missing_machine)
    }

    /// Freezes the state, and returns the snapshot's metadata and the job that writes it. Returns `None` if the current
    /// snapshot is up to date or nothing has been applied.
    pub(super) fn begin_snapshot(&mut self) -> io::Result<Option<(SnapshotMeta, Box<dyn SnapshotJob>)>> {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        // openraft does not accept a snapshot without entries.
        if meta.last_log_id.is_none() || self.current.0.lock().as_ref().is_some_and(|current| current.meta == meta) {
            return Ok(None);
        }
        Ok(Some((meta, self.machine()?.begin_snapshot()?)))
    }

    /// Freezes a self-contained state for another replica. Returns `None` if the current snapshot can be sent instead.
    pub(super) fn begin_whole_snapshot(&mut self) -> io::Result<Option<(SnapshotMeta, Box<dyn SnapshotJob>)>> {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        let newest = self.current.0.lock().as_ref().map(|current| current.snapshot.path.clone());
        let newest =
            newest.map(|path| snapshot::open(&path).map(|(file, described)| (file.path, described.body_offset)));
        let newest = newest.transpose()?;
        let begun =
            self.machine()?.begin_whole_snapshot(newest.as_ref().map(|(path, offset)| (path.as_path(), *offset)))?;
        Ok(begun.map(|job| (meta, job)))
    }

    /// Makes a locally written snapshot available to openraft, unless a newer one was installed in the meantime.
    /// Returns the last log ID of the resulting current snapshot.
    pub(super) fn offer_snapshot(
        &mut self,
        meta: SnapshotMeta,
        file: TemporarySnapshot,
    ) -> impl Future<Output = io::Result<Option<LogId>>> + use<> {
        self.is_prepared = true;
        let taken = self.current.clone().take(self.dir.clone(), meta, file);
        async { Ok(taken.await?.meta.last_log_id) }
    }

    fn fresh_builder(&mut self) -> Builder {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        let job = self.machine().and_then(|machine| machine.begin_snapshot());
        Builder { work: Mutex::new(Some(Work::Write(meta, job, self.dir.clone()))), current: self.current.clone() }
    }

    pub(super) fn apply_entry(&mut self, (entry, responder): EntryResponder<TypeConfig>) -> io::Result<()> {
        let id = entry.log_id;
        let index = LogIndex(id.index);
        self.gate.note_given(id);
        let applied = match &entry.payload {
            EntryPayload::Normal(payload) => self.machine()?.apply(index, id.leader_id.term, &payload.0),
            EntryPayload::Blank | EntryPayload::Membership(_) => self.machine()?.skip(index, id.leader_id.term),
        };
        applied.map_err(|error| self.failed(error))?;
        if let EntryPayload::Membership(membership) = entry.payload {
            if membership.get_joint_config().len() > 1 {
                FailPoint::Joint.reach();
            }
            self.set_membership(StoredMembership::new(Some(id), membership));
        }
        self.note_applied(id);
        if let Some(responder) = responder {
            responder.send(());
        }
        Ok(())
    }

    async fn read_entry(&mut self, id: LogId) -> io::Result<Entry> {
        let entry = self.log.try_get_log_entries(id.index..id.index + 1).await?.pop();
        entry
            .filter(|entry| entry.log_id == id)
            .ok_or_else(|| io::Error::other(format!("committed entry {id} is not in the log")))
    }

    fn set_membership(&mut self, stored: StoredMembership) {
        self.gate.quorum.note_applied(stored.membership());
        self.membership = stored;
    }

    fn note_applied(&mut self, id: LogId) {
        self.applied = Some(id);
        if self.gate.note_applied_id(id) {
            self.gate.changed.notify_waiters();
        }
    }
}

impl RaftStateMachine<TypeConfig> for Adapter {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut turns = entries.ready_chunks(APPLY_TURN_ENTRIES);
        while let Some(turn) = turns.next().await {
            let is_backlog = turn.len() == APPLY_TURN_ENTRIES && !self.gate.hold.is_set();
            if is_backlog && !turn.iter().flatten().any(|(entry, _)| lacks_payload(entry)) {
                // Replay a long log in `block_in_place`, so as not to delay tasks such as heartbeats. Do so per chunk:
                // once per entry would start threads faster than a busy CPU can run them.
                block_in_place(|| turn.into_iter().try_for_each(|entry| self.apply_entry(entry?)))?;
                tokio::task::yield_now().await;
                continue;
            }
            for entry in turn {
                let (mut entry, responder) = entry?;
                if lacks_payload(&entry) {
                    entry = self.read_entry(entry.log_id).await?;
                }
                if self.gate.hold.is_set() {
                    self.gate.hold.wait().await;
                }
                self.apply_entry((entry, responder))?;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if std::mem::take(&mut self.is_prepared) && self.current.0.lock().is_some() {
            return Some(Builder { work: Mutex::new(Some(Work::HandOver)), current: self.current.clone() });
        }
        force.then(|| self.fresh_builder())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.fresh_builder()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, received: SnapshotFile) -> Result<(), io::Error> {
        let mut machine = self.machine.get_mut().take().ok_or_else(missing_machine)?;
        let dir = self.dir.clone();
        let expected = meta.clone();
        let is_verified = std::mem::take(&mut self.verified);
        let install = move || {
            let described =
                if is_verified { snapshot::open(&received.path)?.1 } else { snapshot::verify(&received.path)? };
            if described.meta != expected {
                return Err(io::Error::other(format!(
                    "snapshot {} is not the one that was announced",
                    received.path.display()
                )));
            }
            let (index, term) = expected.last_log_id.map_or((0, 0), |id| (id.index, id.leader_id.term));
            let path = snapshot::path(&dir, index);
            if received.path.parent() == Some(&dir) && received.path != path {
                // A snapshot received over the bus is already synced and in the right directory.
                std::fs::rename(&received.path, &path)?;
                snapshot::sync_dir(&dir)?;
            } else if received.path != path {
                // Copy, because in tests the source may be in another group's directory and must stay intact.
                let temporary = path.with_extension("tmp");
                std::fs::copy(&received.path, &temporary)?;
                std::fs::File::open(&temporary)?.sync_all()?;
                std::fs::rename(&temporary, &path)?;
                snapshot::sync_dir(&dir)?;
            }
            machine.restore(LogIndex(index), term, &path, described.body_offset)?;
            snapshot::remove_older(&dir, index)?;
            Ok((machine, snapshot::open(&path)?.0))
        };
        let installed = blocking(install).await.and_then(|installed| installed);
        let (machine, file) = installed.map_err(|error| self.failed(error))?;
        *self.machine.get_mut() = Some(machine);
        *self.current.0.lock() = Some(Snapshot { meta: meta.clone(), snapshot: file });
        self.set_membership(meta.last_membership.clone());
        if let Some(id) = meta.last_log_id {
            self.gate.note_given(id);
            self.note_applied(id);
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.current.0.lock().clone())
    }
}

enum Work {
    /// `Group::snapshot` has already written the file. Return the current snapshot, which may be a newer one by now.
    HandOver,
    /// openraft itself has requested a new snapshot.
    Write(SnapshotMeta, io::Result<Box<dyn SnapshotJob>>, PathBuf),
}

pub(crate) struct Builder {
    /// The mutex only provides the `Sync` that openraft requires.
    work: Mutex<Option<Work>>,
    current: Current,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        match self.work.get_mut().take() {
            Some(Work::HandOver) => {
                let newest = self.current.0.lock().clone();
                newest.ok_or_else(|| io::Error::other("there is no snapshot to send"))
            }
            Some(Work::Write(meta, job, dir)) => {
                let job = job?;
                let (meta, file, dir) =
                    blocking(move || snapshot::write(&dir, &meta, job).map(|file| (meta, file, dir))).await??;
                let built = self.current.clone().take(dir.clone(), meta, file).await?;
                blocking(move || snapshot::sync_dir(&dir)).await??;
                Ok(built)
            }
            None => Err(io::Error::other("a snapshot builder builds once")),
        }
    }
}
