//! Budgets the file descriptors of the process.
//!
//! Each client, each open file and each connection to another node uses one. If clients could take all of them, the log
//! could not open its next segment. So the soft limit is raised to the hard limit, and `maxclients` is capped at what
//! remains after the other uses.

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{Setting, Settings};
use crate::limits::{
    ADMINISTRATORS_MAX, ADMINISTRATORS_UNKNOWN_MAX, BUS_CONNECTIONS_MAX, HTTP_CONNECTIONS_MAX, LSM_FILES_MAX,
    TLS_HANDSHAKES_MAX,
};
use crate::storage::EngineKind;

/// Reserved for the log, snapshots, listeners, the runtime and short-lived files.
const PROCESS: u64 = 64;
/// Reserved for each shard's own files, apart from those of an LSM engine.
const SHARD: u64 = 4;
/// The minimum number of open files for one LSM engine.
const LSM_FILES_MIN: u64 = 32;
/// The maximum number of open files for one LSM engine when descriptors are plentiful. Enough for 4 TiB.
const LSM_SPARE_FILES_MAX: u64 = 1 << 16;
/// At most the limit divided by this is reserved for the LSM engines, as much for the bus, and half as much for TLS
/// handshakes. The LSM engines also get this share of what `maxclients` leaves unused.
const SHARE_DIVISOR: u64 = 4;
/// The number of replicas that a cluster node is assumed to have.
const CLUSTER_SHARDS: u64 = 16;
/// Stands for no limit.
const UNLIMITED: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Descriptors {
    pub(crate) limit: u64,
    /// For the files of all LSM engines together.
    lsm: u64,
    pub(crate) handshakes: usize,
    /// The remainder, for clients.
    clients: u64,
}

impl Descriptors {
    pub(crate) fn of(settings: &Settings) -> Self {
        Self::divide(limit(), settings)
    }

    fn divide(limit: u64, settings: &Settings) -> Self {
        let has_lsm = settings.default_engine() == EngineKind::Lsm
            || settings.keyspace_rules().rules().iter().any(|rule| rule.engine == EngineKind::Lsm);
        // A cluster node does not know yet how many replicas it will have.
        let (shards, bus) = match settings.bool(Setting::ClusterEnabled) {
            true => (CLUSTER_SHARDS, (limit / SHARE_DIVISOR).min(BUS_CONNECTIONS_MAX as u64)),
            false => (settings.unsigned(Setting::Shards), 0),
        };
        let lsm = if has_lsm { (limit / SHARE_DIVISOR).min(LSM_FILES_MAX * shards) } else { 0 };
        let administrators = (ADMINISTRATORS_MAX + ADMINISTRATORS_UNKNOWN_MAX) as u64;
        let handshakes =
            settings.port(Setting::TlsPort).map_or(0, |_| (limit / SHARE_DIVISOR / 2).clamp(1, TLS_HANDSHAKES_MAX));
        let http = settings.port(Setting::HttpPort).map_or(0, |_| HTTP_CONNECTIONS_MAX as u64);
        let others = PROCESS + administrators + SHARD * shards + lsm + bus + handshakes + http;
        let clients = limit.saturating_sub(others).max(1);
        // Give the LSM engines part of what `maxclients` leaves unused. Only a very large engine opens that many files,
        // so these descriptors are not deducted from what a later CONFIG SET of `maxclients` may claim.
        let spare = clients.saturating_sub(settings.unsigned(Setting::Maxclients)) / SHARE_DIVISOR;
        Self { limit, lsm: lsm + spare, handshakes: handshakes as usize, clients }
    }

    /// Returns the open file limit for each of `engines` LSM engines.
    pub(crate) fn lsm_files(&self, engines: usize) -> u64 {
        (self.lsm / engines.max(1) as u64).clamp(LSM_FILES_MIN, LSM_SPARE_FILES_MAX)
    }

    /// If there are too few descriptors for this many clients, the error is the maximum possible number.
    pub(crate) fn allow(&self, clients: u64) -> Result<(), u64> {
        if clients <= self.clients { Ok(()) } else { Err(self.clients) }
    }
}

fn limit() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    *LIMIT.get_or_init(raise)
}

/// Raises the soft limit to the hard limit, and returns the resulting limit.
fn raise() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(%error, "cannot raise the open file limit (ulimit -n)");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(UNLIMITED).min(UNLIMITED)
}

/// Lowers `maxclients` to what the descriptor limit allows, with a warning, as Redis does.
pub(crate) fn hold_maxclients(settings: &Settings) {
    let descriptors = Descriptors::of(settings);
    let asked = settings.unsigned(Setting::Maxclients);
    let Err(possible) = descriptors.allow(asked) else { return };
    settings.lower(Setting::Maxclients, possible);
    tracing::warn!(
        "Current maximum open files is {}. maxclients has been reduced from {asked} to {possible} to compensate for low \
         ulimit. If you need higher maxclients increase 'ulimit -n'.",
        descriptors.limit
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divided(limit: u64, pairs: &[(&str, &str)]) -> Descriptors {
        Descriptors::divide(limit, &Settings::with(pairs).expect("valid"))
    }

    #[test]
    fn clients_leave_room_for_files_and_nodes() {
        let alone = divided(1024, &[]);
        assert!(alone.allow(940).is_ok());
        let possible = alone.allow(1000).expect_err("too many");
        assert!((900..1024 - PROCESS).contains(&possible), "{possible}");
        let lsm = divided(1024, &[("default-engine", "lsm"), ("shards", "4")]);
        assert_eq!(lsm.lsm_files(4), 64);
        let clustered = divided(1024, &[("cluster-enabled", "yes")]);
        for fewer in [lsm, clustered] {
            assert!(fewer.allow(possible).is_err() && fewer.allow(500).is_ok(), "{fewer:?}");
        }
        assert!(divided(65_536, &[("default-engine", "lsm")]).allow(10_000).is_ok());
        assert!(divided(1 << 20, &[("default-engine", "lsm")]).lsm_files(8) > 16 * LSM_FILES_MAX);
        assert_eq!(divided(65_536, &[("default-engine", "lsm"), ("maxclients", "65000")]).lsm_files(1), LSM_FILES_MAX);
        assert!(divided(16, &[]).allow(1).is_ok(), "somebody gets in");
    }
}
