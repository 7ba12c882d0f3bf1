//! A raft group: opening, proposing, the read gate, snapshots, the end.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use openraft::{Config, Raft, SnapshotPolicy, StepDownPolicy};
use tokio::sync::watch;

use super::StateMachine;
use super::blocking::blocking;
use super::clock::boottime_ns;
use super::lease::{Gate, Leadership, lease_of, watch_leadership};
use super::log::{GroupLog, GroupView};
use super::network::BusPeers;
use super::options::{ClusterOptions, GroupOptions, Timing};
use super::peers::{Member, Registry};
use super::rebuild;
use super::role::Role;
use super::snapshot;
use super::state_machine::{Adapter, Failure};
use super::types::{Payload, PeerNode, ProposalResponder, TypeConfig};
use super::votes::{self, Votes};
use crate::limits::{LOG_PAYLOAD_MAX_BYTES, LOG_TAIL_KEPT_ENTRIES, PROPOSAL_QUEUE_MAX};
use crate::runtime;
use crate::types::{LogIndex, NodeId, ShardId};

// Paths of 0.5.0.
#[doc(hidden)]
pub use super::errors::{GroupError, ProposeError, SnapshotError};

/// A group's state, for INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The current term.
    pub term: u64,
    /// Who leads, if known.
    pub leader: Option<NodeId>,
    /// What this node is.
    pub state: Role,
    /// The last entry in the log.
    pub last_log_index: Option<u64>,
    /// The last entry known to be committed.
    pub committed: Option<u64>,
    /// The last entry applied to the state machine.
    pub applied: Option<u64>,
    /// The last entry the snapshot contains.
    pub snapshot_index: Option<u64>,
    /// The last entry purged from the log.
    pub purged_index: Option<u64>,
    /// The voters, those of both sides while they change.
    pub voters: BTreeSet<NodeId>,
    /// The replicas without a vote.
    pub learners: BTreeSet<NodeId>,
    /// The voters are being changed.
    pub is_changing: bool,
    /// What each replica other than this is known to have, when this node leads: the last entry that matches.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    /// This voter may have lost entries and has not caught up: its vote does not count like others.
    pub untrusted: bool,
    /// This replica has applied entries that its leader does not have, since an operator accepted their loss. It takes no
    /// more, and must be rebuilt.
    pub contradicted: bool,
}

/// One replica of a raft group. Drop it only after [`Group::shutdown`], or to imitate a crash.
pub struct Group {
    id: ShardId,
    pub(super) dir: PathBuf,
    pub(super) log: GroupView,
    raft: Raft<TypeConfig, Adapter>,
    gate: Arc<Gate>,
    failure: Failure,
    /// Held while a snapshot is made.
    snapshotting: tokio::sync::Mutex<()>,
    /// What the bus reaches; there is none without a bus.
    pub(super) member: OnceLock<Arc<Member>>,
    pub(super) peers: BusPeers,
    timing: Timing,
    /// Entries that stay in the log behind a snapshot, unless this is the only replica.
    log_tail_entries: u64,
    pub(super) is_held_for_archive: AtomicBool,
    leadership: watch::Receiver<Leadership>,
    /// Closed when the state machine is dropped.
    machine_gone: tokio::sync::Mutex<tokio::sync::mpsc::Receiver<()>>,
}

impl Group {
    /// Opens a group. The snapshot is restored into `machine` and the committed log replayed.
    ///
    /// Without a cluster, a new group has this node as its only voter; use [`Group::wait_ready`] before
    /// serving. In a cluster, a new group waits until it is made a member ([`Group::initialize`] on one
    /// node of a new group, [`Group::add_learner`] on the leader of an old one), and an old one takes part in
    /// elections.
    ///
    /// # Errors
    /// See [`GroupError`]; damaged files are left as they are.
    pub async fn open(options: GroupOptions, machine: impl StateMachine) -> Result<Self, GroupError> {
        let Some(cluster) = &options.cluster else { return Self::open_here(options, machine).await };
        // All its tasks are children of this one: no command can keep them from their peers.
        let (path, runtime) = (options.dir.clone(), cluster.bus.runtime().clone());
        let opened = runtime.spawn(Self::open_here(options, machine)).await;
        // A panic says nothing of the files.
        opened.map_err(|error| GroupError::Io { path, source: io::Error::other(error) })?
    }

