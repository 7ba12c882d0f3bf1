//! A source reserves room on every replica of its target, and migrates as many slots as fit in it.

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
use crate::level::Level;
use crate::ordered::{ColdSort, VecMap};
use crate::raft::FsyncPolicy;
use crate::runtime::{join_all, spawn_on};
use crate::types::{NodeId, ShardId, Slot, SlotSet};

/// The nodes are asked again when this fraction of the least spare room has been sent.
const CHECK_DIVISOR: u64 = 8;
/// Or after this many bytes, if that is less: clients use room too.
const CHECK_MAX_BYTES: u64 = 16 << 20;
/// How long a node is waited for that has missed its last sign of life.
const AWAY_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why a migration cannot begin or go on.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoRoom {
    #[error("waiting for other migrations to release their reserved space")]
    Busy,
    #[error("node {node} {}", needed.describe_lack(*spare))]
    Lacks { node: String, needed: Space, spare: Space },
    #[error("cannot check the free capacity of node {node}: {why}")]
    Unanswered { node: String, why: MigrationError },
}

/// Room for one migration. It is released when it is dropped.
pub(super) struct Reservation {
    node: Arc<ClusterNode>,
    target: ShardId,
    ticket: u64,
    /// The nodes that have granted it, or may have.
    holders: Vec<NodeId>,
    space: Space,
    /// The size of the slots, as the engines estimate it.
    estimated_bytes: u64,
    sent_bytes: u64,
    next_check_bytes: u64,
}

/// The first slots of a migration.
struct Prefix {
    last: Slot,
    estimated_bytes: u64,
    /// What each replica of the target needs for them.
    needed: Space,
}

/// All prefixes of some slots, whose sizes are taken to be `error_factor` times the estimate.
fn prefixes(leader: &Leader, slots: &SlotSet, error_factor: u64) -> Vec<Prefix> {
    // The data pass through the target's log. Those of the hash engine then go into a snapshot; rows go into the engine, which
    // needs as much again to rewrite its files.
    let hash_copies = if leader.node.log.policy() == FsyncPolicy::Memory { 0 } else { 2 };
    let (store, mut hash_bytes, mut all_bytes) = (leader.shard.replica(), 0, 0);
    let index_bytes = leader.shard.search.summary().bytes / store.owned().len().max(1) as u64;
    let prefix = |(index, last): (usize, Slot)| {
        let (memory_bytes, mut bytes) = (store.slot_memory_bytes(last), store.slot_usage(last).bytes);
        // The estimate divides the files among the keys that are left, so a source's last slot would seem as large as all were
        // together. Too high an estimate only shortens a migration, except that of its first slot.
        if index == 0 && bytes > memory_bytes {
            let sampled = crate::runtime::block_in_place(|| store.sample_slot_row_bytes(last));
            bytes = sampled.map_or(bytes, |row_bytes| bytes.min(memory_bytes + row_bytes));
        }
        hash_bytes += memory_bytes + index_bytes;
        all_bytes += bytes + index_bytes;
        let (hash, rows) = (hash_bytes, all_bytes - hash_bytes);
        let needed = Space { memory_bytes: memory_to_load(hash, rows), disk_bytes: hash_copies * hash + 3 * rows };
        Prefix { last, estimated_bytes: all_bytes, needed: needed.scaled(error_factor, 1) }
    };
    slots.iter().enumerate().map(prefix).collect()
}

impl Reservation {
    /// Reserves room for a prefix of `slots`, and returns the slots that fit. Until all nodes support reservations, all slots fit.
    pub(super) async fn make(
        leader: &Leader,
        state: &ClusterState,
        (target, slots): (ShardId, SlotSet),
        error_factor: u64,
    ) -> Result<(Self, SlotSet), NoRoom> {
        let (node, prefixes) = (&leader.node, prefixes(leader, &slots, error_factor));
        let mut reservation = Self {
            node: Arc::clone(node),
            target,
            ticket: clock::entropy(),
            holders: Vec::new(),
            space: prefixes.last().map(|all| all.needed).unwrap_or_default(),
            estimated_bytes: 0,
            sent_bytes: 0,
            next_check_bytes: CHECK_MAX_BYTES,
        };
        let Some(first) = prefixes.first().filter(|_| Level::INTEGRITY.is_in_force()) else {
            return Ok((reservation, slots));
        };
        // All sources ask in the same order, so that no two wait for each other.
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

    /// Notes data that are about to be sent, and asks now and then whether the nodes still have room.
    pub(super) async fn spend(&mut self, bytes: usize) -> Result<(), NoRoom> {
        self.sent_bytes += bytes as u64;
        if self.sent_bytes < self.next_check_bytes {
            return Ok(());
        }
        let asking = self.holders.iter().map(|it| ask(&self.node, (*it, self.target), Question::Check(self.space)));
        let answers = join_all(asking).await;
        self.next_check_bytes = self.sent_bytes + CHECK_MAX_BYTES;
        // The estimate knows nothing of a key that is much larger than the others.
        let needed = self.space.zip(Space::disk(self.disk_copies() * self.sent_bytes), u64::max);
        for (holder, answer) in self.holders.clone().into_iter().zip(answers) {
            match answer {
                Ok(Some((_, spare))) if self.disk_copies() * bytes as u64 <= spare.disk_bytes => self.note_spare(spare),
                Ok(Some((_, spare))) => {
                    return Err(NoRoom::Lacks { node: address(&self.node, holder), needed, spare });
                }
                // A node that has failed meanwhile does not stop a migration.
                Ok(None) | Err(NoRoom::Unanswered { .. }) => {}
                Err(NoRoom::Lacks { node, spare, .. }) => return Err(NoRoom::Lacks { node, needed, spare }),
                Err(busy) => return Err(busy),
            }
        }
        Ok(())
    }

    /// How many times the estimated size has been sent, once at least.
    pub(super) fn error_factor(&self) -> u64 {
        self.sent_bytes.checked_div(self.estimated_bytes).unwrap_or(0).max(1)
    }

    /// A part is in the log at once, and soon also in a snapshot or an engine.
    fn disk_copies(&self) -> u64 {
        if self.space.disk_bytes > 0 { 2 } else { 0 }
    }

    fn note_spare(&mut self, spare: Space) {
        let disk_bytes = if self.space.disk_bytes > 0 { spare.disk_bytes } else { u64::MAX };
        let unchecked_bytes = spare.memory_bytes.min(disk_bytes) / CHECK_DIVISOR;
        self.next_check_bytes = self.next_check_bytes.min(self.sent_bytes + unchecked_bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        for &holder in &self.holders {
            let (node, to, release) = (Arc::clone(&self.node), (holder, self.target), Question::Release(self.ticket));
            // A release that is lost is made up for by the source's next request, or by time.
            spawn_on(&self.node.workers, async move { drop(ask(&node, to, release).await) });
        }
    }
}

fn address(node: &ClusterNode, holder: NodeId) -> String {
    node.state().map(|state| state.address(holder)).unwrap_or_default()
}

/// Returns the granted room and the node's spare room; `None` if the node is down, which must not hold migrations up.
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
