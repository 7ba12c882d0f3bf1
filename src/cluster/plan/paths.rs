//! Augmenting paths. An overfull node may have nothing that an underfull one can take directly, but a chain of shifts
//! through other nodes can still even them out.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::ordered::ColdSort;

/// Moves a replica or a leadership from one node to another. All three fields are positions in the view.
#[derive(Clone, Copy)]
pub(super) struct Shift {
    pub(super) shard: usize,
    pub(super) from: usize,
    pub(super) to: usize,
}

/// Returns a chain of shifts, last shift first, from a node to one whose count is at least two lower. Searches breadth
/// first, from the fullest nodes first. Nodes whose count is `None` are skipped. `shifts_from` lists the possible
/// shifts from a node.
pub(super) fn augmenting_path(
    counts: &[Option<usize>],
    shifts_from: impl Fn(usize) -> Vec<Shift>,
) -> Option<Vec<Shift>> {
    let least = counts.iter().flatten().min()?;
    let mut sources: Vec<usize> = (0..counts.len()).filter(|&node| counts[node] >= Some(least + 2)).collect();
    sources.cold_sort_by_key(|&node| Reverse(counts[node]));
    // The sources share one visited set: a node that led nowhere for a fuller source is of no use to the next.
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
