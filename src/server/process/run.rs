//! The startup and shutdown sequences of the process.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

use super::banner::{BannerFacts, banner};
use super::signals::Signals;
use super::supervisor::{self, State};
use super::{daemon, runtime_files};
use crate::clock;
use crate::clock::file::ClockFile;
use crate::cluster::backup::{Configured, hold_from_start};
use crate::cluster::controller::leaders;
use crate::cluster::metadata::Metadata;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::access::Access;
use crate::cluster::node::router::{Router, Target, equal_ranges};
use crate::cluster::node::shard_factory::{ShardFactory, check_databases};
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::relay::evictor::Evictor;
use crate::cluster::scrub::Scrubber;
use crate::cluster::start::ClusterNodeOptions;
use crate::datadir;
use crate::datadir::{DataDir, Persistence};
use crate::level::Level;
use crate::metrics::HttpPort;
use crate::raft::{LogOptions, SharedLog};
use crate::runtime;
use crate::server::console::Console;
use crate::server::legacy::{self, memory_check};
use crate::server::monitoring::health::{Health, why_broken};
use crate::server::monitoring::{logging, memory};
use crate::server::network::listeners::Listeners;
use crate::server::network::loading::LoadingGate;
use crate::server::network::ports::{listen_on, listen_to_peers};
use crate::server::network::tls::Tls;
use crate::server::persistence::save::startup::InitialLoad;
use crate::server::persistence::{key_directories, log_retention, repair, value_logs};
use crate::server::state::{Data, Server};
use crate::settings::descriptors;
use crate::settings::{Setting, Settings};
use crate::shard::fsync_policy;
use crate::stats::Counters;
use crate::stats::budget::Budget;
use crate::types::{NodeId, ShardId};

