//! Lets forks read an engine's files as they were when a key was included in the fork.
//!
//! A *loan* reads the live files until the engine next writes to them. Just before that write, the engine pins a
//! snapshot for the loan, so most forks need no snapshot. The engine owns the files and the pins, and a loan holds only
//! a weak reference. A fork therefore cannot keep an engine from being closed or replaced; its reads fail from then on.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::pinned::Pinned;
use super::store::{OrderedStore, VisitRow};
use crate::storage::{StorageError, StorageResult};

/// Maximum pins per engine; the oldest is dropped first. Each takes an LMDB reader slot, which snapshots also need.
const PINS_MAX: usize = 256;

/// Read access to the files as they were between two writes. `None` if pinning them failed, or the engine was closed.
pub(super) struct Loan(Mutex<Option<Weak<dyn OrderedStore>>>);

#[derive(Default)]
pub(super) struct Lender {
    /// The loan for the current state of the files.
    current: Mutex<Weak<Loan>>,
    pins: VecDeque<(Weak<Loan>, Arc<dyn OrderedStore>)>,
}

impl Lender {
    pub(super) fn lend(&self, files: &Arc<dyn OrderedStore>) -> Arc<Loan> {
        let mut current = self.current.lock();
        let loan = current.upgrade().unwrap_or_else(|| Arc::new(Loan(Mutex::new(Some(Arc::downgrade(files))))));
        *current = Arc::downgrade(&loan);
        loan
    }

    /// Pins the files if a fork has a loan of their current state, and drops the pins that no fork uses.
    pub(super) fn before_write(&mut self, files: &dyn OrderedStore) {
        self.pins.retain(|(loan, _)| loan.strong_count() > 0);
        let Some(loan) = std::mem::take(self.current.get_mut()).upgrade() else { return };
        if self.pins.len() == PINS_MAX {
            self.pins.pop_front();
        }
        let pin: Option<Arc<dyn OrderedStore>> = files.pin().ok().map(Arc::from);
        *loan.0.lock() = pin.as_ref().map(Arc::downgrade);
        self.pins.extend(pin.map(|pin| (Arc::downgrade(&loan), pin)));
    }
}

impl Drop for Lender {
    fn drop(&mut self) {
        if let Some(loan) = self.current.get_mut().upgrade() {
            *loan.0.lock() = None;
        }
    }
}

/// A fork's substitute for files: exposes only the rows of certain versions, each through its loan. Clones share state.
#[derive(Clone, Default)]
pub(super) struct Borrowed(Arc<Mutex<BTreeMap<u64, Arc<Loan>>>>);

/// Returns the error for a fork whose source data is no longer available. It does not count as damage.
pub(super) fn outdated() -> StorageError {
    std::io::Error::other("the stored value was replaced while a transaction was using it").into()
}

impl Borrowed {
    pub(super) fn has(&self, version: u64) -> bool {
        self.0.lock().contains_key(&version)
    }

    /// Makes the rows of the collection with this version readable through `loan`.
    pub(super) fn add(&self, version: u64, loan: Arc<Loan>) {
        self.0.lock().insert(version, loan);
    }

    /// Returns the files to read a row from, or `None` if the row is not exposed.
    fn files_of(&self, row: &[u8]) -> StorageResult<Option<Arc<dyn OrderedStore>>> {
        let [b'E' | b'N', rest @ ..] = row else { return Ok(None) };
        let Some(version) = rest.first_chunk::<8>() else { return Ok(None) };
        let loans = self.0.lock();
        let Some(loan) = loans.get(&u64::from_be_bytes(*version)) else { return Ok(None) };
        let files = loan.0.lock().as_ref().and_then(Weak::upgrade);
        files.map(Some).ok_or_else(outdated)
    }
}

impl Pinned for Borrowed {
    fn get(&self, row: &[u8], found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        let Some(files) = self.files_of(row)? else { return Ok(()) };
        let view = files.view()?;
        view.get(row, found)
    }

    /// No scan spans two versions, so `start` determines the loan.
    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let Some(files) = self.files_of(start)? else { return Ok(()) };
        let view = files.view()?;
        view.walk(start, end, reverse, visit)
    }
}
