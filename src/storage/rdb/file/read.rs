//! Reading a file.
//!
//! The newest forms of values become older ones here. So RESTORE, whose payloads are in the log, need not know them.

use std::io::{ErrorKind, Read};

use super::super::input::Input;
use super::super::output::Output;
use super::super::{FOOTER_BYTES, VERSION_MAX, crc64, expiring_hash, kinds, payload};
use super::{
    FileError, MAGIC, OP_AUX, OP_END, OP_EXPIRY_MS, OP_EXPIRY_S, OP_FREQUENCY, OP_FUNCTION, OP_FUNCTION_OLD, OP_IDLE,
    OP_MODULE_AUX, OP_RESIZE, OP_SELECT, OP_SLOT, REDIS_VERSION_MAX, VALKEY_MAGIC, VALKEY_VERSION,
};
use crate::storage::ExpiringField;
use crate::types::{Db, UnixMs};

type FileResult<T> = Result<T, FileError>;

/// The first version with a checksum.
const CHECKSUM_VERSION: u16 = 5;
/// Bytes up to which room is made before they are there; a damaged length costs no more.
const TRUSTED_BYTES: u64 = 64 * 1024;

/// A key of a file.
#[derive(Debug)]
pub struct Entry<'r> {
    /// Its database.
    pub db: Db,
    /// Its name.
    pub key: Vec<u8>,
    /// When it expires.
    pub expires_at: Option<UnixMs>,
    /// Seconds since its last access.
    pub idle_seconds: Option<u64>,
    /// How often it was accessed, as Redis counts that.
    pub frequency: Option<u8>,
    /// Form and body of its value, which was not looked into: [`decode`](super::super::decode) does that.
    pub value: &'r [u8],
}

impl Entry<'_> {
    /// The RESTORE command that creates the key.
    pub fn into_restore(self, replaces: bool) -> Vec<Vec<u8>> {
        // To RESTORE, 0 means no expiry.
        let expiry = self.expires_at.map_or(0, |at| at.0.max(1)).to_string();
        let mut args = vec!["RESTORE".into(), self.key, expiry.into(), payload(self.value), "ABSTTL".into()];
        args.extend(replaces.then(|| "REPLACE".into()));
        if let Some(seconds) = self.idle_seconds {
            args.extend(["IDLETIME".into(), seconds.min(i64::MAX as u64).to_string().into()]);
        } else if let Some(count) = self.frequency {
            args.extend(["FREQ".into(), count.to_string().into()]);
        }
        args
    }
}

/// What stands in a file.
#[derive(Debug)]
pub enum Record<'r> {
    /// A key with its value.
    Key(Entry<'r>),
    /// What the writer says of itself.
    Aux(Vec<u8>, Vec<u8>),
    /// The database that follows has so many keys, or so its writer says.
    Sizes(u64),
    /// The code of a library of functions.
    Functions(Vec<u8>),
    /// Data of a module that belongs to no key; it was skipped.
    ModuleData,
    /// A key whose value only a module can read; it was skipped.
    ModuleValue(Db, Vec<u8>),
}

/// What stands where a length is expected.
enum Length {
    Plain(u64),
    Special(u8),
}

/// Reads an RDB file.
pub struct FileReader<R> {
    input: R,
    version: u16,
    checksum: u64,
    offset: u64,
    db: Db,
    /// What was read since the last record.
    taken: Vec<u8>,
    ended: bool,
}

/// Makes a payload that RESTORE takes of one that a newer server has checked and taken.
///
/// # Errors
/// When the value cannot be stored here.
pub fn translate_payload(foreign: &[u8]) -> FileResult<Vec<u8>> {
    let (input, footer) = foreign.split_last_chunk::<FOOTER_BYTES>().ok_or(FileError::NotRdb)?;
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let mut reader = FileReader { input, version, checksum: 0, offset: 0, db: Db(0), taken: Vec::new(), ended: false };
    let form = reader.u8()?;
    reader.skip_body(form)?;
    Ok(payload(&reader.taken))
}

