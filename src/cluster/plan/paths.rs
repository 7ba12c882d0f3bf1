//! Augmenting paths: a full node may have nothing that an empty one can take, but a third node can pass something on.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::ordered::ColdSort;

/// A replica or a leader goes from one node to another. All three are positions in the view.
#[derive(Clone, Copy)]
pub(super) struct Shift {
    pub(super) shard: usize,
    pub(super) from: usize,
    pub(super) to: usize,
}

/// The shortest chain of shifts from a node to one that has at least two less. A node whose count is `None` takes no part.
/// `shifts_from` lists the possible shifts from a node.
pub(super) fn augmenting_path(
    counts: &[Option<usize>],
    shifts_from: impl Fn(usize) -> Vec<Shift>,
) -> Option<Vec<Shift>> {
    let least = counts.iter().flatten().min()?;
    let mut sources: Vec<usize> = (0..counts.len()).filter(|&node| counts[node] >= Some(least + 2)).collect();
    sources.cold_sort_by_key(|&node| Reverse(counts[node]));
    // A node that was of no use to a fuller source is of none to the next.
    let mut is_seen: Vec<bool> = counts.iter().map(Option::is_none).collect();
    let mut reached_by: Vec<Option<Shift>> = vec![None; counts.len()];
    for source in sources {
        let mut queue = VecDeque::from_iter((!is_seen[source]).then_some(source));
        is_seen[source] = true;
        while let Some(node) = queue.pop_front() {
            for shift in shifts_from(node) {
                if std::mem::replace(&mut is_seen[shift.to], true) {
                    continue;
                }
                if counts[shift.to].map(|count| count + 2) <= counts[source] {
                    return Some(std::iter::successors(Some(shift), |shift| reached_by[shift.from]).collect());
                }
                reached_by[shift.to] = Some(shift);
                queue.push_back(shift.to);
            }
        }
    }
    None
}
