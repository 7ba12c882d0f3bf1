//! Reads an RDB file record by record.

mod streams;
mod values;

use std::io::{self, ErrorKind, Read};

use super::super::input::Input;
use super::super::{FOOTER_BYTES, VALKEY_VERSION, crc64, is_known_version, kinds, module, payload, rounding_in};
use super::{
    FileError, INDEX_FIELD, MAGIC, OP_AUX, OP_END, OP_EXPIRY_MS, OP_EXPIRY_S, OP_FREQUENCY, OP_FUNCTION,
    OP_FUNCTION_OLD, OP_IDLE, OP_KEY_METADATA, OP_MODULE_AUX, OP_RESIZE, OP_SELECT, OP_SLOT, VALKEY_MAGIC, has_magic,
};
use crate::types::{Db, UnixMs, text};

pub(crate) use streams::may_lack_entries;

type FileResult<T> = Result<T, FileError>;

/// The first RDB version whose files end with a checksum.
const CHECKSUM_VERSION: u16 = 5;
/// Maximum bytes allocated before the data has been read, which bounds the cost of a corrupt length.
const PREALLOCATE_MAX_BYTES: u64 = 64 * 1024;
/// The buffer shrinks to this capacity after a large value.
const KEPT_BYTES: usize = 4 << 20;

/// The names under which the search modules of Redis and Valkey save their indexes.
const SEARCH_MODULES: [&str; 2] = ["ft_index0", "Vk-Search"];
/// Compression programs and their magic bytes.
const COMPRESSORS: [(&str, &[u8]); 5] = [
    ("gzip", b"\x1f\x8b"),
    ("zstd", b"\x28\xb5\x2f\xfd"),
    ("xz", b"\xfd7zXZ"),
    ("bzip2", b"BZh"),
    ("lz4", b"\x04\x22\x4d\x18"),
];

#[derive(Debug)]
pub struct Entry<'r> {
    pub db: Db,
    pub key: Vec<u8>,
    pub expires_at: Option<UnixMs>,
    /// Seconds since the last access, for LRU eviction.
    pub idle_seconds: Option<u64>,
    /// Redis's LFU access counter.
    pub(crate) frequency: Option<u8>,
    /// The type byte and body, not yet validated; see [`decode`](super::super::decode).
    pub value: &'r [u8],
}

impl Entry<'_> {
    /// Returns the RESTORE command that creates the key.
    pub(crate) fn into_restore(self, replaces: bool) -> Vec<Vec<u8>> {
        // RESTORE treats 0 as no expiry, so an expiry must be at least 1.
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

#[derive(Debug)]
pub enum Record<'r> {
    Key(Entry<'r>),
    /// The name and value of an auxiliary field.
    Aux(Vec<u8>, Vec<u8>),
    /// A hint: the number of keys in the current database.
    Sizes(u64),
    /// The source code of a function library.
    Functions(Vec<u8>),
    /// An FT.CREATE or FT.ALIASADD.
    Index(Vec<Vec<u8>>),
    /// Module data that is not a key's value. It was skipped.
    ModuleData(ModuleData),
    /// A skipped key, with a description of the feature that kvorum cannot store.
    Unsupported(Db, Vec<u8>, &'static str),
}

#[derive(Debug)]
pub struct ModuleData {
    /// The name of the module's data type. `None` for data that is attached to a key.
    module: Option<String>,
    /// All fields are zero. A module that has nothing to save may still write a count.
    pub(crate) is_empty: bool,
}

impl ModuleData {
    pub(crate) fn has_indexes(&self) -> bool {
        !self.is_empty && self.module.as_deref().is_some_and(|name| SEARCH_MODULES.contains(&name))
    }
}

impl Record<'_> {
    /// Describes the data of this record that kvorum cannot store, or cannot store exactly.
    pub(crate) fn loss(&self) -> Option<String> {
        let of_key = |db: Db, key, what: &str| format!("key {} in database {}, which has {what}", text::key(key), db.0);
        match self {
            Self::Key(entry) => rounding_in(entry.value).map(|what| of_key(entry.db, &entry.key, &what)),
            Self::Unsupported(db, key, what) => Some(of_key(*db, key, what)),
            Self::ModuleData(data) if data.has_indexes() => {
                Some("the search indexes, whose format is undocumented (a live import reads them otherwise)".to_owned())
            }
            Self::ModuleData(ModuleData { module, is_empty: false }) => Some(match module {
                Some(name) => format!("the data of the module type {name}"),
                None => "the data that a module has attached to a key".to_owned(),
            }),
            Self::ModuleData(_) | Self::Aux(..) | Self::Sizes(_) | Self::Functions(_) | Self::Index(_) => None,
        }
    }
}

/// A decoded length prefix: a length, or the number of a special string encoding.
enum Length {
    Plain(u64),
    Special(u8),
}

/// The unread remainder of a value that is returned in parts.
enum Rest {
    /// `count` items are left. Each part starts with the same `head_bytes` bytes, followed by its own item count.
    Items {
        head_bytes: usize,
        count: u64,
    },
    String {
        bytes: u64,
        part_bytes: u64,
    },
}

pub struct FileReader<R> {
    input: R,
    version: u16,
    checksum: u64,
    offset: u64,
    db: Db,
    /// The bytes of the current record. For a key, only its type byte and body, which may have been converted.
    taken: Vec<u8>,
    /// Why the value just read cannot be stored.
    unsupported: Option<&'static str>,
    /// The last key had module metadata, which has not been reported yet.
    had_metadata: bool,
    /// The file is the preamble of an append-only file, so commands may follow it.
    is_preamble: bool,
    ended: bool,
    part_bytes: usize,
    /// Whether `part_bytes` also applies to strings, and to hashes with expiring fields.
    splits_all: bool,
    skips_entries: bool,
    rest: Option<Rest>,
    skipped: Option<streams::Skipped>,
}

/// Converts a DUMP payload from another server to an older RDB type where that loses nothing. Does not verify the
/// checksum. Fails if kvorum cannot store the value.
pub(crate) fn translate_payload(foreign: &[u8]) -> FileResult<Vec<u8>> {
    let (value, footer) = foreign.split_last_chunk::<FOOTER_BYTES>().ok_or(FileError::NotRdb)?;
    Ok(payload(&translate(value, u16::from_le_bytes([footer[0], footer[1]]))?))
}

/// Converts a type byte and body of RDB version `version` into a form that [`decode`](super::super::decode) accepts.
pub(in super::super) fn translate(value: &[u8], version: u16) -> FileResult<Vec<u8>> {
    let mut reader = FileReader::at_start(value, version);
    let mut form = reader.u8()?;
    if form == OP_KEY_METADATA && version != VALKEY_VERSION {
        reader.skip_key_metadata()?;
        form = reader.u8()?;
    }
    reader.take_value(form)?;
    match reader.unsupported {
        Some(what) => Err(FileError::Unsupported(what)),
        None if !reader.input.is_empty() => Err(reader.damaged("data after the value")),
        None => Ok(reader.taken),
    }
}

/// Decodes the value of an [`INDEX_FIELD`]. Readers execute the command, so no other one may pass.
fn index_command(value: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut input, mut command) = (Input::new(value, "index"), Vec::new());
    while input.end().is_err() {
        command.push(input.string().ok()?.into_owned());
    }
    (command.len() >= 3 && matches!(&command[0][..], b"FT.CREATE" | b"FT.ALIASADD")).then_some(command)
}

