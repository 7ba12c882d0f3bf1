//! The current routing table, and the settings for cross-shard requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::RwLock;

use crate::cluster::node::router::Router;

/// The current [`Router`]. Each connection caches its own `Arc`, and checks it for staleness without taking the lock.
pub(super) struct RoutingTable {
    router: RwLock<Arc<Router>>,
    /// The epoch of `router`, readable without the lock.
    epoch: AtomicU64,
    /// Whether the `multi-key-commands` setting is `split`.
    pub(super) splits: AtomicBool,
    /// Whether the `ordered-pipelines` setting is on.
    pub(super) is_ordered: AtomicBool,
}

impl RoutingTable {
    pub(super) fn new(router: Router) -> Self {
        Self {
            epoch: AtomicU64::new(router.epoch()),
            is_ordered: AtomicBool::new(false),
            splits: AtomicBool::new(false),
            router: RwLock::new(Arc::new(router)),
        }
    }

    #[inline]
    pub(super) fn current(&self) -> Arc<Router> {
        Arc::clone(&self.router.read())
    }

    /// Installs a newer table. Connections switch to it in `refresh`, so a request in flight may still use the old one.
    pub(super) fn replace(&self, router: Router) {
        let mut current = self.router.write();
        assert!(router.epoch() > current.epoch(), "epochs grow");
        self.epoch.store(router.epoch(), Relaxed);
        *current = Arc::new(router);
    }

    /// Updates a connection's cached table if it is stale.
    #[inline]
    pub(super) fn refresh(&self, router: &mut Arc<Router>) {
        if router.epoch() != self.epoch.load(Relaxed) {
            *router = self.current();
        }
    }
}
