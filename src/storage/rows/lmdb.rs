//! Opens an LMDB environment, which needs `unsafe`.
#![allow(unsafe_code)]

use std::path::Path;

use heed::{Env, EnvFlags, EnvOpenOptions, WithoutTls};

use super::options::RowOptions;
use crate::storage::StorageResult;

const MAP_MIN_BYTES: usize = 1 << 30;
/// A map's size must be a multiple of the page size. This is a multiple of every page size in use.
const MAP_UNIT_BYTES: usize = 64 << 10;

/// Opens or creates the environment in a directory. Containers may limit a process's address space, so the configured
/// map size is halved until it can be mapped, but not below `MAP_MIN_BYTES`.
pub(super) fn open_environment(path: &Path, options: &RowOptions) -> StorageResult<Env<WithoutTls>> {
    let mut map_bytes = options.btree_map_bytes.next_multiple_of(MAP_UNIT_BYTES);
    loop {
        let mut builder = EnvOpenOptions::new().read_txn_without_tls();
        builder.map_size(map_bytes).max_readers(options.btree_readers);
        // Without `NO_READ_AHEAD`, each lookup in a file larger than memory would read megabytes around every page that
        // it needs, and evict the pages that the next lookups need.
        let flags = EnvFlags::NO_READ_AHEAD | if options.durable { EnvFlags::NO_META_SYNC } else { EnvFlags::NO_SYNC };
        // SAFETY: with `NO_META_SYNC`, a machine crash may lose the last commit, which is in the raft log, but cannot
        // corrupt the file. `NO_SYNC` is used only for temporary files and for a cache, which are not reopened after a
        // crash. `NO_READ_AHEAD` is only advice to the kernel. `WRITE_MAP` and `NO_LOCK` are not set.
        unsafe { builder.flags(flags) };
        // SAFETY: nothing else modifies the mapped file. The node holds a lock on its data directory, and heed refuses
        // to open an environment twice in one process.
        match unsafe { builder.open(path) } {
            Ok(env) => return Ok(env),
            Err(heed::Error::Io(error))
                if error.kind() == std::io::ErrorKind::OutOfMemory && map_bytes / 2 >= MAP_MIN_BYTES =>
            {
                map_bytes = (map_bytes / 2).next_multiple_of(MAP_UNIT_BYTES);
            }
            Err(error) => return Err(error.into()),
        }
    }
}
