//! The INFO sections about the process: server, TLS, clients, memory and CPU.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use super::Writer;
use crate::clock;
use crate::level::Level;
use crate::server::Server;
use crate::server::commands::memory_report::{MemoryReport, human};
use crate::server::dispatch::pause::PauseMode;
use crate::server::version::{KVORUM_VERSION, REDIS_VERSION};
use crate::settings::Setting;
use crate::stats::usage::CpuTime;

/// Redis's LRU clock has 24 bits.
const LRU_CLOCK_MASK: i64 = (1 << 24) - 1;

static EXECUTABLE: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::current_exe().ok());

pub(super) fn server(out: &mut Writer, server: &Server) {
    let system = rustix::system::uname();
    let os = [system.sysname(), system.release(), system.machine()].map(|part| part.to_string_lossy().into_owned());
    let micros = clock::now_micros();
    let uptime_seconds = (micros / 1000 - server.started_ms).max(0) / 1000;
    let path = |path: Option<&Path>| path.map(|path| path.display().to_string()).unwrap_or_default();
    out.title("Server");
    out.field("redis_version", REDIS_VERSION);
    out.field("redis_git_sha1", "00000000");
    out.field("redis_git_dirty", 0);
    out.field("redis_build_id", format_args!("kvorum-{KVORUM_VERSION}"));
    out.field("kvorum_version", KVORUM_VERSION);
    out.field("feature_level", Level::in_force());
    out.field("planted_bugs", server.counters.planted.names());
    out.field("redis_mode", if out.presents_as_cluster { "cluster" } else { "standalone" });
    out.field("os", os.join(" "));
    out.field("arch_bits", usize::BITS);
    out.field("monotonic_clock", "POSIX clock_gettime");
    out.field("multiplexing_api", "epoll");
    out.field("atomicvar_api", "rust-std");
    out.field("gcc_version", "0.0.0");
    out.field("process_id", std::process::id());
    let supervised = std::env::var_os("NOTIFY_SOCKET").is_some();
    out.field("process_supervised", if supervised { "systemd" } else { "no" });
    out.field("run_id", &server.run_id);
    let plain_port = Some(server.port).filter(|port| *port != 0 && server.tls.port() != Some(*port));
    out.field("tcp_port", plain_port.unwrap_or(0));
    out.field("server_time_usec", micros);
    out.field("clock_source", clock::source());
    out.field("clock_ahead_ms", clock::ahead_ms());
    out.field("clock_settles_in_seconds", clock::settles_in_s());
    out.field("uptime_in_seconds", uptime_seconds);
    out.field("uptime_in_days", uptime_seconds / 86_400);
    let hz = server.settings.int(Setting::Hz);
    out.field("hz", hz);
    out.field("configured_hz", hz);
    out.field("lru_clock", (micros / 1_000_000) & LRU_CLOCK_MASK);
    out.field("executable", path(EXECUTABLE.as_deref()));
    out.field("config_file", path(server.settings.config_file()));
    out.field("io_threads_active", u8::from(server.settings.io_threads() > 1));
    let addresses = server.settings.bind_addresses();
    let ports = plain_port.map(|port| ("tcp", port)).into_iter().chain(server.tls.port().map(|port| ("tls", port)));
    let listeners = ports.flat_map(|port| addresses.iter().map(move |address| (port, &address.host)));
    let listeners = listeners.map(|((name, port), host)| format!("name={name},bind={host},port={port}"));
    let socket = server.settings.string(Setting::Unixsocket);
    let socket = (!socket.is_empty()).then(|| format!("name=unix,bind={socket}"));
    for (number, listener) in listeners.chain(socket).enumerate() {
        out.field(format_args!("listener{number}"), listener);
    }
}

/// The certificate fields use Valkey's names.
pub(super) fn tls(out: &mut Writer, server: &Server) {
    out.title("TLS");
    for (file, expiry) in server.tls.expiries() {
        let left_seconds = expiry.as_ref().map_or(0, |expiry| (expiry.unix_seconds - clock::wall().0 / 1000).max(0));
        out.field(format_args!("tls_{file}_cert_serial"), expiry.as_ref().map_or("none", |expiry| &expiry.serial));
        out.field(format_args!("tls_{file}_cert_expires_in_seconds"), left_seconds);
    }
    out.field("tls_failed_handshakes", server.tls.failed_handshakes.load(Relaxed));
    out.field("tls_failed_reloads", server.tls.failed_reloads.load(Relaxed));
}

