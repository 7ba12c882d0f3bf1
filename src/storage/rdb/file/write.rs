//! Writes an RDB file.

mod large;

use std::io::{self, Seek, SeekFrom, Write};

use super::super::output::Output;
use super::super::{
    Dialect, SaveOptions, VALKEY_VERSION, VERSION, crc64, describe_unportable, exceeds_valkey, kinds, save, stream,
    unportable_type,
};
use super::{INDEX_FIELD, MAGIC, OP_AUX, OP_END, OP_EXPIRY_MS, OP_FUNCTION, OP_SELECT, VALKEY_MAGIC};
use crate::codec::{Decode, Encode};
use crate::storage::streams::StreamObject;
use crate::storage::{Object, ValueView};
use crate::types::{Db, UnixMs, text};
pub(in crate::storage) use large::{Items, Outline};

/// The buffer is flushed once it reaches this size.
const BUFFER_FLUSH_BYTES: usize = 256 * 1024;

/// Writes an RDB file. The header gets the oldest version that supports all values, so `finish` may rewrite it.
pub(crate) struct FileWriter<W> {
    out: W,
    /// `None` in a fragment, or if checksums are disabled.
    checksum: Option<u64>,
    gathered: Vec<u8>,
    db: Option<Db>,
    version: u16,
    dialect: Dialect,
    /// A description of the first object that Redis cannot load, and the number of such objects.
    unportable: Option<(String, u64)>,
}

/// The summary of a finished fragment, which `end_splice` merges into the main writer.
#[derive(Encode, Decode)]
pub(crate) struct FragmentEnd {
    version: u16,
    unportable: Option<(String, u64)>,
}

fn header(version: u16) -> Vec<u8> {
    let (magic, digits): (&[u8], _) = if version == VALKEY_VERSION { (VALKEY_MAGIC, 3) } else { (MAGIC, 4) };
    [magic, format!("{version:0digits$}").as_bytes()].concat()
}

impl<W: Write> FileWriter<W> {
    /// Starts a file. If `checksum` is false, the file ends with a checksum of 0.
    pub(crate) fn new(out: W, checksum: bool) -> io::Result<Self> {
        Ok(Self { checksum: checksum.then_some(0), gathered: header(VERSION), ..Self::fragment(out) })
    }

    /// Starts a fragment: a sequence of keys that another writer will [`splice`](Self::splice) into its file.
    pub(crate) fn fragment(out: W) -> Self {
        let (gathered, dialect) = (Vec::new(), Dialect::Redis);
        Self { out, checksum: None, gathered, db: None, version: VERSION, dialect, unportable: None }
    }

    /// Flushes and ends a fragment.
    pub(crate) fn end_fragment(mut self) -> io::Result<FragmentEnd> {
        self.flush().map(|()| FragmentEnd { version: self.version, unportable: self.unportable })
    }

    /// Appends the next bytes of a fragment.
    pub(crate) fn splice(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.gathered.extend_from_slice(bytes);
        self.flush_if_large()
    }

    /// Must be called after the last bytes of a fragment.
    pub(crate) fn end_splice(&mut self, end: FragmentEnd) {
        (self.db, self.version) = (None, self.version.max(end.version));
        if let Some((first, count)) = end.unportable {
            self.unportable.get_or_insert((first, 0)).1 += count;
        }
    }

    /// Sets the server for which [`object`](Self::object) and `begin_items` encode values.
    #[must_use]
    pub(crate) fn with_dialect(self, dialect: Dialect) -> Self {
        Self { dialect, ..self }
    }

    /// Returns the RDB version that the values written so far need.
    pub(crate) fn version(&self) -> u16 {
        self.version
    }

    /// Describes the first value that Redis cannot load, and counts such values.
    pub(crate) fn unportable(&self) -> Option<&(String, u64)> {
        self.unportable.as_ref()
    }

    /// Returns a warning if [`object`](Self::object) has written a value that Redis cannot load.
    pub(crate) fn portability_warning(&self) -> Option<String> {
        let (first, count) = self.unportable.as_ref()?;
        Some(format!(
            "only kvorum can load this RDB file, because of {count} of its keys, such as {first}. \
             'kvorum export --accept-data-loss' writes a file without them; --format valkey keeps those in Valkey's layout"
        ))
    }

    fn flush_if_large(&mut self) -> io::Result<()> {
        if self.gathered.len() >= BUFFER_FLUSH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(checksum) = &mut self.checksum {
            *checksum = crc64(*checksum, &self.gathered);
        }
        self.out.write_all(&self.gathered)?;
        self.gathered.clear();
        Ok(())
    }

