//! The source's copy of migrating slots: an image as of one entry, and the writes after that entry.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::capture::{Capture, CopyEnded};
use super::spool::Spool;
use super::steps::{CAPTURED, CLOCKS, IMAGE};
use crate::clock;
use crate::command::{Flags, find};
use crate::limits::MIGRATION_PART_ARGS;
use crate::shard::log_entry::{Record, Records};
use crate::shard::write::cross_engine::may_span_engines;
use crate::shard::{CommandBatch, Shard};
use crate::storage::StorageResult;
use crate::storage::hash::ClockCursor;
use crate::storage::store::{SlotImage, Store};
use crate::types::{SlotSet, UnixMs};

/// How long the image is read ahead before each part.
const READ_AHEAD: Duration = Duration::from_millis(20);

/// A copy in progress. A shard has at most one, which captures writes until it is dropped.
pub(crate) struct SlotCopy {
    shard: Arc<Shard>,
    /// `None` once it has been read completely.
    pub(super) image: Option<SlotImage>,
    /// Chunks of the image that were read ahead. Used only if the image includes a B+ tree.
    pub(super) spool: Option<Spool>,
    /// The slots and position from which the keys' access clocks, used for eviction, remain to be sent after the image.
    clocks: Option<(SlotSet, ClockCursor)>,
}

impl Shard {
    /// Takes an image of some slots without capturing later writes. Blocks until the store is free. Returns `None` if
    /// the shard is out of service.
    pub(crate) fn slot_image(&self, slots: &SlotSet) -> StorageResult<Option<SlotImage>> {
        let mut store = self.store.write();
        (!self.lifecycle.is_out_of_service()).then(|| store.slot_image(slots)).transpose()
    }

    /// Returns whether a batch should run as a transaction instead, because a write combines keys inside and outside
    /// the slots being copied. Executed here, it might force the copy to send the values whole.
    #[inline]
    pub(crate) fn turns_away(&self, batch: &CommandBatch) -> bool {
        self.slots.is_copying() && self.straddles_copy(batch)
    }

    #[cold]
    fn straddles_copy(&self, batch: &CommandBatch) -> bool {
        // WATCH and blocking commands are exempt: as transactions they would lose their watch or queue position.
        if batch.condition.is_some() || self.slots.holdings.read().owned().is_all() {
            return false;
        }
        let (mut records, mut args) = (Records::over(&batch.log), Vec::new());
        while let Ok(Some(Record::Command { .. })) = records.next(&mut args) {
            let spec = args.first().and_then(|name| find(name));
            if let Some(spec) = spec.filter(|spec| may_span_engines(spec) && !spec.flags.has(Flags::BLOCKING))
                && self.slots.with_capture(|capture| capture.is_straddled_by(spec, &args)) == Some(true)
            {
                return true;
            }
        }
        false
    }
}

impl SlotCopy {
    /// Starts a copy of `slots`, blocking until the store is free. Returns `None` if the shard does not own them, is
    /// out of service or has another copy.
    pub(crate) fn begin(shard: &Arc<Shard>, slots: &SlotSet) -> StorageResult<Option<Self>> {
        let mut store = shard.store.write();
        let mut capture = shard.slots.capture.lock();
        if capture.is_some() || !slots.is_subset(store.owned()) || shard.lifecycle.is_out_of_service() {
            return Ok(None);
        }
        let image = store.slot_image(slots)?;
        *capture = Some(Capture::new(slots.clone(), shard.time.applied()));
        shard.slots.is_copying.store(true, Relaxed);
        drop((capture, store));
        let spool = image.pins_pages().then(|| Spool::create_in(&shard.slots.dir)).transpose().unwrap_or_else(|error| {
            tracing::warn!(shard = shard.id.0, %error, "cannot read the slots ahead; the B+ tree's file may grow while they migrate");
            None
        });
        let clocks = Some((slots.clone(), ClockCursor::default()));
        Ok(Some(Self { shard: Arc::clone(shard), image: Some(image), spool, clocks }))
    }

