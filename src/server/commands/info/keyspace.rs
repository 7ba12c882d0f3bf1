//! `INFO keyspace`. It can include other nodes' shards, but must not fail or wait long for an unresponsive node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::average_ttl::average_ttl_ms;
use super::key_counts::{Count, Counts, Report};
use super::{Wanted, Writer};
use crate::bus::Class;
use crate::cluster::node::subscriber::ClientQuestion;
use crate::cluster::relay::clients::ask_within;
use crate::codec;
use crate::ordered::VecMap;
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::shard::Shard;
use crate::types::{Db, NodeId, ShardId};

/// Timeout of every fetch from another node, including those for saves. INFO waits this long only if the section is
/// requested by name. Otherwise it waits for the shorter `TIMEOUT`, because clients use a bare INFO as a health check.
const NAMED_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_millis(100);

fn count(server: &Server, shard: &Shard) -> Counts {
    let of = |db| {
        let (keys, expires) = if shard.is_replicated() { shard.replica_keys_about(db) } else { shard.keys(db)? };
        let ttl_ms = if expires > 0 { average_ttl_ms(shard, db, server.router().len()) } else { 0 };
        (keys > 0).then_some((db, Count { keys, expires, ttl_ms: u128::from(ttl_ms) * u128::from(expires) }))
    };
    server.databases().filter_map(of).collect()
}

pub(super) fn keyspace(out: &mut Writer, server: &Server) {
    out.title("Keyspace");
    let covers_others = out.own_shards.is_none() && server.covers_other_nodes();
    // For each database: the summed counts, and how many keys the TTL sum covers. A busy shard contributes no TTLs.
    let mut sums = BTreeMap::<Db, (Count, u64)>::new();
    for target in server.router().targets() {
        let counts = if covers_others && !server.keeps(target) {
            server.remote_counts.of(target.id())
        } else {
            target.local().filter(|shard| out.describes(shard)).map(|shard| count(server, shard))
        };
        for (db, count) in counts.into_iter().flatten() {
            let (sum, sampled) = sums.entry(db).or_default();
            sum.keys += count.keys;
            sum.expires += count.expires;
            sum.ttl_ms += count.ttl_ms;
            *sampled += if count.ttl_ms > 0 { count.expires } else { 0 };
        }
    }
    for (db, (Count { keys, expires, ttl_ms }, sampled)) in sums {
        let ttl_ms = ttl_ms / u128::from(sampled.max(1));
        out.field(format_args!("db{}", db.0), format_args!("keys={keys},expires={expires},avg_ttl={ttl_ms}"));
    }
}

impl Server {
    /// Returns a future that fetches the remote counts needed for these INFO sections, or `None` if none are needed.
    pub(in crate::server) fn fetch_counts_for_info(
        self: &Arc<Self>,
        session: &Session,
        sections: &[&[u8]],
    ) -> Option<impl Future<Output = ()> + use<>> {
        let is_named = |section: &[u8]| sections.iter().any(|name| name.eq_ignore_ascii_case(section));
        let timeout = match Wanted::parse(sections) {
            _ if self.redirects(session) => return None,
            _ if is_named(b"keyspace") => NAMED_TIMEOUT,
            wanted => (wanted.all || wanted.default || is_named(b"persistence")).then_some(TIMEOUT)?,
        };
        let fetching = self.fetch_counts()?;
        // The fetch continues after the timeout, and the next INFO uses its result.
        Some(async move { drop(tokio::time::timeout(timeout, crate::runtime::spawn(fetching)).await) })
    }

    /// Returns a future that fetches reports on the shards without a local replica, if there is anything to fetch.
    pub(in crate::server) fn fetch_counts(self: &Arc<Self>) -> Option<impl Future<Output = ()> + use<>> {
        let node = self.cluster.as_ref().filter(|_| self.covers_other_nodes())?;
        let mut by_peer = VecMap::<NodeId, Vec<ShardId>>::new();
        for target in self.router().targets().iter().filter(|target| !self.keeps(target)) {
            let down = target.leader(node.number, None).filter(|&peer| node.is_down(peer));
            if let Some(peer) = target.leader(node.number, down).filter(|&peer| !node.is_down(peer)) {
                by_peer.entry(peer).or_default().push(target.id());
            }
        }
        let asking = Vec::from_iter(by_peer.into_iter().map(|(peer, shards)| {
            let (server, node, question) = (Arc::clone(self), Arc::clone(node), ClientQuestion::KeyCounts(shards));
            async move {
                let answers = ask_within(&node, peer, &question, Class::Publish, NAMED_TIMEOUT).await;
                for report in answers.iter().flatten().filter_map(|it| codec::decode(it).ok()) {
                    server.remote_counts.note(peer, report);
                }
            }
        }));
        (!asking.is_empty()).then_some(async move { drop(join_all(asking).await) })
    }

    pub(in crate::server) fn serve_key_counts(&self, shards: &[ShardId]) -> Vec<Vec<u8>> {
        let router = self.router();
        let targets = router.targets().iter().filter(|target| shards.contains(&target.id()) && self.keeps(target));
        let report = |shard: &Shard| Report {
            shard: shard.id(),
            counts: count(self, shard),
            changes: shard.stats.dirty.load(Relaxed),
        };
        targets.filter_map(|target| codec::encode(&report(target.local()?)).ok()).collect()
    }
}
