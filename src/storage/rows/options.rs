//! Budgets of the row engines, and what they ask of the log.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::limits::LSM_FILES_MAX;

static PROCESS_MEMORY_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// Fits large removals and the journals of B+ trees to the memory that the process may use.
pub(crate) fn set_process_memory(bytes: u64) {
    PROCESS_MEMORY_BYTES.store(bytes, Relaxed);
}

pub(super) fn process_memory_bytes() -> u64 {
    PROCESS_MEMORY_BYTES.load(Relaxed)
}

/// Makes the log durable up to the last entry that an engine was given. An engine calls it before rows become durable: else
/// a power loss could leave an engine with entries that the log and all other engines have lost, a key that was
/// moved away and never arrived for instance.
#[derive(Clone, Default)]
pub struct LogSync(Option<Arc<dyn Fn() -> io::Result<()> + Send + Sync>>);

impl LogSync {
    /// Calls this.
    pub fn new(sync: impl Fn() -> io::Result<()> + Send + Sync + 'static) -> Self {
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

/// What the row engines may take of the machine.
#[derive(Clone, Debug)]
pub struct RowOptions {
    /// RocksDB's block cache, shared by the process. The first engine opened decides.
    pub lsm_block_cache_bytes: usize,
    /// All memtables of the process together, at which RocksDB begins to write them out. The first
    /// engine opened decides.
    pub lsm_write_buffer_bytes: usize,
    /// Files that one RocksDB engine keeps open; others are opened when they are read.
    pub lsm_files_max: i32,
    /// Address space LMDB reserves for one engine, and so the most its file may grow to. Only
    /// addresses are taken, neither memory nor disk. Where the machine refuses as much, halves are tried.
    pub btree_map_bytes: usize,
    /// Most reads of one LMDB engine at the same time.
    pub btree_readers: u32,
    /// Rows gathered in memory before they are written as one batch; `None` leaves it to the engine.
    pub overlay_rows: Option<usize>,
    /// Whether the files must survive a crash of the machine. A cache, which starts empty, need not sync.
    pub durable: bool,
    /// Whether files that cannot be trusted are thrown away: other replicas have the data.
    pub rebuild: bool,
    /// The log that comes before the rows.
    pub log: LogSync,
}

impl Default for RowOptions {
    /// 512 GiB of map leave room for 256 engines in the 47 bits of address space a process has.
    fn default() -> Self {
        Self {
            lsm_block_cache_bytes: 64 << 20,
            lsm_write_buffer_bytes: 96 << 20,
            lsm_files_max: LSM_FILES_MAX as i32,
            btree_map_bytes: 512 << 30,
            btree_readers: 1024,
            overlay_rows: None,
            durable: true,
            rebuild: false,
            log: LogSync::default(),
        }
    }
}
