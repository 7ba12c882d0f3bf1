//! The file `history`, which records this data directory's progress and the last seen progress of the other nodes.
//!
//! ```text
//! kvorum history 1
//! file INODE BIRTH-TIME-NS              of this file itself; the time is 0 if the file system has no birth times
//! era ERA
//! run TOKEN COUNTER                     one line for each recent start, oldest first
//! peer NODE ERA COUNTER TOKEN           one line for each other node
//! check CRC-32                          of all lines above
//! ```
//!
//! All numbers are hexadecimal. The file is replaced atomically.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::codec::{Decode, Encode};
use crate::datadir::HISTORY;
use crate::ordered::VecMap;
use crate::types::NodeId;

const HEADER: &str = "kvorum history 1";
/// The number of process starts that a history keeps.
const RUNS_MAX: usize = 32;

/// A point in the history of a data directory. The counter rises at each start, and while the raft log grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Position {
    pub(super) era: u64,
    counter: u64,
    /// Identifies one run of the process.
    pub(super) token: u64,
}

/// One run of the process, and the counter's last value in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Run {
    token: u64,
    counter: u64,
}

/// The positions that a data directory has passed through.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct History {
    /// Raised once a restore has been handled, which invalidates the positions that peers recorded before.
    era: u64,
    runs: Vec<Run>,
}

impl History {
    pub(super) fn position(&self) -> Option<Position> {
        self.runs.last().map(|run| Position { era: self.era, counter: run.counter, token: run.token })
    }

    pub(super) fn era(&self) -> u64 {
        self.era
    }

    /// Returns whether this directory has passed through a position, or the position is too old to check. `false` means
    /// that this directory is an older copy or a fork of the one that reached the position.
    pub(super) fn covers(&self, position: Position) -> bool {
        if position.era != self.era {
            return position.era < self.era;
        }
        let is_forgotten = self.runs.len() == RUNS_MAX && position.counter < self.runs[0].counter;
        is_forgotten || self.runs.iter().any(|run| run.token == position.token && position.counter <= run.counter)
    }

    /// Returns the history advanced by one step, in the run with this token and in at least this era.
    pub(super) fn advanced(&self, token: u64, era: u64) -> Self {
        let counter = self.runs.last().map_or(0, |run| run.counter) + 1;
        let earlier = self.runs.iter().filter(|run| era <= self.era && run.token != token);
        let mut runs: Vec<Run> = earlier.copied().chain([Run { token, counter }]).collect();
        runs.drain(..runs.len().saturating_sub(RUNS_MAX));
        Self { era: era.max(self.era), runs }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) own: History,
    pub(super) peers: VecMap<NodeId, Position>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// No file: the directory is new, or was last used by a release that kept no history.
    Nothing,
    /// The file that the node wrote.
    Original(Record),
    /// A copy of the file that the node wrote.
    Copy(Record),
    Damaged,
}

/// The attributes that no program can preserve when it copies a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileIdentity {
    inode: u64,
    birth_ns: u64,
}

impl FileIdentity {
    fn of(metadata: &Metadata) -> Self {
        let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Self { inode: metadata.ino(), birth_ns: birth.and_then(|age| age.as_nanos().try_into().ok()).unwrap_or(0) }
    }

    /// Compares birth times if both are known, because inode numbers are reused and some file systems change them on
    /// each mount.
    fn is_same(self, other: Self) -> bool {
        if self.birth_ns != 0 && other.birth_ns != 0 {
            self.birth_ns == other.birth_ns
        } else {
            self.inode == other.inode
        }
    }
}