impl<R: Read> FileReader<R> {
    fn at_start(input: R, version: u16) -> Self {
        let (checksum, offset, db, taken, unsupported) = (0, 0, Db(0), Vec::new(), None);
        let (had_metadata, is_preamble, ended) = (false, false, false);
        Self {
            input,
            version,
            checksum,
            offset,
            db,
            taken,
            unsupported,
            had_metadata,
            is_preamble,
            ended,
            part_bytes: usize::MAX,
            splits_all: false,
            skips_entries: false,
            rest: None,
            skipped: None,
        }
    }

    /// Reads the file header. The reader makes single-byte reads, so `input` should be buffered.
    pub fn new(input: R) -> FileResult<Self> {
        let mut reader = Self::at_start(input, 0);
        let begins = match reader.take(9) {
            Ok(begins) => begins,
            Err(FileError::Damaged { .. }) => return Err(FileError::NotRdb),
            Err(error) => return Err(error),
        };
        if let Some((program, _)) = COMPRESSORS.iter().find(|(_, magic)| begins.starts_with(magic)) {
            return Err(FileError::Compressed(program));
        }
        let digits = begins
            .strip_prefix(MAGIC)
            .or(begins.strip_prefix(VALKEY_MAGIC))
            .and_then(|digits| std::str::from_utf8(digits).ok());
        reader.version = digits.and_then(|digits| digits.parse().ok()).ok_or(FileError::NotRdb)?;
        if reader.version == 0 || !is_known_version(reader.version) {
            return Err(FileError::Version(reader.version));
        }
        Ok(reader)
    }

    /// Like `new`, for the RDB preamble of an append-only file. Nothing after the checksum is consumed.
    pub fn preamble(input: R) -> FileResult<Self> {
        Ok(Self { is_preamble: true, ..Self::new(input)? })
    }

