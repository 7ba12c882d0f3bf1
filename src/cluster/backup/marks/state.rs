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
use crate::backup::{ChainId, MetaId};
use crate::cluster::backup::record::FullJob;

/// Encodes the [`Meta`](crate::backup::Meta) in force. It returns the same allocation until something changes.
pub(super) type Describe = Box<dyn Fn() -> io::Result<Arc<Vec<u8>>> + Send + Sync>;

#[derive(Default)]
pub(super) struct Taker {
    pub(super) cutter: Cutter,
    /// The last mark, and when its first round began.
    pub(super) last: Option<(Instant, Taken)>,
}

/// This process's part in marks.
#[derive(Default)]
pub(in crate::cluster::backup) struct Marks {
    pub(super) taker: tokio::sync::Mutex<Taker>,
    pub(super) describe: OnceLock<Describe>,
    pub(super) pause_us: AtomicU64,
    pub(super) outbox: Mutex<Outbox>,
    pub(super) labelled: Notify,
    pub(super) uploader: tokio::sync::Mutex<Uploader>,
}

/// What one cut leaves for the next.
#[derive(Default)]
pub(super) struct Cutter {
    pub(super) backoff: Backoff,
    /// The answers of the last round.
    pub(super) seen: Positions,
    pub(super) next_requested_hold: Option<Instant>,
    /// The caller waits for this one, so that the cutter is free meanwhile.
    pub(super) next_periodic_hold: Option<Instant>,
    /// How long the last hold took, as the coordinator saw it.
    pub(super) pause: Duration,
}

/// The last `meta` object that this process has uploaded.
#[derive(Default)]
pub(super) struct Uploader(pub(super) Option<Stored>);

pub(super) struct Stored {
    /// The chain, and the term of the metadata. Another coordinator may have deleted the object.
    pub(super) place: (ChainId, u64),
    /// The newest full backup. None may depend on an object that is older than itself.
    pub(super) full: Option<FullJob>,
    pub(super) content: Arc<Vec<u8>>,
    pub(super) id: MetaId,
}
