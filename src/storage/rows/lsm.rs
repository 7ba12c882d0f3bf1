//! The `OrderedStore` on RocksDB.
//!
//! There is one column family, so memtables are flushed in the order in which they were filled. The data that survives
//! a crash is thus a prefix of the written batches, and the applied index in each batch identifies that prefix.
//! RocksDB's WAL is disabled, because the raft log replaces it.
//!
//! RocksDB would flush a full memtable at the start of a write, possibly before the raft log is durable. So its own
//! threshold is set out of reach, and `LsmStore` triggers each flush after syncing the log. `sync_job` triggers a flush
//! in the same way, between writes, and its job only waits for that flush. Later writes stay in the next memtable,
//! since the log may not have them on disk yet.
//!
//! Longer strings are not in the tree, but in a `value_log`.
//!
//! The row cache, block cache and write buffer budget are shared by all instances in the process, and fill only on use,
//! so an idle shard costs little.

#[allow(unsafe_code, reason = "glibc's allocator has no safe interface")]
mod c_heap;
mod cleaner;
mod compactions;
mod directory;
mod flush;
mod gaps;
mod geometry;
#[allow(unsafe_code, reason = "the crate has no event listeners")]
mod listener;
#[allow(unsafe_code, reason = "memory that the allocator does not count; see the module")]
mod mapping;
mod quota;
mod row_cache;
#[allow(unsafe_code, reason = "a snapshot and the database it borrows, in one struct; see the module")]
mod snapshot;
mod value_log;
mod view;

#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, FlushOptions, LogLevel, LruCacheOptions,
    Options, ReadOptions, WriteBatch, WriteBufferManager, properties, properties::PropName,
};

pub(crate) use directory::limit_key_directories;

use cleaner::Cleaner;
use compactions::{Compactions, LAST_LEVEL};
use directory::Directory;
use flush::FLUSH_POLL_INTERVAL;
use geometry::{Geometry, LEVEL_0_TRIGGER};
use quota::Quota;
use row_cache::RowCache;
use snapshot::{FrozenLsm, Snapshot};
use value_log::{Syncer, ValueLog, Writing};
use view::{LsmView, ReadCaches, walk_rows};

use super::damage::DamageReport;
use super::dead_ranges::DeadRanges;
use super::dead_rows::DeadRows;
use super::format::{KEY_ROWS, RowRange};
use super::idle::IDLE_MIN_BYTES;
use super::known::Known;
use super::options::{LogSync, RowOptions};
use super::pinned::PinnedStore;
use super::store::{Cleaning, Demand, DirectRead, Fill, FrozenRows, KeyCounts, OrderedStore, Rows, StoreView};
use crate::storage::value::EngineUsage;
use crate::storage::{StorageError, StorageResult, SyncJob};

/// A memtable is flushed at this many range deletions, because the first read after each new one sorts all of them.
const MEMTABLE_RANGES_MAX: u64 = 1024;
/// A memtable is flushed once its values in the value log reach this multiple of its own limit. The flush syncs them,
/// so a slow disk then delays writes as it does for any other rows, without the store's lock.
const LOGGED_MAX_FACTOR: u64 = 4;
/// A file with this fraction of tombstones is marked for compaction.
const TOMBSTONES_MAX_SHARE: f64 = 0.5;
/// Maximum time for which `compact_level_0` lowers the compaction trigger. A running compaction continues afterwards.
const LOW_TRIGGER_MAX: Duration = Duration::from_secs(5);
/// The row cache takes half of the cache budget, up to this limit.
const ROW_CACHE_MAX_BYTES: usize = 16 << 30;
/// Minimum size of a block cache shard. A block that is larger than its shard is never cached.
const CACHE_SHARD_MIN_BYTES: usize = 8 << 20;
const CACHE_SHARD_BITS_MAX: u32 = 6;
/// Closes a block before a row that does not fit, once the block is 1% full. With the default of 90%, small rows would
/// share a block with a huge row, and be read together with it. The option is 100 minus that percentage, and setting
/// it to 100 would disable the rule. The crate has no setter for it.
const LARGE_ROWS_APART: &str = "block_based_table_factory={block_size_deviation=99;}";
/// The store flushes by itself when it is closed, as the `listener` requires.
const NO_FLUSH_ON_SHUTDOWN: &str = "avoid_flush_during_shutdown=true";
/// The value log may use an engine's descriptors divided by this.
const VALUE_FILES_DIVISOR: i32 = 3;
const BLOOM_BITS_PER_KEY: f64 = 10.0;
/// Size of a memtable's Bloom filter as a fraction of the memtable. The filter speeds up lookups of new keys.
const MEMTABLE_BLOOM_SHARE: f64 = 0.01;
/// Small, because a lookup that misses the caches reads a whole block, rounded out to pages at both ends.
const BLOCK_BYTES: usize = 4 << 10;
const LOG_FILE_BYTES: usize = 1 << 20;
/// Timeout for a memtable flush, because RocksDB may have stopped flushing after an error.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(300);

