//! Commands that panic while an entry is applied.
//!
//! That is a defect of the server. The entry is in the log, so without care the panic would come on every replica and at
//! every start, and its clients would wait for ever.
//!
//! A handler parses, checks, then changes. Where it panics before it has asked for anything to change, the command answers an
//! error, on every replica alike, and the entry goes on.
//!
//! Otherwise the store is half changed and cannot be trusted. The replica notes what panicked in the file `panics` of its
//! directory and stops. Opened again it is as it was before the entry: snapshots and the files of row engines hold whole
//! entries. What happens then depends on how often it has panicked, or prevented the opening since:
//!
//! | times | standalone server | cluster |
//! |---|---|---|
//! | 1 | it is left out | it is retried: the cause may have been local to this process |
//! | 2 | | the replica is damaged, which has it rebuilt if another one leads: that one has got past it |
//! | 3 | | no other has: it is left out, as it will be on the others |
//!
//! # What may be left out
//! Nothing that a client was told is done, as far as this replica can know. That leaves
//! - a command that panicked when it was executed here for the first time, since its client has heard that the outcome is unknown.
//!   One that was in the log already when the replica was opened may have been executed by the process before;
//! - a sweep of expired keys, which no client sees any more. The replica proposes no other then: the file `lasting-no-sweeps` says so,
//!   also after it was copied from another.
//!
//! Whatever else panics is retried at every start, and in a cluster every other time the replica asks for a copy. Until then it
//! stays closed.
//!
//! In a cluster, a replica that has left something out may differ from them. So it serves nobody until they have agreed on one
//! state (`history`). A standalone server drops the log up to there.
//!
//! ```text
//! line = entry ' ' part ' ' times ' ' name
//! part = number           a command of the entry, from 1 on
//!      | 'r' number       the same, and the process before may have executed it
//!      | 'w' number       the command of a blocked client that the entry carries, from 0 on
//!      | 'rw' number      the same, and the process before may have executed it
//!      | 't' number       an operation of the transactions that the entry commits, from 1 on
//!      | 'rt' number      the same, and the process before may have executed it
//!      | 's' number       a sweep
//!      | '-'              anything else; 0 in old files
//! ```

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::Recovery;
use crate::command::CommandSpec;
use crate::storage::StorageError;
use crate::types::LogIndex;

const FILE_NAME: &str = "panics";
/// There while the replica proposes no sweeps, because one has panicked.
const NO_SWEEPS: &str = "lasting-no-sweeps";
/// Bytes of a command's arguments that the log shows.
const SHOWN_BYTES: usize = 80;
/// After this many panics, a replica in a cluster skips the part if that is allowed.
const TIMES_MAX: u32 = 3;

/// A part of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Part {
    /// A client's command, from 1 on.
    Command(u64),
    /// A blocked client's command, by its position among the entry's waiters.
    Waiter(usize),
    /// An operation of the transactions that it commits, from 1 on.
    Operation(u64),
    /// A sweep of expired keys, from 1 on.
    Sweep(u64),
    /// Anything else.
    Other,
}

/// Something that has panicked.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    /// Its entry.
    index: u64,
    part: Part,
    /// It was in the log when the replica was opened: the process before may have executed it.
    is_old: bool,
    times: u32,
    name: String,
}

/// What has panicked in one replica.
pub(in crate::shard) struct Panics {
    path: PathBuf,
    replicated: bool,
    hinders_sweeps: bool,
    /// The last entry that the log had when the replica was opened.
    log_end: LogIndex,
    /// As the file had it when the replica was opened.
    known: Vec<Known>,
    /// As the file has it now.
    noted: Mutex<Vec<Known>>,
}

