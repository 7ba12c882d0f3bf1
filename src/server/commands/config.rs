//! `CONFIG`, and applying the settings to the server.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::call::{Call, DONE, Executed, late_error, late_ok};
use crate::cluster::node::shard_factory::snapshot_log_entries;
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::limits::OUTPUT_CHUNK_BYTES;
use crate::runtime::{self, join_all};
use crate::server::Server;
use crate::server::monitoring::{logging, memory};
use crate::server::replies::{LateReply, lossy};
use crate::settings::descriptors::Descriptors;
use crate::settings::{Group, Setting, SettingError};
use crate::shard::{encoding, fsync_policy};
use crate::types::ReadPolicy;

pub(super) fn config(call: &mut Call<'_>) -> Executed {
    match call.subcommand().as_str() {
        "GET" => get(call),
        "HELP" => call.help("CONFIG"),
        "RESETSTAT" => {
            call.server.reset_stats();
            call.ok()
        }
        "REWRITE" => rewrite(call),
        "SET" => set(call, &call.args[2..]),
        _ => Err(call.wrong_subcommand()),
    }
}

fn get(call: &mut Call<'_>) -> Executed {
    let found = call.server.settings.get_matching(&call.args[2..]);
    let mut reply = call.reply();
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    DONE
}

pub(super) fn set(call: &mut Call<'_>, args: &[&[u8]]) -> Executed {
    let (pairs, rest) = args.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(SYNTAX);
    }
    let mut texts = Vec::with_capacity(pairs.len());
    for &[name, value] in pairs {
        let Ok(name) = std::str::from_utf8(name) else {
            return Err(CommandError::Text(SettingError::Unknown(lossy(name).into_owned()).to_string()));
        };
        let Ok(value) = std::str::from_utf8(value) else {
            let error = SettingError::Failed { name: name.to_owned(), reason: "the value is not UTF-8".to_owned() };
            return Err(CommandError::Text(error.to_string()));
        };
        texts.push((name, value));
    }
    let server = call.server;
    let in_cluster = server.cluster.as_ref().is_some_and(|node| node.state().is_some());
    // Include settings whose local value is unchanged: other nodes may have a different value.
    let named = || texts.iter().filter_map(|(name, _)| Setting::named(name));
    let shared = || named().filter(|setting| in_cluster && setting.spec().cluster_wide);
    if let Some(node) = server.cluster.as_ref() {
        shared().for_each(|setting| node.note_configured(setting));
    }
    let mut cluster_wide = Vec::new();
    let changed = server
        .settings
        .set_many(&texts, call.origin(), |changed| {
            if changed.contains(&Setting::Maxclients) {
                server.check_maxclients()?;
            }
            let adds_password = changed.contains(&Setting::Requirepass)
                && !server.settings.string(Setting::Requirepass).is_empty()
                && !server.acl.users().are_protected();
            server.check_bus(adds_password).map_err(|why| (Setting::Requirepass, why.to_string()))?;
            if let Some(node) = server.cluster.as_ref() {
                shared().try_for_each(|setting| {
                    node.check_cluster_wide(setting).map_err(|why| (setting, why.to_string()))
                })?;
            }
            if changed.contains(&Setting::Dbfilename) {
                let added = server.data_dir.add_rdb_name(&server.settings.string(Setting::Dbfilename));
                added.map_err(|error| (Setting::Dbfilename, error.to_string()))?;
            }
            server.reload_tls(&texts)?;
            server.apply_settings();
            // Read the values inside the callback, where a change from another node cannot replace them.
            cluster_wide.extend(shared().map(|setting| (setting, server.settings.get(setting))));
            Ok(())
        })
        .map_err(|error| CommandError::Text(error.to_string()))?;
    let ignored = server.settings.without_effect(changed.iter().copied());
    if !ignored.is_empty() {
        tracing::warn!("CONFIG SET stored settings that have no effect in this server: {}", ignored.join(", "));
    }
    let sets_encoding = changed.iter().any(|it| it.spec().cluster_wide && it.spec().group == Group::Encodings);
    // Clearing an already empty `requirepass` must not remove a password set by ACL SETUSER or another node.
    let sets_password = changed.contains(&Setting::Requirepass)
        || (named().any(|setting| setting == Setting::Requirepass)
            && !server.settings.string(Setting::Requirepass).is_empty());
    if !sets_encoding && cluster_wide.is_empty() && !sets_password {
        return call.ok();
    }
    let (server, protocol) = (Arc::clone(server), call.session.protocol);
    let client = Arc::clone(&call.session.client);
    Ok(Some(Box::pin(async move {
        let password = if sets_password { server.apply_requirepass(&client).await } else { Ok(()) };
        let shared = match server.cluster.as_ref().filter(|_| !cluster_wide.is_empty()) {
            Some(node) => node.set_cluster_wide(&*server, &cluster_wide).await,
            None => Ok(()),
        };
        if let Err(problem) = password {
            let text = format!("ERR this node has stored the settings, but changing the password failed: {problem}");
            return late_error(protocol, &text);
        }
        if let Err(problem) = shared {
            let text = format!("ERR outcome unknown: the cluster may or may not apply the settings: {problem}");
            return late_error(protocol, &text);
        }
        join_all(server.replicas().iter().map(|shard| encoding::log_change(shard))).await;
        late_ok()
    })))
}

