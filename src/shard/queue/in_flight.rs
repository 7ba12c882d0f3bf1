//! Closes entries, and tracks their proposals until they are applied or abandoned.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::command_batch::{Op, Step};
use super::proposal::Proposal;
use super::{Queue, Waiting};
use crate::clock;
use crate::command::events::Notification;
use crate::level::Level;
use crate::ordered::IntoTree;
use crate::shard::log_entry::{
    CLOCK_STEP, Encoder, FULL_KEYSPACES, Header, Marker, SCRIPT_TEXT, UNDOABLE, insert_settings, mark_for_sync,
    set_fence,
};
use crate::shard::scripts::script_texts::Sources;
use crate::types::{ClockStep, UnixMs};

/// Encodes the markers of an entry's undoable requests. A request after its batch's last write needs none.
fn encode_markers(proposal: &Proposal) -> Vec<u8> {
    let (mut encoded, mut ops, mut before) = (Vec::new(), proposal.ops.iter(), 0);
    for batch in &proposal.batches {
        for (_, marker) in batch.markers.iter().filter(|(_, marker)| marker.writes + marker.rest > 0) {
            Marker { before: before + marker.before, ..*marker }.encode(&mut encoded);
        }
        before += ops.by_ref().take(batch.ops).filter(|op| matches!(op, Op::Write { .. })).count() as u64;
    }
    encoded
}

impl Queue {
    /// Closes the oldest gathered entry for the leader of `term`, counts it as in flight, and returns its payload.
    /// `header` is called with the entry's earliest allowed time once nothing more can be added, and returns the
    /// sequence number, time and seed.
    pub(crate) fn take(&self, header: impl FnOnce(UnixMs) -> (u64, UnixMs, u64), term: u64) -> Option<Vec<u8>> {
        let entry = self.waiting.lock().pop_front()?;
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        self.room.notify_waiters();
        *self.last_sizes.lock() = entry.sizes();
        let header = header(entry.not_before);
        Some(self.close(entry, header, term))
    }

    pub(super) fn close(&self, entry: Waiting, (sequence, now, mut seed): (u64, UnixMs, u64), term: u64) -> Vec<u8> {
        let Waiting { mut log, sweeps, must_sync, mut proposal, .. } = entry;
        let sources = proposal.batches.iter().flat_map(|batch| &batch.sources);
        let new = sources.filter(|source| !self.texts.lock().will_have(&source.id));
        let new: Sources = new.map(|source| (source.id, Arc::clone(source))).into_map();
        if !new.is_empty() {
            insert_settings(&mut log, SCRIPT_TEXT, new.values().map(|source| &*source.text));
        }
        if proposal.batches.iter().any(|batch| !batch.markers.is_empty()) {
            insert_settings(&mut log, UNDOABLE, [&encode_markers(&proposal)[..]].into_iter());
        }
        if proposal.batches.iter().any(|batch| !batch.sources.is_empty()) {
            seed = self.reserve_microseconds(now, seed, proposal.ops.len());
            let full = self.settings.lock().full_keyspaces.encode();
            if !full.is_empty() {
                insert_settings(&mut log, FULL_KEYSPACES, [&full[..]].into_iter());
            }
        }
        let step = clock::step();
        if step != ClockStep::NONE {
            insert_settings(&mut log, CLOCK_STEP, [itoa::Buffer::new().format(step.0).as_bytes()].into_iter());
        }
        if self.knows_locks() {
            self.append_forgets(&mut log);
        }
        Header { level: Level::in_force(), now, seed, origin: self.origin, sequence }.write(&mut log);
        set_fence(&mut log, term);
        if must_sync {
            mark_for_sync(&mut log);
        }
        if sweeps {
            Encoder(&mut log).expire(now, self.sweep_max_keys.load(Ordering::Relaxed));
        }
        // The log caches the payload and accounts only for its length, so drop excess capacity.
        if log.capacity() > 2 * log.len() {
            log.shrink_to_fit();
        }
        proposal.sequence = sequence;
        proposal.moments.closed = Some(clock::instant());
        self.proposals_in_flight.lock().push_back(proposal);
        log
    }

    /// Attaches events to the last closed entry, to be published when it is applied. Call before proposing the entry.
    pub(crate) fn attach_notifications(&self, notifications: Vec<Notification>, messages: Vec<Step>) {
        if let Some(proposal) = self.proposals_in_flight.lock().back_mut() {
            (proposal.notifications, proposal.messages) = (notifications, messages);
        }
    }

    /// Modifies the proposal of an entry that is closed but not yet proposed.
    pub(crate) fn with_proposal<T>(&self, sequence: u64, change: impl FnOnce(&mut Proposal) -> T) -> Option<T> {
        self.proposals_in_flight.lock().back_mut().filter(|proposal| proposal.sequence == sequence).map(change)
    }

    /// Returns the number of closed entries whose result raft has not reported yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Acquire)
    }

    pub(crate) fn entry_done(&self) {
        self.in_flight.fetch_sub(1, Ordering::AcqRel);
        if !self.is_empty() {
            self.changed.notify_one();
        }
    }

    pub(crate) fn is_own(&self, header: &Header) -> bool {
        header.origin == self.origin
    }

    /// Removes and returns the proposal of an entry that is being applied, if this process proposed it.
    pub(crate) fn claim(&self, header: &Header) -> Option<Proposal> {
        if !self.is_own(header) {
            return None;
        }
        let mut proposals_in_flight = self.proposals_in_flight.lock();
        let position = proposals_in_flight.iter().position(|proposal| proposal.sequence == header.sequence)?;
        proposals_in_flight.remove(position)
    }

    /// Removes and returns the proposal with this sequence number, if it was not applied.
    pub(crate) fn abandon(&self, sequence: u64) -> Option<Proposal> {
        let mut proposals_in_flight = self.proposals_in_flight.lock();
        let position = proposals_in_flight.iter().position(|proposal| proposal.sequence == sequence)?;
        proposals_in_flight.remove(position)
    }

    /// Removes and returns all unapplied proposals. The caller reports an unknown outcome to their clients.
    pub(crate) fn abandon_all(&self) -> Vec<Proposal> {
        self.proposals_in_flight.lock().drain(..).collect()
    }
}
