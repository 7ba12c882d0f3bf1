//! The *key directory*: what the files say about each key, apart from its value, kept in memory.
//!
//! A write needs the old row of its key for the key counts, the expiry index and the garbage of a collection. For an
//! absent key and for a short string, the directory gives the same answer as the row, including the exact expiry. So no
//! row that an engine writes depends on whether it has a directory, and nothing of the directory is stored. For a string
//! in the value log it also has the record's ID, so that neither a read nor the cleaner needs the tree.
//!
//! A key is represented by 95 bits of its SipHash under a secret of 128 bits, so clients cannot aim for a collision.
//! Among a billion keys, a new key meets one with a probability of 2^-65.
//!
//! An empty engine starts with a complete directory. Otherwise a scan builds it in row order, and the directory
//! *covers* the rows that the scan has passed. A directory that exceeds the `budget` is dropped whole: a part would
//! save few reads, and take its memory from the page cache.

mod budget;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::{Mutex, RwLock};
use siphasher::sip128::SipHasher13;

pub(super) use budget::BUDGET;
use budget::Budget;
pub(crate) use budget::limit_key_directories;
use table::{Fingerprint, Full, Table};

use crate::storage::StorageResult;
use crate::storage::rows::format::{
    DATABASE_GARBAGE_ROWS, Garbage, KEY_ROWS, Meta, Physical, RowRange, after_prefix, after_row, corrupt, key_prefix,
    physical_of_key,
};
use crate::storage::rows::known::Known;
use crate::storage::rows::store::{KeyCounts, VisitRow};
use crate::types::UnixMs;

/// An expiry or an ID is kept in this many bytes, which reach to the year 10,889.
const SHORT_BYTES: usize = 6;
/// A step of the scan ends after this many rows or bytes. Lookups wait while its keys are added.
const STEP_ROWS: usize = if cfg!(test) { 64 } else { 4096 };
const STEP_BYTES: usize = 4 << 20;
/// A step is repeated if more keys than this are written meanwhile.
const RACING_KEYS_MAX: usize = 1 << 16;
/// A scan starts only if the budget has room for the keys, for their size divided by `HEADROOM_DIVISOR`, and for
/// `HEADROOM_MIN_BYTES`. Otherwise a directory near the limit would be built and dropped in turns.
const HEADROOM_DIVISOR: u64 = 8;
const HEADROOM_MIN_BYTES: u64 = if cfg!(test) { 0 } else { 1 << 20 };

/// A number below 2^48.
type Short = [u8; SHORT_BYTES];

fn to_short(number: u64) -> Option<Short> {
    if let [0, 0, short @ ..] = number.to_be_bytes() { Some(short) } else { None }
}

fn from_short([a, b, c, d, e, f]: Short) -> u64 {
    u64::from_be_bytes([0, 0, a, b, c, d, e, f])
}

/// The stored attributes of an existing key.
#[derive(Clone, Copy)]
enum Entry {
    /// A string, with the ID of its record if it is in the value log.
    String { expires_at: Option<Short>, id: Option<Short> },
    /// The row must be read: it has a collection, a paged string, or a number that does not fit.
    Other,
}

impl Entry {
    fn of(value: &[u8]) -> Self {
        let Some(meta) = Meta::decode(value).ok().filter(|meta| !meta.shape.is_collection()) else {
            return Self::Other;
        };
        match [meta.expires_at.map(|at| at.0.cast_unsigned()), meta.logged_id()].map(|number| number.map(to_short)) {
            [Some(None), _] | [_, Some(None)] => Self::Other,
            [expires_at, id] => Self::String { expires_at: expires_at.flatten(), id: id.flatten() },
        }
    }

    fn logged_id(self) -> Option<u64> {
        if let Self::String { id, .. } = self { id.map(from_short) } else { None }
    }
}

/// Where the value of a key is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whereabouts {
    Absent,
    InTree,
    /// In the value log's record with this ID.
    Logged(u64),
    /// Only the row can tell.
    Unknown,
}

/// The keys of one database, in a table for each size and kind of [`Entry`]. A key is in at most one of them. The
/// number of a string's table has the bits `EXPIRES` and `LOGGED`, and its payload has those numbers in that order.
struct Keys([Table; 5]);

const EXPIRES: usize = 1;
const LOGGED: usize = 2;
const OTHERS: usize = 4;

impl Keys {
    fn new(budget: &'static Budget) -> Self {
        Self([0, 1, 1, 2, 0].map(|shorts| Table::new(shorts * SHORT_BYTES, budget)))
    }

