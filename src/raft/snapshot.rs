//! Snapshot files.
//!
//! ```text
//! snapshot-<index, 20 digits>.kvs
//! offset
//!  0  magic          8 bytes "kvorumSS"
//!  8  version        u32 = 1
//! 12  header length  u32
//! 16  header check   u32   crc32 of the header
//! 20  header         optional log id | optional log id and membership (see `codec`)
//!     body           written by the state machine
//!     body length    u64
//!     body check     u32   crc32 of body and body length
//! ```
//!
//! All integers are little endian. A file is written under a temporary name, synced and then renamed, so a file with
//! its final name was written completely. With an in-memory log, the final sync is skipped.
//!
//! **Later format versions must keep the first 20 bytes, and compute the header check over the version and the
//! header.** Only that distinguishes a newer file from one with a corrupt version field.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::SnapshotJob;
use super::codec;
use super::types::{LogId, SnapshotMeta};
use crate::codec::{DecodeError, Reader};
use crate::disk::own_files;
use crate::types::is_damage;

const MAGIC: &[u8; 8] = b"kvorumSS";
const VERSION: u32 = 1;
const PREAMBLE_BYTES: usize = 20;
const FOOTER_BYTES: u64 = 12;
/// A longer header is treated as corrupt. A real one holds only two log IDs and a membership of a few nodes.
const HEADER_MAX_BYTES: u32 = 16 * 1024 * 1024;
const BUFFER_BYTES: usize = 256 * 1024;
/// Sync at this interval while writing, so that the log's own syncs never wait behind a whole snapshot.
const SYNC_EVERY_BYTES: u64 = 2 * 1024 * 1024;
const PREFIX: &str = "snapshot-";
const SUFFIX: &str = ".kvs";

/// A snapshot as passed through openraft. The open handle keeps it readable after a newer one replaces the file.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<File>,
}

