//! Holds back the parts of a transaction across shards until all have arrived.
//!
//! A shard's later changes may depend on a held part, so they are held too. Shards can commit transactions in different
//! orders, so several transactions may have to be released together.

use std::collections::{BTreeMap, VecDeque};

use crate::ordered::VecMap;
use crate::shard::locks::TransactionId;
use crate::types::{Db, ShardId};

/// Encoded requests, each with its database.
pub(super) type Requests = Vec<(Db, Vec<u8>)>;
/// A transaction, and the number of its parts.
type Whole = (TransactionId, usize);

#[derive(Default)]
pub(super) struct Joining {
    queues: VecMap<ShardId, VecDeque<(Option<Whole>, Requests)>>,
    pub(super) bytes: usize,
}

pub(super) fn bytes_of(requests: &Requests) -> usize {
    requests.iter().map(|(_, bytes)| bytes.len()).sum()
}

impl Joining {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn hold(&mut self, source: ShardId, whole: Option<Whole>, requests: Requests) {
        self.bytes += bytes_of(&requests);
        self.queues.entry(source).or_default().push_back((whole, requests));
    }

    /// Removes and returns the longest prefix of each queue such that no transaction is split.
    pub(super) fn release(&mut self) -> Requests {
        let mut queues = Vec::from_iter(self.queues.values_mut());
        let mut places = BTreeMap::<Whole, Vec<(usize, usize)>>::new();
        for (number, queue) in queues.iter().enumerate() {
            for (position, whole) in queue.iter().enumerate().filter_map(|(position, it)| Some((position, it.0?))) {
                places.entry(whole).or_default().push((number, position));
            }
        }
        let mut ends = Vec::from_iter(queues.iter().map(|queue| queue.len()));
        let mut staying = Vec::from_iter(places.iter().filter(|(whole, at)| at.len() < whole.1).map(|(&it, _)| it));
        while let Some(whole) = staying.pop() {
            for (number, position) in places.remove(&whole).unwrap_or_default() {
                let end = ends[number].min(position);
                staying.extend(queues[number].range(end..ends[number]).filter_map(|it| it.0));
                ends[number] = end;
            }
        }
        let released =
            queues.iter_mut().zip(ends).flat_map(|(queue, end)| queue.drain(..end)).flat_map(|it| it.1).collect();
        self.queues.retain(|_, queue| !queue.is_empty());
        self.bytes -= bytes_of(&released);
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_that_commit_in_opposite_orders_are_released_together() {
        let mut joining = Joining::default();
        let mut send = |source, number: Option<u64>, text: &str| {
            let whole = number.map(|number| (TransactionId { origin: 0, number }, 2));
            joining.hold(ShardId(source), whole, vec![(Db(0), text.into())]);
            String::from_utf8(joining.release().into_iter().flat_map(|(_, bytes)| bytes).collect()).unwrap()
        };
        assert_eq!(send(0, Some(1), "a"), "");
        assert_eq!(send(1, None, "x"), "x");
        assert_eq!(send(0, None, "y"), "");
        assert_eq!(send(1, Some(2), "B"), "");
        assert_eq!(send(1, Some(1), "A"), "");
        assert_eq!(send(1, Some(3), "C"), "");
        assert_eq!(send(0, Some(2), "b"), "aybBA");
        assert_eq!(joining.bytes, 1);
    }
}
