//! Compares a shard's replicas from its leader, one range of slots at a time.
//!
//! For each range, the leader logs an entry at which all replicas compute a digest (`shard/recovery/scrub.rs`). Ranges
//! are small because a replica must keep a range's old state while reading it, and a B+ tree's file grows meanwhile.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::messages::{Request, send};
use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::ordered::{IntoTree, VecMap};
use crate::runtime::join_all;
use crate::shard::{DigestState, Shard};
use crate::storage::digest::Digest;
use crate::types::{NodeId, SLOT_COUNT, ShardId, Slot};

/// The target size of a range.
const RANGE_BYTES: u64 = 2 << 20;
/// A range has at most this many times as many slots as the previous one.
const GROWTH_MAX: u64 = 16;
/// A replica that takes longer than this to apply the log entry that requests a digest is left out of the comparison.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    /// A majority of the voters agrees, and the listed nodes differ from it.
    Outvoted(Vec<NodeId>),
    /// The digests differ, and no majority of the voters agrees.
    Conflict,
}

fn verdict(digests: &VecMap<NodeId, Digest>, voters: usize) -> Verdict {
    let votes = |digest: &Digest| digests.values().filter(|other| *other == digest).count();
    match digests.values().max_by_key(|digest| votes(digest)) {
        Some(best) if votes(best) < digests.len() && votes(best) * 2 > voters => {
            Verdict::Outvoted(digests.iter().filter(|(_, digest)| *digest != best).map(|(node, _)| *node).collect())
        }
        Some(best) if votes(best) < digests.len() => Verdict::Conflict,
        _ => Verdict::Equal,
    }
}

/// Compares the replicas of a shard, if this node leads it and there is more than one.
pub(super) async fn compare(node: &ClusterNode, shard: &Shard) {
    let voters = shard.status().voters;
    if !shard.is_leader() || voters.len() < 2 {
        return;
    }
    let mut comparison = Comparison { node, shard, present: voters.clone(), voters, is_complete: true, agrees: true };
    let is_complete = comparison.run().await && comparison.is_complete;
    if is_complete && comparison.agrees {
        comparison.broadcast_conflict(None).await;
    }
    let stats = &shard.counters.scrub;
    let counter = if is_complete { &stats.comparisons } else { &stats.incomplete_comparisons };
    counter.fetch_add(1, Relaxed);
}

struct Comparison<'c> {
    node: &'c ClusterNode,
    shard: &'c Shard,
    voters: BTreeSet<NodeId>,
    /// The voters that have delivered every digest so far, and were not outvoted.
    present: BTreeSet<NodeId>,
    /// Whether every digest was delivered, and every outvoted replica was notified.
    is_complete: bool,
    /// Whether no range has had a conflict.
    agrees: bool,
}

impl Comparison<'_> {
    /// Returns whether the comparison reached the last slot.
    async fn run(&mut self) -> bool {
        let owned: Vec<Slot> = self.shard.replica().owned().iter().collect();
        // Size the first range from the shard's estimated size, and each later one from the previous range's bytes.
        let mut count = (owned.len() as u64 * RANGE_BYTES / self.shard.bytes_about().max(1) / GROWTH_MAX).max(1);
        let mut rest = owned.as_slice();
        while !rest.is_empty() {
            let (slots, later) = rest.split_at(rest.len().min(count as usize));
            let Some(bytes) = self.compare_range(slots[0], slots[slots.len() - 1]).await else { return false };
            let compared = slots.len() as u64;
            count = (compared * RANGE_BYTES / bytes.max(1)).clamp(1, (compared * GROWTH_MAX).min(SLOT_COUNT.into()));
            rest = later;
        }
        true
    }

    /// Returns the range's size in bytes, or `None` if the comparison cannot continue.
    async fn compare_range(&mut self, first: Slot, last: Slot) -> Option<u64> {
        if self.present.len() < 2 || self.shard.status().voters != self.voters {
            return None;
        }
        let (node, shard) = (self.node, self.shard.id());
        let id = self.shard.request_digest(first, last).await?;
        let answers = join_all(self.present.iter().map(|&voter| digest_of(node, voter, shard, id))).await;
        let bytes = answers.iter().flatten().map(|(_, bytes)| *bytes).max();
        let digests: VecMap<NodeId, Digest> =
            self.present.iter().zip(answers).filter_map(|(voter, answer)| Some((*voter, answer?.0))).collect();
        self.is_complete &= digests.len() == self.present.len();
        self.present = digests.keys().copied().into_set();
        let slots = format!("slots {}-{}", first.0, last.0);
        match verdict(&digests, self.voters.len()) {
            Verdict::Equal => {}
            Verdict::Outvoted(voters) => {
                for voter in voters {
                    let reason = format!("its data in {slots} differs from that of a majority of the replicas");
                    let address = node.state().unwrap_or_default().address(voter);
                    tracing::error!(shard = shard.0, node = %address, "rebuilding a replica: {reason}");
                    self.is_complete &= send(node, voter, Request::Outvoted(shard, id, reason)).await.is_some();
                    self.present.remove(&voter);
                }
            }
            Verdict::Conflict if self.agrees => {
                self.agrees = false;
                let text = format!(
                    "the replicas of shard {} differ in {slots}, and no majority agrees, so nothing was repaired: start any \
                     replica that is down, or stop the node with the wrong data and delete its directory shard-{0}",
                    shard.0
                );
                self.broadcast_conflict(Some(text)).await;
            }
            Verdict::Conflict => {}
        }
        bytes
    }

    /// Sets or clears the conflict on all voters, so that the report survives a leader change.
    async fn broadcast_conflict(&self, text: Option<String>) {
        let request = Request::Conflict(self.shard.id(), text);
        join_all(self.voters.iter().map(|&voter| send(self.node, voter, request.clone()))).await;
    }
}

async fn digest_of(node: &ClusterNode, voter: NodeId, shard: ShardId, id: u64) -> Option<(Digest, u64)> {
    let begun = clock::instant();
    loop {
        match send(node, voter, Request::Digest(shard, id)).await? {
            DigestState::Done(digest, bytes) => return Some((digest, bytes)),
            DigestState::Running => {}
            DigestState::Unknown if begun.elapsed() < APPLY_TIMEOUT => {}
            DigestState::Unknown | DigestState::Unavailable => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_voters_outvotes_a_replica() {
        let of = |digests: &[u8], voters| {
            verdict(&(1..).map(NodeId).zip(digests.iter().map(|it| [*it; 20])).collect(), voters)
        };
        assert_eq!(of(&[7, 7, 7], 3), Verdict::Equal);
        assert_eq!(of(&[7, 7], 5), Verdict::Equal);
        assert_eq!(of(&[], 3), Verdict::Equal);
        assert_eq!(of(&[9, 7, 7], 3), Verdict::Outvoted(vec![NodeId(1)]));
        assert_eq!(of(&[7, 8, 7, 9, 7], 5), Verdict::Outvoted(vec![NodeId(2), NodeId(4)]));
        assert_eq!(of(&[7, 9], 2), Verdict::Conflict);
        assert_eq!(of(&[7, 9], 3), Verdict::Conflict);
        assert_eq!(of(&[7, 8, 9], 3), Verdict::Conflict);
        assert_eq!(of(&[7, 7, 9], 4), Verdict::Conflict);
        assert_eq!(of(&[7, 7, 9], 5), Verdict::Conflict);
    }
}