fn rewrite(call: &mut Call<'_>) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move { rewrite_config_reply(server, protocol).await })))
}

pub(super) async fn rewrite_config_reply(server: Arc<Server>, protocol: crate::resp::Protocol) -> LateReply {
    let _turn = server.acl.changing.lock().await;
    if let Err(problem) = server.store_users_in_settings() {
        return late_error(protocol, &format!("ERR Rewriting config file: {problem}"));
    }
    // Not awaited, so that the client's disconnect cannot come between the two files.
    if let Err(error) = runtime::block_in_place(|| server.settings.rewrite_config_file()) {
        tracing::warn!(%error, "CONFIG REWRITE failed");
        return late_error(protocol, &error.to_string());
    }
    tracing::info!("CONFIG REWRITE wrote the configuration file");
    server.note_rewritten().map_or_else(|problem| late_error(protocol, &format!("ERR {problem}")), |()| late_ok())
}

impl Server {
    /// Reloads the certificates if any TLS setting is named, even with the same value: the file may have changed.
    fn reload_tls(&self, pairs: &[(&str, &str)]) -> Result<(), (Setting, String)> {
        let mut named = pairs.iter().filter_map(|(name, _)| Setting::named(name));
        let Some(setting) = named.find(|setting| setting.spec().name.starts_with("tls-")) else { return Ok(()) };
        let reloaded = crate::runtime::block_in_place(|| self.tls.reload());
        reloaded.map_err(|error| (setting, format!("Unable to update TLS configuration: {error:#}")))
    }

    /// Rejects a `maxclients` that exceeds the file descriptor limit.
    fn check_maxclients(&self) -> Result<(), (Setting, String)> {
        let asked = self.settings.unsigned(Setting::Maxclients);
        Descriptors::of(&self.settings).allow(asked).map_err(|possible| {
            let reason = format!(
                "The operating system is not able to handle the specified number of clients, try with {possible}"
            );
            (Setting::Maxclients, reason)
        })
    }

