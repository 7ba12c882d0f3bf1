//! Reserves space on the reachable replicas of a migration's target, and limits the migration to the slots that fit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::error::MigrationError;
use super::leader::Leader;
use super::messages::{Message, Reply, send};
use crate::bus::Class;
use crate::clock;
use crate::cluster::capacity::admission::{self, Question};
use crate::cluster::capacity::{Admission, Request, forecast};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::Reports;
use crate::cluster::plan::{Space, memory_to_load};
use crate::ordered::{ColdSort, VecMap};
use crate::raft::FsyncPolicy;
use crate::runtime::{join_all, spawn_on};
use crate::types::{NodeId, ShardId, Slot, SlotSet};

/// Rows pass through the target's log into its engine, which needs as much space again to rewrite its files.
pub(super) const ROW_COPIES: u64 = 3;
/// The nodes' space is checked again once the bytes sent since the last check reach the smallest spare space divided by
/// this.
const CHECK_DIVISOR: u64 = 8;
/// The most bytes sent between checks, because clients use up space too.
const CHECK_MAX_BYTES: u64 = 16 << 20;
/// The timeout for a request to a node that has missed its last liveness poll.
const AWAY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub(super) enum NoRoom {
    #[error("waiting for other migrations to release their reserved space")]
    Busy,
    #[error("node {node} {}", needed.describe_lack(*spare))]
    Lacks { node: String, needed: Space, spare: Space },
    #[error("cannot check the free capacity of node {node}: {why}")]
    Unanswered { node: String, why: MigrationError },
}

/// The space reserved for one migration. Released on drop.
pub(super) struct Reservation {
    node: Arc<ClusterNode>,
    target: ShardId,
    ticket: u64,
    /// The nodes that have granted the reservation, or may have.
    holders: Vec<NodeId>,
    pub(super) space: Space,
    /// The least spare disk space that a holder has reported.
    pub(super) spare_disk_bytes: u64,
    /// The engines' estimate of the slots' size.
    estimated_bytes: u64,
    sent_bytes: u64,
    next_check_bytes: u64,
}

/// The size of a migration's slots up to and including `last`.
struct Prefix {
    last: Slot,
    estimated_bytes: u64,
    /// The space that each replica of the target needs for them.
    needed: Space,
}

/// How the size of a migration's slots is known.
#[derive(Clone, Copy)]
pub(super) enum Sizing {
    /// From the engines. The space needed is multiplied by this factor.
    Estimated(u64),
    /// The only slot was read, and has this many bytes.
    Measured(u64),
}

/// Returns every prefix of `slots`.
fn prefixes(leader: &Leader, slots: &SlotSet, sizing: Sizing) -> Vec<Prefix> {
    let error_factor = if let Sizing::Estimated(factor) = sizing { factor } else { 1 };
    // Hash data passes through the target's log into a snapshot.
    let hash_copies = if leader.node.log.policy() == FsyncPolicy::Memory { 0 } else { 2 };
    let (store, mut hash_bytes, mut all_bytes) = (leader.shard.replica(), 0, 0);
    let index_bytes = leader.shard.search.summary().bytes / store.owned().len().max(1) as u64;
    let prefix = |(index, last): (usize, Slot)| {
        let (memory_bytes, mut bytes) = (store.slot_memory_bytes(last), store.slot_usage(last).bytes);
        if let Sizing::Measured(measured) = sizing {
            bytes = measured.max(memory_bytes);
        } else if index == 0 && bytes > memory_bytes {
            // Sample the first slot. The estimate divides the engine's files among the remaining keys, so a source's
            // only remaining slot would seem as large as all its former slots together. An overestimate of a later slot
            // only shortens the migration, but one of the first slot blocks it.
            let sampled = crate::runtime::block_in_place(|| store.sample_slot_row_bytes(last));
            bytes = sampled.map_or(bytes, |row_bytes| bytes.min(memory_bytes + row_bytes));
        }
        hash_bytes += memory_bytes + index_bytes;
        all_bytes += bytes + index_bytes;
        let (hash, rows) = (hash_bytes, all_bytes - hash_bytes);
        let needed =
            Space { memory_bytes: memory_to_load(hash, rows), disk_bytes: hash_copies * hash + ROW_COPIES * rows };
        Prefix { last, estimated_bytes: all_bytes, needed: needed.scaled(error_factor, 1) }
    };
    slots.iter().enumerate().map(prefix).collect()
}

