//! The handle of a raft group: opening, proposing, checking whether reads are allowed, and shutting down.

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
use super::copies::Absence;
use super::direct::{Direct, Pending};
use super::errors::{GroupError, ProposeError, SnapshotError, stopped};
use super::lease::{Gate, Leadership};
use super::log::{GroupLog, GroupView};
use super::network::BusPeers;
use super::options::{GroupOptions, Timing};
use super::peers::{Member, Registry};
use super::rebuild;
use super::role::Role;
use super::snapshot;
use super::state_machine::{Adapter, Failure};
use super::threads::spawn_for;
use super::types::{Payload, ProposalResponder, TypeConfig};
use super::votes::{self, Votes};
use crate::limits::{LOG_PAYLOAD_MAX_BYTES, LOG_TAIL_KEPT_ENTRIES, PROPOSAL_QUEUE_MAX};
use crate::ordered::IntoTree;
use crate::runtime::{self};
use crate::types::{LogIndex, NodeId, ShardId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    pub term: u64,
    pub leader: Option<NodeId>,
    pub state: Role,
    pub(crate) last_log_index: Option<u64>,
    pub(crate) committed: Option<u64>,
    pub(crate) applied: Option<u64>,
    /// The last index that the snapshot contains.
    pub snapshot_index: Option<u64>,
    pub purged_index: Option<u64>,
    /// In a joint configuration, both the old and the new voters.
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    pub(crate) is_changing: bool,
    /// On the leader, the last index known to be replicated to each other replica.
    pub(crate) matched: BTreeMap<NodeId, Option<u64>>,
    /// This voter may have lost entries and has not caught up, so its vote counts only under the rules of `tally`.
    pub(crate) untrusted: bool,
    /// This replica has applied entries that its leader lacks, because an operator accepted their loss. It rejects
    /// further entries and must be rebuilt.
    pub(crate) contradicted: bool,
}

pub(super) type Core = Raft<TypeConfig, Adapter>;

/// One replica of a raft group. Drop it only after [`Group::shutdown`], or to simulate a crash.
pub struct Group {
    id: ShardId,
    pub(super) dir: PathBuf,
    pub(super) log: GroupView,
    pub(super) node: NodeId,
    /// Set once the group has a bus.
    pub(super) core: OnceLock<Core>,
    /// Runs a group that was opened without a bus, until a core takes over.
    pub(super) direct: Option<Arc<Direct>>,
    gate: Arc<Gate>,
    failure: Failure,
    pub(super) snapshotting: tokio::sync::Mutex<()>,
    /// The state shared with the bus's handlers. Unset without a bus.
    pub(super) member: OnceLock<Arc<Member>>,
    pub(super) peers: BusPeers,
    timing: Timing,
    /// The maximum number of entries before the snapshot that a purge keeps for slightly lagging replicas.
    pub(super) log_tail_entries: u64,
    pub(super) is_held_for_archive: AtomicBool,
    pub(super) absence: Absence,
    leadership: watch::Receiver<Leadership>,
    /// Closed when the state machine is dropped.
    machine_gone: tokio::sync::Mutex<tokio::sync::mpsc::Receiver<()>>,
}

