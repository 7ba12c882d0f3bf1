//! Redis's replication commands, mapped to raft and to the live import and export.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::call::{Call, DONE, Executed, late_error, late_ok};
use super::client;
use crate::clock;
use crate::cluster::metadata::records::NodeRecord;
use crate::cluster::relay::replication::Marks;
use crate::command::CommandError;
use crate::command::error::{NOT_INTEGER, SYNTAX};
use crate::raft::FsyncPolicy;
use crate::resp::Reply;
use crate::runtime;
use crate::server::Server;
use crate::server::connection::waiter::Waiter;
use crate::server::dispatch::blocking::{CALLED_OFF, WaitRegistration};
use crate::server::import::status::Phase;
use crate::server::replies::lossy;
use crate::settings::Setting;

/// Bounds of the exponential backoff with which WAIT and WAITAOF recount the replicas that have the writes.
const COUNT_PAUSE_MIN: Duration = Duration::from_millis(1);
const COUNT_PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long the first count waits for each node. This doubles with each recount, so a slow node is eventually counted.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_millis(100);
const ANSWER_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// `REPLICAOF host port | NO ONE [FORCE]`
pub(super) fn replicaof(call: &mut Call<'_>) -> Executed {
    let ends = call.is_word(1, "no") && call.is_word(2, "one");
    let is_forced = ends && call.is_word(3, "force");
    if call.args.len() > 3 + usize::from(is_forced) {
        return Err(SYNTAX);
    }
    let host = lossy(call.args[1]).into_owned();
    let port = (!ends).then(|| lossy(call.args[2]).parse::<u16>()).transpose();
    let port = port.map_err(|_| CommandError::Static("ERR Invalid master port"))?;
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move {
        let done = match port {
            Some(port) => server.begin_import(host, port).await,
            None => server.end_import(is_forced).await,
        };
        done.map_or_else(|why| late_error(protocol, &format!("ERR {why}").replace(['\r', '\n'], " ")), |()| late_ok())
    })))
}

/// `REPLCONF [option value ...]`
pub(super) fn replconf(call: &mut Call<'_>) -> Executed {
    if call.args.len().is_multiple_of(2) {
        return Err(SYNTAX);
    }
    let mut options = call.session.wishes;
    for at in (2..call.args.len()).step_by(2) {
        match lossy(call.args[at - 1]).to_ascii_lowercase().as_str() {
            "listening-port" => options.port = call.integer_at(at)?.try_into().or(Err(NOT_INTEGER))?,
            "rdb-only" => options.only_copy = call.integer_at(at)? != 0,
            "rdb-filter-only" if call.is_word(at, "functions") => options.only_functions = true,
            "kvorum-export" => options.is_export = call.integer_at(at)? != 0,
            "capa" | "ip-address" => {}
            "version" => options.is_valkey = true,
            other => return Err(CommandError::Text(format!("ERR Unrecognized REPLCONF option: {other}"))),
        }
    }
    options.only_copy |= options.only_functions || options.is_export;
    call.session.wishes = options;
    call.ok()
}