    async fn open_here(options: GroupOptions, machine: impl StateMachine) -> Result<Self, GroupError> {
        let GroupOptions { id, node, dir, log, cluster } = options;
        let view = log.view(id);
        let half_empty = rebuild::is_half_empty(&log, id, &dir).await;
        if half_empty.map_err(|source| GroupError::Io { path: dir.clone(), source })? {
            return Err(GroupError::HalfEmpty { dir });
        }
        let must_sync = machine.must_sync();
        let log = log.group_when_free(id).await?.syncing(must_sync);
        if view.may_lack_votes() {
            return Err(log.damage().into());
        }
        let timing = cluster.as_ref().map(|cluster| cluster.timing).unwrap_or_default();
        let log_tail_entries = cluster.as_ref().map_or(LOG_TAIL_KEPT_ENTRIES, |cluster| cluster.log_tail_entries);
        // A voter of before may have promised something.
        let was_here = log.has_state();
        let opened = blocking({
            let (dir, log) = (dir.clone(), log.clone());
            move || load_snapshot(&dir, &log)
        });
        let current = opened.await.map_err(|source| GroupError::Io { path: dir.clone(), source })??;
        let catch_up = async {
            // Without its log a snapshot knows no vote. The terms of its entries must not come again: what follows would count
            // as older than it.
            if let Some(last) = current.as_ref().and_then(|current| current.meta.last_log_id) {
                log.outlive(last.leader_id).await?;
            }
            // What a raft core finds in the log it takes to be on disk.
            if log.is_reopened() { log.sync_queued().await } else { Ok(()) }
        };
        catch_up.await.map_err(|source| GroupError::Io { path: dir.clone(), source })?;
        let votes = match &cluster {
            Some(cluster) => {
                // Damage takes more than the last entries, and so does a new beginning.
                let may_have_lost = cluster.may_have_lost || view.may_lack_entries() || view.has_begun_anew();
                let doubts = votes::take_doubts(&dir, &log, may_have_lost).await;
                doubts.map_err(|source| GroupError::Io { path: dir.clone(), source })?;
                let quiet = (was_here && cluster.quiet_after_start).then(|| cluster.timing.election_max());
                let votes = Votes::new(quiet, view.clone(), &dir);
                Some(votes.map_err(|source| GroupError::Io { path: dir.clone(), source })?)
            }
            None => None,
        };
        let (alive, machine_gone) = tokio::sync::mpsc::channel(1);
        let adapter = Adapter::new(Box::new(machine), log.clone(), dir.clone(), current, Some(alive));
        let (gate, failure) = (Arc::clone(&adapter.gate), Arc::clone(&adapter.failure));
        let may_elect = votes.as_ref().is_some_and(|votes| votes.silence().is_none() && !votes.may_lack_memberships());
        let config = config(id, timing, cluster.as_ref(), may_elect).validate();
        let config = Arc::new(config.map_err(|error| stopped(id, &error))?);
        let owned = log.clone();
        let bus = Arc::new(cluster.as_ref().map_or_else(OnceLock::new, |cluster| Arc::clone(&cluster.bus).into()));
        let peers = BusPeers { bus, group: id, gate: Arc::clone(&gate), urgent: Arc::default() };
        let raft = Raft::new(node.0, config, peers.clone(), log, adapter).await;
        let raft = raft.map_err(|error| match failure.lock().take() {
            Some(source) => GroupError::Machine { group: id.0, source },
            None => stopped(id, &error),
        })?;
        let (state, leadership) = watch::channel(Leadership::UNKNOWN);
        let lease = lease_of(timing.election_max());
        runtime::spawn(watch_leadership(raft.server_metrics(), Arc::clone(&gate), lease, state));
        let group = Self {
            id,
            dir,
            log: view,
            raft,
            gate,
            failure,
            snapshotting: Default::default(),
            member: OnceLock::new(),
            peers,
            timing,
            log_tail_entries,
            is_held_for_archive: AtomicBool::new(false),
            leadership,
            machine_gone: machine_gone.into(),
        };
        if let Some((cluster, votes)) = cluster.zip(votes) {
            group.become_member(cluster.bus, votes);
        }
        if let Err(error) = group.begin(node, owned).await {
            // Nobody else would end its tasks.
            group.shutdown().await;
            return Err(error);
        }
        Ok(group)
    }

