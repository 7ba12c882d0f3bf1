//! Detects the [problems](crate::stats::problems) of this process.

use std::sync::atomic::Ordering::Relaxed;

use super::failures;
use super::health::why_broken;
use crate::clock;
use crate::cluster::coordinator::status;
use crate::command::find;
use crate::server::Server;
use crate::server::dispatch::pause::PauseMode;
use crate::server::import::status::{Phase, Status};
use crate::settings::Setting;
use crate::shard::disk_demand;
use crate::shard::search::Build;
use crate::stats::problems::{Code, FIRST_INDEX_BUILD, Problem, Problems};
use crate::types::human;

/// Memory or disk space is low when less than the total divided by this is free.
const LOW_DIVISOR: u64 = 10;

impl Server {
    /// Returns the problems of the whole cluster, or of the standalone server.
    pub(in crate::server) async fn all_problems(&self) -> Problems {
        match self.cluster.as_ref() {
            Some(node) => status::problems(node).await,
            None => self.local_problems(),
        }
    }

    /// Returns the problems that can be determined without contacting another node.
    pub(in crate::server) fn local_problems(&self) -> Problems {
        let shards = self.replicas();
        let is_disk_full = self.log.is_disk_full() || shards.iter().any(|shard| shard.space.is_full());
        let found = [
            (is_disk_full && !self.refuses_for_lost_files())
                .then(|| Code::DiskFull.with("the disk is full and writes are refused; free some disk space")),
            self.counters.budget.is_full().then(|| {
                Code::OutOfMemory.with(
                    "the server is over maxmemory and refuses writes that need memory; delete keys or raise maxmemory",
                )
            }),
            self.restore_record().map(|_| status::restoring("a backup")),
        ];
        let own = match self.cluster.as_ref() {
            Some(node) => node.own_problems(),
            None => {
                let mut failed = self.counters.scrub.problems();
                failed.extend(shards.iter().filter_map(|shard| shard.damage_problem()));
                let has_snapshots = shards.iter().all(|shard| shard.stats.snapshot_ok());
                failed.extend((!has_snapshots).then(|| "the last snapshot failed; see the server log".to_owned()));
                failed.iter().map(|text| Code::ReplicaFailed.with(text)).chain(self.process_problems()).collect()
            }
        };
        found.into_iter().flatten().chain(own).chain(self.backup_status().coded_problems()).collect()
    }

    /// Returns the problems of the process itself. A cluster node sends them in its status report.
    pub(in crate::server) fn process_problems(&self) -> Vec<Problem> {
        let found = [
            why_broken(self).map(|why| Code::NotReady.with(why)),
            self.drain.has_begun().then(|| Code::NotReady.with("the server is shutting down")),
            self.counters.budget.has_full_keyspace().then(|| {
                Code::OutOfMemory.with(
                    "a keyspace is over its own maxmemory and refuses writes; delete keys there, or raise its limit",
                )
            }),
            self.index_problem(),
            self.pause_problem(),
            self.import_status().map_or_else(|| self.refusal_problem(), import_problem),
            self.tls.problem(),
            self.certificate_name_problem(),
            self.clients_problem(),
            self.memory_problem(),
            self.disk_problem(),
            self.files_problem(),
            self.stall_problem(),
            self.compaction_problem(),
            self.overload.problem(),
        ];
        found.into_iter().flatten().chain(failures::problems()).collect()
    }

    /// Runs a keyless SET through the real admission checks, so that any general rejection of writes is reported.
    fn refusal_problem(&self) -> Option<Problem> {
        if self.answers_busy() {
            let text = "a script has run for longer than busy-reply-threshold, and requests get BUSY; wait, or send SCRIPT KILL";
            return Some(Code::WritesRefused.with(text));
        }
        let (set, router) = (find(b"SET")?, self.router());
        let error = router.targets().iter().find_map(|target| self.refusal_without_keys(set, Some(target)))?;
        Some(Code::WritesRefused.with(format_args!("writes get the error '{error}'")))
    }

    /// Reports a certificate that names neither this node's host nor an announced address. That is only a warning,
    /// because clients may use another name, unless the certificate is another node's.
    fn certificate_name_problem(&self) -> Option<Problem> {
        let node = self.cluster.as_ref()?;
        let state = node.state()?;
        let host = &state.nodes.get(&node.number)?.host;
        let announced =
            [Setting::ClusterAnnounceHostname, Setting::ClusterAnnounceIp].map(|it| self.settings.string(it));
        let is_valid_for = |host: &str| self.tls.is_valid_for(host) == Some(true);
        if self.tls.is_valid_for(host)? || announced.iter().any(|name| is_valid_for(name)) {
            return None;
        }
        Some(match state.nodes.values().find(|other| is_valid_for(&other.host)) {
            Some(other) => Code::CertificateUnusable
                .with(format_args!("the certificate is for {}, not for {host}; install this node's own, and send SIGHUP", other.host)),
            None => Code::CertificateName.with(format_args!(
                "the certificate does not name {host}, so clients that are redirected here reject it; add that name, or \
                 set cluster-announce-hostname"
            )),
        })
    }

