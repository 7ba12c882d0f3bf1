//! Records whether each slow script in the log finished or was cut off on this replica.
//!
//! A script that uses far more CPU time than its step budget suggests is cut off (`run.rs`). CPU time differs in a
//! replay, so the replica records the outcome in the file `slow-scripts` before any client can see it.
//!
//! - A slow script that finished is never cut off in a replay, however long it takes.
//! - On a standalone server, a script that is cut off is undone, and a replay skips it. Below level 9 it keeps its
//!   writes, and a replay ends it after the last of them.
//! - In a cluster, other replicas would cut it off at a different write. So the replica stops, and skips the whole
//!   script when it is reopened. It serves no requests until the replicas have agreed on one state (`history`).
//!
//! ```text
//! line = entry ' ' command                 the last slow script that finished
//!      | entry ' ' command ' ' writes      a script that was cut off
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use super::run::{ESCAPE_MIN, Execute, Occasion, Ran};
use crate::command::CommandError;
use crate::command::error::CommandResult;
use crate::level::Level;
use crate::resp::Reply;
use crate::script::{Abort, Environment, Fault};
use crate::shard::Shard;
use crate::shard::recovery::panics::replace_file;
use crate::storage::{StorageError, StorageResult};
use crate::types::LogIndex;

const FILE_NAME: &str = "slow-scripts";
/// Faster scripts are not recorded. A replay would have to be a hundred times slower to cut them off.
const SLOW: Duration = Duration::from_millis(100);
const _: () = assert!(SLOW.as_millis() * 100 <= ESCAPE_MIN.as_millis());
/// Converts a slow script's run time into log bytes that take as long to replay, and count towards the next snapshot.
const REPLAYED_BYTES_PER_MS: u64 = 32 * 1024;

const CUT_OFF: &str = "ERR the script was stopped: it took far more time than script-max-steps should allow; it has \
                       written nothing. Split its work into several calls";
const CUT_OFF_WITH_WRITES: &str =
    "ERR the script was stopped: it took far more time than script-max-steps should allow; its writes so far are kept";
const NOT_NOTED: &str = "ERR outcome unknown: the end of a slow script could not be written to the disk";

/// An entry's index, and the ordinal of a command in it.
type Place = (LogIndex, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Notes {
    /// Every script up to this position has finished, or is in `cut_off`.
    finished: Place,
    /// For each script that was cut off, the number of writes to keep.
    cut_off: BTreeMap<Place, u64>,
}

impl Notes {
    fn parse(text: &str) -> Option<Self> {
        let mut notes = Self::default();
        for line in text.lines() {
            match line.split(' ').map(|word| word.parse().ok()).collect::<Option<Vec<u64>>>()?[..] {
                [entry, command] => notes.finished = (LogIndex(entry), command),
                [entry, command, writes] => drop(notes.cut_off.insert((LogIndex(entry), command), writes)),
                _ => return None,
            }
        }
        Some(notes)
    }

    fn text(&self) -> String {
        let place = |(LogIndex(entry), command): Place| format!("{entry} {command}");
        let cut_off = self.cut_off.iter().map(|(&at, writes)| format!("{} {writes}\n", place(at)));
        cut_off.chain([place(self.finished) + "\n"]).collect()
    }
}

pub(in crate::shard) struct SlowScripts {
    path: PathBuf,
    /// The records when the replica was opened.
    known: Notes,
    /// The current records.
    noted: Mutex<Notes>,
}

impl SlowScripts {
    /// Reads the records in a replica's directory. `log_end` is the last index of its log.
    pub(in crate::shard) fn open(dir: &Path, log_end: LogIndex) -> StorageResult<Self> {
        let path = dir.join(FILE_NAME);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            other => other?,
        };
        let damaged = || StorageError::Corrupt { what: "notes of slow scripts", detail: path.display().to_string() };
        let read = Notes::parse(&text).ok_or_else(damaged)?;
        // Drop records beyond the end of the log, because the indexes of lost entries are reused.
        let mut known = Notes { finished: read.finished.min((log_end, u64::MAX)), ..read.clone() };
        known.cut_off.retain(|&(entry, _), _| entry <= log_end);
        if known != read {
            replace_file(&path, &known.text())?;
        }
        Ok(Self { path, noted: Mutex::new(known.clone()), known })
    }

    /// Returns records for a log in which no script was cut off, so that no time limit applies.
    pub(in crate::shard) fn all_finished(dir: &Path) -> Self {
        let known = Notes { finished: (LogIndex(u64::MAX), u64::MAX), ..Notes::default() };
        Self { path: dir.join(FILE_NAME), noted: Mutex::new(known.clone()), known }
    }

    fn note(&self, change: impl FnOnce(&mut Notes)) -> io::Result<()> {
        let mut noted = self.noted.lock();
        change(&mut noted);
        replace_file(&self.path, &noted.text())
    }
}