impl Panics {
    /// Reads what is noted in a replica's directory. Small. `log_end` is the last entry of its log.
    ///
    /// # Errors
    /// When the file cannot be read or written; [`StorageError::Corrupt`] when a copy of another replica is what may help.
    pub(in crate::shard) fn open(dir: &Path, replicated: bool, log_end: LogIndex) -> Result<Self, StorageError> {
        let path = dir.join(FILE_NAME);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error.into()),
        };
        let mut known: Vec<Known> = text.lines().filter_map(Known::read).collect();
        let hinders = |known: &Known| replicated && known.times > 0 && known.times.is_multiple_of(2);
        if let Some(position) = known.iter().position(hinders) {
            known[position].times += 1;
            write(&path, &known)?;
            let detail = format!(
                "executing {} in log entry {} panics: this is a bug in kvorum. Another replica may have applied it \
                 successfully",
                known[position].name, known[position].index
            );
            return Err(StorageError::Corrupt { what: "state", detail });
        }
        let no_sweeps = dir.join(NO_SWEEPS);
        let hinders_sweeps = no_sweeps.try_exists()?;
        let panics = Self { path, replicated, hinders_sweeps, log_end, noted: Mutex::new(known.clone()), known };
        if hinders_sweeps {
            tracing::error!(
                path = %no_sweeps.display(),
                "removing expired keys panicked, so they stay in storage, hidden from clients; upgrade to a version \
                 that fixes the bug, then delete this file"
            );
        }
        Ok(panics)
    }

    /// Whether a part of an entry is to be left out.
    #[inline]
    pub(in crate::shard) fn leave_out(&self, index: LogIndex, part: Part) -> bool {
        !self.known.is_empty() && self.is_left_out(index, part)
    }

    #[cold]
    fn is_left_out(&self, index: LogIndex, part: Part) -> bool {
        let times_min = if self.replicated { TIMES_MAX } else { 1 };
        let is_it = |known: &Known| (known.index, known.part) == (index.0, part) && known.times >= times_min;
        self.known.iter().any(|known| is_it(known) && known.may_be_left_out())
    }

    /// Whether sweeps have panicked, so that there should be no more.
    #[inline]
    pub(in crate::shard) fn hinder_sweeps(&self) -> bool {
        self.hinders_sweeps
    }

    /// Notes a panic after which the store may be half changed. Returns the part of the error message that says what happens next.
    fn note(&self, index: LogIndex, part: Part, spec: Option<&CommandSpec>) -> String {
        let mut noted = self.noted.lock();
        let position = noted.iter().position(|known| (known.index, known.part) == (index.0, part));
        let position = position.unwrap_or_else(|| {
            let name = match part {
                Part::Sweep(_) => "a sweep of expired keys",
                _ => spec.map_or("an entry", |spec| spec.name),
            };
            noted.push(Known { index: index.0, part, is_old: index <= self.log_end, times: 0, name: name.to_owned() });
            noted.len() - 1
        });
        noted[position].times += 1;
        let no_sweeps = matches!(part, Part::Sweep(_)).then(|| self.path.with_file_name(NO_SWEEPS));
        let marked = no_sweeps.map_or(Ok(()), |path| File::create(path)?.sync_all());
        if let Err(error) = marked.and_then(|()| write(&self.path, &noted)) {
            tracing::error!(path = %self.path.display(), %error, "cannot record the panic");
        }
        let until = if self.replicated { " until another replica applies it and is copied" } else { "" };
        match noted[position] {
            ref known if known.may_be_left_out() => String::new(),
            Known { part: Part::Command(_) | Part::Waiter(_) | Part::Operation(_), .. } => format!(
                ". Its client may have been told that it was executed, so it is retried at every start{until}; to \
                 skip it, remove the 'r' from its line in {}",
                self.path.display()
            ),
            _ => format!(". It is retried at every start{until}"),
        }
    }
}

impl Recovery {
    /// Tells the log of a command that panicked.
    #[cold]
    pub(in crate::shard) fn log_panic(&self, index: LogIndex, ordinal: u64, spec: &CommandSpec, args: &[&[u8]]) {
        let key = args.get(1).map_or(&[][..], |key| &key[..key.len().min(SHOWN_BYTES)]).escape_ascii();
        tracing::error!(
            shard = self.shard.0,
            entry = index.0,
            ordinal,
            command = spec.name,
            %key,
            arguments = args.len(),
            "a command panicked; this is a bug in kvorum, please report it"
        );
    }

    /// Notes a panic that may have left the store half changed; the error stops the shard.
    #[cold]
    pub(in crate::shard) fn note_panic(
        &self,
        index: LogIndex,
        part: Part,
        spec: Option<&CommandSpec>,
        args: &[&[u8]],
    ) -> StorageError {
        if let Some(spec) = spec {
            let ordinal = if let Part::Command(ordinal) = part { ordinal } else { 0 };
            self.log_panic(index, ordinal, spec, args);
        }
        let fate = self.panics.note(index, part, spec);
        let name = spec.map_or("a log entry", |spec| spec.name);
        let detail = format!(
            "executing {name} panicked, and may have left it partly modified; it is reloaded at the next start{fate}"
        );
        StorageError::Corrupt { what: "state", detail }
    }
}

impl Known {
    /// Whether no client was told that it is done.
    fn may_be_left_out(&self) -> bool {
        match self.part {
            Part::Command(_) | Part::Waiter(_) | Part::Operation(_) => !self.is_old,
            Part::Sweep(_) => true,
            Part::Other => false,
        }
    }

    fn read(line: &str) -> Option<Self> {
        let mut words = line.splitn(4, ' ');
        let (index, part) = (words.next()?.parse().ok()?, words.next()?);
        let (is_old, part) = part.strip_prefix('r').map_or((false, part), |rest| (true, rest));
        let part = match (part.strip_prefix('w'), part.strip_prefix('s')) {
            _ if matches!(part, "-" | "0") => Part::Other,
            _ if part.starts_with('t') => Part::Operation(part[1..].parse().ok()?),
            (Some(waiter), _) => Part::Waiter(waiter.parse().ok()?),
            (_, Some(sweep)) => Part::Sweep(sweep.parse().ok()?),
            _ => Part::Command(part.parse().ok()?),
        };
        Some(Self { index, part, is_old, times: words.next()?.parse().ok()?, name: words.next()?.to_owned() })
    }
}