    #[inline]
    fn get(&self, key: Fingerprint) -> Option<Entry> {
        self.0.iter().enumerate().find_map(|(number, table)| {
            let payload = table.get(key)?;
            let expires_at = payload.first_chunk().copied().filter(|_| number & EXPIRES != 0);
            let id = payload.last_chunk().copied().filter(|_| number & LOGGED != 0);
            Some(if number == OTHERS { Entry::Other } else { Entry::String { expires_at, id } })
        })
    }

    fn logged_id(&self, key: Fingerprint) -> Option<u64> {
        let payload = self.0[LOGGED].get(key).or_else(|| self.0[LOGGED | EXPIRES].get(key))?;
        payload.last_chunk().copied().map(from_short)
    }

    /// Returns the ID of the record that the key had in the value log.
    fn set(&mut self, key: Fingerprint, entry: Option<Entry>) -> Result<Option<u64>, Full> {
        let old_id = self.logged_id(key);
        let place = entry.map(|entry| match entry {
            Entry::String { expires_at: None, id: None } => (0, 0, [[0; SHORT_BYTES]; 2]),
            Entry::String { expires_at: Some(at), id: None } => (EXPIRES, 1, [at; 2]),
            Entry::String { expires_at: None, id: Some(id) } => (LOGGED, 1, [id; 2]),
            Entry::String { expires_at: Some(at), id: Some(id) } => (LOGGED | EXPIRES, 2, [at, id]),
            Entry::Other => (OTHERS, 0, [[0; SHORT_BYTES]; 2]),
        });
        if let Some((number, shorts, payload)) = place
            && !self.0[number].insert(key, payload[..shorts].as_flattened())?
        {
            return Ok(old_id);
        }
        let mut others = self.0.iter_mut().enumerate().filter(|(number, _)| place.is_none_or(|it| it.0 != *number));
        others.any(|(_, table)| table.remove(key));
        Ok(old_id)
    }
}

struct Contents {
    /// `None` for a flushed database whose rows are not swept yet. The directory does not cover these.
    databases: BTreeMap<Physical, Option<Keys>>,
    /// The directory covers no row from this row key on.
    end: Vec<u8>,
    /// During a step of the scan, the keys from `end` on that are written. The step may or may not have seen these
    /// writes. Setting this to `None` makes the step start again.
    racing: Option<Vec<(Vec<u8>, Option<Entry>)>>,
}

impl Contents {
    fn up_to(end: &[u8]) -> Self {
        Self { databases: BTreeMap::new(), end: end.to_vec(), racing: None }
    }

    fn is_complete(&self) -> bool {
        self.end == KEY_ROWS.end
    }

    fn set(
        &mut self,
        (physical, key): Place,
        entry: Option<Entry>,
        budget: &'static Budget,
    ) -> Result<Option<u64>, Full> {
        let keys = self.databases.entry(physical).or_insert_with(|| Some(Keys::new(budget)));
        keys.as_mut().map_or(Ok(None), |keys| keys.set(key, entry))
    }
}

/// A row key, with its new value or `None` if it is deleted.
pub(super) type StoredRow<'r> = (&'r [u8], Option<&'r [u8]>);

fn within<'s, 'r>(rows: &'s [StoredRow<'r>], range: Range<&[u8]>) -> &'s [StoredRow<'r>] {
    &rows[rows.partition_point(|(row, _)| *row < range.start)..rows.partition_point(|(row, _)| *row < range.end)]
}

/// A key's database and fingerprint.
type Place = (Physical, Fingerprint);

/// Visits the rows of a range in the files.
type Walk<'w> = dyn Fn(&RowRange, &mut VisitRow<'_>) -> StorageResult<()> + 'w;

/// The findings of one step of the scan.
struct Step {
    flushed: Vec<Physical>,
    keys: Vec<(Place, Entry)>,
    /// The row key at which the next step starts.
    end: Vec<u8>,
}

pub(super) struct Directory {
    /// `None` if the engine never has a directory.
    hasher: Option<SipHasher13>,
    budget: &'static Budget,
    contents: RwLock<Option<Contents>>,
    /// Held during a step of the scan.
    scanning: Mutex<()>,
}