/// State shared by all instances in the process. The first instance creates it.
struct Shared {
    rows: RowCache,
    cache: Cache,
    /// Only accounts for the memory of all memtables; it never triggers a flush.
    buffers: WriteBufferManager,
    buffers_max_bytes: u64,
    open: AtomicU64,
}

fn shared(options: &RowOptions) -> &'static Shared {
    static SHARED: OnceLock<Shared> = OnceLock::new();
    SHARED.get_or_init(|| {
        c_heap::return_memtables();
        let rows = RowCache::new((options.lsm_block_cache_bytes / 2).min(ROW_CACHE_MAX_BYTES));
        Shared {
            cache: block_cache(options.lsm_block_cache_bytes - rows.capacity_bytes()),
            rows,
            buffers: WriteBufferManager::new_write_buffer_manager(usize::MAX >> 1, false),
            buffers_max_bytes: options.lsm_write_buffer_bytes as u64,
            open: AtomicU64::new(0),
        }
    })
}

fn block_cache(bytes: usize) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    options.set_num_shard_bits((bytes / CACHE_SHARD_MIN_BYTES).max(1).ilog2().min(CACHE_SHARD_BITS_MAX).cast_signed());
    Cache::new_lru_cache_opts(&options)
}

fn database_options(shared: &Shared, files_max: i32, geometry: Geometry) -> StorageResult<Options> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&shared.cache);
    table.set_block_size(BLOCK_BYTES);
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    table.set_optimize_filters_for_memory(true);
    // Keep index and filter blocks in the block cache, so that its size bounds them too.
    table.set_cache_index_and_filter_blocks(true);
    // Partition index and filter. A whole filter for millions of rows would not fit in a cache shard, so each lookup
    // would reread it.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_format_version(5);

    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    let mut options = options.get_options_from_string(format!("{LARGE_ROWS_APART};{NO_FLUSH_ON_SHUTDOWN}"))?;
    options.create_if_missing(true);
    options.set_write_buffer_manager(&shared.buffers);
    geometry.apply(&mut options);
    compactions::disable_write_stalls(&mut options);
    options.set_memtable_whole_key_filtering(true);
    // The filter is allocated in full up front, so scale it down when many engines share the budget and their memtables
    // stay small.
    let share_bytes = shared.buffers_max_bytes / shared.open.load(Ordering::Relaxed).max(1);
    let filled = (share_bytes as f64 / geometry.memtable_bytes() as f64).min(1.0);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_SHARE * filled);
    options.set_max_background_jobs(compactions::background_jobs());
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.add_compact_on_deletion_collector_factory(0, 0, TOMBSTONES_MAX_SHARE);
    // By default, each shard's manifest would preallocate 4 MiB, which the disk reserve does not account for.
    options.set_manifest_preallocation_size(0);
    options.set_max_open_files(files_max);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(LOG_FILE_BYTES);
    Ok(options)
}

pub(super) struct LsmStore {
    db: Arc<DB>,
    shared: &'static Shared,
    log: LogSync,
    geometry: Geometry,
    compactions: Compactions,
    /// Number of memtables sealed for flushing since the database was opened.
    closed: Arc<AtomicU64>,
    /// Number of range deletions in the active memtable.
    ranges: AtomicU64,
    /// Size of the values whose stubs are in the active memtable.
    logged_bytes: AtomicU64,
    dead: DeadRanges,
    dead_rows: Arc<DeadRows>,
    shortcuts: Arc<ReadCaches>,
    directory: Arc<Directory>,
    values: Arc<ValueLog>,
    logs_values: fn() -> bool,
    cleaner: Cleaner,
    damage: DamageReport,
    quota: Arc<Quota>,
}

