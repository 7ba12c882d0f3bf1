//! The subscribers to changes: watches, blocked clients, client caches, keyspace notifications and Redis replicas.

pub(super) mod blocked_clients;
pub(super) mod channels;
pub(super) mod feed;
mod invalidations;
mod json_effects;
pub(super) mod key_events;
pub(super) mod notifications;
pub(super) mod propagation;
pub(super) mod watch;

use std::sync::Arc;

use crate::pubsub::PubSub;
use blocked_clients::BlockedClients;
use blocked_clients::probes::Probes;
use feed::Feeds;
use invalidations::Invalidations;
use watch::{WatchId, Watches};

/// The subscribers to a shard's changes.
pub struct Events {
    /// What clients watch.
    watches: Watches,
    /// Clients that wait for a key.
    blocked: BlockedClients,
    /// Probes for clients that wait for keys in several slots.
    probes: Probes,
    /// Changed keys that clients may have cached.
    invalidations: Invalidations,
    /// Effects queued for Redis replicas.
    feeds: Feeds,
    channels: Arc<PubSub>,
}

impl Events {
    /// `origin` is a random number that distinguishes these watches from those of other replicas and earlier runs.
    pub(super) fn new(origin: u64, pubsub: Arc<PubSub>) -> Self {
        Self {
            watches: Watches::new(origin),
            blocked: BlockedClients::default(),
            probes: Probes::default(),
            invalidations: Invalidations::new(Arc::clone(&pubsub)),
            feeds: Feeds::default(),
            channels: pubsub,
        }
    }

    #[inline]
    pub(super) fn watches(&self) -> &Watches {
        &self.watches
    }

    /// The clients that wait for a key.
    #[inline]
    pub fn blocked(&self) -> &BlockedClients {
        &self.blocked
    }

    #[inline]
    pub(super) fn invalidations(&self) -> &Invalidations {
        &self.invalidations
    }

    #[inline]
    pub(super) fn feeds(&self) -> &Feeds {
        &self.feeds
    }

    /// Ends a watch.
    pub fn unwatch(&self, watch: WatchId) {
        self.watches.forget(watch);
    }
}
