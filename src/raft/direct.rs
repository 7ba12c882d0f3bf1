//! Runs a standalone group without a raft core.
//!
//! A group without a bus has one voter, so every logged entry is committed. The proposing task appends and applies the
//! entry itself. A task is spawned only for an entry that must wait: for the disk, an earlier entry, the state
//! machine's lock or a pause (`hold`).
//!
//! The files have the format that a core writes, so a core can take over at any entry (see `joining`).

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Acquire;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::FutureExt;
use openraft::alias::OneshotReceiverOf;
use openraft::storage::RaftLogStorage;
use openraft::type_config::TypeConfigExt;
use openraft::{RaftState, StorageHelper};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, MutexGuard, watch};
use tokio::task::JoinHandle;

use super::errors::{GroupError, ProposeError, stopped};
use super::lease::{Gate, Leadership};
use super::log::GroupLog;
use super::role::Role;
use super::state_machine::Adapter;
use super::types::{
    DIRECT_LEADER, Entry, EntryPayload, Flushed, LeaderId, LogId, Membership, Payload, PeerNode, TypeConfig,
};
use crate::ordered::IntoTree;
use crate::runtime;
use crate::types::{LogIndex, NodeId};

/// Calls the callback exactly once: with the outcome, or with `Unknown` on drop.
pub(super) struct Pending<F: FnOnce(Result<LogIndex, ProposeError>)>(pub(super) Option<F>);

impl<F: FnOnce(Result<LogIndex, ProposeError>)> Pending<F> {
    pub(super) fn complete(mut self, result: Result<LogIndex, ProposeError>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl<F: FnOnce(Result<LogIndex, ProposeError>)> Drop for Pending<F> {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(ProposeError::Unknown));
        }
    }
}

pub(super) struct Tail {
    log: GroupLog,
    last: LogId,
    /// The task of the last entry that had to wait. It finishes after the tasks of all earlier entries.
    waiting: Option<JoinHandle<()>>,
}

/// Replaces the core in a standalone group. Lock `tail` before `machine`. Both are `None` after a join or shutdown.
pub(super) struct Direct {
    pub(super) tail: AsyncMutex<Option<Tail>>,
    pub(super) machine: AsyncMutex<Option<Adapter>>,
    /// The last index of the newest snapshot on disk.
    pub(super) snapshot_index: Mutex<Option<u64>>,
    pub(super) stop_reason: OnceLock<String>,
    /// The raft state as of the first entry of this term.
    opened: RaftState<TypeConfig>,
    gate: Arc<Gate>,
    leadership: watch::Sender<Leadership>,
}

impl Direct {
    /// Restores the snapshot, begins a term, and applies the whole log.
    pub(super) async fn open(
        node: NodeId,
        mut log: GroupLog,
        mut machine: Adapter,
        leadership: watch::Sender<Leadership>,
    ) -> Result<Arc<Self>, GroupError> {
        let id = log.shard();
        let found = replay(node, &mut log, &mut machine).await?;
        let is_new = found.log_ids.last().is_none() && found.vote_ref().leader_id.term == 0;
        if !is_new && !found.membership_state.effective().nodes().map(|(member, _)| *member).eq([node.0]) {
            return Err(stopped(id, &"it has members on other nodes, but this is a standalone server"));
        }
        let last = begin_term(node, &mut log, &found).await.map_err(|error| stopped(id, &error))?;
        let opened = replay(node, &mut log, &mut machine).await?;
        let (gate, term) = (Arc::clone(&machine.gate), last.leader_id.term);
        gate.lead_alone(term);
        leadership.send_replace(Leadership { term, leader: Some(node), role: Role::Leader, lease: true });
        Ok(Arc::new(Self {
            tail: Some(Tail { log, last, waiting: None }).into(),
            machine: Some(machine).into(),
            snapshot_index: opened.snapshot_meta.last_log_id.map(|id| id.index).into(),
            stop_reason: OnceLock::new(),
            opened,
            gate,
            leadership,
        }))
    }

    /// Appends a payload, and applies it at once if that needs no waiting. A cancelled call has appended nothing.
    pub(super) async fn propose(
        self: &Arc<Self>,
        tail: &mut Tail,
        payload: Bytes,
        pending: Pending<impl FnOnce(Result<LogIndex, ProposeError>) + Send + 'static>,
    ) -> Result<(), ProposeError> {
        let log_id = LogId::new(tail.last.leader_id, tail.last.index + 1);
        let entry = Entry { log_id, payload: EntryPayload::Normal(Payload(payload)) };
        let mut flush = append(&mut tail.log, entry.clone()).await.map_err(|error| self.stop(&error))?;
        let is_next = self.gate.applied_next.load(Acquire) == log_id.index;
        tail.last = log_id;
        if is_next
            && !self.gate.hold.is_set()
            && let Ok(mut machine) = self.machine.try_lock()
            && let Some(flushed) = (&mut flush).now_or_never()
        {
            pending.complete(self.apply(&mut machine, entry, flushed.ok()));
            return Ok(());
        }
        let (this, earlier) = (Arc::clone(self), tail.waiting.take());
        tail.waiting = Some(runtime::spawn(async move {
            let turn = async {
                if let Some(earlier) = earlier {
                    earlier.await.ok()?;
                }
                let flushed = flush.await.ok();
                if this.gate.hold.is_set() {
                    this.gate.hold.wait().await;
                }
                flushed
            };
            tokio::select! {
                biased;
                flushed = turn => {
                    let mut machine = this.machine.lock().await;
                    pending.complete(this.apply(&mut machine, entry, flushed));
                }
                () = this.gate.wait_stopped() => {}
            }
        }));
        Ok(())
    }

