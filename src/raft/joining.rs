//! A group gets its place on the bus: when it is opened, or later while it runs.
//!
//! A group that was opened without a bus has this node as its only member. It has the default timers of a cluster, and they
//! stand still. So nothing has to stop when it gets a bus: it goes on leading, in the same term. Its tasks stay on the runtime
//! on which it was opened.

use std::sync::Arc;

use super::election_timer::ElectionTimer;
use super::errors::GroupError;
use super::group::Group;
use super::peers::{Member, Registry};
use super::reads::ReadIndex;
use super::tally::Tally;
use super::ticks::tick_when_needed;
use super::votes::Votes;
use crate::bus::Bus;
use crate::types::NodeId;

impl Group {
    /// Makes what the bus's services and the group's own tasks share.
    pub(super) fn become_member(&self, bus: Arc<Bus>, votes: Votes) -> &Arc<Member> {
        self.member.get_or_init(|| {
            let is_allowed = self.raft().config().enable_elect;
            let member = Arc::new(Member {
                id: self.id(),
                node: NodeId(*self.raft().node_id()),
                dir: self.dir.clone(),
                bus,
                raft: self.raft().clone(),
                gate: Arc::clone(&self.peers.gate),
                votes,
                election_timer: ElectionTimer { is_allowed, ..Default::default() }.into(),
                tally: Tally::default(),
                pre_tally: Tally::default(),
                reads: ReadIndex::new(Arc::clone(&self.peers.urgent)),
                receiver: Arc::default(),
                copies: Arc::default(),
            });
            member.bus.runtime().spawn(tick_when_needed(Arc::downgrade(&member)));
            member
        })
    }

    /// Gives a bus to a group that was opened without one, so that it can get more members. They need the default
    /// [`Timing`](super::Timing).
    ///
    /// # Errors
    /// When the group's directory cannot be read, or the log has ended.
    pub fn join(&self, bus: &Arc<Bus>) -> Result<(), GroupError> {
        // An only voter has promised nothing to anybody, so it need not keep quiet.
        let votes = Votes::new(None, self.log.clone(), &self.dir).map_err(|source| self.io_error(source))?;
        let bus = self.peers.bus.get_or_init(|| Arc::clone(bus));
        let member = self.become_member(Arc::clone(bus), votes);
        member.only_voter_trusts_itself().map_err(|source| self.io_error(source))?;
        Registry::of(bus).add(member);
        Ok(())
    }
}