impl Directory {
    pub(super) fn new(secret: Option<[u64; 2]>, budget: &'static Budget, has_no_rows: bool) -> Self {
        let contents = (secret.is_some() && has_no_rows).then(|| Contents::up_to(KEY_ROWS.end));
        let hasher = secret.map(|[first, second]| SipHasher13::new_with_keys(first, second));
        Self { hasher, budget, contents: contents.into(), scanning: Mutex::default() }
    }

    #[inline]
    fn locate(&self, row: &[u8]) -> Option<Place> {
        let (physical, hash) = (physical_of_key(row)?, self.hasher?.hash(row));
        Some((physical, Fingerprint::new(hash.h1, hash.h2 as u32)))
    }

    /// Returns the entry of a row's key, `Some(None)` if the key is absent, or `None` if the row is not covered.
    #[inline]
    fn entry(&self, row: &[u8]) -> Option<Option<Entry>> {
        physical_of_key(row)?;
        let contents = self.contents.read();
        let contents = contents.as_ref().filter(|contents| *row < contents.end[..])?;
        let (physical, key) = self.locate(row)?;
        let Some(keys) = contents.databases.get(&physical) else { return Some(None) };
        Some(keys.as_ref()?.get(key))
    }

    /// Returns the attributes of a row's key, `Some(None)` if the key is absent, or `None` if the row must be read.
    #[inline]
    pub(super) fn known(&self, row: &[u8]) -> Option<Option<Known>> {
        match self.entry(row)? {
            None => Some(None),
            Some(Entry::String { expires_at, .. }) => {
                Some(Some(Known::of_string(expires_at.map(|at| UnixMs(from_short(at).cast_signed())))))
            }
            Some(Entry::Other) => None,
        }
    }

    #[inline]
    pub(super) fn whereabouts(&self, row: &[u8]) -> Whereabouts {
        match self.entry(row) {
            Some(None) => Whereabouts::Absent,
            None | Some(Some(Entry::Other)) => Whereabouts::Unknown,
            Some(Some(entry)) => entry.logged_id().map_or(Whereabouts::InTree, Whereabouts::Logged),
        }
    }