    fn apply(
        &self,
        machine: &mut Option<Adapter>,
        entry: Entry,
        flushed: Option<io::Result<()>>,
    ) -> Result<LogIndex, ProposeError> {
        let machine = machine.as_mut().filter(|_| !self.gate.stopped.load(Acquire)).ok_or(ProposeError::Unknown)?;
        flushed.ok_or_else(|| self.stop(&"an entry was dropped"))?.map_err(|error| self.stop(&error))?;
        let id = entry.log_id;
        machine.log.commit_alone(id);
        let applied = catch_unwind(AssertUnwindSafe(|| machine.apply_entry((entry, None))));
        applied.map_err(|_| self.stop(&"its state machine panicked"))?.map_err(|error| self.stop(&error))?;
        Ok(LogIndex(id.index))
    }

    /// Purges the log up to `upto` or the snapshot's last index, whichever is lower.
    pub(super) fn purge(&self, machine: &Adapter, upto: u64) -> Result<(), ProposeError> {
        let Some(index) = self.snapshot_index.lock().map(|contained| contained.min(upto)) else { return Ok(()) };
        let ids = &self.opened.log_ids;
        let own = ids.last().filter(|first| first.index <= index).map(|first| LogId::new(first.leader_id, index));
        match own.or_else(|| ids.get(index)).filter(|id| machine.log.purged() < Some(*id)) {
            Some(id) => machine.log.purge_now(id).map_err(|error| self.stop(&error)),
            None => Ok(()),
        }
    }

    /// Waits for the entries in flight. Nothing is appended or applied while the guards are held.
    pub(super) async fn drain(&self) -> (MutexGuard<'_, Option<Tail>>, MutexGuard<'_, Option<Adapter>>) {
        let mut tail = self.tail.lock().await;
        if let Some(waiting) = tail.as_mut().and_then(|tail| tail.waiting.take())
            && let Err(error) = waiting.await
        {
            self.stop(&error);
        }
        (tail, self.machine.lock().await)
    }

    /// Returns the channel on which a core that takes over must publish leadership changes.
    pub(super) fn leadership(&self) -> watch::Sender<Leadership> {
        self.leadership.clone()
    }

    /// Stops the group. Returns the error to report for entries in flight.
    pub(super) fn stop(&self, reason: &dyn std::fmt::Display) -> ProposeError {
        self.stop_reason.get_or_init(|| reason.to_string());
        self.gate.stop(&self.leadership);
        ProposeError::Unknown
    }
}

/// Restores the state machine to the last committed entry, as a core does at startup.
async fn replay(node: NodeId, log: &mut GroupLog, machine: &mut Adapter) -> Result<RaftState<TypeConfig>, GroupError> {
    let state = StorageHelper::new(log, machine).with_id(node.0).get_initial_state().await;
    state.map_err(|error| match machine.failure.lock().take() {
        Some(source) => GroupError::Machine { group: log.shard().0, source },
        None => stopped(log.shard(), &error),
    })
}

/// Writes the vote and the blank entry of a new term, as an election would. For a new group, writes the membership
/// first. Returns the ID of the blank entry, which commits all earlier entries.
async fn begin_term(node: NodeId, log: &mut GroupLog, found: &RaftState<TypeConfig>) -> io::Result<LogId> {
    let first = LogId::new(LeaderId { term: 0, node_id: node.0 }, 0);
    if found.log_ids.last().is_none() {
        let members = Membership::new(vec![[node.0].into_set()], [(node.0, PeerNode::default())].into_map());
        let payload = EntryPayload::Membership(members.map_err(io::Error::other)?);
        append(log, Entry { log_id: first, payload }).await?.await.map_err(io::Error::other)??;
    }
    let last = found.log_ids.last().unwrap_or(&first);
    let leader_id = LeaderId { term: found.vote_ref().leader_id.max(last.leader_id).term + 1, node_id: DIRECT_LEADER };
    log.outlive(leader_id).await?;
    let log_id = LogId::new(leader_id, last.index + 1);
    append(log, Entry { log_id, payload: EntryPayload::Blank }).await?.await.map_err(io::Error::other)??;
    log.save_committed(Some(log_id)).await?;
    Ok(log_id)
}

/// Appends an entry. The returned receiver completes when the entry is as durable as the fsync policy requires.
async fn append(log: &mut GroupLog, entry: Entry) -> io::Result<OneshotReceiverOf<TypeConfig, io::Result<()>>> {
    let (sender, flush) = TypeConfig::oneshot();
    log.append([entry], Flushed::signal(sender)).await.map(|()| flush)
}