#[derive(Debug, thiserror::Error)]
#[error("snapshot {path}: {fault}")]
pub struct SnapshotFileError {
    pub path: PathBuf,
    pub(crate) fault: Fault,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Damaged(String),
    #[error("format version {0} is not supported by this build")]
    TooNew(u32),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Fault {
    fn damaged(reason: impl Display) -> Self {
        Fault::Damaged(reason.to_string())
    }
}

impl SnapshotFileError {
    /// Returns whether the file is corrupt or missing, so that a retry cannot succeed.
    pub(crate) fn is_damage(&self) -> bool {
        match &self.fault {
            Fault::Damaged(_) => true,
            Fault::TooNew(_) => false,
            Fault::Io(error) => is_damage(error),
        }
    }
}

impl From<SnapshotFileError> for io::Error {
    fn from(error: SnapshotFileError) -> Self {
        let kind = match &error.fault {
            Fault::Damaged(_) => io::ErrorKind::InvalidData,
            Fault::TooNew(_) => io::ErrorKind::Unsupported,
            Fault::Io(source) => source.kind(),
        };
        io::Error::new(kind, error)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Described {
    pub(super) meta: SnapshotMeta,
    pub(super) body_offset: u64,
}

pub(super) fn path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{index:020}{SUFFIX}"))
}

/// Returns the newest snapshot in `dir`, and deletes leftover temporary files.
pub(super) fn newest(dir: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest: Option<(u64, PathBuf)> = None;
    for (index, path) in list(dir)? {
        match index {
            None => fs::remove_file(path)?,
            Some(index) if newest.as_ref().is_none_or(|(best, _)| index > *best) => newest = Some((index, path)),
            Some(_) => {}
        }
    }
    Ok(newest.map(|(_, path)| path))
}

/// Deletes the snapshots older than `index`. A newer one may be the only copy of purged entries.
pub(super) fn remove_older(dir: &Path, index: u64) -> io::Result<()> {
    for (found, path) in list(dir)? {
        if found.is_some_and(|found| found < index) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Returns whether `dir` has neither the snapshot at `index` nor a newer one, which may just have replaced it.
pub(super) fn is_missing(dir: &Path, index: u64) -> bool {
    list(dir).is_ok_and(|found| found.iter().all(|(found, _)| *found < Some(index)))
}

/// Lists the snapshot files in `dir` with their index. Temporary files have no index.
fn list(dir: &Path) -> io::Result<Vec<(Option<u64>, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(stem) =
            name.to_str().filter(|name| own_files::is_own(name)).and_then(|name| name.strip_prefix(PREFIX))
        else {
            continue;
        };
        if stem.ends_with(".tmp") {
            found.push((None, entry.path()));
        } else if let Some(index) = stem.strip_suffix(SUFFIX).and_then(|digits| digits.parse().ok()) {
            found.push((Some(index), entry.path()));
        }
    }
    Ok(found)
}

/// Returns a temporary path that is unique within this process.
fn temporary_path(dir: &Path, index: u64) -> PathBuf {
    static FILES: AtomicU64 = AtomicU64::new(0);
    dir.join(format!("{PREFIX}{index:020}.{}.tmp", FILES.fetch_add(1, Relaxed)))
}

/// A snapshot that has been written but not renamed yet. Dropping it deletes the file.
pub(super) struct TemporarySnapshot {
    index: u64,
    temporary: PathBuf,
    file: Arc<File>,
}

impl Drop for TemporarySnapshot {
    fn drop(&mut self) {
        // A finished file was already renamed. If deletion fails, the next opening of the group deletes it.
        drop(fs::remove_file(&self.temporary));
    }
}

impl TemporarySnapshot {
    /// Renames the file to its final name; [`sync_dir`] makes the rename durable. Only the state machine adapter may
    /// call this, because only it knows that there is no newer snapshot. Blocking.
    pub(super) fn name(self, dir: &Path) -> io::Result<SnapshotFile> {
        let path = path(dir, self.index);
        fs::rename(&self.temporary, &path)?;
        Ok(SnapshotFile { path, file: Arc::clone(&self.file) })
    }
}

/// Writes and syncs a snapshot. A failure leaves no file behind. Blocking.
pub(super) fn write(dir: &Path, meta: &SnapshotMeta, job: Box<dyn SnapshotJob>) -> io::Result<TemporarySnapshot> {
    let written = write_unsynced(dir, meta, job)?;
    written.file.sync_all()?;
    Ok(written)
}

/// Like `write`, but without the final sync. For a snapshot that need not outlive the process.
pub(super) fn write_unsynced(
    dir: &Path,
    meta: &SnapshotMeta,
    job: Box<dyn SnapshotJob>,
) -> io::Result<TemporarySnapshot> {
    let index = meta.last_log_id.map_or(0, |id| id.index);
    let temporary = temporary_path(dir, index);
    match write_file(&temporary, meta, job) {
        Ok(file) => Ok(TemporarySnapshot { index, temporary, file: Arc::new(file) }),
        Err(error) => {
            drop(fs::remove_file(&temporary));
            Err(error)
        }
    }
}

/// Writes a snapshot that is only sent to another replica, and does not become the group's own. Blocking.
pub(super) fn write_outgoing(dir: &Path, meta: &SnapshotMeta, job: Box<dyn SnapshotJob>) -> io::Result<SnapshotFile> {
    let written = write(dir, meta, job)?;
    // Dropping `written` unlinks the file, so it exists only while it is open.
    Ok(SnapshotFile { path: written.temporary.clone(), file: Arc::clone(&written.file) })
}

fn write_file(path: &Path, meta: &SnapshotMeta, job: Box<dyn SnapshotJob>) -> io::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
    let mut header = Vec::new();
    codec::put_optional_log_id(&mut header, meta.last_log_id.as_ref());
    codec::put_stored_membership(&mut header, &meta.last_membership);
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
    out.write_all(MAGIC)?;
    out.write_all(&VERSION.to_le_bytes())?;
    let length = u32::try_from(header.len()).expect("a membership is small");
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&crc32fast::hash(&header).to_le_bytes())?;
    out.write_all(&header)?;
    let mut body = BodyWriter { out, check: crc32fast::Hasher::new(), length: 0, unsynced: 0 };
    job.write(&mut body)?;
    let BodyWriter { mut out, mut check, length, .. } = body;
    check.update(&length.to_le_bytes());
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&check.finalize().to_le_bytes())?;
    out.into_inner().map_err(io::IntoInnerError::into_error)
}