    /// Without a cluster, makes a new group's first entry, or has an old one elect a leader immediately: the only
    /// voter has nobody to wait for. In a cluster, lets the others in.
    async fn begin(&self, node: NodeId, log: GroupLog) -> Result<(), GroupError> {
        let may_lack_entries = self.log.may_lack_entries();
        // The core's own state: the metrics may not be there yet.
        let membership = self.raft.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
        let membership = membership.await.map_err(|error| stopped(self.id, &error))?;
        let Some(member) = self.member() else {
            if may_lack_entries {
                return Err(log.damage().into());
            }
            if membership.nodes().any(|(other, _)| *other != node.0) {
                return Err(stopped(self.id, &"it has members on other nodes, but this is a standalone server"));
            }
            self.log.trust().map_err(|source| self.io_error(source))?;
            let initialized = self.raft.is_initialized().await.map_err(|error| stopped(self.id, &error))?;
            return if initialized {
                self.raft.trigger().elect(false).await.map_err(|error| stopped(self.id, &error))
            } else {
                let members = BTreeMap::from([(node.0, PeerNode::default())]);
                self.raft.initialize(members).await.map_err(|error| stopped(self.id, &error))
            };
        };
        let is_only_voter = membership.voter_ids().eq([node.0]);
        if may_lack_entries {
            if is_only_voter {
                return Err(log.damage().into());
            }
            log.settle().await.map_err(|source| self.io_error(source))?;
        }
        if member.may_lack_memberships() {
            member.note_membership(&membership);
            runtime::spawn(Member::watch_candidacy(Arc::downgrade(member), self.timing.election_max()));
        }
        if is_only_voter && !member.may_lack_memberships() {
            // Nobody's lease rests on its word, and there is nobody to catch up with. Memberships are always
            // synced, and the caller has ruled out a restored copy (`restored`).
            member.only_voter_trusts_itself().map_err(|source| self.io_error(source))?;
        } else if let Some(until) = member.votes.quiet_until() {
            let member = Arc::downgrade(member);
            runtime::spawn(async move {
                tokio::time::sleep_until(until).await;
                if let Some(member) = member.upgrade() {
                    member.allow_elections();
                }
            });
        }
        Registry::of(&member.bus).add(member);
        if member.votes.is_untrusted() {
            runtime::spawn(Member::trust_as_leader(Arc::downgrade(member), Arc::clone(&self.gate)));
        }
        Ok(())
    }

    /// The directory of its snapshots.
    pub fn dir(&self) -> &std::path::Path {
        &self.dir
    }

    pub(super) fn io_error(&self, source: io::Error) -> GroupError {
        GroupError::Io { path: self.dir.clone(), source }
    }

    pub(super) fn member(&self) -> Option<&Arc<Member>> {
        self.member.get()
    }

    pub(super) fn gate(&self) -> &Gate {
        &self.gate
    }

    pub(super) fn raft(&self) -> &Raft<TypeConfig, Adapter> {
        &self.raft
    }

    pub(super) fn timing(&self) -> Timing {
        self.timing
    }

    /// Term, leader, role and lease, now and at each change.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Waits until a leader is known and returns who it is.
    ///
    /// # Errors
    /// When the group ends first.
    pub async fn wait_leader(&self) -> Result<NodeId, GroupError> {
        let mut leadership = self.leadership();
        let known = leadership.wait_for(|now| now.leader.is_some() || now.role == Role::Stopped).await;
        known.ok().and_then(|now| now.leader).ok_or_else(|| self.stop_reason())
    }

