//! `avg_ttl` of `INFO keyspace`, estimated from a sample so that writes need not maintain it.

use crate::clock;
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::storage::{Address, Engine, EngineKind, ScanCursor, StorageResult};
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

/// The sample size, summed over all shards.
const SAMPLE_KEYS: usize = 64;
/// No key is expired at this time, so sampling never has to skip expired keys.
const EARLIEST: UnixMs = UnixMs(i64::MIN);

/// Estimates the average TTL of a shard's expiring keys. `shards` is the number of shards that share `SAMPLE_KEYS`.
/// Returns 0 if the shard is busy or cannot be read.
pub(super) fn average_ttl_ms(shard: &Shard, db: Db, shards: usize) -> u64 {
    let (mut total_ms, mut keys) = (0.0, 0);
    let Some(store) = shard.replica_unless_busy() else { return 0 };
    let now = shard.time.of_read(clock::now());
    for (kind, engine) in store.engines().filter(|(_, engine)| engine.expires(db) > 0) {
        let take = || sample(kind, engine, db, SAMPLE_KEYS.div_ceil(shards.max(1))).unwrap_or_default();
        let times = if kind == EngineKind::Hash { take() } else { block_in_place(take) };
        if !times.is_empty() {
            let sum_ms: f64 = times.iter().map(|at| at.0.saturating_sub(now.0).max(0) as f64).sum();
            total_ms += sum_ms / times.len() as f64 * engine.expires(db) as f64;
            keys += engine.expires(db);
        }
    }
    (total_ms / keys.max(1) as f64) as u64
}

/// Samples the expiry times of about `count` keys. If no sampled key has a TTL, returns the earliest expiry times.
fn sample(kind: EngineKind, engine: &dyn Engine, db: Db, count: usize) -> StorageResult<Vec<UnixMs>> {
    if engine.expires(db) <= count as u64 {
        return engine.first_expiries(db, count);
    }
    let (mut keys, mut times, mut rng) = (Vec::new(), Vec::new(), Rng::new(engine.len(db)));
    if kind == EngineKind::Hash {
        keys.extend((0..count).filter_map(|_| engine.random_key(db, EARLIEST, &mut rng).ok()?));
    } else {
        // On disk, take the first keys: their hash order is as good as random, and rereading them hits the cache.
        engine.scan(db, ScanCursor::START, count, EARLIEST, &mut |key, _| {
            keys.push(key.to_vec());
            true
        })?;
    }
    for key in keys {
        times.extend(engine.meta(Address::new(db, &key), EARLIEST)?.and_then(|meta| meta.expires_at));
    }
    if times.is_empty() { engine.first_expiries(db, count) } else { Ok(times) }
}
