//! This node's record of the cluster-wide CLIENT PAUSE and UNPAUSE commands.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::clock;
use crate::codec::{Decode, Encode};
use crate::types::NodeId;

/// Cross-shard transactions may still prepare for this long after a pause begins. If they were blocked, they would keep
/// the locks that they already hold.
pub(in crate::cluster) const IN_FLIGHT_MS: i64 = 1000;

#[derive(Clone, Copy, Encode, Decode)]
pub struct ClientPause {
    /// When the pause ends, in the cluster's time.
    pub(crate) until_ms: i64,
    /// Whether reads wait too.
    pub(crate) holds_reads: bool,
}

/// A CLIENT PAUSE, or an UNPAUSE if `pause` is `None`, as it is sent to all nodes.
#[derive(Clone, Copy, Encode, Decode)]
pub(in crate::cluster) struct PauseOrder {
    /// The order's timestamp, raised above those of all orders known to the issuing node.
    stamp_ms: i64,
    pub(in crate::cluster) pause: Option<ClientPause>,
}

#[derive(Default)]
struct Orders {
    /// The timestamp of the newest UNPAUSE.
    ended_ms: i64,
    /// The pauses since then, each with its timestamp and issuing node.
    pauses: Vec<(i64, ClientPause, NodeId)>,
}

/// The active pauses. A `PauseOrder` may arrive late, twice or out of sequence.
#[derive(Default)]
pub(in crate::cluster) struct Pauses {
    orders: Mutex<Orders>,
    since_ms: AtomicI64,
    until_ms: AtomicI64,
}

impl Pauses {
    pub(in crate::cluster) fn order(&self, pause: Option<ClientPause>) -> PauseOrder {
        let orders = self.orders.lock();
        let newest_ms = orders.pauses.iter().map(|it| it.0).fold(orders.ended_ms, i64::max);
        PauseOrder { stamp_ms: clock::now().0.max(newest_ms + 1), pause }
    }

    /// Returns whether a newer UNPAUSE overrides the order.
    pub(in crate::cluster) fn is_overridden(&self, order: PauseOrder) -> bool {
        self.orders.lock().ended_ms > order.stamp_ms
    }

    /// Records an order and calls `apply` with it. Returns `None` if a newer UNPAUSE overrides it. After a late
    /// UNPAUSE, calls `apply` again for each newer pause.
    pub(in crate::cluster) fn accept<T>(
        &self,
        (origin, order): (NodeId, PauseOrder),
        mut apply: impl FnMut(Option<ClientPause>) -> T,
    ) -> Option<T> {
        let (mut orders, now_ms) = (self.orders.lock(), clock::now().0);
        let Orders { ended_ms, pauses } = &mut *orders;
        if *ended_ms > order.stamp_ms {
            return None;
        }
        match order.pause {
            Some(pause) => pauses.push((order.stamp_ms, pause, origin)),
            None => *ended_ms = order.stamp_ms,
        }
        pauses.retain(|(stamp_ms, pause, _)| *stamp_ms >= *ended_ms && pause.until_ms > now_ms);
        if self.lasted_ms().is_none() {
            self.since_ms.store(now_ms, Relaxed);
        }
        self.until_ms.store(pauses.iter().map(|it| it.1.until_ms).max().unwrap_or(0), Relaxed);
        let applied = apply(order.pause);
        if order.pause.is_none() {
            for &(_, pause, _) in &*pauses {
                apply(Some(pause));
            }
        }
        Some(applied)
    }

    /// Ends the pauses that `origin` issued before `order`. If there were any, calls `apply` as for a late UNPAUSE.
    pub(in crate::cluster) fn withdraw(
        &self,
        (origin, order): (NodeId, PauseOrder),
        mut apply: impl FnMut(Option<ClientPause>),
    ) {
        let pauses = &mut self.orders.lock().pauses;
        if pauses.extract_if(.., |(stamp_ms, _, node)| *node == origin && *stamp_ms < order.stamp_ms).count() > 0 {
            self.until_ms.store(pauses.iter().map(|it| it.1.until_ms).max().unwrap_or(0), Relaxed);
            apply(None);
            pauses.iter().for_each(|&(_, pause, _)| apply(Some(pause)));
        }
    }

    /// Returns when the last pause ends, or 0 if there was none or it was ended early.
    pub(in crate::cluster) fn until_ms(&self) -> i64 {
        self.until_ms.load(Relaxed)
    }

    /// Returns how long the cluster has been paused, or `None` if it is not.
    #[inline]
    pub(in crate::cluster) fn lasted_ms(&self) -> Option<i64> {
        let now_ms = (self.until_ms() > 0).then(|| clock::now().0)?;
        (now_ms < self.until_ms()).then(|| now_ms - self.since_ms.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_have_the_same_effect_in_any_sequence() {
        let soon_ms = clock::now().0 + 600_000;
        let pauses = [Some(2 * soon_ms), None, Some(soon_ms)];
        for sequence in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let (known, mut applied_ms) = (Pauses::default(), 0);
            for at in sequence {
                let pause = pauses[at as usize].map(|until_ms| ClientPause { until_ms, holds_reads: false });
                known.accept((NodeId(1), PauseOrder { stamp_ms: at + 1, pause }), |pause| {
                    applied_ms = pause.map_or(0, |it| it.until_ms.max(applied_ms));
                });
            }
            assert_eq!((known.until_ms(), applied_ms), (soon_ms, soon_ms), "{sequence:?}");
        }
    }
}