    pub fn version(&self) -> u16 {
        self.version
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    fn damaged(&self, reason: &'static str) -> FileError {
        FileError::Damaged { reason, offset: self.offset }
    }

    /// Reads `count` bytes, appends them to `taken` and returns them.
    fn take(&mut self, count: u64) -> FileResult<&[u8]> {
        const EARLY: &str = "it ends too early";
        let start = self.taken.len();
        if count <= PREALLOCATE_MAX_BYTES {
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

    /// Reads a string of any encoding into `taken`, without decoding it.
    fn skip_string(&mut self) -> FileResult<()> {
        let length = self.any_length()?;
        self.skip_string_of(length)
    }

    fn skip_string_of(&mut self, length: Length) -> FileResult<()> {
        let bytes = match length {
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

    fn string(&mut self) -> FileResult<Vec<u8>> {
        let start = self.taken.len();
        self.skip_string()?;
        match Input::new(&self.taken[start..], "string").string() {
            Ok(string) => Ok(string.into_owned()),
            Err(error) => Err(self.damaged(error.reason)),
        }
    }

    /// Returns the next record, or `None` at the valid end of the file.
    pub fn next_record(&mut self) -> FileResult<Option<Record<'_>>> {
        if self.ended {
            return Ok(None);
        }
        while self.next_part()?.is_some() {}
        self.skipped = None;
        if std::mem::take(&mut self.had_metadata) {
            return Ok(Some(Record::ModuleData(ModuleData { module: None, is_empty: false })));
        }
        let (mut expires_at, mut idle_seconds, mut frequency) = (None, None, None);
        loop {
            self.taken.clear();
            self.taken.shrink_to(KEPT_BYTES);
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
                OP_SLOT => self.skip_lengths(3)?,
                OP_KEY_METADATA if self.version == VALKEY_VERSION => {
                    self.skip_string()?;
                    let ranges = self.length()?;
                    self.skip_lengths(ranges.saturating_mul(2))?;
                }
                OP_KEY_METADATA => self.skip_key_metadata()?,
                OP_AUX => {
                    let (name, value) = (self.string()?, self.string()?);
                    if name != INDEX_FIELD {
                        return Ok(Some(Record::Aux(name, value)));
                    }
                    let command = index_command(&value).ok_or_else(|| self.damaged("an invalid search index"))?;
                    return Ok(Some(Record::Index(command)));
                }
                OP_FUNCTION => return Ok(Some(Record::Functions(self.string()?))),
                OP_FUNCTION_OLD => return Err(self.damaged("functions in a pre-release Redis format")),
                OP_MODULE_AUX => {
                    let module = Some(module::name_of(self.length()?));
                    // The first field only says whether the data precedes the keys.
                    self.skip_lengths(2)?;
                    let is_empty = !self.skip_module_parts()?;
                    return Ok(Some(Record::ModuleData(ModuleData { module, is_empty })));
                }
                OP_END => {
                    self.end()?;
                    return Ok(None);
                }
                form => {
                    let key = self.string()?;
                    if let Err(cause) = self.take_value(form) {
                        return Err(FileError::Value { db: self.db, key, cause: Box::new(cause) });
                    }
                    if let Some(what) = self.unsupported.take() {
                        return Ok(Some(Record::Unsupported(self.db, key, what)));
                    }
                    // Old versions of Redis could save an empty collection. Skip it, as current versions do.
                    if matches!(self.taken[..], [form, 0] if kinds::COUNTED.contains(&form)) {
                        (expires_at, idle_seconds, frequency) = (None, None, None);
                        continue;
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
        if self.is_preamble { Ok(()) } else { self.skip_padding() }
    }

    /// Ignores the bytes after the checksum, as Redis does, unless they are more data. Tools add padding, and
    /// `redis-cli --rdb -` leaves the marker of a diskless transfer.
    fn skip_padding(&mut self) -> FileResult<()> {
        let mut rest = Vec::new();
        while rest.len() < VALKEY_MAGIC.len() && (&mut self.input).take(4096).read_to_end(&mut rest)? > 0 {
            rest.drain(..rest.iter().take_while(|&&byte| byte == 0 || byte.is_ascii_whitespace()).count());
        }
        if matches!(rest[..], [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', ..]) {
            return Err(
                self.damaged("data after the end marker, as in an append-only file, whose name must end in .aof")
            );
        }
        if has_magic(&rest) {
            return Err(self.damaged("another RDB file after the end marker; import each file by itself"));
        }
        Ok(io::copy(&mut self.input, &mut io::sink()).map(drop)?)
    }

    fn skip_lengths(&mut self, count: u64) -> FileResult<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    /// Skips a key's module metadata: a count, then a four-byte ID and the data for each module.
    fn skip_key_metadata(&mut self) -> FileResult<()> {
        for _ in 0..self.length()? {
            self.take(4)?;
            self.had_metadata |= self.skip_module_parts()?;
        }
        Ok(())
    }

    /// Skips module data, which is a sequence of type-tagged fields. Returns `false` if all are the number zero.
    fn skip_module_parts(&mut self) -> FileResult<bool> {
        let mut has_data = false;
        loop {
            has_data |= match self.length()? {
                0 => return Ok(has_data),
                1 | 2 => self.length()? != 0,
                3 => self.array()? != [0; 4],
                4 => self.array()? != [0; 8],
                5 => self.skip_string().map(|()| true)?,
                _ => return Err(self.damaged("unknown module data encoding")),
            };
        }
    }
}
