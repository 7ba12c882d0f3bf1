//! Finds the position of every shard at one instant.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::agreement::{CutError, Positions, agree};
use super::state::Cutter;
use crate::backup::EntryId;
use crate::cluster::backup::state::Backups;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::ordered::{IntoTree, VecMap};
use crate::shard::Shard;
use crate::types::{LogIndex, NodeId, ShardId};

/// How long `Look` and `Resume` requests wait for responses.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// After a hold, writes run for this multiple of its length before the next hold with the same `Cause`.
const RUN_PER_HOLD: u32 = 4;

/// The coordinator's request to a node. The response has the positions of the shards that the node leads.
#[derive(Clone, Copy, Debug, Encode, Decode)]
enum Request {
    Look,
    Hold { limit_ms: u32 },
    Resume,
}

fn answer(replicas: &[Arc<Shard>], request: Request) -> Positions {
    let leaders = || replicas.iter().filter(|shard| shard.leads());
    if let Request::Hold { limit_ms } = request {
        leaders().for_each(|shard| shard.group().hold(Duration::from_millis(limit_ms.into())));
    }
    let position = |shard: &Arc<Shard>| {
        let id = shard.group().leader_position()?;
        Some((shard.id(), EntryId { term: id.leader_id.term, node: id.leader_id.node_id, index: LogIndex(id.index) }))
    };
    let positions = leaders().filter_map(position).into_map();
    if let Request::Resume = request {
        replicas.iter().for_each(|shard| shard.group().resume());
    }
    positions
}

pub(super) fn serve(node: &Arc<ClusterNode>) {
    let handler = node.handler(|node: Arc<ClusterNode>, _, request: Request| async move {
        Ok::<_, Infallible>(answer(&node.shards.all(), request))
    });
    node.bus.serve(services::BACKUP_HOLD, handler);
}

#[derive(Default)]
struct Round {
    positions: Positions,
    leaders: VecMap<ShardId, NodeId>,
}

/// Sends a request to nodes. A `Look` ends once every shard has a position, without waiting for the other nodes.
async fn ask(
    backups: &Backups,
    (shards, nodes): (&[ShardId], &BTreeSet<NodeId>),
    request: Request,
    timeout: Duration,
) -> Round {
    let Some(node) = backups.node() else {
        return Round { positions: answer(&backups.replicas(), request), ..Round::default() };
    };
    let ask_one = |other: NodeId| async move {
        if other == node.number {
            return (other, answer(&node.shards.all(), request));
        }
        (other, node.call::<_, Positions>(other, services::BACKUP_HOLD, &request).await.unwrap_or_default())
    };
    let mut answers: FuturesUnordered<_> = nodes.iter().copied().map(ask_one).collect();
    let (mut round, deadline) = (Round::default(), Instant::now() + timeout);
    // `Hold` and `Resume` wait for all responses, so that every node that was paused is also resumed.
    let may_end_early = matches!(request, Request::Look);
    while let Ok(Some((other, positions))) = timeout_at(deadline, answers.next()).await {
        for (shard, position) in positions {
            if round.positions.get(&shard).is_none_or(|known| known.term < position.term) {
                round.positions.insert(shard, position);
                round.leaders.insert(shard, other);
            }
        }
        if may_end_early && shards.iter().all(|shard| round.positions.contains_key(shard)) {
            break;
        }
    }
    round
}

/// Why a mark is taken. A requested mark observes `RUN_PER_HOLD` only after a requested hold, because the wait after a
/// slow periodic hold could make a flush miss its mark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Periodic,
    Requested,
}

impl Cutter {
    /// Returns the positions that all `shards` had at one instant during this call.
    pub(super) async fn cut(
        &mut self,
        backups: &Backups,
        shards: &[ShardId],
        cause: Cause,
    ) -> Result<Positions, CutError> {
        let present = |node: &Arc<ClusterNode>| {
            let all = node.state().map(|state| state.nodes.keys().copied().collect::<Vec<_>>());
            all.into_iter().flatten().filter(|other| *other == node.number || !node.is_down(*other)).into_set()
        };
        let nodes: BTreeSet<NodeId> = backups.node().map(present).unwrap_or_default();
        let look = ask(backups, (shards, &nodes), Request::Look, ROUND_TIMEOUT).await;
        if let Some(shard) = shards.iter().find(|shard| !look.positions.contains_key(shard)) {
            return Err(CutError::NoLeader(*shard));
        }
        // No hold is needed if there is only one shard, or if no shard has advanced since the previous round.
        let before = std::mem::replace(&mut self.seen, look.positions);
        if let Ok(positions) = agree(shards, if shards.len() == 1 { &self.seen } else { &before }, &self.seen) {
            return Ok(positions);
        }
        if let Some(next_hold) =
            self.next_requested_hold.filter(|next| cause == Cause::Requested && *next > Instant::now())
        {
            sleep_until(next_hold).await;
        }
        let (leaders, limit, began) = (look.leaders.into_values().into_set(), self.backoff.limit(), Instant::now());
        let first = ask(backups, (shards, &leaders), Request::Hold { limit_ms: limit.as_millis() as u32 }, limit).await;
        self.seen = ask(backups, (shards, &leaders), Request::Resume, ROUND_TIMEOUT).await.positions;
        let took = began.elapsed();
        self.pause = took.min(limit);
        self.next_periodic_hold = Some(Instant::now() + self.pause * RUN_PER_HOLD);
        if cause == Cause::Requested {
            self.next_requested_hold = self.next_periodic_hold;
        }
        let agreed = agree(shards, &first.positions, &self.seen);
        match agreed {
            Ok(_) => self.backoff.note_success(took),
            Err(_) => self.backoff.note_failure(),
        }
        agreed
    }
}
