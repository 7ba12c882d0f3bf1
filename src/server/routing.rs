//! The routing table that is in force, and whether requests may cross its shards.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::RwLock;

use super::Server;
use super::connection::session::Session;
use super::dispatch::plan::Mode;
use crate::cluster::node::router::Router;
use crate::level::Level;
use crate::settings::Setting;

/// The current [`Router`]. Each connection keeps a reference of its own, and checks it without taking the lock.
pub(super) struct RoutingTable {
    router: RwLock<Arc<Router>>,
    /// The epoch of `router`.
    epoch: AtomicU64,
    /// `cross-shard-transactions`
    has_transactions: AtomicBool,
    /// `multi-key-commands split`
    splits: AtomicBool,
    /// `ordered-pipelines`
    is_ordered: AtomicBool,
}

impl RoutingTable {
    pub(super) fn new(router: Router) -> Self {
        Self {
            epoch: AtomicU64::new(router.epoch()),
            has_transactions: AtomicBool::new(false),
            is_ordered: AtomicBool::new(false),
            splits: AtomicBool::new(false),
            router: RwLock::new(Arc::new(router)),
        }
    }

    /// The shards as they are now.
    #[inline]
    pub(super) fn current(&self) -> Arc<Router> {
        Arc::clone(&self.router.read())
    }

    /// Puts another table in force. Requests in flight keep the one they began with, except those that block.
    pub(super) fn replace(&self, router: Router) {
        let mut current = self.router.write();
        assert!(router.epoch() > current.epoch(), "epochs grow");
        self.epoch.store(router.epoch(), Relaxed);
        *current = Arc::new(router);
    }

    /// Replaces a connection's table if there is a newer one.
    #[inline]
    pub(super) fn refresh(&self, router: &mut Arc<Router>) {
        if router.epoch() != self.epoch.load(Relaxed) {
            *router = self.current();
        }
    }
}

impl Server {
    /// Copies the settings of transactions across shards to where requests read them without a lock.
    pub(super) fn apply_cross_shard_settings(&self) {
        let (routing, settings) = (&self.routing, &self.settings);
        routing.has_transactions.store(settings.bool(Setting::CrossShardTransactions), Relaxed);
        routing.splits.store(settings.word(Setting::MultiKeyCommands) == "split", Relaxed);
        routing.is_ordered.store(settings.bool(Setting::OrderedPipelines), Relaxed);
        self.counters.cross_shard.max_ms.store(settings.unsigned(Setting::CrossShardMaxMs), Relaxed);
    }

    /// Whether transactions across shards are enabled, and their level is in force.
    #[inline]
    pub(super) fn has_transactions(&self) -> bool {
        self.routing.has_transactions.load(Relaxed) && Level::TRANSACTIONS.is_in_force()
    }

    /// The circumstances of a client's requests, for the planner.
    #[inline]
    pub(super) fn mode<'r>(&self, router: &'r Router, session: &Session) -> Mode<'r> {
        Mode {
            router,
            level: Level::in_force(),
            is_cluster: self.cluster.is_some(),
            is_redirected: self.redirects(session),
            allows_transactions: self.routing.has_transactions.load(Relaxed),
            splits_commands: self.splits_commands(),
            is_ordered: session.is_ordered.unwrap_or_else(|| self.routing.is_ordered.load(Relaxed)),
            has_several_engines: self.has_several_engines(),
        }
    }

    /// Whether commands that divide by key are executed shard by shard.
    pub(super) fn splits_commands(&self) -> bool {
        self.routing.splits.load(Relaxed)
    }

    /// `cross-shard-max-ms` and `cross-shard-max-bytes`.
    pub(super) fn cross_shard_limits(&self) -> (Duration, u64) {
        (self.counters.cross_shard.time_max(), self.settings.unsigned(Setting::CrossShardMaxBytes))
    }
}
