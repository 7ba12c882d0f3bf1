//! Reads the raw bytes of one value from a file, parsing only enough to find its end.
//!
//! Streams of Redis 8.6 and later, and expiring hashes of Valkey or of Redis's release candidates, are converted to the
//! types of Redis 7.2 or 7.4 where possible.

use std::io::Read;
use std::ops::Range;

use super::super::super::output::Output;
use super::super::super::{VALKEY_VERSION, VERSION_HASH_EXPIRY, expiring_hash, kinds, module};
use super::super::FileError;
use super::{FileReader, FileResult, Length, Rest};
use crate::storage::streams::ProducerLimits;

/// Maximum number of parts of a string. Bounded because an engine may copy the whole string for each append.
const STRING_PARTS: u64 = 16;

impl<R: Read> FileReader<R> {
    /// Reads a value's body into `taken`, after its type byte. Sets `unsupported` if kvorum cannot store the value.
    pub(super) fn take_value(&mut self, form: u8) -> FileResult<()> {
        self.taken.clear();
        self.taken.push(form);
        self.skip_body(form)
    }

    fn skip_body(&mut self, form: u8) -> FileResult<()> {
        let is_valkey = self.version == VALKEY_VERSION;
        match form {
            kinds::STRING => match self.any_length()? {
                Length::Plain(bytes) if self.splits_all && bytes / STRING_PARTS > self.part_bytes as u64 => {
                    self.take_string_part(bytes, bytes.div_ceil(STRING_PARTS))
                }
                length => self.skip_string_of(length),
            },
            kinds::HASH_ZIPMAP
            | kinds::LIST_ZIPLIST
            | kinds::SET_INTSET
            | kinds::ZSET_ZIPLIST
            | kinds::HASH_ZIPLIST
            | kinds::HASH_LISTPACK
            | kinds::ZSET_LISTPACK
            | kinds::SET_LISTPACK => self.skip_string(),
            _ if kinds::COUNTED.contains(&form) => {
                let count = self.length()?;
                self.take_items(1, count)
            }
            kinds::STREAM | kinds::STREAM_2 | kinds::STREAM_3 => self.skip_stream(form).map(drop),
            kinds::STREAM_4 | kinds::STREAM_5 if !is_valkey => self.translate_stream(form),
            kinds::VALKEY_HASH if is_valkey => self.translate_hash(Self::valkey_field),
            kinds::HASH_METADATA_RC => self.translate_hash(Self::release_candidate_field),
            kinds::HASH_LISTPACK_EX_RC if !is_valkey => {
                // This type is `HASH_LISTPACK_EX` without the earliest expiry. That is only a hint, so write 0.
                self.taken[0] = kinds::HASH_LISTPACK_EX;
                self.taken.extend_from_slice(&[0; 8]);
                self.skip_string()
            }
            kinds::HASH_METADATA => {
                self.take(8)?;
                let count = self.length()?;
                self.take_items(9, count)
            }
            kinds::HASH_LISTPACK_EX => {
                self.take(8)?;
                self.skip_string()
            }
            kinds::ARRAY if !is_valkey => {
                self.unsupported = Some("a Redis array");
                self.skip_array()
            }
            kinds::MODULE => {
                let id = self.length()?;
                self.unsupported = module::type_of(id).is_none().then(|| module::describe_foreign(id));
                self.skip_module_parts().map(drop)
            }
            kinds::MODULE_OLD => Err(self.damaged("a module value in an encoding that cannot be skipped")),
            _ if self.version > VERSION_HASH_EXPIRY => {
                Err(FileError::Unsupported("a value of a newer type or encoding"))
            }
            _ => Err(self.damaged("unknown value type")),
        }
    }

    /// Reads the items of a collection, or enough of them for one part. `taken` must hold `head_bytes` bytes followed
    /// by the encoded `count`.
    fn take_items(&mut self, head_bytes: usize, count: u64) -> FileResult<()> {
        let (form, start) = (self.taken[0], self.taken.len());
        for done in 0..count {
            if self.taken.len() - start >= self.part_bytes && (self.splits_all || form != kinds::HASH_METADATA) {
                let mut length = Vec::new();
                Output::new(&mut length, false).length(done);
                self.taken.splice(head_bytes..start, length);
                self.rest = Some(Rest::Items { head_bytes, count: count - done });
                break;
            }
            if matches!(form, kinds::LIST_QUICKLIST_2 | kinds::HASH_METADATA) {
                self.length()?;
            }
            self.skip_strings(if matches!(form, kinds::HASH | kinds::HASH_METADATA) { 2 } else { 1 })?;
            if matches!(form, kinds::ZSET | kinds::ZSET_2) {
                let bytes = if form == kinds::ZSET_2 { 8 } else { self.u8()? };
                self.take(if bytes < 253 { u64::from(bytes) } else { 0 })?;
            }
        }
        Ok(())
    }

    /// Reads the next part of an uncompressed string that has `bytes` bytes left.
    fn take_string_part(&mut self, bytes: u64, part_bytes: u64) -> FileResult<()> {
        let length = bytes.min(part_bytes);
        self.rest = (length < bytes).then_some(Rest::String { bytes: bytes - length, part_bytes });
        self.taken.truncate(1);
        Output::new(&mut self.taken, false).length(length);
        self.take(length).map(drop)
    }

    /// Makes the reader split large collections and strings into parts of at least `part_bytes`, except for the last
    /// part. Streams, module values, expiring hashes that need conversion, compressed strings and compact encodings
    /// such as listpacks are not split. A key's record holds the first part; [`Self::next_part`] returns the rest.
    pub(crate) fn in_parts(self, part_bytes: usize) -> Self {
        Self { part_bytes, splits_all: true, ..self }
    }