/// The interval of periodic tasks, such as sampling memory and rates, and checking for idle clients.
const HOUSEKEEPING: Duration = Duration::from_millis(100);
const FATAL_ERROR_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long Redis replicas get to read the last writes at shutdown.
const REPLICA_DRAIN_DELAY: Duration = Duration::from_millis(50);
/// Timeout for stopping the raft groups and for closing the log at shutdown, in case the disk hangs.
const SHUTDOWN_STEP_MAX: Duration = Duration::from_secs(20);
/// How long a node that rejoins its cluster waits to learn the shards' leaders and the users before it admits clients.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the server until shutdown or a fatal error. `raft` is the runtime for a cluster's bus and raft groups.
pub async fn run(settings: Arc<Settings>, raft: Handle) -> anyhow::Result<()> {
    let mut signals = Signals::catch()?;
    let program_pages = memory::ProgramPages::find();
    super::configuration::apply(&settings)?;
    super::directory::enforce_tag_prefixes(&settings)?;
    descriptors::hold_maxclients(&settings);
    let listeners = Listeners::open(&settings)?;
    let addresses = listeners.addresses()?;
    crate::server::network::member_ports::check(&settings)?;
    let port = addresses.first().map_or(0, SocketAddr::port);
    let access = Access::load(&settings)?;
    let users = crate::server::access::users::read_configured(&settings)?;
    let tls = Tls::open(&settings, &access)?;
    let backups = Configured::load(&settings)?;
    runtime::spawn(Arc::clone(&tls).reload_forever(signal(SignalKind::hangup())?));
    let health = Arc::<Health>::default();
    let _http = serve_http(&settings, &health)?;
    super::control::serve(&health);
    let startup_memory = memory::allocator().allocated;
    let data_dir = super::directory::open(&settings)?;
    legacy::refuse_mixed_cluster(&data_dir, access.tls.as_ref()).await?;
    // Lock the directory first, so that an accidental second start does not overwrite the running server's PID file.
    runtime_files::write_pidfile(&settings);
    let planning = runtime::run_blocking({
        let settings = Arc::clone(&settings);
        move || InitialLoad::plan(&settings, &data_dir).map(|initial_load| (initial_load, data_dir))
    });
    let (initial_load, data_dir) = signals.exit_on_signal_during(planning).await??;
    if settings.persistence() == Persistence::SavePoints {
        tracing::info!(
            "save points are configured, so the log is written to disk despite 'appendonly no' to keep the data \
             across restarts"
        );
    }
    let clustered = settings.bool(Setting::ClusterEnabled);
    data_dir.prepare(settings.persistence())?;
    data_dir.check_cluster(clustered)?;
    data_dir.check_tag_prefixes(&settings.string(Setting::HashTagPrefixes), clustered)?;
    let clean = data_dir.take_clean_marker()?.is_some();
    if let Some(boot_id) = datadir::boot_id() {
        runtime::spawn(ClockFile::resume(data_dir.path(), boot_id).follow());
    }
    tracing::info!(dir = %data_dir.path().display(), clean, "locked the data directory");
    if Level::newest() < Level::OF_BUILD {
        tracing::warn!("max-feature-level holds this server at level {}; newer features are off", Level::newest());
    }
    legacy::begin_upgrade(&data_dir, clustered)?;
    if !clustered {
        // A standalone server needs no agreement, because no other node reads what it writes.
        datadir::require_level(data_dir.path(), Level::newest())?;
        Level::newest().enforce();
    }
    let machine_went_down = data_dir.was_in_use_at_a_crash(clean)?;

    let (server_ready, entrance) =
        LoadingGate::new(usize::try_from(settings.unsigned(Setting::Maxclients)).unwrap_or(usize::MAX));
    listeners.accept(&settings, &entrance, &tls)?;
    crate::stats::address_space::sample(0);
    key_directories::set_limit(&settings);
    let loading = load(settings, Loading { data_dir, port, tls, access, machine_went_down, startup_memory, raft });
    let (server, alone) = signals.exit_on_signal_during(loading).await?;
    server.start_scripts(alone.as_ref());
    server.start_users(users)?;
    if let Some(configured) = backups {
        server.start_backups(configured, alone.clone());
    }
    runtime::spawn(crate::server::persistence::disk_space::watch(Arc::clone(&server), alone.clone()));
    runtime::spawn(key_directories::maintain(Arc::clone(&server)));
    runtime::spawn(value_logs::clean(Arc::clone(&server)));
    runtime::spawn_queued(Box::pin(crate::disk::serve_direct_reads()));
    runtime::spawn(log_retention::follow_snapshots(Arc::clone(&server), alone.clone()));
    runtime::spawn(crate::server::cross_shard::settle_forever(Arc::clone(&server)));
    runtime::spawn(crate::server::search::follow_forever(Arc::clone(&server)));
    let admit_clients = || drop(server_ready.send_replace(Some(Arc::clone(&server))));
    signals.exit_on_signal_during(initial_load.run(&server, admit_clients)).await?;
    server.register_backup_metadata();
    let facts = BannerFacts {
        addresses: &addresses,
        node_id: server.data_dir.node_id(),
        keys: (!clustered).then(|| server.key_count()),
        cluster: server.cluster.as_deref(),
    };
    logging::print(&banner(&server.settings, &facts));
    runtime::spawn(run_housekeeping(Arc::clone(&server)));
    runtime::spawn(crate::server::network::member_ports::serve(Arc::clone(&server), entrance.clone()));
    runtime::spawn(crate::server::network::sentinel::watch(Arc::clone(&server)));
    let subscriber: Arc<dyn Subscriber> = Arc::clone(&server) as _;
    let shared = (Arc::clone(&server.settings), Arc::clone(&server.counters));
    runtime::spawn(Scrubber::new(shared, server.cluster.share(), alone.as_ref(), Arc::downgrade(&subscriber)).run());
    if let Some(node) = server.cluster.as_ref() {
        node.lifecycle.set_loading(true);
        node.serve(Arc::downgrade(&subscriber));
        if node.metadata().is_some() {
            // A client admitted earlier would be told that its slot is not served, or be redirected to a non-leader.
            let informed = async { tokio::join!(server.knows_leaders(), server.acl.confirmed()) };
            let _ = tokio::time::timeout(LEADERS_TIMEOUT, informed).await;
            node.fetch_subscriber_counts().await;
        }
    }
    if memory_check::is_due(&server) {
        let checking = async {
            tokio::select! {
                checked = memory_check::run(&server) => checked,
                why = wait_for_fatal_error(&server) => Err(why),
            }
        };
        if let Err(refusal) = signals.exit_on_signal_during(checking).await {
            return shut_down(&server, alone.as_deref(), false).await.and(Err(refusal));
        }
    }
    let evictor = Evictor::new(Arc::clone(&server.settings), Arc::clone(&server.counters), server.cluster.share());
    runtime::spawn(evictor.run(Arc::downgrade(&subscriber)));
    if let Some(backups) = server.backups.get() {
        signals.exit_on_signal_during(backups.wait_for_fence()).await;
    }
    program_pages.unmap();
    health.server.get_or_init(|| Arc::clone(&server));
    server.end_loading();
    admit_clients();
    if let Some(node) = server.cluster.as_ref() {
        node.lifecycle.set_loading(false);
    }
    tracing::info!(port, "Ready to accept connections");
    supervisor::notify(State::Ready);
    daemon::report_started();
    let ended = tokio::select! {
        () = signals.wait_for_shutdown(&server) => Ok(()),
        why = wait_for_fatal_error(&server) => {
            tracing::error!("{why}; shutting down");
            Err(why)
        }
    };
    health.is_ending.store(true, Ordering::Relaxed);
    supervisor::notify(State::Stopping);
    let closed = shut_down(&server, alone.as_deref(), ended.is_ok()).await;
    ended.and(closed)
}

