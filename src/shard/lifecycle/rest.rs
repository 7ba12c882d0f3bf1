//! Slows down the ticker of an idle shard until an entry is applied or the leadership changes.
//!
//! Work that arises without either event, such as corruption found by a read, is delayed by at most `REST`.

use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::clock;
use crate::raft::Leadership;
use crate::shard::Shard;
use crate::shard::events::key_events::KeySubscriber;
use crate::types::{LogIndex, UnixMs};

/// The tick interval of an idle shard.
const REST: Duration = Duration::from_millis(250);
/// A shard is not idle if a key expires within this time, which is longer than `REST`.
const EXPIRY_HORIZON_MS: i64 = 2 * REST.as_millis() as i64;

#[derive(Default)]
pub(in crate::shard) struct Alarm {
    is_set: AtomicBool,
    rung: Notify,
}

impl Alarm {
    #[inline]
    pub(in crate::shard) fn ring(&self) {
        if self.is_set.load(Relaxed) {
            self.rung.notify_one();
        }
    }
}

/// Sleeps for up to `REST` if the shard has applied nothing since index `ticked` and has no timed work pending.
pub(super) async fn sleep_if_idle(shard: &Shard, ticked: LogIndex, leadership: &mut watch::Receiver<Leadership>) {
    let alarm = &shard.lifecycle.alarm;
    // Set this before locking the store, so that a concurrent entry is either seen by `is_idle` or rings the alarm.
    alarm.is_set.store(true, Relaxed);
    if is_idle(shard, ticked) {
        tokio::select! {
            () = tokio::time::sleep_until(next_idle_tick()) => {}
            () = alarm.rung.notified() => {}
            Ok(()) = leadership.changed() => {}
        }
    }
    alarm.is_set.store(false, Relaxed);
}

/// Returns the next multiple of `REST`, so that one thread wake-up serves all idle shards.
fn next_idle_tick() -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let (origin, now) = (*ORIGIN, Instant::now());
    now + REST - Duration::from_nanos(((now - origin).as_nanos() % REST.as_nanos()) as u64)
}

fn is_idle(shard: &Shard, ticked: LogIndex) -> bool {
    let is_troubled = shard.lifecycle.is_out_of_service()
        || shard.recovery.damage().is_some()
        || shard.space.is_engine_full()
        || shard.log.is_stalled().is_some();
    let is_awaited = !shard.queue.is_idle()
        || shard.events.blocked().any()
        || shard.events.blocked().has_claims()
        || (shard.queue.knows_locks() && shard.locks.locked_slots() > 0);
    if is_troubled || is_awaited {
        return false;
    }
    let horizon = UnixMs(shard.time.of_read(clock::now()).0.saturating_add(EXPIRY_HORIZON_MS));
    let Some(store) = shard.store.try_read() else { return false };
    shard.applied_index() == ticked && !store.has_due(horizon) && !store.has_garbage() && !store.lacks_checksums()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::tests::{open_with_slots, run};
    use crate::storage::EngineKind;
    use crate::types::SlotSet;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_shard_rests_unless_it_has_applied_an_entry_or_a_key_is_about_to_expire() {
        let dir = tempfile::tempdir().unwrap();
        let shard = open_with_slots(dir.path(), EngineKind::Hash, SlotSet::all()).await;
        shard.expiry.set_enabled(false);
        let before = shard.applied_index();
        run(&shard, &[b"SET", b"k", b"v", b"EX", b"1000"]).await;
        let rests = async {
            while !shard.lifecycle.alarm.is_set.load(Relaxed) || !is_idle(&shard, shard.applied_index()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), rests).await.expect("the ticker rests");
        assert!(!is_idle(&shard, before));
        run(&shard, &[b"PEXPIRE", b"k", b"400"]).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(!is_idle(&shard, shard.applied_index()));
    }
}
