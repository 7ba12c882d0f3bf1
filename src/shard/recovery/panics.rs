//! Handles commands that panic while an entry is applied.
//!
//! A panic is a bug in the server. The entry is already in the log, so without special handling it would panic on every
//! replica and at every start, and its clients would wait forever.
//!
//! A handler parses, checks, and only then changes the store. If it panics before any change, the command returns an
//! error on every replica, and the rest of the entry is executed.
//!
//! Otherwise the store is partly modified and cannot be trusted. The replica records what panicked in the file `panics`
//! in its directory, and stops. Reopening restores the state before the entry, because snapshots and row engine files
//! contain only whole entries. What happens next depends on the recorded count, which each panic and each refused start
//! increments:
//!
//! | count | standalone server | cluster |
//! |---|---|---|
//! | 1 | skipped | retried, because the cause may have been local to this process |
//! | 2 | | the replica reports damage, and is rebuilt if another replica leads and so got past the entry |
//! | 3 | | no other replica got past it, so it is skipped, as it will be on the others |
//!
//! # What may be skipped
//! Nothing may be skipped that a client was told had succeeded, as far as this replica can tell. That leaves:
//! - A command that panicked on its first execution here, because its client was told that the outcome is unknown. A
//!   command that was already in the log when the replica was opened may have been executed by the previous process.
//! - A sweep of expired keys, which clients cannot see anyway. The replica then proposes no more sweeps or evictions.
//!   The file `lasting-no-sweeps` records that, and survives a rebuild.
//!
//! Anything else is retried at every start, and in a cluster the replica requests a rebuild at every second start.
//! Until one of these succeeds, the replica stays closed.
//!
//! In a cluster, a replica that has skipped something may differ from the others. So it serves no requests until they
//! have agreed on one state (`history`). A standalone server purges its log up to that entry.
//!
//! ```text
//! line = entry ' ' part ' ' times ' ' name
//! part = number           a command of the entry, counted from 1
//!      | 'r' number       the same, but the previous process may have executed it
//!      | 'w' number       the command of one of the entry's blocked clients, counted from 0
//!      | 'rw' number      the same, but the previous process may have executed it
//!      | 't' number       an operation of the transactions that the entry commits, counted from 1
//!      | 'rt' number      the same, but the previous process may have executed it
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
const NO_SWEEPS: &str = "lasting-no-sweeps";
/// Maximum number of bytes of a command's key that are logged.
const SHOWN_BYTES: usize = 80;
/// After this many recorded panics and refused starts, a replica in a cluster skips what panics, if that is allowed.
const TIMES_MAX: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Part {
    /// A client's command, counted from 1.
    Command(u64),
    /// A blocked client's command, by its position among the entry's waiters.
    Waiter(usize),
    /// An operation of the transactions that the entry commits, counted from 1.
    Operation(u64),
    /// A sweep of expired keys, counted from 1.
    Sweep(u64),
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PanicRecord {
    index: u64,
    part: Part,
    /// Whether the entry was in the log when the replica was opened, so the previous process may have executed it.
    is_old: bool,
    times: u32,
    name: String,
}

pub(in crate::shard) struct Panics {
    path: PathBuf,
    replicated: bool,
    sweeps_disabled: bool,
    /// The index at which the log ended when the replica was opened.
    log_end: LogIndex,
    /// The file's contents when the replica was opened.
    known: Vec<PanicRecord>,
    /// The file's current contents.
    noted: Mutex<Vec<PanicRecord>>,
}

impl Panics {
    /// Reads the `panics` file in a replica's directory. `log_end` is the last index of its log. The error is
    /// [`StorageError::Corrupt`] if a rebuild from another replica may help.
    pub(in crate::shard) fn open(dir: &Path, replicated: bool, log_end: LogIndex) -> Result<Self, StorageError> {
        let path = dir.join(FILE_NAME);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error.into()),
        };
        let mut known: Vec<PanicRecord> = text.lines().filter_map(PanicRecord::read).collect();
        let hinders = |known: &PanicRecord| replicated && known.times > 0 && known.times.is_multiple_of(2);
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
        let sweeps_disabled = no_sweeps.try_exists()?;
        let panics = Self { path, replicated, sweeps_disabled, log_end, noted: Mutex::new(known.clone()), known };
        if sweeps_disabled {
            tracing::error!(
                path = %no_sweeps.display(),
                "removing expired keys panicked, so they stay in storage, hidden from clients; upgrade to a version \
                 that fixes the bug, then delete this file"
            );
        }
        Ok(panics)
    }

    /// Returns whether a command or sweep of an entry must be skipped, because it panicked before the last restart.
    #[inline]
    pub(in crate::shard) fn leave_out(&self, index: LogIndex, part: Part) -> bool {
        !self.known.is_empty() && self.is_left_out(index, part)
    }

    #[cold]
    fn is_left_out(&self, index: LogIndex, part: Part) -> bool {
        let times_min = if self.replicated { TIMES_MAX } else { 1 };
        let is_it = |known: &PanicRecord| (known.index, known.part) == (index.0, part) && known.times >= times_min;
        self.known.iter().any(|known| is_it(known) && known.may_be_skipped())
    }

    #[inline]
    pub(in crate::shard) fn sweeps_are_disabled(&self) -> bool {
        self.sweeps_disabled
    }

    /// Records a panic that may have left the store partly modified. Returns a note on retries for the error text.
    fn note(&self, index: LogIndex, part: Part, spec: Option<&CommandSpec>) -> String {
        let mut noted = self.noted.lock();
        let position = noted.iter().position(|known| (known.index, known.part) == (index.0, part));
        let position = position.unwrap_or_else(|| {
            let name = match part {
                Part::Sweep(_) => "a sweep of expired keys",
                _ => spec.map_or("an entry", |spec| spec.name),
            };
            noted.push(PanicRecord {
                index: index.0,
                part,
                is_old: index <= self.log_end,
                times: 0,
                name: name.to_owned(),
            });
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
            ref known if known.may_be_skipped() => String::new(),
            PanicRecord { part: Part::Command(_) | Part::Waiter(_) | Part::Operation(_), .. } => format!(
                ". Its client may have been told that it was executed, so it is retried at every start{until}; to \
                 skip it, remove the 'r' from its line in {}",
                self.path.display()
            ),
            _ => format!(". It is retried at every start{until}"),
        }
    }
}

impl Recovery {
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

    /// Records a panic that may have left the store partly modified. Returns the error that stops the shard.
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

impl PanicRecord {
    /// Returns whether the part may be skipped, because no client was told that it succeeded.
    fn may_be_skipped(&self) -> bool {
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

fn write(path: &Path, known: &[PanicRecord]) -> io::Result<()> {
    let mut text = String::new();
    for PanicRecord { index, part, is_old, times, name } in known {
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

    /// Opens the panics of a replica whose log ends at entry 5.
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
        assert!(!panics.sweeps_are_disabled());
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
                    // In a cluster, every second start fails in order to request a rebuild.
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
        assert!(panics.sweeps_are_disabled());
        std::fs::remove_file(dir.path().join(FILE_NAME)).unwrap();
        assert!(NO_SWEEPS.starts_with(crate::raft::rebuild::LASTING));
        assert!(open(dir.path(), false).sweeps_are_disabled(), "a copy of another replica has no other sweeps either");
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