    /// Follows a batch, whose sorted `rows` are as the tree stores them. Call it after the batch is in the database.
    /// Tells `died` the ID of each record in the value log that the rows replace, or `None` if they may replace one.
    pub(super) fn note_written(&self, rows: &[StoredRow<'_>], removed: &[RowRange], died: &mut dyn FnMut(Option<u64>)) {
        let mut slot = self.contents.write();
        for range in removed.iter().filter(|range| range.overlaps(KEY_ROWS)) {
            self.note_removed(&mut slot, range);
        }
        if slot.as_mut().is_some_and(|contents| self.note_rows(contents, rows, died).is_err()) {
            give_up(&mut slot);
        }
        if slot.is_none() {
            within(rows, KEY_ROWS).iter().for_each(|_| died(None));
        }
    }

    /// An engine removes either all rows or those of one database. Any other range would need a new scan.
    fn note_removed(&self, slot: &mut Option<Contents>, range: &RowRange) {
        let database = physical_of_key(&range.start).filter(|&it| *range == RowRange::with_prefix(key_prefix(it)));
        if range.covers(KEY_ROWS) {
            *slot = self.hasher.map(|_| Contents::up_to(KEY_ROWS.end));
        } else if let (Some(physical), Some(contents)) = (database, &mut *slot) {
            contents.databases.remove(&physical);
            contents.racing = None;
        } else {
            *slot = None;
        }
    }

    fn note_rows(
        &self,
        contents: &mut Contents,
        rows: &[StoredRow<'_>],
        died: &mut dyn FnMut(Option<u64>),
    ) -> Result<(), Full> {
        let flushed = within(rows, DATABASE_GARBAGE_ROWS).iter().filter(|(_, value)| value.is_some());
        contents.databases.extend(flushed.filter_map(|(row, _)| Some((flushed_database(row)?, None))));
        for &(row, value) in within(rows, KEY_ROWS) {
            let entry = value.map(Entry::of);
            if *row >= contents.end[..] {
                died(None);
                contents.racing.take_if(|racing| racing.len() == RACING_KEYS_MAX);
                contents.racing.iter_mut().for_each(|racing| racing.push((row.to_vec(), entry)));
            } else if let Some(place) = self.locate(row)
                && let Some(id) = contents.set(place, entry, self.budget)?
            {
                died(Some(id));
            }
        }
        Ok(())
    }

    /// Drops the directory if the budget is exceeded. Returns whether [`scan`](Self::scan) has work to do.
    pub(super) fn review(&self, counts: KeyCounts) -> bool {
        if !self.budget.fits(0) && self.bytes() > 0 {
            give_up(&mut self.contents.write());
        }
        self.contents.read().as_ref().map_or_else(|| self.would_fit(counts), |contents| !contents.is_complete())
    }

    fn would_fit(&self, KeyCounts { keys, expires, logged }: KeyCounts) -> bool {
        let [plain, longer] = [0, SHORT_BYTES].map(|payload_bytes| Table::entry_max_bytes(payload_bytes) as u64);
        let bytes = keys * plain + (expires + logged.min(keys)) * (longer - plain);
        let bytes = usize::try_from(bytes + bytes / HEADROOM_DIVISOR + HEADROOM_MIN_BYTES);
        self.hasher.is_some() && bytes.is_ok_and(|bytes| self.budget.fits(bytes))
    }

    /// Adds the next rows of the files. Returns whether more steps are needed. Runs concurrently with reads and writes.
    pub(super) fn scan(&self, counts: KeyCounts, walk: &Walk<'_>) -> StorageResult<bool> {
        let _scanning = self.scanning.lock();
        let Some(start) = self.begin_step(counts) else { return Ok(false) };
        let step = self.read_step(start, walk);
        let mut slot = self.contents.write();
        let (racing, step) = (slot.as_mut().and_then(|contents| contents.racing.take()), step?);
        if let (Some(contents), Some(racing)) = (&mut *slot, racing) {
            contents.databases.extend(step.flushed.into_iter().map(|physical| (physical, None)));
            let racing = racing.iter().filter(|(row, _)| *row < step.end);
            let racing = racing.filter_map(|(row, entry)| Some((self.locate(row)?, *entry)));
            let mut changes = step.keys.into_iter().map(|(place, entry)| (place, Some(entry))).chain(racing);
            match changes.try_for_each(|(place, entry)| contents.set(place, entry, self.budget).map(drop)) {
                Ok(()) => contents.end.clone_from(&step.end),
                Err(Full) => give_up(&mut slot),
            }
        }
        Ok(slot.as_ref().is_some_and(|contents| !contents.is_complete()))
    }

    /// Starts to record racing writes, and returns the row key at which the step starts.
    fn begin_step(&self, counts: KeyCounts) -> Option<Vec<u8>> {
        let mut slot = self.contents.write();
        if slot.is_none() && self.would_fit(counts) {
            *slot = Some(Contents::up_to(KEY_ROWS.start));
        }
        let contents = slot.as_mut().filter(|contents| !contents.is_complete())?;
        contents.racing = Some(Vec::new());
        Some(contents.end.clone())
    }

    fn read_step(&self, start: Vec<u8>, walk: &Walk<'_>) -> StorageResult<Step> {
        let (mut step, mut bytes) = (Step { flushed: Vec::new(), keys: Vec::new(), end: KEY_ROWS.end.to_vec() }, 0);
        walk(&RowRange::with_prefix(DATABASE_GARBAGE_ROWS.start.to_vec()), &mut |row, _| {
            step.flushed.extend(flushed_database(row));
            Ok(true)
        })?;
        walk(&RowRange { start, end: KEY_ROWS.end.to_vec() }, &mut |row, value| {
            let place @ (physical, _) = self.locate(row).ok_or_else(|| corrupt("key row", row))?;
            if step.flushed.contains(&physical) {
                step.end = after_prefix(&key_prefix(physical));
                return Ok(false);
            }
            step.keys.push((place, Entry::of(value)));
            bytes += value.len();
            let has_room = step.keys.len() < STEP_ROWS && bytes < STEP_BYTES;
            if !has_room {
                step.end = after_row(row);
            }
            Ok(has_room)
        })?;
        Ok(step)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.contents.read().as_ref().is_some_and(Contents::is_complete)
    }

    pub(super) fn bytes(&self) -> usize {
        let contents = self.contents.read();
        let databases = contents.iter().flat_map(|contents| contents.databases.values().flatten());
        databases.flat_map(|keys| &keys.0).map(Table::bytes).sum()
    }
}

fn give_up(slot: &mut Option<Contents>) {
    *slot = None;
    tracing::info!("an LSM engine's key directory does not fit into memory; its writes now read their keys from disk");
}

/// Returns the database that a garbage row names.
fn flushed_database(row: &[u8]) -> Option<Physical> {
    if let Ok(Garbage::Database(physical)) = Garbage::decode(row) { Some(physical) } else { None }
}
