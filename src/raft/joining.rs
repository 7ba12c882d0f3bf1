//! Attaches a group to the bus, either when the group is opened or while it runs.
//!
//! A group that was opened without a bus gets its raft core when it joins. It remains the leader in the same term, so
//! the layers above notice nothing: reads continue, and proposals wait until the core is elected.

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use openraft::ServerState;
use tokio::sync::watch;

use super::blocking::blocking;
use super::election_timer::ElectionTimer;
use super::errors::{GroupError, stopped};
use super::group::{Core, Group};
use super::lease::{Leadership, lease_of, watch_leadership};
use super::peers::{Member, Registry};
use super::reads::ReadIndex;
use super::snapshot;
use super::state_machine::Adapter;
use super::tally::Tally;
use super::threads::spawn_for;
use super::ticks::tick_when_needed;
use super::votes::Votes;
use crate::bus::Bus;
use crate::fail_point::FailPoint;

impl Group {
    pub(super) fn become_member(
        &self,
        core: Core,
        leadership: watch::Sender<Leadership>,
        bus: Arc<Bus>,
        votes: Votes,
    ) -> &Arc<Member> {
        let (core, id) = (self.core.get_or_init(|| core), self.id());
        let lease = lease_of(self.timing().election_max());
        spawn_for(id, &bus, watch_leadership(core.server_metrics(), Arc::clone(&self.peers.gate), lease, leadership));
        self.member.get_or_init(|| {
            let is_allowed = core.config().enable_elect;
            let member = Arc::new(Member {
                id,
                node: self.node,
                dir: self.dir.clone(),
                bus,
                raft: core.clone(),
                gate: Arc::clone(&self.peers.gate),
                votes,
                election_timer: ElectionTimer { is_allowed, ..Default::default() }.into(),
                tally: Tally::default(),
                pre_tally: Tally::default(),
                reads: ReadIndex::new(Arc::clone(&self.peers.urgent)),
                receiver: Arc::default(),
                copies: Arc::default(),
            });
            spawn_for(id, &member.bus, tick_when_needed(Arc::downgrade(&member)));
            member
        })
    }

    /// Attaches a standalone group to a bus, so that members can be added. They must use the default
    /// `Timing`. Not cancel-safe.
    pub async fn join(&self, bus: &Arc<Bus>) -> Result<(), GroupError> {
        let Some(direct) = self.direct.as_ref().filter(|_| self.member().is_none()) else { return Ok(()) };
        // No other leader's lease depends on a sole voter, so it needs no quiet period.
        let votes = Votes::new(None, self.log.clone(), &self.dir).map_err(|source| self.io_error(source))?;
        let bus = self.peers.bus.get_or_init(|| Arc::clone(bus));
        let (mut tail, mut machine) = direct.drain().await;
        let Some(adapter) = machine.take_if(|_| !self.gate().stopped.load(Acquire)) else {
            return Err(self.wait_stopped().await);
        };
        *tail = None;
        let core = self.elect_core(adapter, bus).await.inspect_err(|error| _ = direct.stop(error))?;
        FailPoint::ConversionElected.reach();
        let member = self.become_member(core, direct.leadership(), Arc::clone(bus), votes);
        member.only_voter_trusts_itself().map_err(|source| self.io_error(source))?;
        Registry::of(bus).add(member);
        Ok(())
    }

    /// Starts a core on the running state machine, and waits until it is the leader.
    async fn elect_core(&self, machine: Adapter, bus: &Bus) -> Result<Core, GroupError> {
        let (id, dir) = (self.id(), self.dir.clone());
        // The core may purge the log up to the newest snapshot, so that file's rename must be durable first.
        blocking(move || snapshot::sync_dir(&dir)).await.flatten().map_err(|source| self.io_error(source))?;
        let starting = self.start_core(machine.log.clone().resuming_term(), machine, true, false);
        let core = spawn_for(id, bus, starting).await.map_err(|error| stopped(id, &error))??;
        let last = self.gate().applied_id();
        core.trigger().elect(false).await.map_err(|error| stopped(id, &error))?;
        let wait = core.wait(None);
        let elected = wait.metrics(|now| now.state == ServerState::Leader && now.last_applied > last, "it leads");
        elected.await.map_err(|error| stopped(id, &error))?;
        Ok(core)
    }
}
