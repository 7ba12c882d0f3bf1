//! The paths that public items had in 0.5.0 still compile, although the documentation hides them.

#![expect(unused_imports, reason = "resolving the imports is the test")]

use kvorum::cluster::forwarding::ForwardingState;
use kvorum::cluster::metadata::state::Map;
use kvorum::raft::group::{GroupError, ProposeError, SnapshotError};
use kvorum::server::banner::{BannerFacts, banner, version};
use kvorum::server::configuration::check;
use kvorum::server::daemon::report_failure;
use kvorum::server::logging::{LoggingError, apply_level, print, reopen, start};
use kvorum::server::memory::{
    AllocatorUsage, allocator, allowed_total, container_limit, machine_total, purge, resident_set,
};
use kvorum::server::process::{Data, HotLimits, OutputLimit, PauseMode, Server};
use kvorum::server::registry::UserRegistry;
use kvorum::server::repair::{RepairOptions, log_options, open_log, repair, repair_command};
use kvorum::server::restart::restart_if_needed;
use kvorum::server::run::run;
use kvorum::server::runtime_files::restrict_umask;
use kvorum::server::save::replay::{AofFiles, Observer, Replay, ReplayError};
use kvorum::server::save::{SaveError, Saves};
use kvorum::server::tls::{Expiry, Tls};

// Each of these functions shares its name with a module, which alone would satisfy an import.
const _: () = {
    let _ = (kvorum::server::repair, kvorum::server::run);
};