struct BodyWriter {
    out: BufWriter<File>,
    check: crc32fast::Hasher,
    length: u64,
    unsynced: u64,
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes)?;
        Ok(bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        self.check.update(bytes);
        self.length += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_EVERY_BYTES {
            self.unsynced = 0;
            self.out.flush()?;
            self.out.get_ref().sync_data()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Opens a snapshot and reads its header. Does not verify the body.
pub(super) fn open(path: &Path) -> Result<(SnapshotFile, Described), SnapshotFileError> {
    let opened = File::open(path).map_err(Fault::Io).and_then(|mut file| Ok((describe(&mut file)?, file)));
    let (described, file) = opened.map_err(|fault| SnapshotFileError { path: path.to_owned(), fault })?;
    Ok((SnapshotFile { path: path.to_owned(), file: Arc::new(file) }, described))
}

fn describe(file: &mut impl Read) -> Result<Described, Fault> {
    let read_error = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => Fault::damaged("the file is incomplete"),
        _ => Fault::Io(error),
    };
    let mut preamble = [0; PREAMBLE_BYTES];
    file.read_exact(&mut preamble).map_err(read_error)?;
    if &preamble[..8] != MAGIC {
        return Err(Fault::damaged("this is not a snapshot"));
    }
    let mut reader = Reader::new(&preamble[8..], "snapshot preamble");
    let mut word = || reader.u32().expect("the preamble holds three words");
    let (version, length, check) = (word(), word(), word());
    if length > HEADER_MAX_BYTES {
        return Err(Fault::damaged("the header's length is damaged"));
    }
    let mut header = vec![0; length as usize];
    file.read_exact(&mut header).map_err(read_error)?;
    if version > VERSION && crc32fast::hash(&[&version.to_le_bytes()[..], &header].concat()) == check {
        return Err(Fault::TooNew(version));
    }
    if version != VERSION || crc32fast::hash(&header) != check {
        return Err(Fault::damaged("the header's checksum does not match"));
    }
    let meta = read_header(&header).map_err(|error| Fault::damaged(format!("the header is damaged: {error}")))?;
    Ok(Described { meta, body_offset: PREAMBLE_BYTES as u64 + u64::from(length) })
}

pub(super) fn read_header(header: &[u8]) -> Result<SnapshotMeta, DecodeError> {
    let mut reader = Reader::new(header, "snapshot header");
    let last_log_id = codec::optional_log_id(&mut reader)?;
    let last_membership = codec::stored_membership(&mut reader)?;
    Ok(SnapshotMeta { last_log_id, last_membership })
}

/// The description of a snapshot that is sent before its content.
pub(super) struct Announced {
    pub(super) length: u64,
    /// The checksum from the footer. Snapshots with the same checksum, length and index are treated as identical.
    pub(super) check: u32,
    pub(super) header: Vec<u8>,
}

/// Reads the description that starts a snapshot transfer. Blocking.
pub(super) fn announce(file: &File) -> io::Result<Announced> {
    let length = file.metadata()?.len();
    let mut preamble = [0; PREAMBLE_BYTES];
    file.read_exact_at(&mut preamble, 0)?;
    let header_length = u32::from_le_bytes([preamble[12], preamble[13], preamble[14], preamble[15]]);
    if header_length > HEADER_MAX_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the header's length is damaged"));
    }
    let mut header = vec![0; header_length as usize];
    file.read_exact_at(&mut header, PREAMBLE_BYTES as u64)?;
    let mut check = [0; 4];
    file.read_exact_at(&mut check, length.saturating_sub(4))?;
    Ok(Announced { length, check: u32::from_le_bytes(check), header })
}

/// Returns the temporary path of an incoming snapshot. A leftover file is deleted when the group is opened.
pub(super) fn incoming_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{index:020}.incoming.tmp"))
}

/// Returns the last log ID of the newest snapshot in `dir`, or `None` if there is none or it fails verification.
/// Deletes temporary files, so the group must not be open. Blocking.
pub(crate) fn contained(dir: &Path) -> Option<LogId> {
    verify(&newest(dir).ok()??).ok()?.meta.last_log_id
}

