//! Collects the reports for a status.
//!
//! Nodes respond at slightly different moments, and a transfer of leadership or slots looks like a fault while it
//! lasts. So if something looks wrong, the nodes are polled again for a short time.

use std::collections::BTreeSet;
use std::time::Duration;

use super::network::BrokenLinks;
use crate::clock;
use crate::cluster::metadata::METADATA_GROUP;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::reports::Reports;
use crate::shard::slots::MigrationId;
use crate::types::{NodeId, SLOT_COUNT, ShardId};

/// How long to keep polling while the reports show a fault that may be transient.
const HAND_OVER_MAX: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for a busy or distant node's report. It must stay below `PROBLEMS_TIMEOUT` of the HTTP port.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

/// Slots that no shard owns, although all shards have a leader.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Unowned {
    pub(super) slots: usize,
    /// The open hand-overs, as source, target and migration. If there are none, the slots have been lost.
    pub(super) hand_overs: BTreeSet<(ShardId, ShardId, MigrationId)>,
}

impl Unowned {
    pub(super) fn of(state: &ClusterState, reports: &Reports) -> Option<Self> {
        let mut unowned = Self { slots: usize::from(SLOT_COUNT), hand_overs: BTreeSet::new() };
        for shard in state.shards.keys() {
            match reports.leader(*shard).and_then(|leader| reports.nodes[&leader].health.slots.get(shard)) {
                Some(slots) => {
                    unowned.slots = unowned.slots.saturating_sub(slots.owned);
                    unowned.hand_overs.extend(slots.given.iter().map(|(target, id)| (*shard, *target, *id)));
                }
                None if state.sharding.coming.contains(shard) => {}
                None => return None,
            }
        }
        (unowned.slots > 0).then_some(unowned)
    }

    /// Returns `later` if the cause persists: one of the same hand-overs is still open, or neither sample has any.
    fn and(self, mut later: Self) -> Option<Self> {
        let were_lost = self.hand_overs.is_empty() && later.hand_overs.is_empty();
        later.hand_overs.retain(|hand_over| self.hand_overs.contains(hand_over));
        (were_lost || !later.hand_overs.is_empty()).then_some(later)
    }
}

/// Returns the nodes that lead a group and hold its lease.
pub(super) fn leaders_of(reports: &Reports, group: ShardId) -> Vec<NodeId> {
    let leads = |node: &NodeId| reports.replica(group, *node).is_some_and(|replica| replica.leads);
    reports.nodes.keys().copied().filter(leads).collect()
}

/// Returns the latest reports, and the unowned slots if every sample had some for the same cause.
pub(super) async fn gather(node: &ClusterNode, state: &ClusterState) -> (Reports, Option<Unowned>) {
    let mut reports = Reports::gather_within(node, state, REPORT_WAIT_MAX).await;
    let mut unowned = Unowned::of(state, &reports);
    let end = clock::instant() + HAND_OVER_MAX;
    while clock::instant() < end && (unowned.is_some() || may_be_in_transition(state, &reports)) {
        tokio::time::sleep(POLL_INTERVAL).await;
        reports = Reports::gather_within(node, state, REPORT_WAIT_MAX).await;
        unowned = unowned.zip(Unowned::of(state, &reports)).and_then(|(earlier, later)| earlier.and(later));
    }
    (reports, unowned)
}

/// Returns whether the leaders or links show an anomaly that may be gone in a later sample.
fn may_be_in_transition(state: &ClusterState, reports: &Reports) -> bool {
    let shards = state.shards.keys().copied().filter(|shard| !state.sharding.coming.contains(shard));
    let groups: Vec<ShardId> = shards.chain([METADATA_GROUP]).collect();
    let is_led = |group: &ShardId| match reports.led(*group) {
        Some(led) if *group == METADATA_GROUP => led.unheard.is_empty(),
        led => led.is_some_and(|led| led.unheard.is_disjoint(&led.voters)),
    };
    // A silent node slows each poll and explains a missing leader or follower, so do not poll again for those.
    let all_answer = reports.nodes.len() == state.nodes.len();
    groups.iter().any(|group| leaders_of(reports, *group).len() > 1)
        || (all_answer && !(groups.iter().all(is_led) && BrokenLinks::new(state, reports).is_empty()))
}