impl LsmStore {
    pub(super) fn open(path: &Path, options: &RowOptions) -> StorageResult<Self> {
        crate::disk::create_dir_all(path)?;
        let shared = shared(options);
        let geometry = Geometry::for_disk(crate::disk::space(path).map_or(u64::MAX, |space| space.total_bytes));
        let value_files_max = options.lsm_files_max / VALUE_FILES_DIVISOR;
        let mut database_options = database_options(shared, options.lsm_files_max - value_files_max, geometry)?;
        let (quota, syncer) = (Arc::<Quota>::default(), Arc::new(Syncer::new(path)?));
        listener::listen(&mut database_options, Arc::clone(&quota), Arc::clone(&syncer));
        let db = Arc::new(DB::open(&database_options, path)?);
        let values = Arc::new(ValueLog::open(&db, syncer, geometry, value_files_max.unsigned_abs() as usize)?);
        let compactions = Compactions::new(geometry);
        compactions.limit_threads(&db);
        // Without a WAL, all rows of a newly opened database are in its files.
        let directory = Directory::new(options.lsm_directory_secret, &directory::BUDGET, db.live_files()?.is_empty());
        shared.open.fetch_add(1, Ordering::Relaxed);
        Ok(Self {
            db,
            shared,
            log: options.log.clone(),
            geometry,
            compactions,
            closed: Arc::default(),
            ranges: AtomicU64::new(0),
            logged_bytes: AtomicU64::new(0),
            dead: DeadRanges::default(),
            dead_rows: Arc::default(),
            shortcuts: ReadCaches::new(&shared.rows).into(),
            directory: directory.into(),
            values,
            // On a tiny disk, the reserve has no room for the cleaner's copies.
            logs_values: if geometry.fits_reserve() { options.lsm_logs_values } else { || false },
            cleaner: Cleaner::default(),
            damage: DamageReport::default(),
            quota,
        })
    }

    /// Returns the right to write a batch, for which the memtable has room.
    fn begin_batch(&self) -> StorageResult<Writing<'_>> {
        let writing = self.values.writing(&self.db);
        self.values.syncer.check()?;
        self.check_quota(&writing)?;
        self.flush_memtable_if_large(&writing)?;
        Ok(writing)
    }

    fn lsm_view(&self) -> LsmView<'_> {
        let Self { db, values, shortcuts, directory, damage, .. } = self;
        LsmView { db, values, shortcuts, directory, damage }
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::new(Arc::clone(&self.db), &self.values, self.damage.clone())
    }

    fn with_logged(&self, counts: KeyCounts) -> KeyCounts {
        KeyCounts { logged: self.values.files().records(), ..counts }
    }

    /// Fails until the flushes and compactions that have met a disk quota have caught up.
    fn check_quota(&self, writing: &Writing<'_>) -> StorageResult<()> {
        if !self.quota.is_exceeded() {
            return Ok(());
        }
        self.start_memtable_flush(writing)?;
        if self.property(properties::NUM_IMMUTABLE_MEM_TABLE) > 0 || self.compactions.are_behind(&self.db) {
            return Err(io::Error::from(io::ErrorKind::QuotaExceeded).into());
        }
        self.quota.clear();
        Ok(())
    }

    /// Starts a flush if the memtable is full or has too many range deletions or logged values, or if the shared budget is nearly used
    /// up and this memtable holds at least half of an equal share.
    fn flush_memtable_if_large(&self, writing: &Writing<'_>) -> StorageResult<()> {
        if self.ranges.load(Ordering::Relaxed) >= MEMTABLE_RANGES_MAX
            || self.logged_bytes.load(Ordering::Relaxed) >= LOGGED_MAX_FACTOR * self.geometry.memtable_bytes()
        {
            return self.start_memtable_flush(writing);
        }
        let bytes = self.property(properties::CUR_SIZE_ACTIVE_MEM_TABLE);
        let is_full = || self.shared.buffers.get_usage() as u64 >= self.shared.buffers_max_bytes / 8 * 7;
        let fair_share = self.shared.buffers_max_bytes / self.shared.open.load(Ordering::Relaxed).max(1) / 2;
        if bytes < self.geometry.memtable_bytes() && (bytes < fair_share || !is_full()) {
            return Ok(());
        }
        self.start_memtable_flush(writing)
    }

    /// Syncs the log, then seals the memtable and starts flushing it.
    fn start_memtable_flush(&self, _writing: &Writing<'_>) -> StorageResult<()> {
        self.values.syncer.check()?;
        self.log.run()?;
        // RocksDB does not seal an empty memtable.
        let has_rows = || self.property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE) > 0;
        let had_rows = has_rows();
        let mut options = FlushOptions::default();
        options.set_wait(false);
        self.db.flush_opt(&options)?;
        if had_rows && !has_rows() {
            self.closed.fetch_add(1, Ordering::AcqRel);
            self.ranges.store(0, Ordering::Relaxed);
            self.logged_bytes.store(0, Ordering::Relaxed);
            self.dead_rows.reset();
            self.compactions.note_flush(&self.db);
        }
        Ok(())
    }

    fn property(&self, name: &PropName) -> u64 {
        property(&self.db, name)
    }
}