    /// The shard.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Queues a payload to be replicated and applied. Waits only while raft's queue is full or a quiescent group wakes, not
    /// for the outcome: `done` is called exactly once, with the index after the entry was applied here,
    /// or with an error. It runs on a task of raft's and must be short.
    ///
    /// # Errors
    /// When the payload was not queued; `done` has then been called with the same error.
    pub async fn propose(
        &self,
        payload: bytes::Bytes,
        done: impl FnOnce(Result<LogIndex, ProposeError>) + Send + 'static,
    ) -> Result<(), ProposeError> {
        let refusal = if payload.len() > LOG_PAYLOAD_MAX_BYTES {
            Some(ProposeError::TooLarge)
        } else if self.gate.stopped.load(Acquire) {
            Some(ProposeError::Stopped)
        } else {
            None
        };
        if let Some(error) = refusal {
            done(Err(error));
            return Err(error);
        }
        let pending = Pending(Some(done));
        self.wake().await;
        let responder = ProposalResponder::new(move |result: ClientWriteResult<TypeConfig>| {
            pending.complete(result.map(|response| LogIndex(response.log_id.index)).map_err(|error| outcome(&error)));
        });
        // A responder that is dropped on the way reports `Unknown`.
        self.raft.client_write_ff(Payload(payload), Some(responder)).await.map_err(|_| ProposeError::Unknown)
    }

    /// Whether a read of the state machine is linearizable now: this node leads, has applied the
    /// first entry of its term, so that it has seen everything that was ever committed, and no
    /// other can lead.
    ///
    /// That no other can lead an only voter knows: three loads of atomics. With more voters it is a matter of
    /// the lease (see `lease`): three more, and the clock.
    pub fn read_gate(&self) -> bool {
        self.gate.is_open()
    }

    /// Plants a defect, so that a test can show that it would find it: reads need no lease any more.
    pub fn plant_reads_without_lease(&self) {
        self.gate.ignore_lease();
    }

    /// Says whether this replica's state is something else than what the log leads to: then nobody hands leadership to it.
    pub fn set_unfit(&self, is_unfit: bool) {
        self.gate.unfit.store(is_unfit, Release);
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> Option<LogIndex> {
        self.gate.last_applied()
    }

    /// The term of the last applied entry. A leader whose term it is has applied everything that was committed before.
    pub fn applied_term(&self) -> u64 {
        self.gate.applied_term.load(Acquire)
    }

    /// Waits until this node leads and has applied everything that was committed before.
    ///
    /// # Errors
    /// When the group ends instead.
    pub async fn wait_ready(&self) -> Result<(), GroupError> {
        loop {
            let changed = self.gate.changed.notified();
            tokio::pin!(changed);
            // From here on a change is not missed.
            changed.as_mut().enable();
            if self.gate.is_open() {
                return Ok(());
            }
            if self.gate.stopped.load(Acquire) {
                return Err(self.stop_reason());
            }
            changed.await;
        }
    }

    /// Waits until the group ends by itself, and tells why: an error of the log or of the state
    /// machine.
    pub async fn wait_stopped(&self) -> GroupError {
        self.gate.wait_stopped().await;
        self.stop_reason()
    }

    /// Looks at the error of the state machine with which the group has ended, if it was that.
    pub fn machine_failure<T>(&self, look: impl FnOnce(&io::Error) -> T) -> Option<T> {
        self.failure.lock().as_ref().map(look)
    }

    fn stop_reason(&self) -> GroupError {
        let reason = match &self.raft.metrics().borrow_watched().running_state {
            Ok(()) => "its task has exited".to_owned(),
            Err(fatal) => fatal.to_string(),
        };
        GroupError::Stopped { group: self.id.0, reason }
    }

    /// [`GroupStatus::contradicted`], without the cost of a whole status.
    pub fn is_contradicted(&self) -> bool {
        self.gate.contradicted.load(Acquire)
    }

    /// [`GroupStatus::is_changing`], likewise.
    pub fn is_changing(&self) -> bool {
        self.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().len() > 1
    }

    /// [`GroupStatus::snapshot_index`], likewise.
    pub fn snapshot_index(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().snapshot.map(|id| id.index)
    }

    /// The group's state, if this node leads it.
    pub fn status_as_leader(&self) -> Option<GroupStatus> {
        let leads = self.leadership.borrow().role == Role::Leader;
        leads.then(|| self.status()).filter(|status| status.state == Role::Leader)
    }

    /// The group's state.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let membership = now.membership_config.membership();
        let matched = now.replication.iter().flatten().filter(|(node, _)| **node != now.id);
        GroupStatus {
            term: now.current_term,
            leader: now.current_leader.map(NodeId),
            state: Role::from_state(now.state),
            last_log_index: now.last_log_index,
            committed: now.local_committed.map(|id| id.index),
            applied: self.applied().map(|index| index.0),
            snapshot_index: now.snapshot.map(|id| id.index),
            purged_index: self.log.purged().map(|id| id.index),
            voters: membership.voter_ids().map(NodeId).collect(),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            is_changing: membership.get_joint_config().len() > 1,
            matched: matched.map(|(node, id)| (NodeId(*node), id.as_ref().map(|id| id.index))).collect(),
            untrusted: self.member().is_some_and(|member| member.votes.is_untrusted()),
            contradicted: self.gate.contradicted.load(Acquire),
        }
    }