    /// Applies the settings to the process. Called at startup and after every change.
    pub(crate) fn apply_settings(&self) {
        let settings = &*self.settings;
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let results = |setting| usize::try_from(settings.int(setting)).unwrap_or(usize::MAX);
        crate::search::Limits {
            memory_bytes: size(settings.unsigned(Setting::SearchMaxQueryMemory)),
            search_results: results(Setting::SearchMaxSearchResults),
            aggregate_results: results(Setting::SearchMaxAggregateResults),
            affix_min_bytes: size(settings.unsigned(Setting::SearchMinPrefix)),
        }
        .install();
        let limits = &self.limits;
        let bulk_max_bytes = settings.int(Setting::ProtoMaxBulkLen);
        limits.bulk_max_bytes.store(bulk_max_bytes, Ordering::Relaxed);
        limits.query_bytes.store(size(settings.unsigned(Setting::ClientQueryBufferLimit)), Ordering::Relaxed);
        let output = settings.output_buffer_limits();
        for (limit, set) in [(&limits.normal_output, output.normal), (&limits.pubsub_output, output.pubsub)] {
            limit.hard_bytes.store(size(set.hard_bytes), Ordering::Relaxed);
            limit.soft_bytes.store(size(set.soft_bytes), Ordering::Relaxed);
            let soft_ms = i64::try_from(set.soft_seconds.saturating_mul(1000)).unwrap_or(i64::MAX);
            limit.soft_ms.store(soft_ms, Ordering::Relaxed);
        }
        self.scripts.apply_settings(settings);
        self.pubsub.set_limit(size(output.pubsub.hard_bytes));
        self.pubsub.tracking.set_keys_max(size(settings.unsigned(Setting::TrackingTableMaxKeys)));
        let replies_max_bytes = match output.normal.hard_bytes {
            0 => memory::allowed_total() / 2,
            // As in Redis, short replies are exempt. Otherwise a tiny limit would even block the CONFIG GET for it.
            bytes => bytes.max(OUTPUT_CHUNK_BYTES as u64),
        };
        limits.replies_max_bytes.store(size(replies_max_bytes), Ordering::Relaxed);
        crate::storage::rows::limit_decoded_heads(settings.unsigned(Setting::Maxmemory));
        limits.memory_max_bytes.store(settings.unsigned(Setting::Maxmemory), Ordering::Relaxed);
        limits.clients_max.store(size(settings.unsigned(Setting::Maxclients)), Ordering::Relaxed);
        limits.idle_ms.store(settings.int(Setting::Timeout).saturating_mul(1000), Ordering::Relaxed);
        let redirects = self.cluster.is_some() && settings.word(Setting::ClusterRouting) == "redirect";
        limits.redirects.store(redirects, Ordering::Relaxed);
        self.apply_cross_shard_settings();
        let policy = ReadPolicy::from_name(settings.word(Setting::ReadPolicy)).unwrap_or_default();
        limits.read_policy.store(policy as u8, Ordering::Relaxed);
        if let Some(node) = self.cluster.as_ref() {
            node.forwarding.set_replies_max_bytes(size(replies_max_bytes));
            node.bus.set_snapshot_rate(settings.unsigned(Setting::SnapshotBytesPerSecond));
        }

        self.counters.slowlog.configure(
            settings.int(Setting::SlowlogLogSlowerThan),
            settings.unsigned(Setting::SlowlogMaxLen),
            settings.unsigned(Setting::LatencyMonitorThreshold),
        );
        let traffic = &self.counters.traffic;
        for (log, threshold, length) in [
            (&traffic.large_requests, Setting::CommandlogRequestLargerThan, Setting::CommandlogLargeRequestMaxLen),
            (&traffic.large_replies, Setting::CommandlogReplyLargerThan, Setting::CommandlogLargeReplyMaxLen),
        ] {
            log.configure(settings.int(threshold), settings.unsigned(length));
        }
        traffic.configure(self.cluster.is_some() && settings.bool(Setting::ClusterSlotStatsEnabled));
        self.counters.set_latency_tracking(settings.bool(Setting::LatencyTracking));
        let entries = snapshot_log_entries(settings);
        for shard in self.replicas() {
            shard.set_shared(self.shared());
            // A cluster node applies the encoding settings when the change reaches the metadata.
            if self.cluster.as_ref().is_none() {
                encoding::set(&shard, &settings.encoding());
            }
            shard.snapshots.set_limits(settings.unsigned(Setting::SnapshotLogBytes), entries);
        }
        self.log.set_policy(fsync_policy(settings.is_durable(), settings.word(Setting::Appendfsync)));
        logging::apply_level(settings);
        self.apply_eviction_settings();
        self.check_min_replicas();
        // Sample now, so that a new `maxmemory` already applies to the next write.
        self.sample_memory();
    }
}