/// Reads a whole snapshot and verifies its checksums. Blocking.
pub(super) fn verify(path: &Path) -> Result<Described, SnapshotFileError> {
    let (mut file, described) = open(path)?;
    match check_body(&mut file, described.body_offset, &mut |_| true) {
        Ok(()) => Ok(described),
        Err(fault) => Err(SnapshotFileError { path: path.to_owned(), fault }),
    }
}

/// Verifies the on-disk content of the snapshot at `index`. `pace` is called with the size of each chunk read, and
/// cancels the check by returning false. Blocking.
pub(crate) fn verify_paced(
    dir: &Path,
    index: u64,
    pace: &mut dyn FnMut(usize) -> bool,
) -> Result<(), SnapshotFileError> {
    let (mut file, described) = open(&path(dir, index))?;
    // Best effort: evict the file from the page cache, so that the reads go to the disk.
    let _ = rustix::fs::fadvise(&*file.file, 0, None, rustix::fs::Advice::DontNeed);
    check_body(&mut file, described.body_offset, pace).map_err(|fault| SnapshotFileError { path: file.path, fault })
}

fn check_body(file: &mut SnapshotFile, body_offset: u64, pace: &mut dyn FnMut(usize) -> bool) -> Result<(), Fault> {
    let total = file.file.metadata()?.len();
    let incomplete = || Fault::damaged("the file is incomplete");
    let length = total.checked_sub(body_offset + FOOTER_BYTES).ok_or_else(incomplete)?;
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, &*file.file);
    reader.seek(SeekFrom::Start(body_offset))?;
    let mut check = crc32fast::Hasher::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut left = length;
    while left > 0 {
        let part = left.min(buffer.len() as u64) as usize;
        reader.read_exact(&mut buffer[..part])?;
        check.update(&buffer[..part]);
        left -= part as u64;
        if !pace(part) {
            return Ok(());
        }
    }
    let mut footer = [0; FOOTER_BYTES as usize];
    reader.read_exact(&mut footer)?;
    check.update(&footer[..8]);
    let mut fields = Reader::new(&footer, "snapshot footer");
    let stored_length = fields.u64().map_err(Fault::damaged)?;
    let stored_check = fields.u32().map_err(Fault::damaged)?;
    if stored_length != length {
        return Err(Fault::damaged(format!("the body has {length} bytes, but {stored_length} were written")));
    }
    if stored_check != check.finalize() {
        return Err(Fault::damaged("the body's checksum does not match"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Body(u8);

    impl SnapshotJob for Body {
        fn write(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
            out.write_all(&[self.0; 1000])
        }
    }

    #[test]
    fn a_damaged_version_is_not_taken_for_a_later_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let written = write(dir.path(), &SnapshotMeta::default(), Box::new(Body(1))).expect("written");
        let sound = fs::read(&written.temporary).expect("read");
        let body_offset = describe(&mut &sound[..]).expect("sound").body_offset as usize;
        for (first, length) in (8..12).flat_map(|first| [(first, 1), (first, 40)]) {
            let mut bytes = sound.clone();
            bytes[first..][..length].fill(0xcb);
            assert!(matches!(describe(&mut &bytes[..]), Err(Fault::Damaged(_))), "{length} bytes at {first}");
        }
        let mut later = sound;
        later[8] = 2;
        let check = crc32fast::hash(&[&later[8..12], &later[PREAMBLE_BYTES..body_offset]].concat());
        later[16..20].copy_from_slice(&check.to_le_bytes());
        assert!(matches!(describe(&mut &later[..]), Err(Fault::TooNew(2))));
    }

    #[test]
    fn two_that_are_sent_at_a_time_are_two_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let meta = SnapshotMeta::default();
        let sent: Vec<_> =
            [1, 2].map(|byte| write_outgoing(dir.path(), &meta, Box::new(Body(byte))).expect("written")).into();
        for (file, byte) in sent.into_iter().zip([1, 2]) {
            let mut content = Vec::new();
            (&*file.file).seek(SeekFrom::Start(0)).expect("seeks");
            (&*file.file).read_to_end(&mut content).expect("reads");
            assert!(content.windows(1000).any(|part| part == [byte; 1000]), "file {byte} has its own content");
        }
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0, "they last as long as they are open");
    }
}