fn property(db: &DB, name: &PropName) -> u64 {
    db.property_int_value(name).ok().flatten().unwrap_or(0)
}

/// Compacts level 0 by lowering the file count that triggers a compaction. Avoids a manual compaction, which could
/// flush new rows before the log is synced.
fn compact_level_0(db: &DB) -> StorageResult<()> {
    let set_trigger = |files: u64| db.set_options(&[("level0_file_num_compaction_trigger", &files.to_string())]);
    let (lowered, mut waited) = (set_trigger(1), Duration::ZERO);
    while lowered.is_ok() && waited < LOW_TRIGGER_MAX && property(db, &properties::num_files_at_level(0)) > 0 {
        std::thread::sleep(FLUSH_POLL_INTERVAL);
        waited += FLUSH_POLL_INTERVAL;
    }
    // Restore the trigger even after an error: an option takes effect even if RocksDB cannot write its options file.
    Ok(set_trigger(LEVEL_0_TRIGGER).and(lowered)?)
}

impl Drop for LsmStore {
    fn drop(&mut self) {
        self.quota.close();
        let synced = self.values.syncer.check().and_then(|()| self.log.run());
        if let Err(error) = synced.map_err(StorageError::from).and_then(|()| Ok(self.db.flush()?)) {
            tracing::warn!(%error, "the last rows of a closing engine were not flushed; the log has their entries");
        }
        self.shared.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OrderedStore for LsmStore {
    fn view(&self) -> StorageResult<Box<dyn StoreView + '_>> {
        Ok(Box::new(self.lsm_view()))
    }

    fn write(&self, rows: &Rows, removed: &[RowRange]) -> StorageResult<()> {
        let mut writing = self.begin_batch()?;
        let stubs = if (self.logs_values)() { writing.append(rows) } else { Vec::new() };
        let (mut stubs, mut logged_bytes) = (stubs.iter().peekable(), 0);
        let stored = Vec::from_iter(rows.iter().map(|(row, value)| {
            let stub = stubs.next_if(|(logged, _)| logged == row).map(|(_, stub)| stub);
            logged_bytes += stub.and(value.as_ref()).map_or(0, Vec::len);
            (&row[..], stub.or(value.as_ref()).map(Vec::as_slice))
        }));
        let mut batch = WriteBatch::default();
        for range in removed {
            batch.delete_range(&range.start, &range.end);
        }
        for &(row, value) in &stored {
            match value {
                Some(value) => batch.put(row, value),
                None => batch.delete(row),
            }
        }
        self.shortcuts.write(rows, removed, || {
            writing.write(batch)?;
            self.directory.note_written(&stored, removed, &mut |id| self.values.note_death(id));
            Ok(())
        })?;
        self.dead_rows.note(rows, self.dead.note(&self.db, removed));
        self.ranges.fetch_add(removed.len() as u64, Ordering::Relaxed);
        self.logged_bytes.fetch_add(logged_bytes as u64, Ordering::Relaxed);
        if removed.iter().any(|range| range.overlaps(KEY_ROWS)) {
            self.values.suspect_all();
        }
        // A copy of another replica follows, which needs the space sooner than the cleaner would free it.
        if rows.is_empty() && removed.iter().any(|range| range.covers(KEY_ROWS)) {
            writing.clear()?;
        }
        Ok(())
    }

    fn sync_job(&self) -> SyncJob {
        let flush = self.begin_flush();
        Box::new(move || if flush?.wait(FLUSH_TIMEOUT)? { Ok(()) } else { Err(flush::failed()) })
    }

    fn is_worth_compacting(&self, pending: &[RowRange], is_idle: bool) -> bool {
        let file_bytes = self.property(properties::TOTAL_SST_FILES_SIZE);
        let overwritten_bytes = if is_idle { self.dead_rows.overwritten_bytes() } else { 0 };
        let row_bytes = self.dead_rows.bytes().saturating_add(overwritten_bytes);
        self.dead.is_worth_compacting(&self.db, pending, row_bytes, file_bytes, is_idle)
    }

    fn estimation_job(&self, is_idle: bool) -> Option<SyncJob> {
        let (db, dead_rows) = (Arc::downgrade(&self.db), Arc::clone(&self.dead_rows));
        let entries = self.property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE);
        let scans = is_idle
            && dead_rows.is_due_for_scan(entries)
            && self.property(properties::TOTAL_SST_FILES_SIZE) >= IDLE_MIN_BYTES;
        let job: SyncJob = Box::new(move || {
            let Some(db) = db.upgrade() else { return Ok(()) };
            if scans {
                dead_rows.scan(&db, entries)?;
            }
            Ok(dead_rows.estimate(&db)?)
        });
        (scans || self.dead_rows.has_changed()).then_some(job)
    }

