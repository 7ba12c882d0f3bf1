//! A shard's side of slot migration. See `docs/internals/resharding.md` for the protocol.

mod capture;
mod copy;
mod failed_parts;
mod holdings;
#[cfg(test)]
mod model;
mod narrowing;
mod redo;
mod spool;
mod steps;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

pub(crate) use capture::CopyEnded;
pub(super) use capture::{Capture, Write};
pub(crate) use copy::SlotCopy;
pub(super) use failed_parts::FailedParts;
pub(crate) use holdings::{Answer, Claim, Holdings, Migration, MigrationId, Step};
pub(crate) use steps::is_of_image;

use super::events::Events;
use super::events::key_events::KeyEvent;
use super::log_entry::Header;
use super::queue::Settings;
use crate::limits::TAKE_WAIT_MAX;
use crate::storage::store::Store;
use crate::types::{ShardId, Slot, SlotSet};

pub struct Slots {
    /// Changed only under the store's write lock.
    holdings: RwLock<Holdings>,
    /// The shard's initial holdings, which snapshots do not include.
    first: RwLock<Holdings>,
    changed: watch::Sender<()>,
    /// The incoming migrations whose source has announced the hand-over.
    announced: Mutex<Vec<MigrationId>>,
    /// The incoming migrations for which this replica failed to apply a part.
    spoilt: Mutex<Vec<MigrationId>>,
    /// The durable record of those failed parts, for a replay.
    failed_parts: Mutex<FailedParts>,
    /// Lock order: the store first, then this.
    capture: Mutex<Option<Capture>>,
    /// Whether `capture` is set. It turns true only under the store's write lock.
    is_copying: AtomicBool,
    /// The replica's directory, in which a copy of slots buffers its image.
    dir: PathBuf,
}

impl Slots {
    pub(super) fn new(first: Holdings, failed_parts: FailedParts, dir: PathBuf) -> Self {
        Self {
            holdings: RwLock::new(first.clone()),
            first: RwLock::new(first),
            changed: watch::Sender::new(()),
            announced: Mutex::default(),
            spoilt: Mutex::default(),
            failed_parts: Mutex::new(failed_parts),
            capture: Mutex::default(),
            is_copying: AtomicBool::new(false),
            dir,
        }
    }

    /// Called before each entry is applied. Returns whether its writes must be captured.
    #[inline]
    pub(super) fn begin_entry(&self, header: &Header, settings: &Settings) -> bool {
        self.is_copying.load(Relaxed)
            && self.with_capture(|capture| capture.begin_entry(header, settings)) == Some(true)
    }

    #[cold]
    pub(super) fn with_capture<T>(&self, act: impl FnOnce(&mut Capture) -> T) -> Option<T> {
        self.capture.lock().as_mut().map(act)
    }

    /// Encodes the holdings and `spoilt` for a snapshot. Returns `None` while the holdings are still the initial ones.
    pub(super) fn encode(&self) -> std::io::Result<Option<Vec<u8>>> {
        let holdings = self.holdings.read();
        (*holdings != *self.first.read()).then(|| crate::codec::encode(&(&*holdings, &*self.spoilt.lock()))).transpose()
    }

    /// Replaces the holdings with those of a snapshot.
    pub(super) fn restore(&self, store: &mut Store, read: Option<(Holdings, Vec<MigrationId>)>, events: &Events) {
        self.with_capture(|capture| capture.abort_copy("a snapshot has replaced the keys"));
        let (holdings, spoilt) = read.unwrap_or_else(|| (self.first.read().clone(), Vec::new()));
        let lost = store.owned().difference(holdings.owned());
        *self.holdings.write() = holdings;
        *self.spoilt.lock() = spoilt;
        self.propagate_holdings(store);
        if !lost.is_empty() {
            events.tell(KeyEvent::Given(&lost));
        }
    }

