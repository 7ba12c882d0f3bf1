//! The newest CLIENT PAUSE or UNPAUSE for the whole cluster that this node knows of.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::clock;
use crate::codec::{Decode, Encode};

/// A `CLIENT PAUSE`.
#[derive(Clone, Copy, Encode, Decode)]
pub struct ClientPause {
    /// Its end, by the cluster's time.
    pub until_ms: i64,
    /// Whether reads wait too.
    pub holds_reads: bool,
}

/// A pause, or with `None` its end.
#[derive(Clone, Copy, Encode, Decode)]
pub(in crate::cluster) struct PauseOrder {
    /// Its time, raised above that of all orders which its node knew of.
    stamp_ms: i64,
    pub(in crate::cluster) pause: Option<ClientPause>,
}

/// Orders can arrive late, twice and out of order.
#[derive(Default)]
pub(in crate::cluster) struct Pauses {
    /// The stamps of the newest UNPAUSE and of the newest PAUSE.
    stamps_ms: Mutex<[i64; 2]>,
    since_ms: AtomicI64,
    until_ms: AtomicI64,
}

impl Pauses {
    /// An order that overrules all known ones.
    pub(in crate::cluster) fn order(&self, pause: Option<ClientPause>) -> PauseOrder {
        PauseOrder { stamp_ms: self.stamps_ms.lock().iter().map(|it| it + 1).fold(clock::now().0, i64::max), pause }
    }

    /// Whether an order of the other kind is newer.
    pub(in crate::cluster) fn overrule(&self, order: PauseOrder) -> bool {
        self.stamps_ms.lock()[usize::from(order.pause.is_none())] > order.stamp_ms
    }

    /// Calls `obey`, unless the order is overruled.
    pub(in crate::cluster) fn accept<T>(&self, order: PauseOrder, obey: impl FnOnce() -> T) -> Option<T> {
        let (mut stamps_ms, kind) = (self.stamps_ms.lock(), usize::from(order.pause.is_some()));
        if stamps_ms[1 - kind] > order.stamp_ms {
            return None;
        }
        stamps_ms[kind] = stamps_ms[kind].max(order.stamp_ms);
        if self.lasted_ms().is_none() {
            self.since_ms.store(clock::now().0, Relaxed);
        }
        self.until_ms.store(order.pause.map_or(0, |it| it.until_ms.max(self.until_ms())), Relaxed);
        Some(obey())
    }

    /// The end of the last pause; 0 if it was ended by an order.
    pub(in crate::cluster) fn until_ms(&self) -> i64 {
        self.until_ms.load(Relaxed)
    }

    /// For how long the cluster has been paused, if it is.
    #[inline]
    pub(in crate::cluster) fn lasted_ms(&self) -> Option<i64> {
        let now_ms = (self.until_ms() > 0).then(|| clock::now().0)?;
        (now_ms < self.until_ms()).then(|| now_ms - self.since_ms.load(Relaxed))
    }
}