impl<R: Read> FileReader<R> {
    /// Reads the beginning of a file. Single bytes are asked for, so `input` should be buffered.
    ///
    /// # Errors
    /// When that is not the beginning of an RDB file.
    pub fn new(input: R) -> FileResult<Self> {
        let mut reader = Self { input, version: 0, checksum: 0, offset: 0, db: Db(0), taken: Vec::new(), ended: false };
        let begins = match reader.take(9) {
            Ok(begins) => begins,
            Err(FileError::Damaged { .. }) => return Err(FileError::NotRdb),
            Err(error) => return Err(error),
        };
        let digits = begins
            .strip_prefix(MAGIC)
            .or(begins.strip_prefix(VALKEY_MAGIC))
            .and_then(|digits| std::str::from_utf8(digits).ok());
        reader.version = digits.and_then(|digits| digits.parse().ok()).ok_or(FileError::NotRdb)?;
        if !(1..=REDIS_VERSION_MAX).contains(&reader.version) && reader.version != VALKEY_VERSION {
            return Err(FileError::Version(reader.version));
        }
        Ok(reader)
    }

    /// The version that the file has.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Bytes read so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    fn damaged(&self, reason: &'static str) -> FileError {
        FileError::Damaged { reason, offset: self.offset }
    }

    /// The next `count` bytes, which are kept behind those taken before.
    fn take(&mut self, count: u64) -> FileResult<&[u8]> {
        const EARLY: &str = "it ends too early";
        let start = self.taken.len();
        if count <= TRUSTED_BYTES {
            self.taken.resize(start + count as usize, 0);
            self.input.read_exact(&mut self.taken[start..]).map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => FileError::Damaged { reason: EARLY, offset: self.offset },
                _ => error.into(),
            })?;
        } else {
            let read = (&mut self.input).take(count).read_to_end(&mut self.taken)?;
            if read as u64 != count {
                return Err(self.damaged(EARLY));
            }
        }
        self.offset += count;
        self.checksum = crc64(self.checksum, &self.taken[start..]);
        Ok(&self.taken[start..])
    }

    fn array<const N: usize>(&mut self) -> FileResult<[u8; N]> {
        let bytes = self.take(N as u64)?;
        Ok(bytes.try_into().expect("so many were taken"))
    }

    fn u8(&mut self) -> FileResult<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn any_length(&mut self) -> FileResult<Length> {
        let first = self.u8()?;
        Ok(Length::Plain(match first {
            0x00..=0x3f => u64::from(first),
            0x40..=0x7f => u64::from(first & 0x3f) << 8 | u64::from(self.u8()?),
            0x80 => u64::from(u32::from_be_bytes(self.array()?)),
            0x81 => u64::from_be_bytes(self.array()?),
            0xc0.. => return Ok(Length::Special(first & 0x3f)),
            _ => return Err(self.damaged("unknown length encoding")),
        }))
    }

    fn length(&mut self) -> FileResult<u64> {
        match self.any_length()? {
            Length::Plain(length) => Ok(length),
            Length::Special(_) => Err(self.damaged("a string where a number is expected")),
        }
    }

    /// Takes a string, whatever its form.
    fn skip_string(&mut self) -> FileResult<()> {
        let bytes = match self.any_length()? {
            Length::Plain(length) => length,
            Length::Special(form @ 0..=2) => 1 << form,
            Length::Special(3) => {
                let compressed = self.length()?;
                self.length()?;
                compressed
            }
            Length::Special(_) => return Err(self.damaged("unknown string encoding")),
        };
        self.take(bytes)?;
        Ok(())
    }

    fn skip_strings(&mut self, count: u64) -> FileResult<()> {
        for _ in 0..count {
            self.skip_string()?;
        }
        Ok(())
    }

    /// Takes a string and looks into it.
    fn string(&mut self) -> FileResult<Vec<u8>> {
        let start = self.taken.len();
        self.skip_string()?;
        match Input::new(&self.taken[start..], "string").string() {
            Ok(string) => Ok(string.into_owned()),
            Err(error) => Err(self.damaged(error.reason)),
        }
    }

    /// The next record; `None` when the file has ended as it should.
    ///
    /// # Errors
    /// When the file cannot be read, or is damaged.
    pub fn next_record(&mut self) -> FileResult<Option<Record<'_>>> {
        if self.ended {
            return Ok(None);
        }
        let (mut expires_at, mut idle_seconds, mut frequency) = (None, None, None);
        loop {
            self.taken.clear();
            let what = self.u8()?;
            match what {
                OP_EXPIRY_MS => expires_at = Some(UnixMs(i64::from_le_bytes(self.array()?))),
                OP_EXPIRY_S => expires_at = Some(UnixMs(i64::from(i32::from_le_bytes(self.array()?)) * 1000)),
                OP_IDLE => idle_seconds = Some(self.length()?),
                OP_FREQUENCY => frequency = Some(self.u8()?),
                OP_SELECT => {
                    let number = self.length()?;
                    self.db = u16::try_from(number).map(Db).map_err(|_| self.damaged("database number above 65535"))?;
                }
                OP_RESIZE => {
                    let keys = self.length()?;
                    self.length()?;
                    return Ok(Some(Record::Sizes(keys)));
                }
                OP_SLOT => {
                    for _ in 0..3 {
                        self.length()?;
                    }
                }
                OP_AUX => return Ok(Some(Record::Aux(self.string()?, self.string()?))),
                OP_FUNCTION => return Ok(Some(Record::Functions(self.string()?))),
                OP_FUNCTION_OLD => return Err(self.damaged("functions in a pre-release Redis format")),
                OP_MODULE_AUX => {
                    self.length()?;
                    self.skip_module_parts()?;
                    return Ok(Some(Record::ModuleData));
                }
                OP_END => {
                    self.end()?;
                    return Ok(None);
                }
                kinds::MODULE => {
                    let key = self.string()?;
                    self.length()?;
                    self.skip_module_parts()?;
                    return Ok(Some(Record::ModuleValue(self.db, key)));
                }
                form => {
                    let key = self.string()?;
                    // The value is form and body; the key stood between them.
                    self.taken.clear();
                    self.taken.push(form);
                    if let Err(cause) = self.skip_body(form) {
                        return Err(FileError::Value { db: self.db, key, cause: Box::new(cause) });
                    }
                    let entry = Entry { db: self.db, key, expires_at, idle_seconds, frequency, value: &self.taken };
                    return Ok(Some(Record::Key(entry)));
                }
            }
        }
    }

    fn end(&mut self) -> FileResult<()> {
        let checksum = self.checksum;
        if self.version >= CHECKSUM_VERSION {
            let expected = u64::from_le_bytes(self.array()?);
            if expected != 0 && expected != checksum {
                return Err(FileError::Checksum);
            }
        }
        self.ended = true;
        match self.take(1) {
            Err(FileError::Damaged { .. }) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(self.damaged("data after the end marker, as in an append-only file")),
        }
    }

    /// The parts of a module's data, each of which says what it is.
    fn skip_module_parts(&mut self) -> FileResult<()> {
        loop {
            match self.length()? {
                0 => return Ok(()),
                1 | 2 => {
                    self.length()?;
                }
                3 => {
                    self.take(4)?;
                }
                4 => {
                    self.take(8)?;
                }
                5 => self.skip_string()?,
                _ => return Err(self.damaged("unknown module data encoding")),
            }
        }
    }

    /// Takes the body of a value, so far as to know where it ends.
    fn skip_body(&mut self, form: u8) -> FileResult<()> {
        match form {
            kinds::STRING
            | kinds::HASH_ZIPMAP
            | kinds::LIST_ZIPLIST
            | kinds::SET_INTSET
            | kinds::ZSET_ZIPLIST
            | kinds::HASH_ZIPLIST
            | kinds::HASH_LISTPACK
            | kinds::ZSET_LISTPACK
            | kinds::SET_LISTPACK => self.skip_string(),
            kinds::LIST | kinds::SET | kinds::LIST_QUICKLIST => {
                let count = self.length()?;
                self.skip_strings(count)
            }
            kinds::HASH => {
                let count = self.length()?;
                self.skip_strings(count)?;
                self.skip_strings(count)
            }
            kinds::ZSET | kinds::ZSET_2 => {
                for _ in 0..self.length()? {
                    self.skip_string()?;
                    let bytes = if form == kinds::ZSET_2 { 8 } else { self.u8()? };
                    self.take(if bytes < 253 { u64::from(bytes) } else { 0 })?;
                }
                Ok(())
            }
            kinds::LIST_QUICKLIST_2 => {
                for _ in 0..self.length()? {
                    self.length()?;
                    self.skip_string()?;
                }
                Ok(())
            }
            kinds::STREAM | kinds::STREAM_2 | kinds::STREAM_3 => self.skip_stream(form),
            kinds::STREAM_4 | kinds::STREAM_5 if self.version != VALKEY_VERSION => self.translate_stream(form),
            kinds::VALKEY_HASH if self.version == VALKEY_VERSION => self.translate_hash(),
            kinds::HASH_METADATA => {
                self.take(8)?;
                for _ in 0..self.length()? {
                    self.length()?;
                    self.skip_strings(2)?;
                }
                Ok(())
            }
            kinds::HASH_LISTPACK_EX => {
                self.take(8)?;
                self.skip_string()
            }
            kinds::MODULE_OLD => Err(self.damaged("a module value in an encoding that cannot be skipped")),
            _ if self.version > VERSION_MAX => Err(FileError::Unsupported("a value of a newer type or encoding")),
            _ => Err(self.damaged("unknown value type")),
        }
    }

    /// Takes a hash of Valkey: a count, and for each field its name, its value and its expiry (-1: none).
    fn translate_hash(&mut self) -> FileResult<()> {
        let mut fields = Vec::new();
        for _ in 0..self.length()? {
            let (field, value, time) = (self.string()?, self.string()?, i64::from_le_bytes(self.array()?));
            fields.push(ExpiringField { field, value, expires_at: (time >= 0).then_some(UnixMs(time)) });
        }
        self.taken.truncate(1);
        self.taken[0] = expiring_hash::save(&fields, &mut Output::new(&mut self.taken, false));
        Ok(())
    }

    /// Takes a stream that ends with two limits for idempotent producers, the producers, and two counters.
    fn translate_stream(&mut self, form: u8) -> FileResult<()> {
        self.skip_stream(form)?;
        let end = self.taken.len();
        self.skip_lengths(2)?;
        self.drop_empty_list("a stream with idempotent producers")?;
        self.skip_lengths(2)?;
        self.taken.truncate(end);
        self.taken[0] = kinds::STREAM_3;
        Ok(())
    }

    /// Leaves out the length of a list that must be empty.
    fn drop_empty_list(&mut self, otherwise: &'static str) -> FileResult<()> {
        let end = self.taken.len();
        let length = self.length()?;
        self.taken.truncate(end);
        if length == 0 { Ok(()) } else { Err(FileError::Unsupported(otherwise)) }
    }

    fn skip_lengths(&mut self, count: usize) -> FileResult<()> {
        for _ in 0..count {
            self.length()?;
        }
        Ok(())
    }

    fn skip_stream(&mut self, form: u8) -> FileResult<()> {
        let nodes = self.length()?;
        self.skip_strings(nodes)?;
        self.skip_strings(nodes)?;
        // Its length and last id; and since the second form the first id, the highest removed and a count.
        self.skip_lengths(if form == kinds::STREAM { 3 } else { 8 })?;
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
                for _ in 0..self.length()? {
                    self.take(16)?;
                }
            }
            if form == kinds::STREAM_5 {
                self.drop_empty_list("a stream with entries released by XNACK")?;
            }
        }
        Ok(())
    }
}
