//! Finds the moves that a plan omits because they do not fit.

use super::replicas::plan_moves;
use super::space::{Room, Space};
use super::view::{View, purpose_of};
use crate::cluster::metadata::records::{Move, Reason};
use crate::ordered::VecMap;
use crate::types::NodeId;

/// A move that would be planned if its receiver had more space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnmetMove {
    pub(crate) planned: Move,
    /// The space that the move needs on the receiver.
    pub(crate) needed: Space,
    /// The receiver's spare space after the preceding moves.
    pub(crate) spare: Space,
}

/// Returns the moves that are still wanted after `plan`, but whose receiver has no space.
pub(crate) fn unmet_moves(view: &View, plan: &[Move]) -> Vec<UnmetMove> {
    let mut unlimited = view.clone();
    for node in unlimited.nodes.values_mut() {
        (node.room, node.takes_replicas) = (Room::default(), node.takes_replicas || node.is_full);
        node.is_full = false;
    }
    for planned in plan {
        unlimited.shards.entry(planned.shard).and_modify(|shard| shard.replicas = planned.applied_to(&shard.replicas));
    }
    let mut used = VecMap::<NodeId, Space>::new();
    let mut account = |planned: Move| {
        let (to, purpose) = (planned.to?, purpose_of(planned.reason));
        let (needed, used) = (view.shards[&planned.shard].needs(purpose), used.entry(to).or_default());
        let spare = view.nodes[&to].room.spare(purpose) - *used;
        *used = *used + needed;
        (!needed.fits_in(spare)).then_some(UnmetMove { planned, needed, spare })
    };
    for planned in plan {
        account(*planned);
    }
    // Skip the exchanges that even out sizes, because they are optional.
    let wanted = plan_moves(&unlimited).into_iter().filter(|planned| planned.reason != Reason::Size);
    wanted.filter_map(account).collect()
}
