//! A shard's part in the migration of slots. `docs/internals/migration.md` tells the whole.

mod capture;
mod copy;
mod failed_parts;
mod holdings;
#[cfg(test)]
mod model;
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

pub use capture::CopyEnded;
pub(super) use capture::{Capture, Write};
pub use copy::SlotCopy;
pub(super) use failed_parts::FailedParts;
pub use holdings::{Answer, Claim, Holdings, Migration, MigrationId, Step};
pub use steps::is_of_image;

use super::events::Events;
use super::events::key_events::KeyEvent;
use super::log_entry::Header;
use super::queue::Settings;
use crate::limits::TAKE_WAIT_MAX;
use crate::storage::store::Store;
use crate::types::{ShardId, Slot, SlotSet};

/// What a replica knows of its slots.
pub struct Slots {
    /// Only the machine changes them, with the store's write lock.
    holdings: RwLock<Holdings>,
    /// The holdings with which the shard began. A snapshot does not hold these.
    first: RwLock<Holdings>,
    changed: watch::Sender<()>,
    /// The arrivals whose source is about to give them.
    announced: Mutex<Vec<MigrationId>>,
    /// The arrivals of which this replica could not execute a part.
    spoilt: Mutex<Vec<MigrationId>>,
    /// The parts that have spoilt them, for a replay.
    failed_parts: Mutex<FailedParts>,
    /// To be locked after the store.
    capture: Mutex<Option<Capture>>,
    /// There is a capture. It becomes true only under the store's write lock.
    is_copying: AtomicBool,
    /// The replica's directory, for the spool of a copy.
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

    /// Notes the entry that is applied next. Returns whether its writes are to be captured.
    #[inline]
    pub(super) fn begin_entry(&self, header: &Header, settings: &Settings) -> bool {
        self.is_copying.load(Relaxed)
            && self.with_capture(|capture| capture.begin_entry(header, settings)) == Some(true)
    }

    /// Does something with the capture, if there is one.
    #[cold]
    pub(super) fn with_capture<T>(&self, act: impl FnOnce(&mut Capture) -> T) -> Option<T> {
        self.capture.lock().as_mut().map(act)
    }

    /// The holdings and the spoilt arrivals, for a snapshot; `None` while they are the first ones.
    pub(super) fn encode(&self) -> std::io::Result<Option<Vec<u8>>> {
        let holdings = self.holdings.read();
        (*holdings != *self.first.read()).then(|| crate::codec::encode(&(&*holdings, &*self.spoilt.lock()))).transpose()
    }

    /// Takes over the holdings of a snapshot.
    pub(super) fn restore(&self, store: &mut Store, read: Option<(Holdings, Vec<MigrationId>)>, events: &Events) {
        self.with_capture(|capture| capture.overtake("a snapshot has replaced the keys"));
        let (holdings, spoilt) = read.unwrap_or_else(|| (self.first.read().clone(), Vec::new()));
        let lost = store.owned().difference(holdings.owned());
        *self.holdings.write() = holdings;
        *self.spoilt.lock() = spoilt;
        self.show_holdings(store);
        if !lost.is_empty() {
            events.tell(KeyEvent::Given(&lost));
        }
    }

    /// Tells the store, and all who wait, what the holdings have become.
    fn show_holdings(&self, store: &mut Store) {
        let holdings = self.holdings.read();
        store.set_slots(holdings.owned().clone(), holdings.hidden(), !holdings.given().is_empty());
        store.set_arrivals(holdings.arrivals().flat_map(|(_, migration, _)| migration.slots.iter()).collect());
        let is_arriving = |id: &MigrationId| holdings.arrivals().any(|(_, migration, _)| migration.id == *id);
        self.announced.lock().retain(is_arriving);
        self.spoilt.lock().retain(is_arriving);
        self.changed.send_replace(());
    }

    /// Notes that the source of an arrival is about to give it. It is refused if there is no such arrival.
    pub fn announce(&self, id: MigrationId) -> Answer {
        let holdings = self.holdings.read();
        if !holdings.arrivals().any(|(_, migration, _)| migration.id == id) {
            return Answer::Refused;
        }
        self.announced.lock().push(id);
        Answer::Done
    }

    /// Whether no step has changed the holdings yet.
    pub fn has_first_holdings(&self) -> bool {
        *self.holdings.read() == *self.first.read()
    }

    /// The slots with which the shard began.
    pub(super) fn first_slots(&self) -> SlotSet {
        self.first.read().owned().clone()
    }

    /// Replaces the first slots of a shard that has taken part in no migration.
    pub(super) fn begin_with(&self, store: &mut Store, first: Holdings) {
        {
            // Both at once: a snapshot would hold holdings that differ from the first ones.
            let mut holdings = self.holdings.write();
            *self.first.write() = first.clone();
            *holdings = first;
        }
        store.join_cluster();
        self.show_holdings(store);
    }

    /// A copy of the holdings, as far as this replica has applied its log.
    pub fn holdings(&self) -> Holdings {
        self.holdings.read().clone()
    }

    /// The slots that the shard owns, as far as this replica has applied its log.
    pub fn owned(&self) -> SlotSet {
        self.holdings.read().owned().clone()
    }

    /// Whether this replica has keys of slots that are about to be removed.
    pub fn has_leftover_slots(&self) -> bool {
        !self.holdings.read().leftover().is_empty()
    }

    /// Whether the shard owns a slot, as far as this replica has applied its log.
    pub fn owns(&self, slot: Slot) -> bool {
        self.holdings.read().owned().contains(slot)
    }

    /// See [`Holdings::sent_to`].
    pub fn sent_to(&self, slot: Slot) -> Option<ShardId> {
        self.holdings.read().sent_to(slot)
    }

    /// Whether a slot is arriving, and its source has told this replica that the hand-over begins.
    pub fn is_about_to_take(&self, slot: Slot) -> bool {
        let holdings = self.holdings.read();
        let mut arrivals = holdings.arrivals().map(|(_, migration, _)| migration);
        arrivals.any(|migration| migration.slots.contains(slot) && self.announced.lock().contains(&migration.id))
    }

    /// Is marked as changed whenever the holdings change from now on.
    pub fn holdings_changed(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Waits, with a timeout, while any of the slots is being handed over to this shard. Returns whether it owns all of them
    /// then.
    pub(super) async fn wait_for_take(&self, slots: &[Slot]) -> bool {
        let mut changed = self.holdings_changed();
        let taking =
            async { while slots.iter().any(|&slot| self.is_about_to_take(slot)) && changed.changed().await.is_ok() {} };
        // The source may have lost its leader before it gave them.
        let _ = tokio::time::timeout(TAKE_WAIT_MAX, taking).await;
        slots.iter().all(|&slot| self.owns(slot))
    }

    /// Whether this replica is copying slots. Another leader would have to begin again.
    pub fn is_copying(&self) -> bool {
        self.is_copying.load(Relaxed)
    }

    /// Ends the migrations that have not handed over, because something happens to all keys.
    #[cold]
    pub(super) fn end_copies(&self, store: &mut Store, why: &'static str) {
        self.with_capture(|capture| capture.overtake(why));
        self.decline_arrivals(store);
    }

    /// Ends the migrations to this shard that have not handed over.
    #[cold]
    pub(super) fn decline_arrivals(&self, store: &mut Store) {
        if self.holdings.read().arrivals().next().is_some() {
            self.holdings.write().decline_all();
            self.show_holdings(store);
        }
    }
}