    fn compaction_job(&self, is_idle: bool) -> SyncJob {
        let (db, job) = (Arc::clone(&self.db), self.dead.job(Arc::clone(&self.db), self.sync_job()));
        if is_idle { Box::new(move || job().and_then(|()| compact_level_0(&db))) } else { job }
    }

    fn is_behind(&self) -> bool {
        // At a quota, the next write must fail instead of waiting.
        !self.quota.is_exceeded() && self.compactions.are_behind(&self.db)
    }

    fn demand(&self) -> Demand {
        let (directory_bytes, lacks_directory) = (self.directory.bytes() as u64, !self.directory.is_complete());
        let (tree, values) = (self.compactions.demand(&self.db, self.cleaner.has_work()), self.values.usage());
        Demand {
            file_bytes: tree.file_bytes + values.disk_bytes,
            is_reclaiming: tree.is_reclaiming || self.cleaner.is_reclaiming(),
            directory_bytes,
            lacks_directory,
            value_log_bytes: values.disk_bytes,
            dead_value_bytes: values.dead_bytes,
            cleaned_value_bytes: self.cleaner.cleaned_bytes(),
            ..tree
        }
    }

    fn reclaim_job(&self, fill: Fill) -> Option<SyncJob> {
        self.cleaner.note_fill(fill, &self.values);
        self.compactions.reclaim_job(Arc::clone(&self.db), fill)
    }

    fn prefetch(&self, rows: &mut dyn Iterator<Item = Vec<u8>>) {
        self.shared.rows.prefetch(self.shortcuts.owner(), rows);
    }

    fn known(&self, row: &[u8]) -> Option<Option<Known>> {
        self.directory.known(row)
    }

    fn direct_read(&self, row: &[u8]) -> Option<DirectRead> {
        self.lsm_view().direct_read(row)
    }

    fn clean(&self, skips_flush: bool) -> StorageResult<Cleaning> {
        self.clean_step(skips_flush)
    }

    fn review_directory(&self, counts: KeyCounts) -> bool {
        self.directory.review(self.with_logged(counts))
    }

    fn extend_directory(&self, counts: KeyCounts) -> StorageResult<bool> {
        self.damage.watch(self.directory.scan(self.with_logged(counts), &|range, visit| {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            walk_rows(&self.db, options, (&range.start, &range.end), false, visit)
        }))
    }

    fn removes_ranges_cheaply(&self) -> bool {
        true
    }

    fn freeze(&self) -> StorageResult<Box<dyn FrozenRows>> {
        Ok(Box::new(FrozenLsm::new(self.snapshot())))
    }

    fn pin(&self) -> StorageResult<Box<dyn OrderedStore>> {
        Ok(Box::new(PinnedStore(self.snapshot())))
    }

    fn damage(&self) -> Option<&str> {
        self.damage.first()
    }

    fn usage(&self) -> EngineUsage {
        let (sharers, values) = (self.shared.open.load(Ordering::Relaxed).max(1), self.values.usage());
        let memory = self.property(properties::CUR_SIZE_ALL_MEM_TABLES)
            + self.property(properties::ESTIMATE_TABLE_READERS_MEM)
            + self.directory.bytes() as u64
            + values.memory_bytes
            + (self.shared.cache.get_usage() + self.shared.rows.used_bytes()) as u64 / sharers;
        let disk_bytes = self.property(properties::TOTAL_SST_FILES_SIZE);
        // Use the compression ratio of the deepest non-empty level, which has the most rows. An empty one reports -1.
        let ratio_at =
            |level| self.db.property_value(properties::compression_ratio_at_level(level)).ok()??.parse().ok();
        let ratio = (0..=LAST_LEVEL).rev().filter_map(ratio_at).find(|ratio: &f64| *ratio > 0.0).unwrap_or(1.0);
        let compression_saved_bytes = (disk_bytes as f64 * (ratio - 1.0)) as u64 + values.saved_bytes;
        EngineUsage { memory_bytes: memory, disk_bytes: disk_bytes + values.disk_bytes, compression_saved_bytes }
    }

    fn stored_bytes(&self) -> u64 {
        self.property(properties::CUR_SIZE_ALL_MEM_TABLES)
            + self.property(properties::TOTAL_SST_FILES_SIZE)
            + self.values.usage().disk_bytes
    }
}
