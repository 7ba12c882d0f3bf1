//! Measures slots by reading them, before they migrate to disks that could not hold the whole shard.
//!
//! The disk engines estimate as if all keys had the same size. Finding a large key by sending it would fill the target's
//! disks, and a leader on such a disk steps down, so its successor would send the key again.

use std::time::Duration;

use tokio::time::Instant;

use super::error::MigrationError;
use super::reservation::{ROW_COPIES, Reservation};
use crate::ordered::VecMap;
use crate::runtime::block_in_place;
use crate::shard::Shard;
use crate::storage::store::Store;
use crate::types::{Slot, SlotSet};

/// Slots are read in runs that grow by this factor, because each run takes an image under the store's lock.
const RUN_GROWTH: usize = 4;
/// An oversized slot is read again after this multiple of the time that reading took, in case it has shrunk.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(10);

/// The slots that have exceeded a whole reservation: their bytes, and when to read them again.
#[derive(Default)]
pub(super) struct Oversized(VecMap<Slot, (u64, Instant)>);

impl Oversized {
    /// Returns the first of `slots` and its size, if it is oversized.
    pub(super) async fn first_of(
        &mut self,
        shard: &Shard,
        slots: &SlotSet,
    ) -> Result<Option<(Slot, u64)>, MigrationError> {
        let Some(slot) = slots.iter().next() else { return Ok(None) };
        let Some(&(mut bytes, due)) = self.0.get(&slot) else { return Ok(None) };
        if due <= Instant::now() {
            let measured = measure_slot(shard, slot).await?;
            bytes = measured.0;
            self.0.insert(slot, measured);
        }
        Ok(Some((slot, bytes)))
    }

    /// Returns a prefix of `slots` that fits in the spare disk space. It is empty if the first slot turns out to be
    /// oversized, and so needs another reservation.
    pub(super) async fn fitting(
        &mut self,
        shard: &Shard,
        slots: SlotSet,
        reservation: &Reservation,
    ) -> Result<SlotSet, MigrationError> {
        let Some(first) = slots.iter().next().filter(|slot| self.0.get(slot).is_none()) else { return Ok(slots) };
        let (limit_bytes, usage) = (reservation.spare_disk_bytes / ROW_COPIES, shard.usage_about());
        let shard_bytes = usage.memory_bytes + usage.lsm_bytes + usage.btree_bytes + usage.compression_saved_bytes;
        if shard_bytes <= limit_bytes || !shard.keyspaces.has_row_engines() {
            return Ok(slots);
        }
        let (mut bytes, due) = measure_slot(shard, first).await?;
        if bytes > reservation.space.disk_bytes / ROW_COPIES {
            self.0.insert(first, (bytes, due));
            return Ok(SlotSet::default());
        }
        let mut count = 1;
        while count < slots.len() {
            let run: SlotSet = slots.iter().take(count * RUN_GROWTH).skip(count).collect();
            bytes += measure(shard, &run, limit_bytes.saturating_sub(bytes)).await?;
            if bytes > limit_bytes {
                break;
            }
            count += run.len();
        }
        Ok(slots.iter().take(count).collect())
    }
}

/// Returns a slot's size, and until when that is trusted.
async fn measure_slot(shard: &Shard, slot: Slot) -> Result<(u64, Instant), MigrationError> {
    let begun = Instant::now();
    let bytes = measure(shard, &SlotSet::range(slot, slot), u64::MAX).await?;
    Ok((bytes, Instant::now() + PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR)))
}

/// Returns the size of the slots' image. Stops reading once that exceeds `limit_bytes`.
async fn measure(shard: &Shard, slots: &SlotSet, limit_bytes: u64) -> Result<u64, MigrationError> {
    let mut image = block_in_place(|| shard.slot_image(slots))?.ok_or(MigrationError::SourceChanged)?;
    let mut bytes = 0;
    while bytes <= limit_bytes
        && let Some(chunk) = block_in_place(|| image.next(&|read: &mut dyn FnMut(&Store)| read(&shard.replica())))?
    {
        bytes += chunk.len() as u64;
        // The leader's other jobs share this task.
        tokio::task::yield_now().await;
    }
    Ok(bytes)
}
