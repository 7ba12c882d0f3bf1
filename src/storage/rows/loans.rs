//! An engine's files as forks see them: as they were when a key was included.
//!
//! A loan reads the files themselves until the engine writes them. Just before that, the engine pins them for the loan. So most
//! forks cost no pin. The engine owns files and pins, and a loan refers to them weakly: no fork keeps an engine from being closed
//! or replaced. Its reads fail from then on.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::pinned::Pinned;
use super::store::{OrderedStore, VisitRow};
use crate::storage::{StorageError, StorageResult};

/// Most pins of an engine. Each takes one of LMDB's readers, which snapshots need too. The oldest is given up.
const PINS_MAX: usize = 256;

/// The files between two writes; `None` if they could not be pinned.
pub(super) struct Loan(Mutex<Option<Weak<dyn OrderedStore>>>);

/// The loans of an engine.
#[derive(Default)]
pub(super) struct Lender {
    /// That of the files as they are.
    current: Mutex<Weak<Loan>>,
    pins: VecDeque<(Weak<Loan>, Arc<dyn OrderedStore>)>,
}

impl Lender {
    /// A loan of the files as they are.
    pub(super) fn lend(&self, files: &Arc<dyn OrderedStore>) -> Arc<Loan> {
        let mut current = self.current.lock();
        let loan = current.upgrade().unwrap_or_else(|| Arc::new(Loan(Mutex::new(Some(Arc::downgrade(files))))));
        *current = Arc::downgrade(&loan);
        loan
    }

    /// Pins the files if a fork reads them, and lets go of the pins that none does.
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

/// The files of a fork: the rows of some versions, each from its loan, and no others. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Borrowed(Arc<Mutex<BTreeMap<u64, Arc<Loan>>>>);

/// The error of a fork that cannot follow its engine. It does not count as damage.
pub(super) fn outdated() -> StorageError {
    std::io::Error::other("the stored value was replaced while a transaction was using it").into()
}

impl Borrowed {
    /// Whether the rows of a version are shown.
    pub(super) fn has(&self, version: u64) -> bool {
        self.0.lock().contains_key(&version)
    }

    /// Shows the rows of a version.
    pub(super) fn add(&self, version: u64, loan: Arc<Loan>) {
        self.0.lock().insert(version, loan);
    }

    /// The files that have a row, if it is shown.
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

    /// No walk goes over two versions.
    fn walk(&self, start: &[u8], end: &[u8], reverse: bool, visit: &mut VisitRow<'_>) -> StorageResult<()> {
        let Some(files) = self.files_of(start)? else { return Ok(()) };
        let view = files.view()?;
        view.walk(start, end, reverse, visit)
    }
}