pub(super) fn clients(out: &mut Writer, server: &Server) {
    let clients = server.clients.all();
    let input = clients.iter().map(|client| client.query_bytes.load(Relaxed) + client.query_free_bytes.load(Relaxed));
    let output = clients.iter().map(|client| client.output_bytes.load(Relaxed));
    out.title("Clients");
    out.field("connected_clients", clients.len());
    out.field("cluster_connections", 0);
    out.field("maxclients", server.limits.clients_max.load(Relaxed));
    out.field("client_recent_max_input_buffer", input.max().unwrap_or(0));
    out.field("client_recent_max_output_buffer", output.max().unwrap_or(0));
    let (reason, actions, until_ms) = match server.pause.current(|| server.replicas()) {
        Some((PauseMode::All, until_ms)) => ("client_pause", "all", until_ms),
        Some((PauseMode::Write, until_ms)) => ("client_pause", "write", until_ms),
        None => ("none", "none", 0),
    };
    out.field("paused_reason", reason);
    out.field("paused_actions", actions);
    out.field("paused_timeout_milliseconds", until_ms.saturating_sub(clock::now().0).max(0));
    out.field("blocked_clients", clients.iter().filter(|client| client.blocked.load(Relaxed)).count());
    out.field("tracking_clients", server.pubsub.tracking.counts().clients);
    out.field("pubsub_clients", clients.iter().filter(|client| client.inbox.is_subscribed()).count());
    let watched: Vec<usize> = clients.iter().map(|client| client.watched_keys.load(Relaxed)).collect();
    out.field("watching_clients", watched.iter().filter(|keys| **keys > 0).count());
    out.zeros(&["clients_in_timeout_table"]);
    out.field("total_watched_keys", watched.iter().sum::<usize>());
    out.field("total_blocking_keys", server.sum(|shard| shard.events.blocked().waited_keys() as u64));
    out.field(
        "total_blocking_keys_on_nokey",
        server.sum(|shard| shard.events.blocked().keys_waited_by_groups() as u64),
    );
}

pub(super) fn memory(out: &mut Writer, server: &Server) {
    let report = MemoryReport::take(server);
    let max = server.limits.memory_max_bytes.load(Relaxed);
    out.title("Memory");
    for (name, bytes) in
        [("used_memory", report.used), ("used_memory_rss", report.resident), ("used_memory_peak", report.peak)]
    {
        out.field(name, bytes);
        out.field(format_args!("{name}_human"), human(bytes));
    }
    out.field("used_memory_peak_perc", format_args!("{:.2}%", report.peak_percent()));
    out.field("used_memory_overhead", report.overhead);
    out.field("used_memory_startup", report.startup);
    out.field("used_memory_dataset", report.dataset);
    out.field("used_memory_dataset_perc", format_args!("{:.2}%", report.dataset_percent()));
    out.field("allocator_allocated", report.allocator.allocated);
    out.field("allocator_active", report.allocator.active);
    out.field("allocator_resident", report.allocator.resident);
    out.field("total_system_memory", report.machine);
    out.field("total_system_memory_human", human(report.machine));
    out.zeros(&["used_memory_lua", "used_memory_vm_eval"]);
    out.field("used_memory_lua_human", human(0));
    let known = server.known_scripts();
    let ((scripts, script_bytes), library_bytes) = (known.scripts.size(), known.libraries.bytes());
    out.field("used_memory_scripts_eval", script_bytes);
    out.field("number_of_cached_scripts", scripts);
    out.field("number_of_functions", known.libraries.function_count());
    out.field("number_of_libraries", known.libraries.iter().len());
    drop(known);
    out.zeros(&["used_memory_vm_functions", "used_memory_vm_total"]);
    out.field("used_memory_vm_total_human", human(0));
    out.field("used_memory_functions", library_bytes);
    out.field("used_memory_scripts", script_bytes + library_bytes);
    out.field("used_memory_scripts_human", human((script_bytes + library_bytes) as u64));
    out.field("maxmemory", max);
    out.field("maxmemory_human", human(max));
    out.field("maxmemory_policy", server.settings.word(Setting::MaxmemoryPolicy));
    let names = [
        ("allocator_frag_ratio", "allocator_frag_bytes"),
        ("allocator_rss_ratio", "allocator_rss_bytes"),
        ("rss_overhead_ratio", "rss_overhead_bytes"),
        ("mem_fragmentation_ratio", "mem_fragmentation_bytes"),
    ];
    for ((ratio_name, bytes_name), (ratio, bytes)) in names.into_iter().zip(report.overheads()) {
        out.field(ratio_name, format_args!("{ratio:.2}"));
        out.field(bytes_name, bytes);
    }
    let budget = &server.counters.budget;
    for (keyspace, [persistent, volatile]) in budget.keyspaces().iter().zip(budget.usage()) {
        let (used, max) = (persistent + volatile, keyspace.limit.max_bytes);
        out.field(
            format_args!("mem_keyspace_{}", keyspace.name),
            format_args!("keys={},used={},maxmemory={max}", used.keys, used.bytes),
        );
    }
    out.field("mem_not_counted_for_evict", budget.uncounted_bytes(report.used, max));
    out.zeros(&["mem_replication_backlog", "mem_total_replication_buffers", "mem_clients_slaves"]);
    out.field("mem_clients_normal", report.clients);
    out.zeros(&["mem_cluster_links"]);
    out.field("mem_aof_buffer", report.log_queue);
    out.field("mem_allocator", "jemalloc-5.3.1");
    out.field("active_defrag_running", u8::from(server.compactor.running_for().is_some()));
    out.zeros(&["lazyfree_pending_objects", "lazyfreed_objects"]);
}

pub(super) fn cpu(out: &mut Writer, _server: &Server) {
    out.title("CPU");
    for (suffix, time) in [
        ("", CpuTime::of_process()),
        ("_children", CpuTime::of_children()),
        ("_main_thread", CpuTime::of_main_thread()),
    ] {
        for (name, time) in [("sys", time.system), ("user", time.user)] {
            let (seconds, micros) = (time.as_secs(), time.subsec_micros());
            out.field(format_args!("used_cpu_{name}{suffix}"), format_args!("{seconds}.{micros:06}"));
        }
    }
}
