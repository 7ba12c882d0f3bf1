//! Reads one file of the value log.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use rustix::fs::{Advice, fadvise};

use super::format::{BLOCK_BYTES, Block, Extent, Payload, Record, decode_index, file_name};
use super::garbage::Garbage;
use crate::disk::{self, DirectFile};
use crate::storage::rows::damage::VALUE_FILE;
use crate::storage::{StorageError, StorageResult};
use crate::types::is_damage;

/// The directory of a log's files, with a limit on how many of them are open.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    open_max: usize,
    /// In the order in which they were opened.
    open: Mutex<VecDeque<Weak<ValueFile>>>,
}

impl Folder {
    pub(super) fn new(path: PathBuf, descriptors_max: usize) -> Self {
        Self { path, open_max: (descriptors_max / 2).max(1), open: Mutex::default() }
    }

    fn note_opened(&self, file: &Arc<ValueFile>) {
        let mut open = self.open.lock();
        if open.len() >= self.open_max.min(open.capacity()) {
            open.retain(|it| it.strong_count() > 0);
        }
        open.push_back(Arc::downgrade(file));
        let oldest = if open.len() > self.open_max { open.pop_front() } else { None };
        drop(open);
        if let Some(oldest) = oldest.as_ref().and_then(Weak::upgrade) {
            *oldest.descriptors.lock() = None;
        }
    }
}

struct Descriptors {
    buffered: File,
    /// `None` if the file system refuses direct reads.
    direct: Option<Arc<DirectFile>>,
}

#[derive(Default)]
pub(super) struct Index {
    pub(super) dictionary: Arc<[u8]>,
    pub(super) blocks: Vec<Block>,
}

/// The part of a file that readers may use.
pub(super) struct Contents {
    pub(super) extent: Extent,
    /// `None` until a sealed file is first read.
    pub(super) index: Option<Index>,
}

pub(in crate::storage::rows::lsm) struct ValueFile {
    pub(in crate::storage::rows::lsm) number: u64,
    pub(super) first_id: u64,
    pub(super) contents: RwLock<Contents>,
    pub(in crate::storage::rows::lsm) garbage: Garbage,
    folder: Arc<Folder>,
    descriptors: Mutex<Option<Arc<Descriptors>>>,
}

impl ValueFile {
    pub(super) fn new(folder: &Arc<Folder>, number: u64, extent: Extent) -> Arc<Self> {
        let contents = RwLock::new(Contents { extent, index: (!extent.is_sealed()).then(Index::default) });
        let (folder, (garbage, descriptors)) = (Arc::clone(folder), Default::default());
        Arc::new(Self { number, first_id: extent.first_id, contents, garbage, folder, descriptors })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.folder.path.join(file_name(self.number))
    }

    pub(in crate::storage::rows::lsm) fn extent(&self) -> Extent {
        self.contents.read().extent
    }

    pub(super) fn corrupt(&self, problem: impl std::fmt::Display) -> StorageError {
        StorageError::Corrupt { what: VALUE_FILE, detail: format!("{}: {problem}", self.path().display()) }
    }

    /// Names the file in an error that means damage.
    pub(super) fn failed(&self, error: io::Error) -> StorageError {
        if is_damage(&error) { self.corrupt(error) } else { error.into() }
    }

    fn descriptors(self: &Arc<Self>, may_wait: bool) -> StorageResult<Arc<Descriptors>> {
        if let Some(open) = &*self.descriptors.lock() {
            return Ok(Arc::clone(open));
        }
        allow_wait(may_wait)?;
        let buffered = File::open(self.path()).map_err(|error| self.failed(error))?;
        // The kernel's read-ahead would fill the page cache with the neighbours of each value.
        let _ = fadvise(&buffered, 0, None, Advice::Random);
        let opened = Arc::new(Descriptors { buffered, direct: DirectFile::open(&self.path()).ok().map(Arc::new) });
        if self.descriptors.lock().replace(Arc::clone(&opened)).is_none() {
            self.folder.note_opened(self);
        }
        Ok(opened)
    }

