//! The state that the page displays, filtered by the user's permissions.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};

use super::Console;
use super::cache::{Cache, error};
use super::slow_log::{self, printable};
use crate::acl::User;
use crate::clock;
use crate::command::find;
use crate::search::Summary;
use crate::server::Server;
use crate::server::version::KVORUM_VERSION;
use crate::types::Db;

/// Returns all panels as a JSON object. A panel that the user may not see is `{"denied": command}`.
pub(super) async fn state(console: &Arc<Console>, server: &Arc<Server>, user: &User) -> String {
    let is_cluster = server.cluster.is_some();
    let handles = || (Arc::clone(console), Arc::clone(server));
    let status = {
        let server = Arc::clone(server);
        let command = if is_cluster { "CLUSTER STATUS" } else { "INFO" };
        shared(user, command, &console.status, async move {
            serde_json::from_str(&server.status(true).await).unwrap_or_else(error)
        })
    };
    let load = {
        let (own, server) = handles();
        shared(user, "CLUSTER SLOT-STATS", &console.load, async move { own.sampling.map(&server).await })
    };
    let hot_keys = {
        let (own, server) = handles();
        shared(user, "KEYSPACE HOT", &console.hot_keys, async move { own.sampling.hot_keys(&server).await })
    };
    let backup = {
        let server = Arc::clone(server);
        shared(user, "BACKUP STATUS", &console.backup, async move { server.backup_status().to_json() })
    };
    let (status, load, hot_keys, backup) = tokio::join!(status, load, hot_keys, backup);
    let node = denial(user, "INFO").unwrap_or_else(|| node(console, server));
    let slow_log = denial(user, "SLOWLOG GET").unwrap_or_else(|| slow_log::of(server, user.permissions()));
    let indexes = denial(user, "FT._LIST").unwrap_or_else(|| indexes(server, user));
    let about = json!({
        "user": printable(user.name()),
        "cluster": is_cluster,
        "version": KVORUM_VERSION,
        "now_ms": clock::wall().0,
    });
    format!(
        r#"{{"about":{about},"status":{status},"load":{load},"hot_keys":{hot_keys},"backup":{backup},"node":{node},"slow_log":{slow_log},"indexes":{indexes}}}"#
    )
}

/// Returns a cached panel whose content is the same for all permitted users.
async fn shared(
    user: &User,
    command: &str,
    cache: &Cache,
    work: impl Future<Output = Value> + Send + 'static,
) -> Arc<str> {
    match denial(user, command) {
        Some(denial) => denial.to_string().into(),
        None => cache.get(work).await,
    }
}

/// Returns a placeholder panel if the user may not run `command`. Adds no ACL LOG entry: polling would flood that log.
fn denial(user: &User, command: &str) -> Option<Value> {
    let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    let is_allowed = find(args[0]).is_some_and(|spec| user.permissions().check(spec, Db(0), &args).is_ok());
    (!is_allowed).then(|| json!({ "denied": command }))
}

fn node(console: &Console, server: &Server) -> Value {
    json!({
        "started_ms": server.started_ms,
        "commands_per_second": server.stats.rates()[0],
        "memory_bytes": server.used_memory.load(Relaxed),
        "memory_max_bytes": server.limits.memory_max_bytes.load(Relaxed),
        "tracks_latency": server.counters.tracks_latency(),
        "history": console.history.lock().json(),
    })
}

/// Lists the first search indexes that the user may read, with figures from this node's replicas.
fn indexes(server: &Server, user: &User) -> Value {
    const SHOWN_MAX: usize = 100;
    let (catalog, replicas, list) =
        (server.catalog(), server.replicas(), find(b"FT._LIST").expect("it is in the table"));
    let readable =
        catalog.indexes().filter(|it| user.permissions().check_prefixes(list, &[], &it.prefixes, false).is_ok());
    let rows = readable.take(SHOWN_MAX).map(|index| {
        let all: Summary = replicas.iter().filter_map(|replica| replica.search.summary_of(index)).sum();
        let (name, built) = (printable(index.name()), 1.0 - all.unread);
        json!({ "name": name, "documents": all.documents, "failures": all.failures, "bytes": all.bytes, "built": built })
    });
    json!({ "indexes": Value::from_iter(rows) })
}