fn write(path: &Path, known: &[Known]) -> io::Result<()> {
    let mut text = String::new();
    for Known { index, part, is_old, times, name } in known {
        let part = match part {
            Part::Command(number) => format!("{}{number}", if *is_old { "r" } else { "" }),
            Part::Waiter(position) => format!("{}w{position}", if *is_old { "r" } else { "" }),
            Part::Operation(number) => format!("{}t{number}", if *is_old { "r" } else { "" }),
            Part::Sweep(number) => format!("s{number}"),
            Part::Other => "-".to_owned(),
        };
        let _ = writeln!(text, "{index} {part} {times} {name}");
    }
    replace_file(path, &text)
}

/// Replaces a small file, atomically and durably.
pub(in crate::shard) fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)?;
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND: Part = Part::Command(2);

    /// A replica whose log ends with entry 5.
    fn open(dir: &Path, replicated: bool) -> Panics {
        Panics::open(dir, replicated, LogIndex(5)).expect("it can be read")
    }

    #[test]
    fn alone_a_command_is_left_out_from_the_next_start_on() {
        let dir = tempfile::tempdir().unwrap();
        let panics = open(dir.path(), false);
        panics.note(LogIndex(7), COMMAND, None);
        assert!(!panics.leave_out(LogIndex(7), COMMAND), "this life has seen it already");
        let panics = open(dir.path(), false);
        assert!(panics.leave_out(LogIndex(7), COMMAND));
        assert!(!panics.leave_out(LogIndex(7), Part::Command(1)) && !panics.leave_out(LogIndex(8), COMMAND));
        assert!(!panics.hinder_sweeps());
    }

    #[test]
    fn among_others_it_is_left_out_only_if_no_other_helps() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let panics = open(dir.path(), true);
            assert!(!panics.leave_out(LogIndex(7), COMMAND));
            panics.note(LogIndex(7), COMMAND, None);
        }
        for _ in 2..TIMES_MAX {
            assert!(matches!(Panics::open(dir.path(), true, LogIndex(7)), Err(StorageError::Corrupt { .. })));
        }
        assert!(open(dir.path(), true).leave_out(LogIndex(7), COMMAND));
    }

    #[test]
    fn an_operator_is_told_how_to_give_a_command_up() {
        for replicated in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let panics = open(dir.path(), replicated);
            assert!(panics.note(LogIndex(5), COMMAND, None).contains("remove the 'r'"));
            assert!(panics.note(LogIndex(7), COMMAND, None).is_empty(), "it is left out by itself");
        }
    }

    #[test]
    fn what_a_client_may_have_been_told_is_done_is_never_left_out() {
        for replicated in [false, true] {
            for (index, part) in [(5, COMMAND), (7, Part::Other)] {
                let dir = tempfile::tempdir().unwrap();
                for _ in 0..20 {
                    // Every other time a copy of another replica may help.
                    let Ok(panics) = Panics::open(dir.path(), replicated, LogIndex(5)) else { continue };
                    assert!(!panics.leave_out(LogIndex(index), part));
                    panics.note(LogIndex(index), part, None);
                }
                let path = dir.path().join(FILE_NAME);
                let text = std::fs::read_to_string(&path).unwrap();
                std::fs::write(&path, text.replace(" r", " ")).unwrap();
                let panics = Panics::open(dir.path(), false, LogIndex(5)).unwrap();
                assert_eq!(
                    panics.leave_out(LogIndex(index), part),
                    part == COMMAND,
                    "an operator can give a command up"
                );
            }
        }
    }

    #[test]
    fn sweeps_are_left_out_and_no_more_are_made() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), false).note(LogIndex(3), Part::Sweep(1), None);
        let panics = open(dir.path(), false);
        assert!(panics.leave_out(LogIndex(3), Part::Sweep(1)) && !panics.leave_out(LogIndex(3), Part::Command(1)));
        assert!(panics.hinder_sweeps());
        std::fs::remove_file(dir.path().join(FILE_NAME)).unwrap();
        assert!(NO_SWEEPS.starts_with(crate::raft::rebuild::LASTING));
        assert!(open(dir.path(), false).hinder_sweeps(), "a copy of another replica has no other sweeps either");
    }

    #[test]
    fn files_of_old_versions_are_read() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE_NAME), "7 2 1 SET\n8 0 1 an entry\n").unwrap();
        let panics = open(dir.path(), false);
        assert!(panics.leave_out(LogIndex(7), COMMAND));
        assert!(!panics.leave_out(LogIndex(8), Part::Other), "it had acknowledged commands too");
    }
}