pub(in crate::shard) struct LoggedScript<'a> {
    pub(in crate::shard) shard: &'a Shard,
    pub(in crate::shard) place: Place,
    pub(in crate::shard) args: &'a [&'a [u8]],
}

impl LoggedScript<'_> {
    /// Runs a logged script. If an earlier run on this replica was cut off, stops at the same point. Returns the
    /// result, and whether the caller must undo the script.
    pub(in crate::shard) fn run(
        &self,
        (environment, occasion): (Environment<'_>, Occasion),
        reply: &mut Reply<'_>,
        execute: &mut Execute<'_>,
    ) -> (CommandResult, bool) {
        let Self { shard, place, args } = *self;
        let known = &shard.scripts.slow.known;
        let writes_max = known.cut_off.get(&place).copied();
        if writes_max.is_some() {
            shard.note_skipped_part(place.0);
        }
        if writes_max == Some(0) {
            return (Err(CommandError::Static(CUT_OFF)), environment.level >= Level::UNDONE_LIMITS);
        }
        let occasion = if writes_max.is_some() || place <= known.finished { Occasion::Repetition } else { occasion };
        let mut writes = 0;
        let ran = shard.run_script(args, (environment, occasion), reply, &mut |spec, db, args, reply| {
            let outcome = execute(spec, db, args, reply)?;
            writes += u64::from(spec.is_write());
            if writes_max == Some(writes) { Err(Abort::Ended(CUT_OFF_WITH_WRITES)) } else { Ok(outcome) }
        });
        let is_discarded = ran.is_discarded;
        (self.note_outcome(ran, occasion, if is_discarded { 0 } else { writes }), is_discarded)
    }

    /// Records how a slow script has ended, and returns its result. `writes` is the number of its writes that stay.
    fn note_outcome(&self, ran: Ran, occasion: Occasion, writes: u64) -> CommandResult {
        let Self { shard, place, .. } = *self;
        if ran.took < SLOW || matches!(ran.result, Err(CommandError::Storage(_))) {
            return ran.result;
        }
        shard.snapshots.add_applied_bytes(ran.took.as_millis() as u64 * REPLAYED_BYTES_PER_MS);
        if ran.interruption.is_some() {
            self.note_cut_off(writes)?;
            return Err(CommandError::Static(if writes == 0 { CUT_OFF } else { CUT_OFF_WITH_WRITES }));
        }
        if ran.took >= ESCAPE_MIN {
            // A slower replica that replays the log would cut this script off, so it must get a snapshot instead.
            shard.recovery.withhold_up_to(place.0);
        }
        if occasion != Occasion::Repetition
            && let Err(error) = shard.scripts.slow.note(|notes| notes.finished = place)
        {
            tracing::error!(shard = shard.id.0, %error, "cannot record the completion of a slow script");
            // Later writes must not build on a script that a somewhat slower replay would cut off.
            let is_near_limit = ran.took >= ESCAPE_MIN / 10;
            if is_near_limit {
                return Err(StorageError::Io(error).into());
            }
            // Keep `Left`, which hands the script back, because every replica must undo the script.
            if !matches!(ran.result, Err(CommandError::Left)) {
                return Err(CommandError::Static(NOT_NOTED));
            }
        }
        ran.result
    }

    /// Records that the script was cut off after `writes` writes. An error stops the replica.
    #[cold]
    fn note_cut_off(&self, writes: u64) -> StorageResult<()> {
        let Self { shard, place, args } = *self;
        let (entry, script) = (place.0.0, args[1].escape_ascii());
        tracing::error!(shard = shard.id.0, entry, %script, "aborting a script that takes far more CPU time than its step count suggests");
        let writes = if shard.is_replicated() { 0 } else { writes };
        shard.scripts.slow.note(|notes| notes.cut_off.extend([(place, writes)]))?;
        if shard.is_replicated() {
            return Err(Fault::CutOff.into());
        }
        shard.note_skipped_part(place.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_do_not_outlive_their_entries() {
        let dir = tempfile::tempdir().unwrap();
        let known = |log_end| SlowScripts::open(dir.path(), LogIndex(log_end)).map(|it| it.known.text());
        let text = "3 1 20\n8 2 0\n9 1\n";
        std::fs::write(dir.path().join(FILE_NAME), text).unwrap();
        assert_eq!(known(9).unwrap(), text);
        for log_end in [7, 9] {
            assert_eq!(known(log_end).unwrap(), format!("3 1 20\n7 {}\n", u64::MAX));
        }
        std::fs::write(dir.path().join(FILE_NAME), "3 ?\n").unwrap();
        assert!(known(9).is_err());
    }
}