    fn index_problem(&self) -> Option<Problem> {
        let catalog = self.catalog();
        let text = match self.replicas().iter().filter_map(|it| it.search.build(&catalog)).max()? {
            Build::First => FIRST_INDEX_BUILD,
            Build::Repeated => {
                "a search index is being built, and its searches wait unless another replica has it; FT.INFO shows the progress"
            }
        };
        Some(Code::IndexBuilding.with(text))
    }

    fn pause_problem(&self) -> Option<Problem> {
        let (mode, until_ms) = self.pause.current(|| self.replicas())?;
        let what = if mode == PauseMode::All { "all commands" } else { "writes" };
        let left = human::duration(until_ms.saturating_sub(clock::now().0).max(0) as f64 / 1e3);
        Some(
            Code::ClientsPaused
                .with(format_args!("{what} are paused for another {left}; CLIENT UNPAUSE ends the pause")),
        )
    }

    fn clients_problem(&self) -> Option<Problem> {
        let max = self.limits.clients_max.load(Relaxed);
        self.clients.is_full(max).then(|| {
            Code::ClientsRefused.with(format_args!(
                "new clients are refused, because {max} are connected; find their source in CLIENT LIST, or raise maxclients"
            ))
        })
    }

    fn memory_problem(&self) -> Option<Problem> {
        let (budget, max_bytes) = (&self.counters.budget, self.limits.memory_max_bytes.load(Relaxed));
        let is_low = budget.free_bytes() < max_bytes / LOW_DIVISOR && !budget.is_full();
        (is_low && budget.policies().iter().all(|policy| policy.order().is_none())).then(|| {
            let (free, max) = (human::bytes(budget.free_bytes()), human::bytes(max_bytes));
            Code::MemoryLow.with(format_args!(
                "only {free} of maxmemory ({max}) are free, and nothing is evicted; delete keys, raise maxmemory or add a node"
            ))
        })
    }

    fn stall_problem(&self) -> Option<Problem> {
        self.log.is_disk_stalled().then(|| {
            let seconds = self.log.disk_delay().as_secs();
            Code::DiskStalled.with(format_args!(
                "the disk has not completed a write or sync of the log for {seconds} s; check the volume and the kernel's log"
            ))
        })
    }

    fn compaction_problem(&self) -> Option<Problem> {
        let replicas = self.replicas();
        let seconds = replicas.iter().filter_map(|shard| shard.space.stalls().recent_long_wait()).max()?.as_secs();
        let backlog = human::bytes(replicas.iter().map(|shard| disk_demand(shard).backlog_bytes).sum());
        Some(Code::CompactionBehind.with(format_args!(
            "writes have waited {seconds} s for the lsm engine's flushes and compactions, whose backlog is {backlog}; \
             write less, or use a faster disk, more cores or more nodes"
        )))
    }

    fn files_problem(&self) -> Option<Problem> {
        let next_step = match self.cluster.as_ref() {
            Some(_) => "replace this node with 'kvorum cluster replace'",
            None => "save the keys with 'kvorum export' before any restart",
        };
        self.refuses_for_lost_files().then(|| {
            Code::FilesMissing.with(format_args!(
                "files in the data directory were deleted or replaced, so writes are refused and a restart would lose data; \
                 {next_step}"
            ))
        })
    }

    fn disk_problem(&self) -> Option<Problem> {
        let space = crate::disk::space(self.data_dir.path()).ok()?;
        (space.free_bytes < space.total_bytes / LOW_DIVISOR && !self.log.is_disk_full()).then(|| {
            let (free, total) = (human::bytes(space.free_bytes), human::bytes(space.total_bytes));
            Code::DiskLow.with(format_args!("only {free} of the disk ({total}) are free; enlarge it, or delete data"))
        })
    }
}

fn import_problem(Status { phase, problem, .. }: Status) -> Option<Problem> {
    let why = if problem.is_empty() { String::new() } else { format!(" ({})", problem.replace("; ", ", ")) };
    match phase {
        Phase::Elsewhere => None,
        Phase::Stopped => Some(Code::ImportStopped.with(format_args!(
            "the live import has stopped{why}, and writes get READONLY; restart it with REPLICAOF HOST PORT, or keep the \
             partial data with REPLICAOF NO ONE FORCE"
        ))),
        _ => Some(Code::ImportRunning.with(format_args!(
            "a live import is in the state '{}'{why}, and writes get READONLY; end it with REPLICAOF NO ONE before any restart",
            phase.name()
        ))),
    }
}
