//! `INFO keysizes`: histograms of value sizes, by database and type.
//!
//! They are computed by a scan of all keys, so that writes need not maintain them. The section therefore appears only
//! if it is requested by name.

use super::Writer;
use crate::clock;
use crate::ordered::VecMap;
use crate::server::Server;
use crate::shard::Shard;
use crate::storage::{Address, Engine, EngineKind, Kind, ScanCursor, StorageResult};
use crate::types::{Db, UnixMs};

/// Keys measured per acquisition of the store's read lock.
const STEP_KEYS: usize = 128;

/// The types that have a histogram, in reply order.
const HISTOGRAMS: [(Kind, &str); 5] = [
    (Kind::String, "strings_sizes"),
    (Kind::List, "lists_items"),
    (Kind::Set, "sets_items"),
    (Kind::Zset, "zsets_items"),
    (Kind::Hash, "hashes_items"),
];

/// The number of values in each bucket. The bucket is the base 2 logarithm of the size, or `None` for an empty string.
type Histogram = VecMap<Option<u32>, u64>;

/// Writes the section. Blocks for the whole scan.
pub(super) fn key_sizes(out: &mut Writer, server: &Server) -> StorageResult<()> {
    out.title("Keysizes");
    let shards = out.shards(server);
    for db in server.databases() {
        let mut histograms = <[Histogram; HISTOGRAMS.len()]>::default();
        for shard in &shards {
            for engine in EngineKind::ALL {
                walk(shard, engine, db, &mut histograms)?;
            }
        }
        for ((_, name), histogram) in HISTOGRAMS.iter().zip(histograms).filter(|(_, it)| !it.is_empty()) {
            let buckets: Vec<_> = histogram.iter().map(|(&log, count)| format!("{}={count}", label(log))).collect();
            out.field(format_args!("db{}_distrib_{name}", db.0), buckets.join(","));
        }
    }
    Ok(())
}

fn walk(shard: &Shard, kind: EngineKind, db: Db, histograms: &mut [Histogram]) -> StorageResult<()> {
    let mut cursor = ScanCursor::START;
    loop {
        let store = shard.replica();
        let Some((_, engine)) = store.engines().find(|&(other, engine)| other == kind && engine.len(db) > 0) else {
            return Ok(());
        };
        let (now, mut keys) = (shard.time.of_read(clock::now()), Vec::new());
        cursor = engine.scan(db, cursor, STEP_KEYS, now, &mut |key, kind| {
            keys.push((key.to_vec(), kind));
            true
        })?;
        for (key, kind) in keys {
            let position = HISTOGRAMS.iter().position(|&(other, _)| other == kind);
            if let Some((position, size)) = position.zip(size(engine, Address::new(db, &key), kind, now)?) {
                *histograms[position].entry(size.checked_ilog2()).or_default() += 1;
            }
        }
        if cursor == ScanCursor::START {
            return Ok(());
        }
    }
}

/// Returns the length of a string in bytes, or the number of elements of a collection.
fn size(engine: &dyn Engine, at: Address<'_>, kind: Kind, now: UnixMs) -> StorageResult<Option<u64>> {
    Ok(match kind {
        Kind::String => engine.read_string(at, now)?.map(|string| string.len() as u64),
        Kind::List => engine.list(at, now)?.map(|list| list.len()),
        Kind::Set => engine.members(at, now)?.map(|set| set.len()),
        Kind::Zset => engine.zset(at, now)?.map(|zset| zset.len()),
        Kind::Hash => engine.hash(at, now)?.map(|hash| hash.len()),
        Kind::Stream | Kind::Extension(_) => None,
    })
}

/// Formats a bucket's lower bound, such as `512` or `2K`.
fn label(log: Option<u32>) -> String {
    const UNITS: [&str; 7] = ["", "K", "M", "G", "T", "P", "E"];
    log.map_or_else(|| "0".to_owned(), |log| format!("{}{}", 1 << (log % 10), UNITS[log as usize / 10]))
}