    /// Writes a snapshot of the state as of the last applied entry, and purges the log up to a
    /// small tail. Returns which entry the snapshot contains up to; immediately if there already is
    /// one of this state.
    ///
    /// The state is frozen between two entries; the writing goes on beside the applying.
    ///
    /// # Errors
    /// See [`SnapshotError`]. A failure leaves the older snapshot and the log as they were.
    pub async fn snapshot(&self) -> Result<LogIndex, SnapshotError> {
        let _alone = self.snapshotting.try_lock().map_err(|_| SnapshotError::InProgress)?;
        let begun = self.raft.with_state_machine(|machine| {
            let begun = machine.begin_snapshot();
            Box::pin(std::future::ready(begun))
        });
        let begun = begun.await.map_err(|_| SnapshotError::Stopped)?.map_err(SnapshotError::Begin)?;
        let Some((meta, job)) = begun else {
            self.trim_log().await?;
            let index = self.raft.metrics().borrow_watched().snapshot.map_or(0, |id| id.index);
            return Ok(LogIndex(index));
        };
        let (dir, log) = (self.dir.clone(), self.log.clone());
        // A log in memory would grow while the disk is waited for, and no start reads its snapshots.
        let is_in_memory = log.is_in_memory();
        let written = blocking(move || {
            if is_in_memory {
                return snapshot::write_unsynced(&dir, &meta, job).map(|file| (meta, file));
            }
            log.sync_before_snapshot()?;
            snapshot::write(&dir, &meta, job).map(|file| (meta, file))
        });
        let write_error = |source| SnapshotError::Write { dir: self.dir.clone(), source };
        let (meta, file) = written.await.map_err(write_error)?.map_err(write_error)?;
        let offered = self.raft.with_state_machine(move |machine| Box::pin(machine.offer_snapshot(meta, file)));
        let newest = offered.await.map_err(|_| SnapshotError::Stopped)?.map_err(write_error)?;
        let index = newest.map_or(0, |id| id.index);
        // Nothing is purged before the name is durable.
        if !is_in_memory {
            let dir = self.dir.clone();
            blocking(move || snapshot::sync_dir(&dir)).await.map_err(write_error)?.map_err(write_error)?;
        }
        self.raft.trigger().snapshot().await.map_err(|_| SnapshotError::Stopped)?;
        let wait = self.raft.wait(None);
        let taken = wait.metrics(
            |now| now.running_state.is_err() || now.snapshot.is_some_and(|id| id.index >= index),
            "the snapshot is taken over",
        );
        if taken.await.map_err(|_| SnapshotError::Stopped)?.running_state.is_err() {
            return Err(SnapshotError::Stopped);
        }
        self.trim_log().await?;
        let dir = self.dir.clone();
        let removed = blocking(move || snapshot::remove_older(&dir, index)).await;
        if let Ok(Err(error)) = removed {
            tracing::warn!(dir = %self.dir.display(), %error, "older snapshots cannot be deleted");
        }
        Ok(LogIndex(index))
    }