impl Reservation {
    /// Reserves space for a prefix of `slots`, and returns the slots that fit.
    pub(super) async fn make(
        leader: &Leader,
        state: &ClusterState,
        (target, slots): (ShardId, SlotSet),
        sizing: Sizing,
    ) -> Result<(Self, SlotSet), NoRoom> {
        let (node, prefixes) = (&leader.node, prefixes(leader, &slots, sizing));
        let mut reservation = Self {
            node: Arc::clone(node),
            target,
            ticket: clock::entropy(),
            holders: Vec::new(),
            space: prefixes.last().map(|all| all.needed).unwrap_or_default(),
            spare_disk_bytes: u64::MAX,
            estimated_bytes: 0,
            sent_bytes: 0,
            next_check_bytes: CHECK_MAX_BYTES,
        };
        let Some(first) = prefixes.first() else { return Ok((reservation, slots)) };
        // All sources ask the nodes in the same order, to avoid deadlock.
        let mut holders = state.holders(target);
        holders.cold_sort();
        holders.retain(|holder| state.details(*holder).suspect_since_ms.is_none());
        let moving_in = if state.moves.values().any(|it| it.planned.to.is_some_and(|to| holders.contains(&to))) {
            forecast::moving_in(state, &Reports::gather(node, state).await)
        } else {
            VecMap::new()
        };
        for holder in holders {
            let request = Request {
                ticket: reservation.ticket,
                source: leader.shard.id(),
                least: first.needed,
                most: reservation.space,
                moving_in: moving_in.get(&holder).copied().unwrap_or_default(),
                may_evict: state.is_resharding(),
            };
            reservation.holders.push(holder);
            match ask(node, (holder, target), Question::Reserve(request)).await? {
                Some((space, spare)) => {
                    reservation.space = space;
                    reservation.note_spare(spare);
                }
                None => _ = reservation.holders.pop(),
            }
        }
        let fitting: Vec<&Prefix> = prefixes.iter().take_while(|it| it.needed.fits_in(reservation.space)).collect();
        reservation.estimated_bytes = fitting.last().map_or(0, |all| all.estimated_bytes);
        Ok((reservation, fitting.iter().map(|prefix| prefix.last).collect()))
    }

    /// Accounts for data that is about to be sent, and periodically checks that the nodes still have space.
    pub(super) async fn spend(&mut self, bytes: usize) -> Result<(), NoRoom> {
        self.sent_bytes += bytes as u64;
        if self.sent_bytes < self.next_check_bytes {
            return Ok(());
        }
        let asking = self.holders.iter().map(|it| ask(&self.node, (*it, self.target), Question::Check(self.space)));
        let answers = join_all(asking).await;
        self.next_check_bytes = self.sent_bytes + CHECK_MAX_BYTES;
        // The estimate misses keys that are much larger than the rest, so take the bytes sent into account.
        let needed = self.space.zip(Space::disk(self.disk_copies() * self.sent_bytes), u64::max);
        for (holder, answer) in self.holders.clone().into_iter().zip(answers) {
            match answer {
                Ok(Some((_, spare))) if self.disk_copies() * bytes as u64 <= spare.disk_bytes => self.note_spare(spare),
                Ok(Some((_, spare))) => {
                    return Err(NoRoom::Lacks { node: address(&self.node, holder), needed, spare });
                }
                // A node that has failed in the meantime does not stop the migration.
                Ok(None) | Err(NoRoom::Unanswered { .. }) => {}
                Err(NoRoom::Lacks { node, spare, .. }) => return Err(NoRoom::Lacks { node, needed, spare }),
                Err(busy) => return Err(busy),
            }
        }
        Ok(())
    }

    /// Returns the ratio of the bytes sent to the estimate, rounded down but at least 1.
    pub(super) fn error_factor(&self) -> u64 {
        self.sent_bytes.checked_div(self.estimated_bytes).unwrap_or(0).max(1)
    }

    /// Returns the number of copies of a part on disk: one in the log, and soon another in a snapshot or an engine.
    fn disk_copies(&self) -> u64 {
        if self.space.disk_bytes > 0 { 2 } else { 0 }
    }

    fn note_spare(&mut self, spare: Space) {
        let disk_bytes = if self.space.disk_bytes > 0 { spare.disk_bytes } else { u64::MAX };
        self.spare_disk_bytes = self.spare_disk_bytes.min(disk_bytes);
        let unchecked_bytes = spare.memory_bytes.min(disk_bytes) / CHECK_DIVISOR;
        self.next_check_bytes = self.next_check_bytes.min(self.sent_bytes + unchecked_bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        for &holder in &self.holders {
            let (node, to, release) = (Arc::clone(&self.node), (holder, self.target), Question::Release(self.ticket));
            // If the release is lost, the source's next request or a timeout frees the reservation.
            spawn_on(&self.node.workers, async move { drop(ask(&node, to, release).await) });
        }
    }
}

fn address(node: &ClusterNode, holder: NodeId) -> String {
    node.state().map(|state| state.address(holder)).unwrap_or_default()
}

/// Returns the granted space and the node's spare space. `None` if the node is unreachable, which is no error.
async fn ask(
    node: &Arc<ClusterNode>,
    (holder, target): (NodeId, ShardId),
    question: Question,
) -> Result<Option<(Space, Space)>, NoRoom> {
    let (message, is_away) = (Message::Room(question), || node.peers.away().contains(&holder));
    let sending = send(node, (holder, target), Class::Forward, &message, Bytes::new());
    let reply = if holder == node.number {
        Ok(Reply::Admission(admission::answer(node, target, question)))
    } else if is_away() {
        tokio::time::timeout(AWAY_TIMEOUT, sending).await.unwrap_or(Ok(Reply::Unreachable))
    } else {
        sending.await
    };
    match reply {
        Ok(Reply::Admission(Admission::Granted { space, spare })) => Ok(Some((space, spare))),
        Ok(Reply::Admission(Admission::Busy)) => Err(NoRoom::Busy),
        Ok(Reply::Admission(Admission::Lacks { needed, spare })) => {
            Err(NoRoom::Lacks { node: address(node, holder), needed, spare })
        }
        Err(why) if !is_away() => Err(NoRoom::Unanswered { node: address(node, holder), why }),
        _ => Ok(None),
    }
}