    /// Propagates the current holdings to the store, and notifies waiters.
    fn propagate_holdings(&self, store: &mut Store) {
        let holdings = self.holdings.read();
        store.set_slots(holdings.owned().clone(), holdings.hidden(), !holdings.given().is_empty());
        store.set_arrivals(holdings.arrivals().flat_map(|(_, migration, _)| migration.slots.iter()).collect());
        let is_arriving = |id: &MigrationId| holdings.arrivals().any(|(_, migration, _)| migration.id == *id);
        self.announced.lock().retain(is_arriving);
        self.spoilt.lock().retain(is_arriving);
        self.changed.send_replace(());
    }

    /// Records that an incoming migration's source is about to hand over. Returns `Refused` for an unknown migration.
    pub(crate) fn announce(&self, id: MigrationId) -> Answer {
        let holdings = self.holdings.read();
        if !holdings.arrivals().any(|(_, migration, _)| migration.id == id) {
            return Answer::Refused;
        }
        self.announced.lock().push(id);
        Answer::Done
    }

    pub(crate) fn has_first_holdings(&self) -> bool {
        *self.holdings.read() == *self.first.read()
    }

    pub(super) fn first_slots(&self) -> SlotSet {
        self.first.read().owned().clone()
    }

    /// Replaces the initial slots of a shard that has never taken part in a migration.
    pub(super) fn begin_with(&self, store: &mut Store, first: Holdings) {
        {
            // Change both under one lock, or a concurrent snapshot would see them differ and store the holdings.
            let mut holdings = self.holdings.write();
            *self.first.write() = first.clone();
            *holdings = first;
        }
        store.join_cluster();
        self.propagate_holdings(store);
    }

    pub(crate) fn holdings(&self) -> Holdings {
        self.holdings.read().clone()
    }

    /// Returns the owned slots in this replica's applied state.
    pub(crate) fn owned(&self) -> SlotSet {
        self.holdings.read().owned().clone()
    }

    pub(crate) fn has_leftover_slots(&self) -> bool {
        !self.holdings.read().leftover().is_empty()
    }

    /// Returns whether the shard owns a slot in this replica's applied state.
    pub(crate) fn owns(&self, slot: Slot) -> bool {
        self.holdings.read().owned().contains(slot)
    }

    /// See [`Holdings::sent_to`].
    pub(crate) fn sent_to(&self, slot: Slot) -> Option<ShardId> {
        self.holdings.read().sent_to(slot)
    }

    /// Returns whether a slot is arriving, and its source has announced the hand-over to this replica.
    pub(crate) fn is_about_to_take(&self, slot: Slot) -> bool {
        let holdings = self.holdings.read();
        let mut arrivals = holdings.arrivals().map(|(_, migration, _)| migration);
        arrivals.any(|migration| migration.slots.contains(slot) && self.announced.lock().contains(&migration.id))
    }

    /// Returns a receiver that is notified of every later change to the holdings, except for received parts.
    pub(crate) fn holdings_changed(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Waits, with a timeout, for announced hand-overs of `slots` to this shard. Returns whether it then owns them all.
    pub(super) async fn wait_for_take(&self, slots: &[Slot]) -> bool {
        let mut changed = self.holdings_changed();
        let taking =
            async { while slots.iter().any(|&slot| self.is_about_to_take(slot)) && changed.changed().await.is_ok() {} };
        // The timeout is needed because the source may lose its leader before it gives the slots.
        let _ = tokio::time::timeout(TAKE_WAIT_MAX, taking).await;
        slots.iter().all(|&slot| self.owns(slot))
    }

    /// Returns whether this replica is copying slots. A new leader would have to restart the copy.
    pub(crate) fn is_copying(&self) -> bool {
        self.is_copying.load(Relaxed)
    }

    /// Aborts incoming migrations, and the copy unless its slots were given, because an operation affects all keys.
    #[cold]
    pub(super) fn end_copies(&self, store: &mut Store, why: &'static str) {
        self.with_capture(|capture| capture.abort_copy(why));
        self.decline_arrivals(store);
    }

    /// Aborts all incoming migrations, even those whose source has already given the slots.
    #[cold]
    pub(super) fn decline_arrivals(&self, store: &mut Store) {
        if self.holdings.read().arrivals().next().is_some() {
            self.holdings.write().decline_all();
            self.propagate_holdings(store);
        }
    }
}
