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

pub struct Events {
    watches: Watches,
    blocked: BlockedClients,
    probes: Probes,
    invalidations: Invalidations,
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

    #[inline]
    pub(crate) fn blocked(&self) -> &BlockedClients {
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

    pub fn unwatch(&self, watch: WatchId) {
        self.watches.forget(watch);
    }
}
