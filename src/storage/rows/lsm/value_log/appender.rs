//! Writes one file of the value log. Readers see the new records only once they are published.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::file::ValueFile;
use super::format::{
    BLOCK_BYTES, Block, DICTIONARY_BYTES, DICTIONARY_PIECE_BYTES, Extent, HEADER_BYTES, Header, Record, encode_index,
    push_record,
};
use crate::disk;
use crate::storage::StorageResult;

const BUFFER_BYTES: usize = 256 << 10;
/// Writeback starts for each part of this size, so that a sync is short and dirty pages take little memory.
const WRITEBACK_BYTES: u32 = 2 << 20;
/// A value is stored compressed if that saves its size divided by this.
const SAVING_DIVISOR: usize = 8;
/// After this many values in a row that did not compress, only one in that many is tried.
const MISSES_MAX: u32 = 16;

pub(in crate::storage::rows::lsm) struct Appender {
    pub(super) file: Arc<ValueFile>,
    pub(super) out: Arc<File>,
    /// Includes the unpublished records, as do `dictionary` and `block_start`.
    pub(super) extent: Extent,
    dictionary: Vec<u8>,
    block_start: u32,
    unpublished: Vec<Block>,
    /// The last bytes of `extent`, which are not written yet.
    buffer: Vec<u8>,
    written_back: u32,
    misses: u32,
}

impl Appender {
    pub(super) fn create(file: Arc<ValueFile>) -> io::Result<Self> {
        let out = OpenOptions::new().write(true).create_new(true).open(file.path())?;
        Ok(Self::at_start(file, out))
    }

    fn at_start(file: Arc<ValueFile>, out: File) -> Self {
        let (extent, (dictionary, unpublished, buffer)) = (Extent::empty(file.first_id), Default::default());
        let out = Arc::new(out);
        Self { file, out, extent, dictionary, block_start: 0, unpublished, buffer, written_back: 0, misses: 0 }
    }

    /// Continues a file that is not sealed: rebuilds its index, and drops what follows its listed records.
    pub(super) fn resume(file: Arc<ValueFile>) -> StorageResult<Self> {
        let (listed, failed) = (file.extent(), |error| file.failed(error));
        let out = OpenOptions::new().read(true).write(true).open(file.path()).map_err(failed)?;
        let mut this = Self::at_start(Arc::clone(&file), out);
        this.replay(listed).map_err(failed)?;
        (this.extent, this.written_back) = (listed, listed.record_bytes / WRITEBACK_BYTES * WRITEBACK_BYTES);
        this.out.set_len(listed.bytes())?;
        this.publish();
        Ok(this)
    }

    /// Verifies only the records that make up the dictionary, so that one corrupt value does not close the engine.
    fn replay(&mut self, listed: Extent) -> io::Result<()> {
        let out = Arc::clone(&self.out);
        let (mut input, mut bytes) = (BufReader::with_capacity(BUFFER_BYTES, &*out), Vec::new());
        while self.extent.record_bytes < listed.record_bytes {
            let offset = self.extent.record_bytes;
            let corrupt =
                || io::Error::new(io::ErrorKind::InvalidData, format!("the record at offset {offset} is corrupt"));
            bytes.resize(HEADER_BYTES, 0);
            input.read_exact(&mut bytes)?;
            let follows = |it: &Header| {
                it.id == self.extent.records && it.record_bytes() <= (listed.record_bytes - offset) as usize
            };
            let header = Header::decode(&bytes).filter(follows).ok_or_else(corrupt)?;
            if self.dictionary.len() < DICTIONARY_BYTES {
                bytes.resize(header.record_bytes(), 0);
                input.read_exact(&mut bytes[HEADER_BYTES..])?;
                let value = Record::all_in(&bytes).next().and_then(|record| record.payload()?.value(&[]));
                self.extend_dictionary(&value.ok_or_else(corrupt)?);
            } else {
                input.seek_relative((header.record_bytes() - HEADER_BYTES) as i64)?;
            }
            self.count(header.id, header.record_bytes());
        }
        Ok(())
    }

    fn extend_dictionary(&mut self, value: &[u8]) {
        let room = DICTIONARY_PIECE_BYTES.min(DICTIONARY_BYTES - self.dictionary.len());
        self.dictionary.extend_from_slice(&value[..value.len().min(room)]);
    }

