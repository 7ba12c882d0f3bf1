//! Opens this process's shards, with options derived from the settings.

use std::path::PathBuf;
use std::sync::Arc;

use crate::cluster::metadata::METADATA_GROUP;
use crate::command::Shared;
use crate::command::events::EventFilter;
use crate::limits::DATABASES_MAX;
use crate::pubsub::PubSub;
use crate::raft::{ClusterOptions, SharedLog};
use crate::runtime;
use crate::settings::descriptors::Descriptors;
use crate::settings::{Setting, Settings};
use crate::shard::{Shard, ShardError, ShardOptions};
use crate::stats::Counters;
use crate::storage::KeyspaceRules;
use crate::storage::rows::RowOptions;
use crate::types::{Db, NodeId, ShardId, SlotSet};

pub(crate) const OPENING_MAX: usize = 8;
/// The address space for the memory maps of all B+ tree engines together: half of a process's address space.
const BTREE_MAPS_MAX_BYTES: u64 = 1 << 46;
const LSM_WRITE_BUFFER_MIN_BYTES: usize = 64 * 1024;

#[derive(Clone)]
pub(crate) struct ShardFactory {
    pub(crate) settings: Arc<Settings>,
    pub(crate) dir: PathBuf,
    pub(crate) log: Arc<SharedLog>,
    /// The keyspaces in this node's configuration.
    pub(crate) rules: Arc<KeyspaceRules>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) pubsub: Arc<PubSub>,
}

impl ShardFactory {
    /// Opens the shards of a standalone server, a few at a time. Each replays its part of the log. `first` holds their
    /// initial keyspace rules. If one shard fails to open, the others are closed again, and the error names the shard.
    pub(crate) async fn open_all(
        &self,
        node: NodeId,
        shards: &[ShardId],
        first: &Arc<KeyspaceRules>,
    ) -> anyhow::Result<Vec<Arc<Shard>>> {
        let mut opened = Vec::with_capacity(shards.len());
        let mut failure = None;
        for some in shards.chunks(OPENING_MAX) {
            let opening: Vec<_> = some
                .iter()
                .map(|&id| runtime::spawn(Shard::open(self.options(node, id, Arc::clone(first), shards.len(), None))))
                .collect();
            for (id, opening) in some.iter().zip(opening) {
                let context = || format!("shard {}", id.0);
                match opening.await {
                    Ok(Ok(shard)) => opened.push(shard),
                    Ok(Err(error)) => failure = failure.or(Some(anyhow::Error::new(error).context(context()))),
                    Err(error) => failure = failure.or(Some(anyhow::Error::new(error).context(context()))),
                }
            }
            if let Some(failure) = failure {
                for shard in opened {
                    shard.close().await;
                }
                return Err(failure);
            }
        }
        Ok(opened)
    }

    /// Opens this node's replica of a shard, given its initial keyspace rules and slots. File descriptors and address
    /// space are divided by `count`, the node's expected number of replicas. On error, nothing is left open.
    pub(crate) async fn open_replica(
        &self,
        node: NodeId,
        id: ShardId,
        (first, first_slots): (Arc<KeyspaceRules>, SlotSet),
        count: usize,
        cluster: ClusterOptions,
    ) -> Result<Arc<Shard>, ShardError> {
        Shard::open(ShardOptions { first_slots, ..self.options(node, id, first, count, Some(cluster)) }).await
    }

    pub(crate) fn dir_of(&self, id: ShardId) -> PathBuf {
        self.dir.join(format!("shard-{}", id.0))
    }

    pub(in crate::cluster) fn dir_of_group(&self, group: ShardId) -> PathBuf {
        if group == METADATA_GROUP { self.dir.join("metadata") } else { self.dir_of(group) }
    }

    /// Returns the shards that have a directory, even a partly deleted one.
    pub(crate) fn stored(&self) -> std::io::Result<Vec<ShardId>> {
        let number = |path: PathBuf| crate::datadir::shard_of(path.file_name()?.to_str()?).filter(|_| path.is_dir());
        std::fs::read_dir(&self.dir)?.filter_map(|entry| entry.map(|entry| number(entry.path())).transpose()).collect()
    }

