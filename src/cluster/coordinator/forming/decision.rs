//! Decides what a node without metadata does, given its peers' responses. Pure.

use crate::codec::{Decode, Encode};

/// A node's progress towards cluster membership. Each stage but the first carries the cluster ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Stage {
    /// The node's data directory has never been in a cluster.
    Empty,
    /// The node has stored the cluster ID, and nothing else.
    Invited(u128),
    /// The node's metadata group has voters, but no layout yet.
    Voting(u128),
    /// The cluster exists, and may hold data.
    Member(u128),
}

impl Stage {
    fn cluster(self) -> Option<u128> {
        match self {
            Self::Empty => None,
            Self::Invited(cluster) | Self::Voting(cluster) | Self::Member(cluster) => Some(cluster),
        }
    }
}

/// The next step. Numbers are positions in the list of peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// This node creates the cluster, or completes its creation.
    Create,
    /// The cluster exists, and these peers can admit this node.
    Join(Vec<usize>),
    /// These peers have not responded, and may hold a cluster's data.
    AwaitAnswers(Vec<usize>),
    /// Wait for this peer to create the cluster.
    AwaitCreator(usize),
    /// These two peers are in different clusters.
    Conflict(usize, usize),
}

/// `stages` holds `None` for a peer that has not responded. `own` is this node's position, if it is listed.
pub(super) fn decide(stages: &[Option<Stage>], own: Option<usize>) -> Decision {
    let positions = |is_wanted: fn(Option<Stage>) -> bool| -> Vec<usize> {
        (0..stages.len()).filter(|at| is_wanted(stages[*at])).collect()
    };
    let mut clusters = stages.iter().enumerate().filter_map(|(at, stage)| Some((at, (*stage)?.cluster()?)));
    let begun = clusters.next();
    if let Some((first, cluster)) = begun
        && let Some((other, _)) = clusters.find(|(_, other)| *other != cluster)
    {
        return Decision::Conflict(first, other);
    }
    let members = positions(|stage| matches!(stage, Some(Stage::Member(_))));
    if !members.is_empty() {
        return Decision::Join(members);
    }
    let silent = positions(|stage| stage.is_none());
    if !silent.is_empty() {
        return Decision::AwaitAnswers(silent);
    }
    // The peer with the most progress continues, so that an interrupted creation keeps its cluster ID and voters.
    let voting = positions(|stage| matches!(stage, Some(Stage::Voting(_))));
    let creator = voting.first().copied().or(begun.map(|(at, _)| at)).unwrap_or(0);
    if own == Some(creator) { Decision::Create } else { Decision::AwaitCreator(creator) }
}

#[cfg(test)]
mod tests {
    use super::Stage::{Empty, Invited, Member, Voting};
    use super::*;

    #[test]
    fn at_most_one_node_creates_and_only_if_no_peer_can_have_data() {
        let all = [None, Some(Empty), Some(Invited(1)), Some(Voting(1)), Some(Member(1))];
        for number in 0..all.len().pow(4) {
            let stages = [0, 1, 2, 3].map(|place| all[number / all.len().pow(place) % all.len()]);
            let nodes = [None, Some(0), Some(1), Some(2), Some(3)];
            let creators = nodes.into_iter().filter(|own| decide(&stages, *own) == Decision::Create).count();
            let may_have_data = stages.contains(&None) || stages.contains(&Some(Member(1)));
            assert_eq!(creators, usize::from(!may_have_data), "{stages:?}");
        }
    }

    #[test]
    fn an_interrupted_creation_is_completed_by_the_node_that_came_furthest() {
        assert_eq!(decide(&[Empty, Invited(1), Empty].map(Some), Some(0)), Decision::AwaitCreator(1));
        assert_eq!(decide(&[Invited(1), Invited(1), Voting(1)].map(Some), Some(0)), Decision::AwaitCreator(2));
    }

    #[test]
    fn one_member_is_enough_to_join_unless_there_are_two_clusters() {
        assert_eq!(decide(&[Some(Empty), None, Some(Member(1))], Some(0)), Decision::Join(vec![2]));
        assert_eq!(decide(&[Empty, Member(2), Member(1)].map(Some), Some(0)), Decision::Conflict(1, 2));
    }
}