struct Loading {
    data_dir: DataDir,
    port: u16,
    tls: Arc<Tls>,
    access: Access,
    machine_went_down: bool,
    startup_memory: u64,
    raft: Handle,
}

/// Opens the log and the snapshots, and creates the server. For a standalone server, also returns its metadata.
async fn load(settings: Arc<Settings>, what: Loading) -> anyhow::Result<(Arc<Server>, Option<Arc<Metadata>>)> {
    let Loading { data_dir, port, tls, access, machine_went_down, startup_memory, raft } = what;
    let started = clock::instant();
    let has_copies = data_dir.has_peers()?;
    let log = runtime::run_blocking({
        let (settings, dir) = (Arc::clone(&settings), data_dir.path().to_owned());
        move || open_log(&settings, &dir, machine_went_down, has_copies)
    });
    let log = log.await??;
    if !settings.string(Setting::BackupUrl).is_empty() {
        hold_from_start(&log);
    }
    // Record the boot ID only after the log has persisted which entries it may have lost. A stalled log may not have
    // done so yet.
    if log.is_stalled().is_none()
        && let Err(error) = data_dir.note_boot()
    {
        // The next start may then wrongly assume a power loss.
        tracing::warn!(%error, "cannot record the machine's boot ID");
    }
    let rules = Arc::new(settings.keyspace_rules());
    let counters = Arc::new(Counters::with_budget(Budget::new(rules.metered())));
    if data_dir.has_import()? {
        tracing::error!(
            "a live import was interrupted; writes are refused until you restart it with REPLICAOF or end it with \
             REPLICAOF NO ONE"
        );
        counters.import.set(Some(clock::now().0));
    }
    let factory = ShardFactory {
        settings: Arc::clone(&settings),
        dir: data_dir.path().to_owned(),
        log: Arc::clone(&log),
        rules: Arc::clone(&rules),
        counters: Arc::clone(&counters),
        pubsub: Arc::default(),
    };
    let pubsub = Arc::clone(&factory.pubsub);
    let (router, alone, cluster) = if settings.bool(Setting::ClusterEnabled) {
        let listener = listen_to_peers(&settings, port)?;
        let options = ClusterNodeOptions { listener, port, access, factory, raft };
        (Router::empty(), None, Some(ClusterNode::start(options, &data_dir).await?))
    } else {
        let (router, metadata) = open_standalone(&settings, &factory).await?;
        (router, Some(metadata), None)
    };
    let applied: u64 = router.shards().map(|shard| shard.applied_index().0).sum();
    tracing::info!(seconds = started.elapsed().as_secs_f64(), shards = router.len(), applied, "data is loaded");
    let data = Data { router, rules, counters, pubsub, cluster };
    Ok((Server::new(settings, data, log, data_dir, port, tls, startup_memory), alone))
}

async fn open_standalone(settings: &Settings, factory: &ShardFactory) -> anyhow::Result<(Router, Arc<Metadata>)> {
    let node = NodeId::STANDALONE;
    let metadata =
        Metadata::open(factory.dir.join("metadata"), node, Arc::clone(&factory.log), clock::entropy()).await?;
    let count = usize::try_from(settings.int(Setting::Shards)).expect("the table bounds it");
    metadata.reconcile_shards(count).await?;
    let first = Arc::new(metadata.first_keyspaces(&factory.rules).await?);
    let numbers: Vec<ShardId> = (1..).map(ShardId).take(count).collect();
    let shards = factory.open_all(node, &numbers, &first).await?;
    check_databases(settings, &shards)?;
    shards.iter().for_each(|shard| shard.want_keyspaces(&factory.rules));
    let targets = shards.into_iter().map(Target::single).collect();
    Ok((Router::new(1, targets, equal_ranges(count)), Arc::new(metadata)))
}

fn open_log(
    settings: &Settings,
    dir: &Path,
    machine_went_down: bool,
    has_copies: bool,
) -> anyhow::Result<Arc<SharedLog>> {
    let policy = fsync_policy(settings.is_durable(), settings.word(Setting::Appendfsync));
    let segment_bytes = settings.unsigned(Setting::LogSegmentBytes);
    let mut options = LogOptions { segment_bytes, machine_went_down, has_copies, ..repair::log_options(dir, policy) };
    options.reserve_bytes = settings.unsigned(Setting::DiskReserveBytes);
    if settings.bool(Setting::ClusterEnabled) {
        options.task_sync_max_us = 0;
    }
    let log = repair::open_log(dir, options)?;
    if !settings.is_configured(Setting::DiskReserveBytes) {
        log.reserve().allow_growth();
    }
    Ok(log)
}