    /// Like `in_parts`, but only for lists, sets, sorted sets, and hashes without expiring fields.
    pub(crate) fn with_plain_collections_in_parts(self, part_bytes: usize) -> Self {
        Self { part_bytes, ..self }
    }

    /// Returns whether the last key has another part.
    pub(crate) fn has_part(&self) -> bool {
        self.rest.is_some()
    }

    /// Returns the last key's next part, encoded as a value of the same type. `next_record` skips any unread parts.
    pub(crate) fn next_part(&mut self) -> FileResult<Option<&[u8]>> {
        match self.rest.take() {
            None => return Ok(None),
            Some(Rest::String { bytes, part_bytes }) => self.take_string_part(bytes, part_bytes)?,
            Some(Rest::Items { head_bytes, count }) => {
                self.taken.truncate(head_bytes);
                Output::new(&mut self.taken, false).length(count);
                self.take_items(head_bytes, count)?;
            }
        }
        Ok(Some(&self.taken))
    }

    /// Skips a Redis array: a count, a flag, the next insert position if flagged, then each index, tag and value.
    fn skip_array(&mut self) -> FileResult<()> {
        let (count, has_position) = (self.length()?, self.length()?);
        self.skip_lengths(has_position.min(1))?;
        for _ in 0..count {
            self.taken.clear();
            self.length()?;
            match self.length()? {
                0 | 3 => self.skip_string()?,
                1 | 2 => self.take(8).map(drop)?,
                _ => return Err(self.damaged("unknown array element encoding")),
            }
        }
        Ok(())
    }

    /// Reads a field's name and value without decoding them, and returns their range in `taken`.
    fn pair(&mut self) -> FileResult<Range<usize>> {
        let start = self.taken.len();
        self.skip_strings(2)?;
        Ok(start..self.taken.len())
    }

    /// Reads a name, a value and an expiry (-1 for none).
    fn valkey_field(&mut self) -> FileResult<Field> {
        Ok((self.pair()?, u64::try_from(i64::from_le_bytes(self.array()?)).ok()))
    }

    /// Reads an expiry (0 for none), a name and a value.
    fn release_candidate_field(&mut self) -> FileResult<Field> {
        let time = self.length()?;
        Ok((self.pair()?, (time != 0).then_some(time)))
    }

    /// Reads a count and that many fields, and converts them to the format of Redis 7.4.
    fn translate_hash(&mut self, field: fn(&mut Self) -> FileResult<Field>) -> FileResult<()> {
        let mut fields = Vec::new();
        for _ in 0..self.length()? {
            fields.push(field(self)?);
        }
        let times = || fields.iter().filter_map(|(_, time)| *time);
        if times().any(|time| time > expiring_hash::EXPIRY_MAX_MS.unsigned_abs()) {
            self.unsupported = Some("a hash field that expires after the year 10889");
            return Ok(());
        }
        let earliest = times().min().unwrap_or(0);
        let foreign = std::mem::replace(&mut self.taken, vec![kinds::HASH_METADATA]);
        let mut out = Output::new(&mut self.taken, false);
        out.raw(&earliest.to_le_bytes());
        out.count(fields.len());
        for (pair, time) in fields {
            out.length(time.map_or(0, |time| time - earliest + 1));
            out.raw(&foreign[pair]);
        }
        Ok(())
    }

    /// Reads a stream of Redis 8.6 or later. Converts it to the format of Redis 7.2 if it uses no newer feature.
    fn translate_stream(&mut self, form: u8) -> FileResult<()> {
        let released = self.skip_stream(form)?;
        let end = self.taken.len();
        let limits = ProducerLimits { duration_s: self.length()?, max_size: self.length()? };
        let producers = self.length()?;
        for _ in 0..producers {
            self.skip_string()?;
            for _ in 0..self.length()? {
                self.skip_string()?;
                self.skip_lengths(2)?;
            }
        }
        let counts = [producers, self.length()?, self.length()?];
        if limits != ProducerLimits::default() || counts != [0; 3] || released.iter().any(|list| list.len() > 1) {
            return Ok(());
        }
        let (newer, mut start) = (std::mem::take(&mut self.taken), 0);
        for gap in released.into_iter().chain([end..newer.len()]) {
            self.taken.extend_from_slice(&newer[start..gap.start]);
            start = gap.end;
        }
        self.taken[0] = kinds::STREAM_3;
        Ok(())
    }

    /// Reads a stream up to the end of its groups. Returns the range in `taken` of each group's list of entries
    /// released by XNACK, including the count. Only `STREAM_5` has these lists.
    fn skip_stream(&mut self, form: u8) -> FileResult<Vec<Range<usize>>> {
        self.take_stream_entries(form)?;
        let mut released = Vec::new();
        for _ in 0..self.length()? {
            self.skip_string()?;
            self.skip_lengths(if form == kinds::STREAM { 2 } else { 3 })?;
            for _ in 0..self.length()? {
                self.take(16 + 8)?;
                self.length()?;
            }
            for _ in 0..self.length()? {
                self.skip_string()?;
                self.take(if form >= kinds::STREAM_3 { 16 } else { 8 })?;
                self.skip_ids()?;
            }
            if form == kinds::STREAM_5 {
                let start = self.taken.len();
                self.skip_ids()?;
                released.push(start..self.taken.len());
            }
        }
        Ok(released)
    }

    fn skip_ids(&mut self) -> FileResult<()> {
        let count = self.length()?;
        self.take(count.saturating_mul(16)).map(drop)
    }
}

/// The range in `taken` of a field's name and value, and its expiry in ms.
type Field = (Range<usize>, Option<u64>);
