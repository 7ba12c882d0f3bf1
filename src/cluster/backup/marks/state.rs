//! The state that a process keeps between marks.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::agreement::{Backoff, Positions};
use super::outbox::{Outbox, Taken};
use crate::backup::{ChainId, LastFlush, MetaId};
use crate::cluster::backup::record::FullJob;

/// Encodes the current [`Meta`](crate::backup::Meta). Returns the same allocation until something changes.
pub(super) type Describe = Box<dyn Fn() -> io::Result<Arc<Vec<u8>>> + Send + Sync>;

#[derive(Default)]
pub(super) struct Taker {
    pub(super) cutter: Cutter,
    /// The last mark, and when its first round began.
    pub(super) last: Option<(Instant, Taken)>,
}

#[derive(Default)]
pub(in crate::cluster::backup) struct Marks {
    pub(super) taker: tokio::sync::Mutex<Taker>,
    pub(super) describe: OnceLock<Describe>,
    pub(super) pause_us: AtomicU64,
    pub(super) outbox: Mutex<Outbox>,
    pub(super) labelled: Notify,
    /// The last flush that this node knows of, until the metadata has it.
    pub(super) unrecorded: Mutex<Option<Unrecorded>>,
    pub(super) flushed: Notify,
    pub(super) uploader: tokio::sync::Mutex<Uploader>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Unrecorded {
    Marked(LastFlush),
    Unmarked(LastFlush),
    /// The coordinator may have reserved a mark for the client with this address.
    Reserved(LastFlush, String),
}

/// The state that carries over between *cuts*, the attempts to find all shards' positions at one instant.
#[derive(Default)]
pub(super) struct Cutter {
    pub(super) backoff: Backoff,
    /// The positions from the last round.
    pub(super) seen: Positions,
    pub(super) next_requested_hold: Option<Instant>,
    /// The earliest time at which a periodic mark may pause writes again. `take_forever` sleeps until then without
    /// holding this struct's lock.
    pub(super) next_periodic_hold: Option<Instant>,
    /// How long the last hold took, as measured by the coordinator and capped at the hold's time limit.
    pub(super) pause: Duration,
}

/// The last `meta` object that this process has uploaded.
#[derive(Default)]
pub(super) struct Uploader(pub(super) Option<Stored>);

pub(super) struct Stored {
    /// The chain and the metadata's term. In a later term, another coordinator may have deleted the object.
    pub(super) place: (ChainId, u64),
    /// The newest full backup at the time of the upload. Each full backup gets a new copy: older ones may expire.
    pub(super) full: Option<FullJob>,
    pub(super) content: Arc<Vec<u8>>,
    pub(super) id: MetaId,
}
