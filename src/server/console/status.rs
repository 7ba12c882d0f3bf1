//! The verdict with nodes, shards and jobs: `CLUSTER STATUS JSON`, or the fields of it that a standalone server has.

use serde_json::{Value, json};

use super::cache::error;
use crate::cluster::coordinator::status::status;
use crate::server::Server;
use crate::server::monitoring::health::why_broken;

pub(super) async fn of(server: &Server) -> Value {
    let Some(node) = server.cluster.as_ref() else { return standalone(server) };
    let mut status: Value = serde_json::from_str(&status(node, true).await).unwrap_or_else(error);
    // A node outside a cluster has no verdict, but may know what it waits for.
    if status["cluster"].is_null() {
        status["problems"] = Value::from_iter(node.why_not_caught_up());
    }
    status
}

fn standalone(server: &Server) -> Value {
    let router = server.router();
    let shards = router.targets().iter().enumerate().filter_map(|(position, target)| {
        let shard = target.local()?;
        let keys: u64 = server.databases().map(|db| shard.replica_keys_about(db).0).sum();
        Some(json!({ "shard": shard.id().0, "slots": router.extent(position).1, "keys": keys, "bytes": shard.bytes_about() }))
    });
    let problems = problems(server);
    json!({ "healthy": problems.is_empty(), "problems": problems, "shards": Value::from_iter(shards) })
}

fn problems(server: &Server) -> Vec<String> {
    let (counters, shards) = (&server.counters, server.replicas());
    let is_disk_full = server.log.is_disk_full() || shards.iter().any(|shard| shard.space.is_full());
    let conditions = [
        (is_disk_full, "the disk is full and writes are refused; free some disk space"),
        (
            counters.budget.is_full(),
            "the server is over maxmemory and refuses writes that need memory; delete keys or raise maxmemory",
        ),
        (
            counters.budget.has_full_keyspace(),
            "a keyspace is over its own maxmemory and refuses writes; delete keys there, or raise its limit",
        ),
        (shards.iter().any(|shard| !shard.stats.snapshot_ok()), "the last snapshot failed; see the server log"),
        (
            server.restore_record().is_some(),
            "clients get LOADING while a backup is restored; if that was interrupted, repeat 'kvorum restore' or add --abort",
        ),
    ];
    let named = conditions.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text.to_owned());
    why_broken(server).into_iter().chain(named).chain(counters.scrub.problems()).collect()
}