    fn output(&mut self) -> Output<'_> {
        Output::new(&mut self.gathered, false)
    }

    pub(crate) fn aux(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        self.gathered.push(OP_AUX);
        let mut out = self.output();
        out.string(name);
        out.string(value);
        self.flush_if_large()
    }

    pub(crate) fn library(&mut self, text: &[u8]) -> io::Result<()> {
        self.gathered.push(OP_FUNCTION);
        self.output().string(text);
        self.flush_if_large()
    }

    /// Writes an FT.CREATE or FT.ALIASADD.
    pub(crate) fn index(&mut self, command: &[Vec<u8>]) -> io::Result<()> {
        let mut value = Vec::new();
        let mut out = Output::new(&mut value, false);
        command.iter().for_each(|word| out.string(word));
        self.aux(INDEX_FIELD, &value)
    }

    /// Like `finish`, for an output that cannot seek. The version in the header may be too low, which only kvorum's
    /// reader tolerates.
    pub(crate) fn end_stream(mut self) -> io::Result<()> {
        self.gathered.push(OP_END);
        self.flush()?;
        self.out.write_all(&self.checksum.unwrap_or(0).to_le_bytes())
    }

    pub(crate) fn select(&mut self, db: Db) -> io::Result<()> {
        if self.db != Some(db) {
            self.db = Some(db);
            self.gathered.push(OP_SELECT);
            self.output().length(u64::from(db.0));
        }
        self.flush_if_large()
    }

    fn expiry(&mut self, expires_at: Option<UnixMs>) {
        if let Some(at) = expires_at {
            self.gathered.push(OP_EXPIRY_MS);
            self.gathered.extend_from_slice(&at.0.to_le_bytes());
        }
    }

    /// Counts a stream as unportable if the dialect drops some of its state.
    fn note_stream(&mut self, key: &[u8], stream: &StreamObject) {
        if self.dialect == Dialect::Valkey && exceeds_valkey(&[stream::form_of(stream, Dialect::Redis)]) {
            let (key, db) = (text::key(key), self.db.unwrap_or(Db(0)).0);
            let describe = || (format!("the XNACK and IDMP state of stream {key} in database {db}"), 0);
            self.unportable.get_or_insert_with(describe).1 += 1;
        }
    }

    pub(crate) fn object(
        &mut self,
        key: &[u8],
        expires_at: Option<UnixMs>,
        object: &Object,
        options: SaveOptions<'_>,
    ) -> io::Result<()> {
        if let Some(identity) = unportable_type(object) {
            let db = self.db.unwrap_or(Db(0));
            self.unportable.get_or_insert_with(|| (describe_unportable(db, key, identity), 0)).1 += 1;
        }
        if let Object::Stream(stream) = object {
            self.note_stream(key, stream);
        }
        let dialect = self.dialect;
        self.value(key, expires_at, |bytes| save::save(object, options, dialect, bytes))
    }

    pub(in crate::storage) fn view(
        &mut self,
        key: &[u8],
        expires_at: Option<UnixMs>,
        view: &ValueView<'_>,
        options: SaveOptions<'_>,
    ) -> io::Result<()> {
        self.value(key, expires_at, |bytes| save::save_view(view, options, bytes))
    }

    /// Writes a key. `save` appends the body of its value, and returns the type byte.
    fn value(
        &mut self,
        key: &[u8],
        expires_at: Option<UnixMs>,
        save: impl FnOnce(&mut Vec<u8>) -> u8,
    ) -> io::Result<()> {
        self.expiry(expires_at);
        // The type byte precedes the key, but is known only after the body has been encoded.
        let form_at = self.gathered.len();
        self.gathered.push(0);
        self.output().string(key);
        self.gathered[form_at] = save(&mut self.gathered);
        self.version = self.version.max(kinds::file_version(self.gathered[form_at]));
        self.flush_if_large()
    }

    /// Writes a key whose `value` is already encoded as a type byte and body. Panics if `value` is empty.
    pub(crate) fn encoded(&mut self, key: &[u8], expires_at: Option<UnixMs>, value: &[u8]) -> io::Result<()> {
        let (form, body) = value.split_first().expect("a value has a form");
        self.expiry(expires_at);
        self.version = self.version.max(kinds::file_version(*form));
        self.gathered.push(*form);
        self.output().string(key);
        self.gathered.extend_from_slice(body);
        self.flush_if_large()
    }
}

impl<W: Write + Seek> FileWriter<W> {
    /// Rewrites the version in the header, and adjusts the checksum.
    fn correct_version(&mut self) -> io::Result<()> {
        if self.version == VERSION {
            return Ok(());
        }
        let (needed, end) = (header(self.version), self.out.stream_position()?);
        self.out.rewind()?;
        self.out.write_all(&needed)?;
        self.out.seek(SeekFrom::Start(end))?;
        for (at, (old, new)) in (0..).zip(header(VERSION).into_iter().zip(needed)) {
            self.checksum = self.checksum.map(|checksum| crc64::after_change(checksum, old ^ new, end - at - 1));
        }
        Ok(())
    }

    /// Writes the end marker and checksum, and corrects the version in the header.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.gathered.push(OP_END);
        self.flush()?;
        self.correct_version()?;
        self.out.write_all(&self.checksum.unwrap_or(0).to_le_bytes())?;
        self.out.flush()?;
        Ok(self.out)
    }
}