    fn options(
        &self,
        node: NodeId,
        id: ShardId,
        rules: Arc<KeyspaceRules>,
        count: usize,
        cluster: Option<ClusterOptions>,
    ) -> ShardOptions {
        ShardOptions {
            id,
            node,
            dir: self.dir_of(id),
            log: Arc::clone(&self.log),
            rules,
            first_slots: SlotSet::all(),
            encoding: self.settings.encoding(),
            rows: RowOptions { rebuild: cluster.is_some(), ..row_options(&self.settings, count.max(1)) },
            shared: shared(&self.settings),
            snapshot_log_bytes: self.settings.unsigned(Setting::SnapshotLogBytes),
            snapshot_log_entries: snapshot_log_entries(&self.settings),
            counters: Arc::clone(&self.counters),
            pubsub: Arc::clone(&self.pubsub),
            cluster,
        }
    }
}

/// Returns the number of log entries after which a shard takes a snapshot. A setting of 0 means no limit.
pub(crate) fn snapshot_log_entries(settings: &Settings) -> u64 {
    match settings.unsigned(Setting::SnapshotLogEntries) {
        0 => u64::MAX,
        entries => entries,
    }
}

/// Fails if a shard has keys in a database that the `databases` setting would hide.
pub(crate) fn check_databases(settings: &Settings, shards: &[Arc<Shard>]) -> anyhow::Result<()> {
    let databases = shared(settings).databases;
    let highest = shards.iter().filter_map(|shard| {
        let store = shard.replica();
        (databases..DATABASES_MAX).rev().find(|&db| store.engines().any(|(_, engine)| engine.len(Db(db)) > 0))
    });
    match highest.max() {
        Some(db) => anyhow::bail!(
            "database {db} has keys, but the setting databases is {databases}: set it to at least {}, or first \
             empty the databases above {}",
            db + 1,
            databases - 1
        ),
        None => Ok(()),
    }
}

pub(crate) fn shared(settings: &Settings) -> Shared {
    Shared {
        events: EventFilter::parse(&settings.string(Setting::NotifyKeyspaceEvents)),
        databases: u16::try_from(settings.int(Setting::Databases)).unwrap_or(u16::MAX),
        bulk_max_bytes: settings.int(Setting::ProtoMaxBulkLen),
        one_shard: settings.began_as_one_shard(),
        clock_step: crate::clock::step(),
    }
}

/// Unless `lsm-write-buffer-bytes` is set, the memtables' limit is at least the available memory divided by this. With
/// many shards and a lower limit, they would be flushed while small, and compactions would rewrite more.
const WRITE_BUFFER_DIVISOR: u64 = 32;

/// Returns the resource limits of one shard's engines. All LSM engines of a process share one block cache and one write
/// buffer limit. File descriptors and address space are divided among the shards.
fn row_options(settings: &Settings, shards: usize) -> RowOptions {
    let bytes = |setting| usize::try_from(settings.unsigned(setting)).unwrap_or(usize::MAX);
    let map_bytes_max = BTREE_MAPS_MAX_BYTES / shards as u64;
    let of_memory = crate::stats::machine::allowed_total() / WRITE_BUFFER_DIVISOR;
    let buffer_bytes = settings.at_least_unless_pinned(Setting::LsmWriteBufferBytes, of_memory);
    RowOptions {
        lsm_block_cache_bytes: bytes(Setting::LsmBlockCacheBytes),
        lsm_write_buffer_bytes: usize::try_from(buffer_bytes).unwrap_or(usize::MAX).max(LSM_WRITE_BUFFER_MIN_BYTES),
        lsm_files_max: i32::try_from(Descriptors::of(settings).lsm_files(shards)).unwrap_or(i32::MAX),
        lsm_directory_secret: Some([(); 2].map(|()| crate::clock::entropy())),
        lsm_logs_values: || crate::level::Level::VALUE_LOG.is_in_force(),
        btree_map_bytes: usize::try_from(settings.unsigned(Setting::BtreeMapBytes).min(map_bytes_max))
            .unwrap_or(usize::MAX),
        durable: settings.is_durable(),
        ..RowOptions::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_that_all_shards_share_is_as_large_as_configured() {
        let settings =
            Settings::with(&[("lsm-block-cache-bytes", "64mb"), ("lsm-write-buffer-bytes", "32mb")]).unwrap();
        let options = row_options(&settings, 8);
        assert_eq!((options.lsm_block_cache_bytes, options.lsm_write_buffer_bytes), (64 << 20, 32 << 20));
    }
}