    fn read(self: &Arc<Self>, range: Range<u64>, may_wait: bool) -> StorageResult<Vec<u8>> {
        let file = &self.descriptors(may_wait)?.buffered;
        if !may_wait {
            return Ok(disk::read_if_cached(file, range)?);
        }
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start).map_err(|error| self.failed(error))?;
        Ok(bytes)
    }

    /// Reads and verifies the index of a sealed file.
    pub(super) fn read_index(self: &Arc<Self>) -> StorageResult<Index> {
        let extent = self.extent();
        let bytes = self.read(extent.record_bytes.into()..extent.bytes(), true)?;
        let payload = Record::all_in(&bytes).next().and_then(|record| record.payload()?.value(&[]));
        let index = payload.as_deref().and_then(decode_index).filter(|(_, blocks)| !blocks.is_empty());
        let (dictionary, blocks) = index.ok_or_else(|| self.corrupt("its index is corrupt"))?;
        Ok(Index { dictionary: dictionary.into(), blocks })
    }

    fn index(self: &Arc<Self>, may_wait: bool) -> StorageResult<(Extent, MappedRwLockReadGuard<'_, Index>)> {
        loop {
            let contents = self.contents.read();
            let extent = contents.extent;
            if let Ok(index) = RwLockReadGuard::try_map(contents, |contents| contents.index.as_ref()) {
                return Ok((extent, index));
            }
            allow_wait(may_wait)?;
            let index = self.read_index()?;
            self.contents.write().index = Some(index);
        }
    }

    /// Returns the blocks from the one for `id` on, until they have `bytes` bytes or the file ends.
    pub(super) fn span(self: &Arc<Self>, id: u64, bytes: u32, may_wait: bool) -> StorageResult<Span> {
        self.span_at(
            |block| block.id,
            u32::try_from(id.saturating_sub(self.first_id)).unwrap_or(u32::MAX),
            bytes,
            may_wait,
        )
    }

    /// Returns the block that contains an offset.
    pub(in crate::storage::rows::lsm) fn block_at(self: &Arc<Self>, offset: u32) -> StorageResult<Span> {
        self.span_at(|block| block.offset, offset, 1, true)
    }

    fn span_at(
        self: &Arc<Self>,
        key: impl Fn(&Block) -> u32,
        wanted: u32,
        bytes: u32,
        may_wait: bool,
    ) -> StorageResult<Span> {
        let (extent, index) = self.index(may_wait)?;
        let mut blocks = index.blocks[last_up_to(&index.blocks, key, wanted)..].iter();
        let start = blocks.next().map_or(0, |block| block.offset);
        let next = blocks.find(|block| block.offset - start >= bytes);
        Ok(Span {
            file: Arc::clone(self),
            range: start.into()..next.map_or(extent.record_bytes, |block| block.offset).into(),
            end_id: next.map_or(extent.end_id, |block| self.first_id + u64::from(block.id)),
            dictionary: Arc::clone(&index.dictionary),
        })
    }
}

/// Returns the position of the last block whose key is at most `wanted`, or 0. The keys are spread about evenly, so a
/// search from the expected position misses the CPU's caches once or twice, and not at most steps.
fn last_up_to(blocks: &[Block], key: impl Fn(&Block) -> u32, wanted: u32) -> usize {
    let Some(last) = blocks.last().map(&key) else { return 0 };
    let expected = (u64::from(wanted.min(last)) * (blocks.len() as u64 - 1) / u64::from(last.max(1))) as usize;
    let (mut low, mut high, mut step) = (expected, expected + 1, 1);
    while low > 0 && key(&blocks[low]) > wanted {
        (high, low, step) = (low, low.saturating_sub(step), 2 * step);
    }
    while blocks.get(high).is_some_and(|block| key(block) <= wanted) {
        (low, high, step) = (high, blocks.len().min(high + step), 2 * step);
    }
    low + blocks[low..high].partition_point(|block| key(block) <= wanted).saturating_sub(1)
}

fn allow_wait(may_wait: bool) -> io::Result<()> {
    if may_wait { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
}

/// Consecutive blocks of a file.
pub(in crate::storage::rows::lsm) struct Span {
    pub(super) file: Arc<ValueFile>,
    pub(in crate::storage::rows::lsm) range: Range<u64>,
    /// Above the IDs of this span's records, and not above those of later records.
    pub(in crate::storage::rows::lsm) end_id: u64,
    dictionary: Arc<[u8]>,
}

/// A verified record.
pub(in crate::storage::rows::lsm) struct LoggedValue<'b> {
    pub(in crate::storage::rows::lsm) id: u64,
    pub(in crate::storage::rows::lsm) row: &'b [u8],
    payload: Payload<'b>,
    span: &'b Span,
}

