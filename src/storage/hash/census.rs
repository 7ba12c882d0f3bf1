//! Counts a database's keys and bytes by class, so that eviction can size each class and sample it without a scan.
//!
//! A key's class is determined by its longest metered prefix (a prefix that is counted separately) and by whether it
//! has an expiry. Class 0, with neither prefix nor expiry, is not counted but derived from the total, so writing such a
//! key updates no counter here.
//!
//! Every database meters the prefixes of all keyspaces, because SWAPDB can give it another database's number.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::types::eviction::Amount;
use crate::types::prefixes::PrefixIndex;
use crate::types::{Db, SLOT_COUNT, Slot};

/// Number of slots that share one word of the database's occupancy bitmap and one key count.
pub(super) const GROUP: usize = 64;
pub(super) const GROUPS: usize = SLOT_COUNT as usize / GROUP;

/// Source of process-wide unique census IDs.
static CENSUSES: AtomicU64 = AtomicU64::new(0);

pub(super) type Prefixes = Arc<PrefixList>;

/// The metered prefixes, sorted and distinct, without the empty prefix.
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

    /// Returns a class's prefix, and whether its keys have an expiry.
    pub(super) fn meaning(&self, class: usize) -> (&[u8], bool) {
        ((class / 2).checked_sub(1).map_or(&[][..], |position| &self.list[position]), class % 2 == 1)
    }
}

/// A position in the change history of one census. The default matches no census.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    census: u64,
    changes: usize,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) amount: Amount,
    /// Number of keys in each slot. Allocated when the class gets its first key.
    pub(super) by_slot: Vec<u32>,
    /// Number of keys in each slot group. Allocated with `by_slot`.
    pub(super) by_group: Vec<u32>,
}

pub(super) struct Census {
    prefixes: Prefixes,
    pub(super) classes: Vec<Counts>,
    /// The sum of all classes except class 0.
    pub(super) counted: Amount,
    pub(super) mark: Mark,
    /// Ring buffer of the most recently changed classes. Its length is a power of two and at least the number of
    /// classes, so once a reader has missed more changes than it holds, reading all classes is no more work.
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

    #[inline]
    pub(super) fn class_of(&self, key: &[u8], expires: bool) -> usize {
        let prefix = if self.prefixes.list.is_empty() { None } else { self.prefixes.index.longest(Db(0), key) };
        prefix.map_or(0, |position| 2 * (position + 1)) + usize::from(expires)
    }

    /// Returns each class's prefix, and whether its keys have an expiry.
    pub(super) fn class_definitions(&self) -> impl Iterator<Item = (&[u8], bool)> {
        (0..self.classes.len()).map(|class| self.prefixes.meaning(class))
    }

    /// Returns the classes that may have changed since `mark`, possibly with duplicates, or `None` if any class may.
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

    /// Returns the number of keys in a slot that have an expiry.
    pub(super) fn volatile_in(&self, slot: Slot) -> u64 {
        let volatile = self.classes.iter().skip(1).step_by(2);
        volatile.filter_map(|counts| counts.by_slot.get(usize::from(slot.0))).copied().map(u64::from).sum()
    }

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

    #[inline]
    pub(super) fn remove(&mut self, slot: Slot, key: &[u8], expires: bool, bytes: usize) {
        let class @ 1.. = self.class_of(key, expires) else { return };
        self.change(class, Amount { keys: 1, bytes: bytes as u64 }, Amount::default());
        let counts = &mut self.classes[class];
        counts.by_slot[usize::from(slot.0)] -= 1;
        counts.by_group[usize::from(slot.0) / GROUP] -= 1;
    }

    #[inline]
    pub(super) fn resize(&mut self, class: usize, bytes_before: usize, bytes_after: usize) {
        if class != 0 {
            let [before, after] = [bytes_before, bytes_after].map(|bytes| Amount { keys: 0, bytes: bytes as u64 });
            self.change(class, before, after);
        }
    }
}
