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
        self.counters.cross_shard.max_ms.store(settings.unsigned(Setting::CrossShardMaxMs), Relaxed);
    }

    /// Whether transactions across shards are enabled, and their level is in force.
    #[inline]
    pub(in crate::server) fn has_transactions(&self) -> bool {
        self.routing.has_transactions.load(Relaxed) && Level::TRANSACTIONS.is_in_force()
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

    /// Whether commands that divide by key are executed shard by shard.
    pub(in crate::server) fn splits_commands(&self) -> bool {
        self.routing.splits.load(Relaxed)
    }

    /// `cross-shard-max-ms` and `cross-shard-max-bytes`.
    pub(in crate::server) fn cross_shard_limits(&self) -> (Duration, u64) {
        let time = Duration::from_millis(self.counters.cross_shard.max_ms.load(Relaxed));
        (time, self.settings.unsigned(Setting::CrossShardMaxBytes))
    }
}
