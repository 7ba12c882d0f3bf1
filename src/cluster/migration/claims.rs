//! Keeps a shard's own record of its slots (its *holdings*) and its claims in the metadata in sync.
//!
//! A shard claims a slot once its `Take` is durable on a majority, and the source keeps the slot's keys until it sees
//! that claim. So a shard that has lost its log can recover its ownership from the metadata: it adopts the slots
//! assigned to it, and releases those that another shard has claimed since.

use bytes::Bytes;

use super::durable;
use super::error::MigrationError;
use super::leader::{Leader, Rounds};
use super::messages::{Message, Reply, TIMEOUT, send};
use crate::bus::Class;
use crate::cluster::metadata::owners::{Claims, Owners, claims_of};
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::metadata::{MetadataError, Transaction};
use crate::cluster::node::ClusterNode;
use crate::cluster::node::errors::NodeError;
use crate::fail_point::FailPoint;
use crate::ordered::VecMap;
use crate::shard::slots::{Answer, Claim, Step};
use crate::types::{ShardId, SlotSet};

pub(super) async fn claim_forever(leader: &Leader) {
    let mut rounds = Rounds::new(leader, "slot ownership update");
    loop {
        let state = rounds.begin().await;
        rounds.end(reconcile(leader, &state).await).await;
    }
}

async fn reconcile(leader: &Leader, state: &ClusterState) -> Result<bool, MigrationError> {
    let Leader { node, shard, .. } = leader;
    // Read the holdings after the metadata, so that they are at least as new as this shard's claims in it.
    let holdings = shard.slots.holdings();
    let mut news: VecMap<Claim, SlotSet> = VecMap::new();
    for (slot, claim) in state.owners.iter().filter(|(slot, claim)| holdings.is_news(*slot, *claim)) {
        news.entry(claim).or_default().insert(slot);
    }
    for (claim, slots) in news {
        let (shard, owner) = (shard.id().0, claim.owner.0);
        tracing::error!(
            shard,
            %slots,
            owner,
            "this shard lost its record of a slot hand-over; restoring slot ownership from the metadata"
        );
        leader.take_step(Step::Learn { slots, claim }).await?;
    }
    let claims = holdings.owned().iter().filter_map(|slot| Some((slot, holdings.claim(slot)?)));
    let claims = claims_of(claims.filter(|(slot, claim)| state.owners.claim(*slot) < Some(*claim)));
    if claims.is_empty() {
        return Ok(true);
    }
    durable::sync_majority(node, shard).await?;
    FailPoint::OwnerUnwritten.reach();
    let metadata = node.metadata().ok_or(NodeError::NoMetadata)?;
    let to = metadata.group().leadership().borrow().leader.ok_or(NodeError::NoMetadataLeader)?;
    let reply = if to == node.number {
        record(node, shard.id(), claims).await?
    } else {
        send(node, (to, shard.id()), Class::Forward, &Message::Claim(claims), Bytes::new()).await?
    };
    if reply != Reply::Answer(Answer::Done) {
        return Err(MigrationError::MetadataLeaderChanged);
    }
    FailPoint::OwnerCommitted.reach();
    // Ask for another round: the job is done only once the local metadata shows the claims.
    Ok(false)
}

/// Adds a shard's claims to the metadata, and drops its superseded ones. Returns `Reply::NotLeader` if that needs a
/// change and this node does not lead the metadata group.
pub(super) async fn record(node: &ClusterNode, shard: ShardId, claims: Claims) -> Result<Reply, MigrationError> {
    let metadata = node.metadata().ok_or(NodeError::NoMetadata)?;
    let recording = async {
        // Serialize the updates, because concurrent transactions for the same epoch would conflict.
        let _turn = node.migration.claiming.lock().await;
        loop {
            let state = metadata.state();
            let mut next = (*state).clone();
            next.claims.entry(shard).or_default().extend(&claims);
            let owners = Owners::new(&next.first_ring, &next.claims);
            let newest = owners.iter().filter(|(_, claim)| claim.owner == shard && claim.generation > 0);
            next.claims.insert(shard, claims_of(newest));
            if owners == state.owners {
                return Ok(Reply::Answer(Answer::Done));
            }
            let changes = next.changes_since(&state)?;
            match metadata.transact(Transaction::new(Some(state.epoch), changes)).await {
                Ok(()) => return Ok(Reply::Answer(Answer::Done)),
                Err(MetadataError::Conflict) => {}
                Err(MetadataError::NotLeader { leader }) => return Ok(Reply::NotLeader(leader)),
                Err(error) => return Err(error.into()),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, recording).await.or(Err(NodeError::NoMajority))?
}