    /// Returns the next part of the image, then of the access clocks, or `None` after the last. May block on the disk.
    pub(crate) fn next_of_image(&mut self) -> StorageResult<Option<Vec<u8>>> {
        self.read_ahead()?;
        let spooled = self.spool.as_mut().map_or(Ok(None), Spool::pop)?;
        let chunk = match spooled {
            Some(chunk) => Some(chunk),
            None => Self::read(&mut self.image, &self.shard)?,
        };
        if chunk.is_none() {
            self.spool = None;
        }
        Ok(chunk.map(|chunk| [&[IMAGE], &chunk[..]].concat()).or_else(|| self.next_of_clocks()))
    }

    fn next_of_clocks(&mut self) -> Option<Vec<u8>> {
        let mut part = vec![CLOCKS];
        while part.len() == 1 {
            let (slots, cursor) = self.clocks.take()?;
            let next = self.shard.store.read().hash_engine().write_clocks(&slots, cursor, &mut part);
            self.clocks = next.map(|cursor| (slots, cursor));
        }
        Some(part)
    }

    /// Reads chunks into the spool, if there is one and the disk has space. Other engines' chunks precede the B+
    /// tree's, so they are spooled too.
    fn read_ahead(&mut self) -> StorageResult<()> {
        let Some(spool) = &mut self.spool else { return Ok(()) };
        let (until, mut count) = (clock::instant() + READ_AHEAD, 0);
        // Each part consumes one chunk, so at least two must be read to get ahead.
        while (count < 2 || clock::instant() < until)
            && spool.has_room()
            && let Some(chunk) = Self::read(&mut self.image, &self.shard)?
        {
            spool.push(chunk);
            count += 1;
        }
        Ok(())
    }

    /// Reads the next chunk, and closes the image after the last.
    fn read(image: &mut Option<SlotImage>, shard: &Shard) -> StorageResult<Option<Vec<u8>>> {
        let Some(open) = image else { return Ok(None) };
        let chunk = open.next(&|read: &mut dyn FnMut(&Store)| read(&shard.store.read()))?;
        if chunk.is_none() {
            *image = None;
        }
        Ok(chunk)
    }

    pub(crate) fn check(&self) -> Result<(), CopyEnded> {
        self.with_capture(|capture| capture.check())
    }

    /// Returns the next part of captured writes, if any, and the number of bytes left. The part is closed once it has
    /// `args_max` arguments or `MIGRATION_PART_BYTES`. It must be sent after the whole image.
    pub(crate) fn next_of_captured(&self, args_max: usize) -> Result<(Option<Vec<u8>>, usize), CopyEnded> {
        let (mut fragments, left_bytes) = self.with_capture(|capture| capture.take(args_max))?;
        let part = (!fragments.is_empty()).then(|| {
            fragments.insert(0, vec![CAPTURED]);
            fragments.concat()
        });
        Ok((part, left_bytes))
    }

    /// Returns all captured writes, in full-size parts.
    pub(crate) fn take_captured(&self) -> Result<Vec<Vec<u8>>, CopyEnded> {
        let mut parts = Vec::new();
        loop {
            let (part, left_bytes) = self.next_of_captured(MIGRATION_PART_ARGS)?;
            parts.extend(part);
            if left_bytes == 0 {
                return Ok(parts);
            }
        }
    }

    /// Returns the time at which this replica gave the slots away. Nothing is captured after that.
    pub(crate) fn given_at(&self) -> Option<UnixMs> {
        self.with_capture(|capture| capture.given_at())
    }

    fn with_capture<T>(&self, act: impl FnOnce(&mut Capture) -> T) -> T {
        self.shard.slots.with_capture(act).expect("the capture lives as long as its copy")
    }
}

impl Drop for SlotCopy {
    fn drop(&mut self) {
        let mut capture = self.shard.slots.capture.lock();
        *capture = None;
        self.shard.slots.is_copying.store(false, Relaxed);
    }
}
