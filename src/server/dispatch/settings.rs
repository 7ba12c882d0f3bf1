//! The settings for cross-shard requests.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::plan::Mode;
use crate::cluster::node::router::Router;
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::settings::Setting;

impl Server {
    /// Copies the cross-shard settings into atomics, which requests read without a lock.
    pub(in crate::server) fn apply_cross_shard_settings(&self) {
        let (routing, settings) = (&self.routing, &self.settings);
        routing.splits.store(settings.word(Setting::MultiKeyCommands) == "split", Relaxed);
        routing.is_ordered.store(settings.bool(Setting::OrderedPipelines), Relaxed);
        self.counters.cross_shard.max_ms.store(settings.unsigned(Setting::CrossShardMaxMs), Relaxed);
    }

    #[inline]
    pub(in crate::server) fn mode<'r>(&self, router: &'r Router, session: &Session) -> Mode<'r> {
        Mode {
            router,
            is_cluster: self.cluster.is_some(),
            is_redirected: self.redirects(session),
            splits_commands: self.splits_commands(),
            is_ordered: session.is_ordered.unwrap_or_else(|| self.routing.is_ordered.load(Relaxed)),
            has_several_engines: self.has_several_engines(),
        }
    }

    /// Returns whether commands such as MSET are split by shard (`multi-key-commands split`).
    pub(in crate::server) fn splits_commands(&self) -> bool {
        self.routing.splits.load(Relaxed)
    }

    /// Returns `cross-shard-max-ms` and `cross-shard-max-bytes`.
    pub(in crate::server) fn cross_shard_limits(&self) -> (Duration, u64) {
        (self.counters.cross_shard.time_max(), self.settings.unsigned(Setting::CrossShardMaxBytes))
    }
}