/// `SYNC` and `PSYNC replicationid offset`: ends the session and hands its connection to the live export.
pub(super) fn sync(call: &mut Call<'_>) -> Executed {
    if call.args.len() > 3 {
        return Err(CommandError::Static("ERR PSYNC FAILOVER is not supported: leaders are elected by Raft"));
    }
    call.session.end_pushes(call.server);
    call.server.monitors.remove(&call.session.client);
    call.session.wishes.is_psync = call.args.len() > 1;
    call.session.wishes.has_asked = true;
    call.session.closing = true;
    DONE
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`. Always fails: with Redis's error where Redis has
/// one, and otherwise because this server cannot continue the replication stream of its Redis replica.
pub(super) fn failover(call: &mut Call<'_>) -> Executed {
    let refuse = |text| Err(CommandError::Static(text));
    if call.server.cluster.is_some() {
        return refuse("ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.");
    }
    if call.args.len() == 2 && call.is_word(1, "ABORT") {
        return refuse("ERR No failover in progress.");
    }
    let (mut at, mut has_timeout, mut has_target, mut is_forced) = (1, false, false, false);
    while let left @ 1.. = call.args.len() - at {
        if call.is_word(at, "TIMEOUT") && left > 1 && !has_timeout {
            if call.integer_at(at + 1)? <= 0 {
                return refuse("ERR FAILOVER timeout must be greater than 0");
            }
            (has_timeout, at) = (true, at + 2);
        } else if call.is_word(at, "TO") && left > 2 && !has_target {
            call.integer_at(at + 2)?;
            (has_target, at) = (true, at + 3);
        } else if call.is_word(at, "FORCE") && !is_forced {
            (is_forced, at) = (true, at + 1);
        } else {
            return Err(SYNTAX);
        }
    }
    refuse(if call.server.import_status().is_some() {
        "ERR FAILOVER is not valid when server is a replica."
    } else if call.server.clients.all().iter().all(|client| client.replica.get().is_none()) {
        "ERR FAILOVER requires connected replicas."
    } else if is_forced && !(has_timeout && has_target) {
        "ERR FAILOVER with force option requires both a timeout and target HOST and IP."
    } else {
        "ERR FAILOVER to a Redis replica is not supported; run CLIENT PAUSE with WRITE here, wait until the replica \
         has caught up, and run REPLICAOF NO ONE there"
    })
}

/// `ROLE`. As a master, lists the [`connected_followers`], with offsets in log entries.
pub(super) fn role(call: &mut Call<'_>) -> Executed {
    let is_tls = call.server.is_tls_client(&call.session.client);
    let (server, mut reply) = (call.server, call.reply());
    if let Some(status) = server.import_status() {
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(status.host.as_bytes());
        reply.integer(status.port.into());
        reply.bulk_display(match status.phase {
            Phase::Copying => "sync",
            _ if status.is_link_up() => "connected",
            _ => "connect",
        });
        reply.integer(status.offset.cast_signed());
        return DONE;
    }
    if let Some(time) = server.cut_off_for() {
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(b"?");
        reply.integer(0);
        reply.bulk_display(if time.is_zero() { "connected" } else { "connect" });
        reply.integer(-1);
        return DONE;
    }
    let (followers, offset) = (connected_followers(server, is_tls), server.applied_total());
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(offset.cast_signed());
    reply.array(followers.len());
    for (NodeRecord { host, port, .. }, lag) in followers {
        reply.array(3);
        reply.bulk(host.as_bytes());
        reply.bulk_display(port);
        reply.bulk_display(offset.saturating_sub(lag));
    }
    DONE
}

/// Returns the other nodes to report as connected replicas, each with its lag in log entries, summed over the shards
/// that this node leads.
///
/// Clients pass the number of replicas to WAIT, so it must not exceed what WAIT can count now. The nodes are therefore
/// taken from the shard with the fewest live replicas.
pub(super) fn connected_followers(server: &Server, is_tls: bool) -> Vec<(NodeRecord, u64)> {
    let Some((node, state)) = server.cluster.as_ref().and_then(|node| Some((node, node.state()?))) else {
        return Vec::new();
    };
    let shards =
        state.shards.values().map(|shard| Vec::from_iter(shard.replicas.iter().filter(|it| !node.is_down(**it))));
    let running = shards.min_by_key(Vec::len).unwrap_or_default();
    let led = Vec::from_iter(server.router().shards().filter(|shard| shard.is_leader()).map(|shard| shard.status()));
    let describe = |&other| {
        let lags = led.iter().filter_map(|it| Some(it.applied?.saturating_sub(it.matched.get(&other)?.unwrap_or(0))));
        Some((state.record_for(other, is_tls)?, lags.sum()))
    };
    let count = running.len().saturating_sub(1);
    running.into_iter().filter(|other| **other != node.number).take(count).filter_map(describe).collect()
}

impl Server {
    /// Applies `min-replicas-to-write` to the replicas that are connected now.
    pub(in crate::server) fn check_min_replicas(&self) {
        let (wanted, lag_max_s) =
            (self.settings.unsigned(Setting::MinReplicasToWrite), self.settings.int(Setting::MinReplicasMaxLag));
        let connected = || {
            let (now_ms, clients) = (clock::now().0, self.clients.all());
            let lags_s = clients.iter().filter_map(|client| client.replica.get()?.lag_s(now_ms));
            lags_s.filter(|&lag_s| lag_s <= lag_max_s).count() + connected_followers(self, false).len()
        };
        // A node outside a cluster refuses writes for a better reason.
        let is_lacking = wanted > 0 && lag_max_s > 0 && !self.router().is_empty() && (connected() as u64) < wanted;
        if !self.limits.lacks_replicas.swap(is_lacking, Ordering::Relaxed) && is_lacking {
            tracing::warn!("refusing writes: fewer replicas are connected than min-replicas-to-write ({wanted})");
        }
    }
}

/// Returns the smallest number of followers that any shard has.
fn followers(server: &Server) -> usize {
    let state = server.cluster.as_ref().and_then(|cluster| cluster.state());
    let replicas = state.iter().flat_map(|state| state.shards.values()).map(|shard| shard.replicas.len());
    replicas.min().unwrap_or(0).saturating_sub(1)
}

/// `WAIT numreplicas timeout`. `numreplicas` is capped at the number of followers that exist.
pub(super) fn wait(call: &mut Call<'_>) -> Executed {
    let followers = followers(call.server);
    let wanted = usize::try_from(call.integer_at(1)?).unwrap_or(0).min(followers);
    let timeout_ms = client::timeout_ms(call.args[2])?;
    // Every acknowledged write is already on a majority.
    let certain = followers.div_ceil(2);
    if wanted <= certain {
        return call.integer(certain as i64);
    }
    wait_for_copies(call, (0, certain), (0, wanted), timeout_ms, false)
}

/// `WAITAOF numlocal numreplicas timeout`: triggers an fsync of the logs. The "local" copy is the leader's.
pub(super) fn waitaof(call: &mut Call<'_>) -> Executed {
    let Ok(local @ 0..=1) = usize::try_from(call.integer_at(1)?) else {
        return Err(CommandError::Static("ERR value is out of range, value must between 0 and 1"));
    };
    let Ok(wanted) = usize::try_from(call.integer_at(2)?) else {
        return Err(CommandError::Static("ERR value is out of range, must be positive"));
    };
    let timeout_ms = client::timeout_ms(call.args[3])?;
    if local > 0 && call.server.log.policy() == FsyncPolicy::Memory {
        return Err(CommandError::Static(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    wait_for_copies(call, (0, 0), (local, wanted.min(followers(call.server))), timeout_ms, true)
}

/// Whether the leader has the writes (0 or 1), and how many followers have them. Each is the minimum over all shards.
type Copies = (usize, usize);

fn wait_for_copies(call: &Call<'_>, mut known: Copies, wanted: Copies, timeout_ms: i64, on_disk: bool) -> Executed {
    let (server, client, protocol) = (Arc::clone(call.server), Arc::clone(&call.session.client), call.session.protocol);
    // A transaction must not block, so it gets the result of the first count.
    let wanted = if call.session.is_in_exec { (0, 0) } else { wanted };
    Ok(Some(Box::pin(async move {
        let waiter = Arc::new(Waiter::default());
        let shown = WaitRegistration::new(&client, &waiter);
        let counting = async {
            let (mut marks, mut pause, mut timeout) = (Marks::new(), COUNT_PAUSE_MIN, ANSWER_TIMEOUT_MIN);
            loop {
                let counted = count_copies(&server, &mut marks, on_disk, timeout).await;
                known = (known.0.max(counted.0), known.1.max(counted.1));
                if known.0 >= wanted.0 && known.1 >= wanted.1 {
                    break;
                }
                tokio::time::sleep(pause).await;
                pause = COUNT_PAUSE_MAX.min(pause * 2);
                timeout = ANSWER_TIMEOUT_MAX.min(timeout * 2);
            }
        };
        tokio::select! {
            () = async { shown.during(std::pin::pin!(counting)).await } => {}
            () = waiter.call_off.wait() => {}
            () = tokio::time::sleep(Duration::from_millis(timeout_ms.unsigned_abs())), if timeout_ms > 0 => {}
        }
        if waiter.with_error.load(Ordering::Relaxed) {
            return late_error(protocol, CALLED_OFF);
        }
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, protocol);
        if on_disk {
            reply.array(2);
            reply.integer(known.0 as i64);
        }
        reply.integer(known.1 as i64);
        bytes.into()
    })))
}

async fn count_copies(server: &Server, marks: &mut Marks, on_disk: bool, timeout: Duration) -> Copies {
    if let Some(node) = server.cluster.as_ref() {
        return node.count_copies(marks, on_disk, timeout).await;
    }
    let log = Arc::clone(&server.log);
    let syncing = runtime::run_blocking(move || log.policy() != FsyncPolicy::Memory && log.sync().is_ok());
    (syncing.await.unwrap_or(false).into(), 0)
}
