//! Whose requests may cross shards, and within which limits.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::level::Level;
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::settings::Setting;

impl Server {
    /// Copies the settings of transactions across shards to where they are looked at.
    pub(in crate::server) fn apply_cross_shard_settings(&self) {
        let (routing, settings) = (&self.routing, &self.settings);
        routing.has_transactions.store(settings.bool(Setting::CrossShardTransactions), Relaxed);
        routing.splits.store(settings.word(Setting::MultiKeyCommands) == "split", Relaxed);
        routing.is_ordered.store(settings.bool(Setting::OrderedPipelines), Relaxed);
        self.counters.cross_shard.max_ms.store(settings.unsigned(Setting::CrossShardMaxMs), Relaxed);
    }

    /// Whether transactions across shards are enabled, and their level is in force.
    #[inline]
    pub(in crate::server) fn has_transactions(&self) -> bool {
        self.routing.has_transactions.load(Relaxed) && Level::TRANSACTIONS.is_in_force()
    }

    /// Whether blocks and scripts can include searches.
    pub(in crate::server) fn drives_searches(&self) -> bool {
        self.has_transactions() && Level::SEARCH.is_in_force()
    }

    /// Whether the driver may execute a client's requests. It may have to although one shard had all slots when they came.
    #[inline]
    pub(in crate::server) fn may_transact(&self, session: &Session) -> bool {
        self.has_transactions() && !self.redirects(session)
    }

    /// Whether the slots are divided among shards, and a client's requests may use any of them.
    #[inline]
    pub(in crate::server) fn crosses_shards(&self, session: &Session) -> bool {
        self.may_transact(session) && !self.routing.is_undivided.load(Relaxed)
    }

    /// Whether a redirected client's scripts and blocks may use all slots that this node leads, as in Redis Cluster.
    pub(in crate::server) fn crosses_own_shards(&self, session: &Session) -> bool {
        let is_divided = self.cluster.is_some() && !self.routing.is_undivided.load(Relaxed);
        is_divided && self.redirects(session) && self.has_transactions() && Level::LONG_TRANSACTIONS.is_in_force()
    }

    /// Whether a client's commands for different shards take effect in the order sent.
    #[inline]
    pub(in crate::server) fn keeps_order(&self, session: &Session) -> bool {
        self.crosses_shards(session) && self.wants_order(session)
    }

    /// Whether they would if there were several shards.
    pub(in crate::server) fn wants_order(&self, session: &Session) -> bool {
        session.is_ordered.unwrap_or_else(|| self.routing.is_ordered.load(Relaxed)) && Level::ORDER.is_in_force()
    }

    /// Whether commands that divide by key are executed shard by shard.
    pub(in crate::server) fn splits_commands(&self) -> bool {
        self.routing.splits.load(Relaxed)
    }

    /// `cross-shard-max-ms` and `cross-shard-max-bytes`.
    pub(in crate::server) fn cross_shard_limits(&self) -> (Duration, u64) {
        (self.counters.cross_shard.time_max(), self.settings.unsigned(Setting::CrossShardMaxBytes))
    }
}