fn serve_http(settings: &Settings, health: &Arc<Health>) -> anyhow::Result<Option<HttpPort>> {
    let Some(port) = settings.port(Setting::HttpPort) else { return Ok(None) };
    let host = settings.string(Setting::HttpBind);
    let listener = listen_on(&host, port, 511)
        .with_context(|| format!("cannot listen on {host} port {port} (settings http-bind and http-port)"))?;
    tracing::info!(%host, port, "serving metrics and health checks over HTTP");
    let console =
        (settings.word(Setting::HttpConsole) != "no").then(|| Console::new(Arc::clone(health))).transpose()?;
    Ok(Some(HttpPort::start(listener, Arc::clone(health) as _, console.map(|console| console as _))?))
}

async fn run_housekeeping(server: Arc<Server>) {
    let mut interval = tokio::time::interval(HOUSEKEEPING);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        // The shards' tickers also call `clock::pull`, but less often when they are idle.
        clock::pull();
        server.drop_cursors_for_memory();
        server.sample_memory();
        let bus = server.cluster.as_ref().map(|node| &node.bus);
        let backlog_age = bus.and_then(|it| it.forward_backlog_age()).max(server.driver.admission_wait());
        server.overload.sample(backlog_age);
        server.note_reachability();
        server.check_min_replicas();
        server.compact_if_due();
        server.limit_memory_logs();
        server.evict_clients();
        server.audit.end_windows();
        server.stats.sample_rates(clock::now().0);
        server.wake_silent_clients();
        server.save_if_due();
        server.forget_keyspaces();
    }
}

/// Waits for a fatal error, and returns it.
async fn wait_for_fatal_error(server: &Server) -> anyhow::Error {
    loop {
        tokio::time::sleep(FATAL_ERROR_POLL_INTERVAL).await;
        if let Some(stop) = server.cluster.as_ref().and_then(|node| node.must_stop()) {
            return stop.into();
        }
        if let Some(why) = why_broken(server) {
            return anyhow::anyhow!(why);
        }
    }
}

/// Runs a shutdown step. Returns `None` on a timeout.
async fn bounded<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(SHUTDOWN_STEP_MAX, work).await.ok()
}

async fn close_log(server: &Server) -> anyhow::Result<()> {
    let log = Arc::clone(&server.log);
    let closed = bounded(runtime::run_blocking(move || log.close())).await;
    Ok(closed.context("timed out waiting for the disk")???)
}

async fn shut_down(server: &Arc<Server>, alone: Option<&Metadata>, is_planned: bool) -> anyhow::Result<()> {
    tracing::info!("shutting down");
    let backups = server.backups.get();
    backups.inspect(|backups| if is_planned { backups.begin_stop() } else { backups.end() });
    if let Some(node) = server.cluster.as_ref() {
        leaders::hand_everything_over(node).await;
    }
    server.drain.run(&server.clients).await;
    server.driver.finish().await;
    let archived = match backups.filter(|_| is_planned) {
        Some(backups) => backups.finish_stop().await.inspect_err(|error| tracing::error!("{error}")),
        None => Ok(()),
    };
    backups.inspect(|backups| backups.end());
    runtime::block_in_place(|| server.check_files());
    // On a full disk the groups are blocked on the log, and cannot stop until it is closed.
    let closed_early = if server.log.is_stalled().is_some() { Some(close_log(server).await) } else { None };
    let metadata = async {
        if let Some(node) = server.cluster.as_ref() {
            crate::cluster::relay::pauses::withdraw_pauses(node).await;
            node.drain_messages().await;
            node.shutdown().await;
        } else if let Some(metadata) = alone {
            metadata.shutdown().await;
        }
    };
    for group in [bounded(server.shut_down_shards()).await, bounded(metadata).await] {
        if group.is_none() {
            tracing::error!("timed out waiting for a Raft group to stop");
        }
    }
    if !server.clients.is_empty() {
        tokio::time::sleep(REPLICA_DRAIN_DELAY).await;
    }
    let closed = match closed_early {
        Some(closed) => closed,
        None => close_log(server).await,
    };
    anyhow::ensure!(
        !server.refuses_for_lost_files(),
        "files in the data directory were deleted or replaced, so the next start will lack data"
    );
    let marked = closed.and_then(|()| Ok(server.data_dir.write_clean_marker()?));
    marked.context("the log could not be closed cleanly; the next start will check it")?;
    tracing::info!("everything is on disk; goodbye");
    Ok(archived?)
}