impl Record {
    /// Reads the file from a data directory. Blocking.
    pub(super) fn load(dir: &Path) -> io::Result<Found> {
        let path = dir.join(HISTORY);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Nothing),
            read => read?,
        };
        let actual = FileIdentity::of(&fs::metadata(&path)?);
        Ok(match std::str::from_utf8(&bytes).ok().and_then(Self::parse) {
            Some((written, record)) if written.is_same(actual) => Found::Original(record),
            Some((_, record)) => Found::Copy(record),
            None => Found::Damaged,
        })
    }

    /// Durably replaces the file in a data directory. Blocking.
    pub(super) fn save(&self, dir: &Path) -> io::Result<()> {
        let path = dir.join(HISTORY);
        let temporary = path.with_extension("tmp");
        let mut file = File::create(&temporary)?;
        let text = self.to_text(FileIdentity::of(&file.metadata()?));
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        crate::disk::sync_dir(dir)
    }

    fn to_text(&self, file: FileIdentity) -> String {
        let mut text = format!("{HEADER}\nfile {:x} {:x}\nera {:x}\n", file.inode, file.birth_ns, self.own.era);
        text.extend(self.own.runs.iter().map(|run| format!("run {:x} {:x}\n", run.token, run.counter)));
        let peers = self.peers.iter();
        text.extend(
            peers.map(|(node, at)| format!("peer {:016x} {:x} {:x} {:x}\n", node.0, at.era, at.counter, at.token)),
        );
        format!("{text}check {:08x}\n", crc32fast::hash(text.as_bytes()))
    }

    fn parse(text: &str) -> Option<(FileIdentity, Self)> {
        let (body, check) = text.rsplit_once("check ")?;
        if u32::from_str_radix(check.trim_end(), 16).ok()? != crc32fast::hash(body.as_bytes()) {
            return None;
        }
        let (mut file, mut record) = (None, Self::default());
        for line in body.strip_prefix(HEADER)?.strip_prefix('\n')?.lines() {
            let (kind, numbers) = line.split_once(' ')?;
            let numbers: Vec<u64> =
                numbers.split(' ').map(|it| u64::from_str_radix(it, 16).ok()).collect::<Option<_>>()?;
            match (kind, numbers.as_slice()) {
                ("file", &[inode, birth_ns]) => file = Some(FileIdentity { inode, birth_ns }),
                ("era", &[era]) => record.own.era = era,
                ("run", &[token, counter]) => record.own.runs.push(Run { token, counter }),
                ("peer", &[node, era, counter, token]) => {
                    record.peers.insert(NodeId(node), Position { era, counter, token });
                }
                _ => return None,
            }
        }
        Some((file?, record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(history: &History, tokens: impl IntoIterator<Item = u64>) -> History {
        tokens.into_iter().fold(history.clone(), |history, token| history.advanced(token, 0))
    }

    fn record() -> Record {
        let own = after(&History::default().advanced(0xa, 7), [0xa, 0xb]);
        Record { own, peers: [(NodeId(0xc0de), Position { era: 0, counter: 0x1f, token: 0xd })].into() }
    }

    #[test]
    fn a_history_covers_its_past_but_not_its_future_or_a_fork() {
        let copy = after(&History::default(), [1, 2]);
        let (same_run, restarted) = (after(&copy, [2]), after(&copy, [3]));
        for later in [&same_run, &restarted] {
            assert!(later.covers(copy.position().unwrap()));
            assert!(!copy.covers(later.position().unwrap()));
            let fork = after(&copy, [4, 4, 5, 5]);
            assert!(!fork.covers(later.position().unwrap()), "a higher counter does not hide a fork");
        }
    }

    #[test]
    fn a_new_era_voids_older_positions() {
        let (copy, original) = (after(&History::default(), [1]), after(&History::default(), [1, 2, 3]));
        let recovered = copy.advanced(4, 100);
        assert!(recovered.covers(original.position().unwrap()));
        assert!(!original.covers(recovered.position().unwrap()));
    }

    #[test]
    fn many_restarts_are_not_taken_for_a_restore() {
        let first = after(&History::default(), [1]);
        let later = after(&first, 2..100);
        assert_eq!(later.runs.len(), RUNS_MAX);
        assert!(later.covers(first.position().unwrap()));
        assert!(!later.covers(after(&later, [100]).position().unwrap()));
    }

    #[test]
    fn version_1_is_read_and_written() {
        let fixture = include_str!("../../../tests/fixtures/history-v1.txt");
        let file = FileIdentity { inode: 0x11, birth_ns: 0x22 };
        assert_eq!(Record::parse(fixture), Some((file, record())));
        assert_eq!(record().to_text(file), fixture);
    }

    #[test]
    fn a_copy_is_told_from_a_renamed_original_and_from_damage() {
        let root = tempfile::tempdir().unwrap();
        let [first, renamed, copy] = ["first", "renamed", "copy"].map(|name| root.path().join(name));
        fs::create_dir(&first).unwrap();
        fs::create_dir(&copy).unwrap();
        assert_eq!(Record::load(&first).unwrap(), Found::Nothing);
        record().save(&first).unwrap();
        fs::rename(&first, &renamed).unwrap();
        assert_eq!(Record::load(&renamed).unwrap(), Found::Original(record()));
        // Birth times have the resolution of the kernel's tick.
        std::thread::sleep(std::time::Duration::from_millis(20));
        fs::copy(renamed.join(HISTORY), copy.join(HISTORY)).unwrap();
        assert_eq!(Record::load(&copy).unwrap(), Found::Copy(record()));
        let text = fs::read_to_string(renamed.join(HISTORY)).unwrap();
        fs::write(renamed.join(HISTORY), text.replace("era 7", "era 8")).unwrap();
        assert_eq!(Record::load(&renamed).unwrap(), Found::Damaged);
    }
}
