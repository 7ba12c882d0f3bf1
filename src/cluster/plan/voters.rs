//! Plans which nodes vote in the metadata group.

use std::collections::BTreeSet;

use super::view::{NodeView, View};
use crate::types::NodeId;

pub(crate) const METADATA_VOTERS_MAX: usize = 5;
/// The fewest voters that a plan aims for, if that many nodes stay. To reach this number, a voter that should be
/// evacuated is kept, because it may come back.
const VOTERS_KEPT: usize = 3;

/// Returns the desired voters of the metadata group: spread over the zones, and keeping those in `now` where possible.
pub(crate) fn plan_voters(view: &View, now: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let mut voters: Vec<NodeId> = Vec::new();
    while voters.len() < METADATA_VOTERS_MAX {
        let is_short = voters.len() < VOTERS_KEPT.min(view.staying());
        let candidates = view.nodes.iter().filter(|(id, node)| {
            let is_able = if now.contains(id) { node.evacuated.is_none() || is_short } else { node.takes_replicas };
            is_able && !voters.contains(id)
        });
        let best =
            candidates.min_by_key(|(id, node)| (node.evacuated, in_zone_of(view, &voters, node), !now.contains(id)));
        let Some((&best, _)) = best else { break };
        voters.push(best);
    }
    // Use fewer voters if that lets the group survive the loss of any zone: one more can give a zone half the votes.
    let safe = (VOTERS_KEPT..=voters.len()).rfind(|&count| survives_any_zone(view, &voters[..count]));
    voters.truncate(safe.unwrap_or(METADATA_VOTERS_MAX));
    voters
}

fn in_zone_of(view: &View, voters: &[NodeId], node: &NodeView) -> usize {
    voters.iter().filter(|voter| !node.zone.is_empty() && view.nodes[voter].zone == node.zone).count()
}

fn survives_any_zone(view: &View, voters: &[NodeId]) -> bool {
    voters.iter().all(|voter| 2 * in_zone_of(view, voters, &view.nodes[voter]) < voters.len())
}
