//! A replica's side of the scrub, a background check for corruption: verifies files, and digests slots at a log entry.
//!
//! ```text
//! setting "scrub" = id u64 | first slot u16 | last slot u16       little-endian; since level 5
//! ```
//!
//! An entry with this setting changes nothing. Each replica that applies it freezes those slots as of that entry, and
//! digests them on another thread, using the entry's time for expiry. So identical replicas get identical digests,
//! whenever they apply the entry.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::Recovery;
use crate::clock;
use crate::codec::{Decode, Encode};
use crate::limits::THREAD_STACK_BYTES;
use crate::runtime;
use crate::shard::Shard;
use crate::shard::log_entry::{Encoder, settings_of};
use crate::storage::digest::Digest;
use crate::storage::slot_digest::SlotDigest;
use crate::storage::{EngineKind, StorageError, StorageResult};
use crate::types::{LogIndex, SLOT_COUNT, Slot, SlotSet, UnixMs};

const SETTING: &[u8] = b"scrub";
/// The number of bytes read between two checks of the rate limit.
const STEP_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) enum DigestState {
    /// The replica has not started this digest, or a newer one has replaced it.
    #[default]
    Unknown,
    Running,
    /// The replica cannot compute this digest.
    Unavailable,
    /// The digest, and the number of bytes read for it.
    Done(Digest, u64),
}

/// The ID and state of the latest digest. A newer request cancels an older one.
#[derive(Default)]
pub(in crate::shard) struct Digests(Mutex<(u64, DigestState)>);

fn parse(value: &[u8]) -> Option<(u64, SlotSet)> {
    let (id, &[a, b, c, d]) = value.split_first_chunk()? else { return None };
    let (first, last) = (u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]));
    (last < SLOT_COUNT).then(|| (u64::from_le_bytes(*id), SlotSet::range(Slot(first), Slot(last))))
}

fn cancelled() -> StorageError {
    io::Error::from(io::ErrorKind::Interrupted).into()
}

impl Shard {
    /// On the leader, asks all replicas to digest a range of slots. Returns the digest's ID once the entry is applied.
    pub(crate) async fn request_digest(&self, first: Slot, last: Slot) -> Option<u64> {
        if !self.leads() || self.space.is_full() {
            return None;
        }
        let id = clock::entropy();
        let value = [&id.to_le_bytes()[..], &first.0.to_le_bytes(), &last.0.to_le_bytes()].concat();
        let ask = move |_: &_, _, encoder: &mut Encoder<'_>| encoder.setting(SETTING, &value);
        self.queue.write_decided(ask).await.then_some(id)
    }

    /// Starts the digest that an entry requests, if any. The state machine calls this right after applying the entry.
    pub(in crate::shard) fn digest_if_asked(self: &Arc<Self>, index: LogIndex, now: UnixMs, payload: &[u8]) {
        let mut request = None;
        let read = settings_of(payload, |name, value| {
            if name == SETTING {
                request = parse(value);
            }
        });
        let (Ok(()), Some((id, slots))) = (read, request) else { return };
        // Skip digests during a replay, because no leader waits for them.
        if index <= self.applied.log_end_at_start() || self.group.get().is_none() {
            return;
        }
        let begun = crate::runtime::block_in_place(|| {
            let mut store = self.store.write();
            // An engine whose files are ahead of the log would show a later state.
            let is_comparable = store.ahead_until() == 0 && !self.lifecycle.is_out_of_service();
            is_comparable.then(|| SlotDigest::begin(&mut store, &slots, now).ok()).flatten()
        });
        self.reads.note_free();
        *self.recovery.integrity.digests.0.lock() = (id, DigestState::Running);
        let shard = Arc::clone(self);
        let thread = std::thread::Builder::new().name("kvorum-scrub".to_owned()).stack_size(THREAD_STACK_BYTES);
        let spawned = begun.and_then(|begun| {
            let work = move || {
                let state = catch_unwind(AssertUnwindSafe(|| shard.finish_digest(id, begun)));
                shard.recovery.set_digest_state(id, state.unwrap_or(DigestState::Unavailable));
            };
            thread.spawn(work).ok()
        });
        if spawned.is_none() {
            self.recovery.set_digest_state(id, DigestState::Unavailable);
        }
    }

    fn finish_digest(&self, id: u64, begun: SlotDigest) -> DigestState {
        let is_cancelled =
            || self.lifecycle.is_out_of_service() || self.recovery.digest_state(id) != DigestState::Running;
        let (mut total, mut unpaid) = (0, 0);
        let digest = begun.finish(&|read| read(&self.store.read()), &mut |bytes, is_urgent| {
            total += bytes as u64;
            unpaid += bytes;
            let may_go_on = match is_urgent || unpaid < STEP_BYTES {
                true => !is_cancelled(),
                false => self.counters.scrub.pace(std::mem::take(&mut unpaid), is_cancelled),
            };
            if may_go_on { Ok(()) } else { Err(cancelled()) }
        });
        match digest {
            // The leader waits for the result, so the slowest node's rate limit applies to all.
            Ok(digest) if self.counters.scrub.pace(unpaid, is_cancelled) => DigestState::Done(digest, total),
            Ok(_) => DigestState::Unavailable,
            Err(error) => {
                self.scrub_failed(&error);
                DigestState::Unavailable
            }
        }
    }

    /// Reads all rows in the engines' files at the scrub's rate, and reports damage.
    pub(crate) async fn verify_engines(self: &Arc<Self>) {
        for kind in [EngineKind::Lsm, EngineKind::BTree] {
            let mut next = Some(Vec::new());
            while let Some(start) = next.filter(|_| self.recovery.damage().is_none()) {
                let shard = Arc::clone(self);
                let step = move || shard.verify_step(kind, &start).inspect_err(|error| shard.scrub_failed(error));
                next = runtime::run_blocking(step).await.ok().and_then(Result::ok).flatten();
            }
        }
    }

    /// Verifies one step's worth of rows, and returns where the next step starts.
    fn verify_step(&self, kind: EngineKind, start: &[u8]) -> StorageResult<Option<Vec<u8>>> {
        let is_cancelled = || self.lifecycle.is_out_of_service();
        let check = self.store.read().check_files(kind)?;
        let Some(check) = check.filter(|_| !is_cancelled()) else { return Ok(None) };
        let verified = check.verify(start, STEP_BYTES)?;
        let may_go_on = self.counters.scrub.pace(verified.bytes, is_cancelled);
        Ok(verified.next.filter(|_| may_go_on))
    }

    fn scrub_failed(&self, error: &StorageError) {
        if self.lifecycle.is_out_of_service() {
            return;
        }
        if error.is_damage() {
            self.report_damage(&error.to_string());
        } else if !matches!(error, StorageError::Io(error) if error.kind() == io::ErrorKind::Interrupted) {
            tracing::warn!(shard = self.id.0, %error, "the scrub cannot read this replica; the next pass tries again");
        }
    }
}

impl Recovery {
    pub(crate) fn digest_state(&self, id: u64) -> DigestState {
        let (latest, state) = *self.integrity.digests.0.lock();
        if latest == id { state } else { DigestState::Unknown }
    }

    fn set_digest_state(&self, id: u64, state: DigestState) {
        let mut latest = self.integrity.digests.0.lock();
        if latest.0 == id {
            latest.1 = state;
        }
    }

    /// Returns true on the first call after the files were opened, so that the scrub verifies them.
    pub(crate) fn take_unverified(&self) -> bool {
        self.integrity.is_unverified.swap(false, Relaxed)
    }

    pub(crate) fn dir(&self) -> &std::path::Path {
        &self.integrity.dir
    }
}