    /// Purges the log up to the snapshot, but for what replicas may lack that are a little behind: a number of entries, as
    /// far as they lie near the end of the node's log. What one group keeps holds up the deletion of segments for all, so
    /// the caller must poll a group that is rarely written to.
    ///
    /// A replica that is sent a copy of the state has the log held for it until it has caught up, and the archive of backups
    /// until it has the entries, while there is room.
    ///
    /// # Errors
    /// [`SnapshotError::Stopped`].
    pub async fn trim_log(&self) -> Result<(), SnapshotError> {
        let Some(contained) = self.raft.metrics().borrow_watched().snapshot.map(|id| id.index) else { return Ok(()) };
        // Nobody can be a little behind in a group of one.
        let alone = self.raft.voter_ids().count() == 1 && self.raft.learner_ids().next().is_none();
        let (usual, recent) = if alone {
            (contained + 1, 0)
        } else {
            let log = self.log.clone();
            let recent = blocking(move || log.first_in_tail()).await.map_err(|_| SnapshotError::Stopped)?;
            (recent.max((contained + 1).saturating_sub(self.log_tail_entries)).min(contained + 1), recent)
        };
        let kept = self.first_held(recent).await?.map_or(usual, |held| held.min(usual));
        match self.keep_for_archive(kept).await?.checked_sub(1) {
            Some(upto) if self.log.purged().is_none_or(|purged| purged.index < upto) => {
                self.raft.trigger().purge_log(upto).await.map_err(|_| SnapshotError::Stopped)?;
                if self.member().is_none() {
                    // Nobody is being sent these entries, so they go immediately.
                    let wait = self.raft.wait(Some(self.timing.election_max()));
                    drop(wait.metrics(|now| now.purged.is_some_and(|id| id.index >= upto), "the log is purged").await);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The first entry that is held for replicas which were sent a copy, if there are any.
    /// `recent` is the first that is near the end of the log.
    async fn first_held(&self, recent: u64) -> Result<Option<u64>, SnapshotError> {
        let Some(member) = self.member().filter(|member| member.copies.any()) else { return Ok(None) };
        let Some(needed) = self.first_needed(member, recent) else {
            member.copies.note_held(false);
            return Ok(None);
        };
        let log = self.log.clone();
        let is_held = blocking(move || log.may_be_held()).await.map_err(|_| SnapshotError::Stopped)?;
        member.copies.note_held(is_held);
        Ok(is_held.then_some(needed))
    }

    /// The first entry that a replica needs which was sent a copy.
    fn first_needed(&self, member: &Member, recent: u64) -> Option<u64> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let heard_since = boottime_ns().saturating_sub(2 * self.timing.election_max().as_nanos() as u64);
        let matched = |node: u64| {
            let is_heard = self.gate.acknowledged.by(node).is_some_and(|sent| sent >= heard_since);
            let matched = now.replication.as_ref()?.get(&node)?;
            is_heard.then(|| matched.map_or(0, |id| id.index))
        };
        let last = now.last_log_index.unwrap_or(0);
        let level = last.saturating_sub(self.log_tail_entries).max(recent);
        member.copies.first_needed(level, last, matched)
    }

    /// Drops the log up to an entry that a snapshot of this node contains: who lacks any of it needs the snapshot. Backups
    /// hold nothing against it; see [`Group::release`].
    ///
    /// # Errors
    /// When the group has ended.
    pub async fn purge(&self, upto: LogIndex) -> Result<(), SnapshotError> {
        self.raft.trigger().purge_log(upto.0).await.map_err(|_| SnapshotError::Stopped)
    }

    /// Ends the group; what was proposed and not applied has an unknown outcome. The state machine
    /// is dropped before this returns. The log stays open.
    pub async fn shutdown(&self) {
        if let Some(member) = self.member() {
            Registry::of(&member.bus).remove(member);
        }
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(group = self.id.0, %error, "the raft core panicked");
        }
        self.gate.stopped.store(true, Release);
        self.gate.changed.notify_waiters();
        // `None`: the sender, which the adapter holds, is gone.
        let gone = self.machine_gone.lock().await.recv().await;
        debug_assert!(gone.is_none(), "nothing is ever sent");
    }
}

pub(super) fn stopped(id: ShardId, error: &dyn std::fmt::Display) -> GroupError {
    GroupError::Stopped { group: id.0, reason: error.to_string() }
}

fn config(id: ShardId, timing: Timing, cluster: Option<&ClusterOptions>, may_elect: bool) -> Config {
    Config {
        cluster_name: format!("shard-{}", id.0),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        enable_elect: may_elect,
        // Without a bus there is nobody to hear from.
        enable_tick: cluster.is_some(),
        // `Group::snapshot` decides, so that a full disk is no error of openraft's.
        snapshot_policy: SnapshotPolicy::Never,
        // openraft purges nothing by itself: `Group::trim_log` knows who needs what.
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(cluster.is_none_or(|cluster| cluster.pre_vote)),
        // A follower that lost what was not synced is sent it again; that it does not vote meanwhile is what
        // makes that sound (`votes`).
        allow_log_reversion: Some(true),
        // openraft would hand over without giving the lease up first: `members` does not remove a leader.
        removed_leader_step_down: StepDownPolicy::Never,
        // A follower that comes back is to be found soon.
        backoff: Some("50ms 100ms 200ms ..500ms".to_owned()),
        // A restarted leader would stand for election at once, even where `candidacy` forbids it.
        enable_leader_restore: Some(false),
        api_channel_size: Some(PROPOSAL_QUEUE_MAX),
        ..Config::default()
    }
}

/// Finds and verifies the group's snapshot. Blocking.
fn load_snapshot(
    dir: &std::path::Path,
    log: &GroupLog,
) -> Result<Option<openraft::alias::SnapshotOf<TypeConfig, snapshot::SnapshotFile>>, GroupError> {
    let io_error = |source| GroupError::Io { path: dir.to_owned(), source };
    crate::disk::create_dir_all(dir).map_err(io_error)?;
    let loaded = match snapshot::newest(dir).map_err(io_error)? {
        Some(path) => {
            let described = snapshot::verify(&path)?;
            let (file, _) = snapshot::open(&path)?;
            Some(openraft::alias::SnapshotOf::<TypeConfig, _> { meta: described.meta, snapshot: file })
        }
        None => None,
    };
    let contained = loaded.as_ref().and_then(|loaded| loaded.meta.last_log_id);
    match log.purged() {
        Some(purged) if contained.is_none_or(|id| id.index < purged.index) => {
            Err(GroupError::MissingSnapshot { dir: dir.to_owned(), purged: purged.index })
        }
        _ => {
            log.follow_snapshot(contained)?;
            Ok(loaded)
        }
    }
}

/// Calls back exactly once: with the outcome, or with `Unknown` when raft drops it.
struct Pending<F: FnOnce(Result<LogIndex, ProposeError>)>(Option<F>);

impl<F: FnOnce(Result<LogIndex, ProposeError>)> Pending<F> {
    fn complete(mut self, result: Result<LogIndex, ProposeError>) {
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

fn outcome(error: &ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(ForwardToLeader { leader_id, .. }) => {
            ProposeError::NotLeader { leader: leader_id.map(NodeId) }
        }
        // The latter two cannot happen to a plain proposal.
        ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_) => ProposeError::Unknown,
    }
}
