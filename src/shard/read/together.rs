//! Reads atomically from several shards that this process leads, without the transaction driver.
//!
//! While all their stores are read-locked and none of the slots is locked by a transaction, no transaction on the keys
//! is partly committed. This is the only code that holds several stores' locks. It takes only read locks, in shard
//! order.

use parking_lot::RwLockReadGuard;
use smallvec::SmallVec;

use super::store_lock::READ_TIMEOUT;
use crate::clock::Tick;
use crate::command::events::EventClass;
use crate::command::{CommandSpec, ReadContext, keys_of};
use crate::resp::ReplyBuffer;
use crate::shard::events::key_events::is_there;
use crate::shard::{ExecuteOptions, Shard, serves_keys};
use crate::stats::counters::Tally;
use crate::storage::store::Store;
use crate::types::{Db, UnixMs};

struct LockedPart<'a> {
    shard: &'a Shard,
    store: RwLockReadGuard<'a, Store>,
    args: &'a [&'a [u8]],
    time: UnixMs,
}

/// The read-locked stores of a read across shards, which together form a consistent snapshot.
pub(crate) struct Together<'a> {
    spec: &'static CommandSpec,
    db: Db,
    parts: SmallVec<[LockedPart<'a>; 8]>,
}

/// Like [`Shard::read`], but with a short timeout on a standalone server too.
fn try_read(shard: &Shard) -> Option<RwLockReadGuard<'_, Store>> {
    if shard.is_replicated() {
        return shard.read();
    }
    shard.store.try_read_for(READ_TIMEOUT).filter(|_| shard.group().read_gate() && !shard.lifecycle.is_out_of_service())
}

impl<'a> Together<'a> {
    /// Read-locks the shards, which must be in ascending order. Returns `None` if some shard's keys cannot be read here
    /// at once, for example because a transaction has locked them or this process does not lead the shard.
    pub(crate) fn lock(
        (spec, db): (&'static CommandSpec, Db),
        now: UnixMs,
        wanted: impl Iterator<Item = (Option<&'a Shard>, &'a [&'a [u8]])>,
    ) -> Option<Self> {
        let mut parts = SmallVec::<[LockedPart<'a>; 8]>::new();
        for (shard, args) in wanted {
            // Other shards must not wait for this shard's disk.
            let shard = shard.filter(|shard| !shard.keyspaces.has_row_engines())?;
            // A read that is abandoned and retried would publish its `keymiss` events twice.
            if shard.shared().events.has(EventClass::KeyMiss) {
                return None;
            }
            let store = try_read(shard).filter(|store| serves_keys(store, spec, args, false))?;
            parts.push(LockedPart { shard, store, args, time: shard.time.of_read(now) });
        }
        // The shards' read times can differ, because an entry in flight holds its shard's time back.
        let latest = parts.iter().map(|part| part.time).max()?;
        let is_current = |LockedPart { shard, store, args, time }: &LockedPart<'_>| {
            let expires = |key| is_there(store, *time, db, key) && !is_there(store, latest, db, key);
            let keys = || keys_of(spec, args).unwrap_or_default();
            // The lease may have expired while the later stores were being locked.
            shard.leads() && (*time == latest || !keys().iter().any(|&(at, _)| expires(args[at])))
        };
        parts.iter().all(is_current).then_some(Self { spec, db, parts })
    }

    /// Appends each shard's reply, and returns their end offsets. `None` if a read fails or the buffer's limit is hit.
    pub(crate) fn read(
        &self,
        options: ExecuteOptions,
        out: &mut ReplyBuffer,
        tally: &mut Tally,
    ) -> Option<SmallVec<[usize; 8]>> {
        let counted = (tally.hits, tally.misses);
        let mut begun = Tick::now();
        let read = |LockedPart { shard, store, args, time }: &LockedPart<'_>| {
            let shared = shard.shared();
            let context =
                ReadContext { now: *time, touch: options.touch, ..shard.read_context(store, &shared, self.db, *time) };
            let outcome =
                shard.execute_read(self.spec, &context, args, &mut out.reply(options.protocol), tally).ok()?;
            let ended = Tick::now();
            shard.counters.load.observe(self.spec, args, ended.nanos_since(begun), || true);
            begun = ended;
            (outcome.error().is_none() && !out.is_cut()).then(|| out.len())
        };
        let ends: Option<_> = self.parts.iter().map(read).collect();
        if ends.is_none() {
            (tally.hits, tally.misses) = counted;
        }
        ends
    }
}
