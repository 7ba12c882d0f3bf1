//! Counts the keys of a database by class, so that eviction knows their bytes and finds them without a search.
//!
//! A key's class follows from the longest metered prefix that it has, and from whether it expires. Class 0 has neither a prefix
//! nor an expiry. It is not counted: it is the rest. So a plain SET costs nothing here.
//!
//! Every database meters the prefixes of all keyspaces, since SWAPDB can give it any number.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::types::eviction::Amount;
use crate::types::prefixes::PrefixIndex;
use crate::types::{Db, SLOT_COUNT, Slot};

/// Slots that share one word of the database's bitmap and one count of keys.
pub(super) const GROUP: usize = 64;
/// Number of such groups.
pub(super) const GROUPS: usize = SLOT_COUNT as usize / GROUP;

/// The censuses that this process has made.
static CENSUSES: AtomicU64 = AtomicU64::new(0);

pub(super) type Prefixes = Arc<PrefixList>;

/// Metered prefixes. None is empty.
#[derive(Default)]
pub(super) struct PrefixList {
    list: Vec<Vec<u8>>,
    index: PrefixIndex,
}

impl PrefixList {
    pub(super) fn new<'p>(prefixes: impl Iterator<Item = &'p [u8]>) -> Self {
        let mut list: Vec<Vec<u8>> = prefixes.filter(|prefix| !prefix.is_empty()).map(<[u8]>::to_vec).collect();
        list.sort_unstable();
        list.dedup();
        Self { index: PrefixIndex::new(list.iter().map(|prefix| (Db(0), &prefix[..]))), list }
    }

    pub(super) fn class_count(&self) -> usize {
        2 * (self.list.len() + 1)
    }

    /// The prefix of a class, and whether its keys expire.
    pub(super) fn meaning(&self, class: usize) -> (&[u8], bool) {
        ((class / 2).checked_sub(1).map_or(&[][..], |position| &self.list[position]), class % 2 == 1)
    }
}

/// A moment in the life of one census. The default belongs to none.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    census: u64,
    changes: usize,
}

/// The keys of one class.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) amount: Amount,
    /// Keys in each slot. It is empty until the class has had a key.
    pub(super) by_slot: Vec<u32>,
    /// Keys in each group of slots, likewise.
    pub(super) by_group: Vec<u32>,
}

/// The counts of one database.
pub(super) struct Census {
    prefixes: Prefixes,
    pub(super) classes: Vec<Counts>,
    /// The sum of all classes but 0.
    pub(super) counted: Amount,
    pub(super) mark: Mark,
    /// The classes of the latest changes, as a ring. It has a place for each class, so a reader that has missed more changes can afford
    /// to look at all classes. The length is a power of two.
    changed: Box<[u32]>,
}

impl Census {
    pub(super) fn new(prefixes: Prefixes) -> Self {
        Self {
            classes: (0..prefixes.class_count()).map(|_| Counts::default()).collect(),
            counted: Amount::default(),
            mark: Mark { census: CENSUSES.fetch_add(1, Relaxed) + 1, changes: 0 },
            changed: vec![0; prefixes.class_count().next_power_of_two()].into(),
            prefixes,
        }
    }

    /// The class of a key.
    #[inline]
    pub(super) fn class_of(&self, key: &[u8], expires: bool) -> usize {
        let prefix = if self.prefixes.list.is_empty() { None } else { self.prefixes.index.longest(Db(0), key) };
        prefix.map_or(0, |position| 2 * (position + 1)) + usize::from(expires)
    }

    /// For each class its prefix, and whether its keys expire.
    pub(super) fn meanings(&self) -> impl Iterator<Item = (&[u8], bool)> {
        (0..self.classes.len()).map(|class| self.prefixes.meaning(class))
    }

    /// The classes that may have changed since a mark, with repetitions. `None` stands for all.
    pub(super) fn changed_since(&self, mark: Mark) -> Option<impl Iterator<Item = usize>> {
        let is_known = mark.census == self.mark.census && self.mark.changes - mark.changes <= self.changed.len();
        let class = |change: usize| self.changed[change & (self.changed.len() - 1)] as usize;
        is_known.then(|| std::iter::once(0).chain((mark.changes..self.mark.changes).map(class)))
    }

    #[inline]
    fn change(&mut self, class: usize, removed: Amount, added: Amount) {
        let amount = &mut self.classes[class].amount;
        *amount = *amount + added - removed;
        self.counted = self.counted + added - removed;
        self.changed[self.mark.changes & (self.changed.len() - 1)] = class as u32;
        self.mark.changes += 1;
    }

    /// Number of keys in a slot that expire.
    pub(super) fn volatile_in(&self, slot: Slot) -> u64 {
        let volatile = self.classes.iter().skip(1).step_by(2);
        volatile.filter_map(|counts| counts.by_slot.get(usize::from(slot.0))).copied().map(u64::from).sum()
    }

    /// Counts a key.
    #[inline]
    pub(super) fn add(&mut self, slot: Slot, key: &[u8], expires: bool, bytes: usize) {
        let class @ 1.. = self.class_of(key, expires) else { return };
        self.change(class, Amount::default(), Amount { keys: 1, bytes: bytes as u64 });
        let counts = &mut self.classes[class];
        if counts.by_slot.is_empty() {
            (counts.by_slot, counts.by_group) = (vec![0; SLOT_COUNT.into()], vec![0; GROUPS]);
        }
        counts.by_slot[usize::from(slot.0)] += 1;
        counts.by_group[usize::from(slot.0) / GROUP] += 1;
    }

    /// Takes back what [`Self::add`] did.
    #[inline]
    pub(super) fn remove(&mut self, slot: Slot, key: &[u8], expires: bool, bytes: usize) {
        let class @ 1.. = self.class_of(key, expires) else { return };
        self.change(class, Amount { keys: 1, bytes: bytes as u64 }, Amount::default());
        let counts = &mut self.classes[class];
        counts.by_slot[usize::from(slot.0)] -= 1;
        counts.by_group[usize::from(slot.0) / GROUP] -= 1;
    }

    /// Notes that a value has changed its size.
    #[inline]
    pub(super) fn resize(&mut self, class: usize, bytes_before: usize, bytes_after: usize) {
        if class != 0 {
            let [before, after] = [bytes_before, bytes_after].map(|bytes| Amount { keys: 0, bytes: bytes as u64 });
            self.change(class, before, after);
        }
    }
}