impl<'b> LoggedValue<'b> {
    pub(in crate::storage::rows::lsm) fn value(&self) -> StorageResult<Cow<'b, [u8]>> {
        self.payload.value(&self.span.dictionary).ok_or_else(|| self.span.corrupt())
    }
}

impl Span {
    fn corrupt(&self) -> StorageError {
        self.file.corrupt(format_args!(
            "a record between the offsets {} and {} is corrupt",
            self.range.start, self.range.end
        ))
    }

    fn id_of(&self, record: &Record<'_>) -> u64 {
        self.file.first_id + u64::from(record.header.id)
    }

    pub(in crate::storage::rows::lsm) fn bytes(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }

    /// Returns the value with this ID. Without `may_wait`, fails with `WouldBlock` if that needs the disk.
    pub(super) fn read_value(&self, id: u64, row: &[u8], may_wait: bool) -> StorageResult<Vec<u8>> {
        self.value_in(&self.file.read(self.range.clone(), may_wait)?, id, row).map(Cow::into_owned)
    }

    /// Finds a value in the span's `bytes`.
    pub(in crate::storage::rows::lsm) fn value_in<'b>(
        &self,
        bytes: &'b [u8],
        id: u64,
        row: &[u8],
    ) -> StorageResult<Cow<'b, [u8]>> {
        let record = Record::all_in(bytes).find(|record| self.id_of(record) == id && record.row == row);
        record.and_then(|record| record.payload()?.value(&self.dictionary)).ok_or_else(|| self.corrupt())
    }

    /// Reads and verifies all records, and visits them in the order of their IDs.
    pub(in crate::storage::rows::lsm) fn for_each(
        &self,
        visit: &mut dyn FnMut(LoggedValue<'_>) -> StorageResult<()>,
    ) -> StorageResult<()> {
        let (bytes, mut verified_bytes) = (self.file.read(self.range.clone(), true)?, 0);
        for record in Record::all_in(&bytes) {
            let payload = record.payload().ok_or_else(|| self.corrupt())?;
            visit(LoggedValue { id: self.id_of(&record), row: record.row, payload, span: self })?;
            verified_bytes += record.header.record_bytes();
        }
        if verified_bytes == bytes.len() { Ok(()) } else { Err(self.corrupt()) }
    }

    /// Returns the share of a block's bytes that is dead. Verifies nothing, and reads only the start of a long record.
    pub(in crate::storage::rows::lsm) fn dead_share(
        &self,
        is_live: impl Fn(u64, &[u8]) -> StorageResult<bool>,
    ) -> StorageResult<f64> {
        let start = self.range.start..self.range.end.min(self.range.start + 2 * BLOCK_BYTES as u64);
        let mut dead_bytes = 0;
        for record in Record::all_in(&self.file.read(start, true)?) {
            if !is_live(self.id_of(&record), record.row)? {
                dead_bytes += record.header.record_bytes();
            }
        }
        Ok((dead_bytes as f64 / self.bytes() as f64).min(1.0))
    }

    /// Starts to load the span into the page cache.
    pub(super) fn read_ahead(&self) -> StorageResult<()> {
        let (file, bytes) = (&self.file.descriptors(true)?.buffered, NonZeroU64::new(self.bytes() as u64));
        let _ = fadvise(file, self.range.start, bytes, Advice::WillNeed);
        Ok(())
    }

    /// Returns the descriptor for a direct read, if it is open.
    pub(in crate::storage::rows::lsm) fn direct_file(&self) -> Option<Arc<DirectFile>> {
        self.file.descriptors.lock().as_ref()?.direct.clone()
    }

    /// Returns a number that differs between the blocks of the process.
    pub(super) fn identity(&self) -> u64 {
        (Arc::as_ptr(&self.file).addr() as u64).rotate_left(28) ^ self.range.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn a_block_is_found_however_unevenly_the_ids_are_spread() {
        let rng = &mut Rng::new(1);
        for count in [0, 1, 2, 3, 10, 200] {
            let mut id = 0;
            let blocks = Vec::from_iter((0..count).map(|_| {
                let longest = [2, 2, 2, 300][rng.below(4) as usize];
                id += 1 + rng.below(longest) as u32;
                Block { id, offset: 0 }
            }));
            for wanted in (0..id + 2).chain([u32::MAX]) {
                let expected = blocks.iter().rposition(|block| block.id <= wanted).unwrap_or(0);
                assert_eq!(last_up_to(&blocks, |block| block.id, wanted), expected, "{wanted} among {count}");
            }
        }
    }
}