    fn count(&mut self, id: u32, bytes: usize) {
        let offset = self.extent.record_bytes;
        if offset == 0 || (offset - self.block_start) as usize >= BLOCK_BYTES || bytes > BLOCK_BYTES {
            self.unpublished.push(Block { id, offset });
            self.block_start = offset;
        }
        self.extent.end_id = self.extent.first_id + u64::from(id) + 1;
        self.extent.records += 1;
        self.extent.record_bytes += bytes as u32;
    }

    fn compress(&mut self, value: &[u8]) -> Option<Vec<u8>> {
        self.misses = self.misses.wrapping_add(1);
        if self.misses > MISSES_MAX && !self.misses.is_multiple_of(MISSES_MAX) {
            return None;
        }
        let dictionary = if self.dictionary.len() == DICTIONARY_BYTES { &self.dictionary[..] } else { &[] };
        let packed = lz4_flex::block::compress_prepend_size_with_dict(value, dictionary);
        let pays = packed.len() <= value.len() - value.len() / SAVING_DIVISOR;
        self.misses *= u32::from(!pays);
        pays.then_some(packed)
    }

    /// Adds a record. The ID must be above the previous one, and less than 2^32 above the file's first.
    pub(in crate::storage::rows::lsm) fn push(&mut self, id: u64, row: &[u8], value: &[u8]) -> io::Result<()> {
        assert!(id >= self.extent.end_id && !self.extent.is_sealed(), "records are appended in order");
        let id = u32::try_from(id - self.extent.first_id).expect("the IDs of a file are close together");
        let (packed, start) = (self.compress(value), self.buffer.len());
        let payload = packed.as_deref().unwrap_or(value);
        push_record(&mut self.buffer, id, row, payload, packed.is_some());
        self.extent.saved_bytes += (value.len() - payload.len()) as u64;
        self.extend_dictionary(value);
        self.count(id, self.buffer.len() - start);
        if self.buffer.len() >= BUFFER_BYTES { self.write_buffer() } else { Ok(()) }
    }

    pub(super) fn write_buffer(&mut self) -> io::Result<()> {
        self.out.write_all_at(&self.buffer, self.extent.bytes() - self.buffer.len() as u64)?;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        let (start, end) = (self.written_back, self.extent.record_bytes / WRITEBACK_BYTES * WRITEBACK_BYTES);
        if start < end {
            let out = Arc::clone(&self.out);
            // In the background, because the call blocks while the device's queue is full.
            disk::read_in_background(move || disk::start_writeback(&out, start.into()..end.into()));
            self.written_back = end;
        }
        Ok(())
    }

    /// Ends the file with its index.
    pub(super) fn write_index(&mut self) -> io::Result<()> {
        let (contents, start) = (self.file.contents.read(), self.buffer.len());
        let blocks = contents.index.iter().flat_map(|index| &index.blocks).chain(&self.unpublished);
        push_record(&mut self.buffer, 0, &[], &encode_index(&self.dictionary, blocks.copied()), false);
        drop(contents);
        self.extent.index_bytes = (self.buffer.len() - start) as u32;
        self.write_buffer()
    }

    pub(super) fn has_unpublished(&self) -> bool {
        self.extent != self.file.extent()
    }

    /// Shows the written records to readers.
    pub(super) fn publish(&mut self) {
        assert!(self.buffer.is_empty(), "only written records are published");
        let mut contents = self.file.contents.write();
        contents.extent = self.extent;
        let index = contents.index.get_or_insert_default();
        index.blocks.append(&mut self.unpublished);
        if index.dictionary.len() != self.dictionary.len() {
            index.dictionary = self.dictionary[..].into();
        }
        if self.extent.is_sealed() {
            index.blocks.shrink_to_fit();
        }
    }

    /// Drops everything unpublished. Deletes the file and returns `None` if nothing is left.
    pub(in crate::storage::rows::lsm) fn rewind(mut self) -> Option<Self> {
        let contents = self.file.contents.read();
        let Some((index, last)) = contents.index.as_ref().and_then(|index| Some((index, index.blocks.last()?))) else {
            // If this fails, the next start deletes the file.
            drop(fs::remove_file(self.file.path()));
            return None;
        };
        (self.extent, self.block_start) = (contents.extent, last.offset);
        self.dictionary.truncate(index.dictionary.len());
        drop(contents);
        self.unpublished.clear();
        self.buffer.clear();
        // If this fails, later records overwrite the bytes.
        drop(self.out.set_len(self.extent.bytes()));
        Some(self)
    }
}