impl Group {
    /// Opens a group: restores the snapshot into `machine` and replays the committed log.
    ///
    /// On a standalone server, a new group has this node as its only voter and is ready at once. In a cluster, an
    /// existing group takes part in elections, and a new replica waits to become a member: through
    /// [`Group::initialize`] on one node of a new group, or [`Group::add_learner`] on the leader of an existing one.
    ///
    /// Corrupt files are reported and left unchanged.
    pub async fn open(options: GroupOptions, machine: impl StateMachine) -> Result<Self, GroupError> {
        let Some(cluster) = &options.cluster else { return Self::open_here(options, machine).await };
        // The group's tasks inherit the thread that opens it. On a worker, a slow command would delay their messages.
        let (path, bus) = (options.dir.clone(), Arc::clone(&cluster.bus));
        let opened = spawn_for(options.id, &bus, Self::open_here(options, machine)).await;
        // A panic is reported as an I/O error, because it is no evidence of corrupt files.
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
        if view.may_lack_votes() || (cluster.is_none() && view.may_lack_entries()) {
            return Err(log.damage().into());
        }
        let timing = cluster.as_ref().map(|cluster| cluster.timing).unwrap_or_default();
        let log_tail_entries = cluster.as_ref().map_or(LOG_TAIL_KEPT_ENTRIES, |cluster| cluster.log_tail_entries);
        // A replica that already has state may have promised a leader, before the restart, to vote for no other node.
        let was_here = log.has_state();
        let opened = blocking({
            let (dir, log) = (dir.clone(), log.clone());
            move || load_snapshot(&dir, &log)
        });
        let current = opened.await.map_err(|source| GroupError::Io { path: dir.clone(), source })??;
        let catch_up = async {
            // If the log was lost, so was the vote. The terms in the snapshot must not be reused, or new entries would
            // compare as older than the snapshot.
            if let Some(last) = current.as_ref().and_then(|current| current.meta.last_log_id) {
                log.outlive(last.leader_id).await?;
            }
            // A raft core assumes that everything it finds in the log is on disk.
            if log.is_reopened() { log.sync_queued().await } else { Ok(()) }
        };
        catch_up.await.map_err(|source| GroupError::Io { path: dir.clone(), source })?;
        let votes = match &cluster {
            Some(cluster) => {
                // Corruption or a reset can lose any entry, whereas a power loss affects only the log's unsynced tail.
                let may_have_lost = cluster.may_have_lost || view.may_lack_entries() || view.has_begun_anew();
                let doubts = votes::distrust_if_entries_lost(&dir, &log, may_have_lost).await;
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
        let bus = Arc::new(cluster.as_ref().map_or_else(OnceLock::new, |cluster| Arc::clone(&cluster.bus).into()));
        let peers = BusPeers { bus, group: id, gate: Arc::clone(&gate), urgent: Arc::default() };
        let (state, leadership) = watch::channel(Leadership::UNKNOWN);
        let group = Self {
            id,
            dir,
            log: view,
            node,
            core: OnceLock::new(),
            direct: None,
            gate,
            failure,
            snapshotting: Default::default(),
            member: OnceLock::new(),
            peers,
            timing,
            log_tail_entries,
            is_held_for_archive: AtomicBool::new(false),
            absence: Absence::default(),
            leadership,
            machine_gone: machine_gone.into(),
        };
        let Some((cluster, votes)) = cluster.zip(votes) else {
            let direct = Direct::open(node, log, adapter, state).await?;
            group.log.trust().map_err(|source| group.io_error(source))?;
            return Ok(Self { direct: Some(direct), ..group });
        };
        let may_elect = votes.silence().is_none() && !votes.may_lack_memberships();
        let core = group.start_core(log.clone(), adapter, cluster.pre_vote, may_elect).await?;
        let member = group.become_member(core, state, cluster.bus, votes);
        if let Err(error) = group.begin(member, log).await {
            // The caller gets no handle, so the group's tasks must be stopped here.
            group.shutdown().await;
            return Err(error);
        }
        Ok(group)
    }

    /// Starts a raft core. Its tasks run on the runtime that polls the returned future.
    pub(super) fn start_core(
        &self,
        log: GroupLog,
        machine: Adapter,
        pre_vote: bool,
        may_elect: bool,
    ) -> impl Future<Output = Result<Core, GroupError>> + use<> {
        let (id, node, peers, failure) = (self.id, self.node, self.peers.clone(), Arc::clone(&self.failure));
        let config = config(id, self.timing, pre_vote, may_elect).validate().map_err(|error| stopped(id, &error));
        async move {
            let core = Raft::new(node.0, Arc::new(config?), peers, log, machine).await;
            core.map_err(|error| match failure.lock().take() {
                Some(source) => GroupError::Machine { group: id.0, source },
                None => stopped(id, &error),
            })
        }
    }

    /// Decides when this replica may stand for election, and registers it to receive messages from its peers.
    async fn begin(&self, member: &Arc<Member>, log: GroupLog) -> Result<(), GroupError> {
        let may_lack_entries = self.log.may_lack_entries();
        // Query the core directly, because it may not have published metrics yet.
        let membership = member.raft.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
        let membership = membership.await.map_err(|error| stopped(self.id, &error))?;
        let is_only_voter = membership.voter_ids().eq([self.node.0]);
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
            // No lease depends on a sole voter's promise, and it has no peer to catch up with. Its membership is
            // current: memberships are always synced, and the caller has ruled out a restored directory (`restored`).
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

    /// Runs `work` on the state machine, between two entries.
    pub(super) async fn with_machine<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        work: impl FnOnce(&mut Adapter) -> F + Send + 'static,
    ) -> Result<T, SnapshotError> {
        if let Some(direct) = &self.direct
            && let Some(machine) = direct.machine.lock().await.as_mut()
            && !self.gate.stopped.load(Acquire)
        {
            return Ok(work(machine).await);
        }
        let core = self.core.get().ok_or(SnapshotError::Stopped)?;
        core.with_state_machine(|machine| Box::pin(work(machine))).await.map_err(|_| SnapshotError::Stopped)
    }

    pub(super) fn timing(&self) -> Timing {
        self.timing
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Waits until a leader is known and returns its ID. Fails if the group stops first.
    #[cfg(test)]
    pub(crate) async fn wait_leader(&self) -> Result<NodeId, GroupError> {
        let mut leadership = self.leadership();
        let known = leadership.wait_for(|now| now.leader.is_some() || now.role == Role::Stopped).await;
        known.ok().and_then(|now| now.leader).ok_or_else(|| self.stop_reason())
    }

    pub fn id(&self) -> ShardId {
        self.id
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Queues a payload to be replicated and applied. May wait for room in a queue, or for a quiescent group to wake,
    /// but does not wait for the outcome.
    ///
    /// `done` is called exactly once: with the index after the entry is applied on this node, or with an error. It runs
    /// on a raft task or inside this call, so it must be short. If the payload was not queued, the error is both
    /// returned and passed to `done`.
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
        if let Some(direct) = &self.direct
            && let Some(tail) = direct.tail.lock().await.as_mut()
        {
            return direct.propose(tail, payload, pending).await;
        }
        let core = self.core.get().ok_or(ProposeError::Unknown)?;
        let in_flight = self.gate.proposals.begin();
        self.wake().await;
        let responder = ProposalResponder::new(move |result: ClientWriteResult<TypeConfig>| {
            drop(in_flight);
            pending.complete(result.map(|response| LogIndex(response.log_id.index)).map_err(|error| outcome(&error)));
        });
        // If the responder is dropped, `done` is called with `Unknown`.
        core.client_write_ff(Payload(payload), Some(responder)).await.map_err(|_| ProposeError::Unknown)
    }

    /// Returns whether a local read is linearizable now: this node is the leader, it has applied the first entry of its
    /// term and thus all earlier commits, and no other node can be the leader.
    ///
    /// The check is a few atomic loads. Unless this node is exempt as the sole voter, it also compares the lease with
    /// the clock (see `lease`). After an *outage*, which is more than a second without a lease, it returns false until
    /// the entries that were in flight have completed.
    pub fn read_gate(&self) -> bool {
        self.gate.admits_reads()
    }

    /// Like [`Self::read_gate`], but ignores entries that were in flight during an outage.
    pub(crate) fn has_lease(&self) -> bool {
        self.gate.is_open()
    }

    /// A counter that differs between two calls if this leader had an outage (see `read_gate`) between them.
    pub(crate) fn outage_mark(&self) -> u64 {
        self.gate.hold_reads_after_outage();
        self.gate.proposals.generation()
    }

    /// Returns about how long this leader takes to reach a quorum and back. Zero until a follower has responded.
    pub(crate) fn round_trip(&self) -> std::time::Duration {
        self.gate.acknowledged.round_trip()
    }

    /// Stops reads from waiting for the entries that were in flight during an outage.
    pub(crate) fn release_reads(&self) {
        self.gate.proposals.release_reads();
    }

    /// Injects a bug that allows reads without a lease, so that a test can prove that it detects stale reads.
    pub(crate) fn plant_reads_without_lease(&self) {
        self.gate.ignore_lease();
    }

    /// Sets whether this replica's state has diverged from the log. An unfit replica rejects leadership transfers.
    pub(crate) fn set_unfit(&self, is_unfit: bool) {
        self.gate.unfit.store(is_unfit, Release);
    }

    pub fn applied(&self) -> Option<LogIndex> {
        self.gate.last_applied()
    }

    /// Returns the term of the last applied entry. This replica has applied all commits of earlier terms.
    pub(crate) fn applied_term(&self) -> u64 {
        self.gate.applied_term.load(Acquire)
    }

    /// Waits until this node leads, holds the lease and has applied all earlier commits, or fails if the group stops.
    pub async fn wait_ready(&self) -> Result<(), GroupError> {
        loop {
            let changed = self.gate.changed.notified();
            tokio::pin!(changed);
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

    /// Waits until the group stops, for example after a log or state machine error, and returns the reason.
    pub async fn wait_stopped(&self) -> GroupError {
        self.gate.wait_stopped().await;
        self.stop_reason()
    }

    /// Calls `look` with the state machine error that stopped the group. Returns `None` if there was no such error.
    pub fn machine_failure<T>(&self, look: impl FnOnce(&io::Error) -> T) -> Option<T> {
        self.failure.lock().as_ref().map(look)
    }

    fn stop_reason(&self) -> GroupError {
        let reason = match self.core.get() {
            Some(core) => core.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string),
            None => self.direct.as_ref().and_then(|direct| direct.stop_reason.get().cloned()),
        };
        stopped(self.id, &reason.as_deref().unwrap_or("its task has exited"))
    }

    pub(crate) fn is_contradicted(&self) -> bool {
        self.gate.contradicted.load(Acquire)
    }

    pub(crate) fn is_changing(&self) -> bool {
        let Some(core) = self.core.get() else { return false };
        core.metrics().borrow_watched().membership_config.membership().get_joint_config().len() > 1
    }

    pub fn snapshot_index(&self) -> Option<u64> {
        match self.core.get() {
            Some(core) => core.metrics().borrow_watched().snapshot.map(|id| id.index),
            None => *self.direct.as_ref()?.snapshot_index.lock(),
        }
    }

    pub(crate) fn status_as_leader(&self) -> Option<GroupStatus> {
        let leads = self.leadership.borrow().role == Role::Leader;
        leads.then(|| self.status()).filter(|status| status.state == Role::Leader)
    }

    pub fn status(&self) -> GroupStatus {
        let Leadership { term, leader, role, .. } = *self.leadership.borrow();
        let applied = self.applied().map(|index| index.0);
        let Some(metrics) = self.core.get().map(Raft::metrics) else {
            return GroupStatus {
                term,
                leader,
                state: role,
                committed: self.gate.last_given().map(|index| index.0),
                last_log_index: self.log.last_index().map(|index| index.0),
                applied,
                snapshot_index: self.snapshot_index(),
                purged_index: self.log.purged().map(|id| id.index),
                voters: [self.node].into(),
                learners: BTreeSet::new(),
                is_changing: false,
                matched: BTreeMap::new(),
                untrusted: false,
                contradicted: false,
            };
        };
        let now = metrics.borrow_watched();
        let membership = now.membership_config.membership();
        let matched = now.replication.iter().flatten().filter(|(node, _)| **node != now.id);
        // Prefer `leadership` if its term is newer: the core does not update its metrics while it waits for the disk.
        let (term, leader, state) = if term > now.current_term {
            (term, leader, role)
        } else {
            (now.current_term, now.current_leader.map(NodeId), Role::from_state(now.state))
        };
        GroupStatus {
            term,
            leader,
            state,
            last_log_index: now.last_log_index,
            committed: now.local_committed.map(|id| id.index),
            applied,
            snapshot_index: now.snapshot.map(|id| id.index),
            purged_index: self.log.purged().map(|id| id.index),
            voters: membership.voter_ids().map(NodeId).into_set(),
            learners: membership.non_write_voter_ids().map(NodeId).into_set(),
            is_changing: membership.get_joint_config().len() > 1,
            matched: matched.map(|(node, id)| (NodeId(*node), id.as_ref().map(|id| id.index))).into_map(),
            untrusted: self.member().is_some_and(|member| member.votes.is_untrusted()),
            contradicted: self.gate.contradicted.load(Acquire),
        }
    }

    /// Stops the group. Proposals that were not applied have an unknown outcome. The state machine is dropped before
    /// this returns; the shared log stays open.
    pub async fn shutdown(&self) {
        if let Some(member) = self.member() {
            Registry::of(&member.bus).remove(member);
        }
        if let Some(direct) = &self.direct {
            direct.stop(&"it was shut down");
            let (mut tail, mut machine) = direct.drain().await;
            (*tail, *machine) = (None, None);
        }
        if let Some(core) = self.core.get()
            && let Err(error) = core.try_shutdown().await
        {
            tracing::error!(group = self.id.0, %error, "the raft core panicked");
        }
        self.gate.stopped.store(true, Release);
        self.gate.changed.notify_waiters();
        // Returns `None` once the adapter, which holds the sender, is dropped.
        let gone = self.machine_gone.lock().await.recv().await;
        debug_assert!(gone.is_none(), "nothing is ever sent");
    }
}

fn config(id: ShardId, timing: Timing, pre_vote: bool, may_elect: bool) -> Config {
    Config {
        cluster_name: format!("shard-{}", id.0),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        enable_elect: may_elect,
        // `Group::snapshot` takes the snapshots. If openraft took them, a full disk would make it stop the group.
        snapshot_policy: SnapshotPolicy::Never,
        // Disables openraft's own purging. `Group::trim_log` decides which entries are still needed.
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(pre_vote),
        // A follower that lost unsynced entries is sent them again. This is safe because its vote is untrusted until it
        // has caught up (see `votes`).
        allow_log_reversion: Some(true),
        // openraft would transfer leadership without first giving up the lease. `members` never removes a leader.
        removed_leader_step_down: StepDownPolicy::Never,
        // Retry often, so that a returning follower is detected quickly.
        backoff: Some("50ms 100ms 200ms ..500ms".to_owned()),
        // If enabled, a restarted leader would stand for election at once, even where `candidacy` forbids it.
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

fn outcome(error: &ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(ForwardToLeader { leader_id, .. }) => {
            ProposeError::NotLeader { leader: leader_id.map(NodeId) }
        }
        // A normal proposal cannot cause the last two errors.
        ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_) => ProposeError::Unknown,
    }
}
