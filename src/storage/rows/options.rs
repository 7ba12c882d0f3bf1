//! Resource limits of the row engines, and their hook for syncing the log.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::limits::LSM_FILES_MAX;

static PROCESS_MEMORY_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// Sets the memory available to the process, from which large removals and the B+ tree's batches and journals
/// derive their limits.
pub(crate) fn set_process_memory(bytes: u64) {
    PROCESS_MEMORY_BYTES.store(bytes, Relaxed);
}

pub(super) fn process_memory_bytes() -> u64 {
    PROCESS_MEMORY_BYTES.load(Relaxed)
}

/// A callback that syncs the log up to the last entry given to the engine. An engine calls it before rows become
/// durable. Otherwise a power loss could leave one engine with entries that the log and the other engines have lost.
/// For example, a key moved between engines could end up in neither.
#[derive(Clone, Default)]
pub struct LogSync(Option<Arc<dyn Fn() -> io::Result<()> + Send + Sync>>);

impl LogSync {
    pub(crate) fn new(sync: impl Fn() -> io::Result<()> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(sync)))
    }

    pub(super) fn run(&self) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |sync| sync())
    }
}

impl fmt::Debug for LogSync {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.0.is_some() { "LogSync(..)" } else { "LogSync" })
    }
}

#[derive(Clone, Debug)]
pub struct RowOptions {
    /// The budget for RocksDB's block cache and the row cache, shared by the process. The first engine opened sets it.
    pub lsm_block_cache_bytes: usize,
    /// The budget for all memtables of the process, near which they are flushed. The first engine opened sets it.
    pub lsm_write_buffer_bytes: usize,
    /// Maximum number of files that one LSM engine keeps open. Others are opened on demand.
    pub lsm_files_max: i32,
    /// The random secret of the key directory's hash function. Without one, an LSM engine has no directory.
    pub lsm_directory_secret: Option<[u64; 2]>,
    /// Returns whether an LSM engine may write to its value log, which the last release cannot read.
    pub lsm_logs_values: fn() -> bool,
    /// The address space that LMDB reserves for one engine, which is also the maximum file size. The reservation uses
    /// neither memory nor disk. If it fails, it is halved and retried.
    pub btree_map_bytes: usize,
    /// Maximum number of concurrent read transactions in one LMDB engine.
    pub btree_readers: u32,
    /// Number of overlay rows that triggers a batch write. `None` uses the engine's default.
    pub overlay_rows: Option<usize>,
    /// Whether the files must survive a machine crash. A cache restarts empty, so it need not sync.
    pub durable: bool,
    /// Whether to discard incomplete files, because other replicas have the data.
    pub rebuild: bool,
    pub log: LogSync,
}

impl Default for RowOptions {
    /// A 47-bit address space has room for just under 256 maps of 512 GiB.
    fn default() -> Self {
        Self {
            lsm_block_cache_bytes: 64 << 20,
            lsm_write_buffer_bytes: 96 << 20,
            lsm_files_max: LSM_FILES_MAX as i32,
            lsm_directory_secret: cfg!(test).then_some([0; 2]),
            lsm_logs_values: || cfg!(test),
            btree_map_bytes: 512 << 30,
            btree_readers: 1024,
            overlay_rows: None,
            durable: true,
            rebuild: false,
            log: LogSync::default(),
        }
    }
}
