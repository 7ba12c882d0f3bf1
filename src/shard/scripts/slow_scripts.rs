//! How the slow scripts of the log have ended on this replica.
//!
//! A script that escapes its budget is cut off by the processor's time (`scripts`). A replay takes another time, so the
//! replica notes the outcome in the file `slow-scripts` before anybody sees it.
//!
//! - A slow script that has finished is never cut off in a replay, however long that takes.
//! - On a standalone server, a script that is cut off keeps its writes. A replay ends it behind the last of them.
//! - Other replicas would cut it off at another write. So a replica in a cluster stops, and leaves the whole script out when it
//!   is opened again. It serves nobody until the replicas have agreed on one state (`history`).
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

use super::run::{ESCAPE_MIN, Execute, Occasion};
use crate::command::CommandError;
use crate::command::error::CommandResult;
use crate::resp::Reply;
use crate::script::{Abort, Environment, Fault};
use crate::shard::Shard;
use crate::shard::recovery::panics::replace_file;
use crate::storage::{StorageError, StorageResult};
use crate::types::LogIndex;

const FILE_NAME: &str = "slow-scripts";
/// The end of a faster script is not noted. A replay would have to be a hundred times slower to cut it off.
const SLOW: Duration = Duration::from_millis(100);
const _: () = assert!(SLOW.as_millis() * 100 <= ESCAPE_MIN.as_millis());
/// A slow script brings the next snapshot as much nearer as a log that takes as long to replay.
const REPLAYED_BYTES_PER_MS: u64 = 32 * 1024;

const CUT_OFF: &str =
    "ERR the script was stopped: it took far more time than script-max-steps should allow; its writes so far are kept";
const NOT_NOTED: &str = "ERR outcome unknown: the end of a slow script could not be written to the disk";

/// An entry, and the number of a command in it.
type Place = (LogIndex, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Notes {
    /// Every script up to here has finished, or is in `cut_off`.
    finished: Place,
    /// The number of writes that count of each.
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

/// The notes of one replica.
pub(in crate::shard) struct SlowScripts {
    path: PathBuf,
    /// As they were when the replica was opened.
    known: Notes,
    /// As they are now.
    noted: Mutex<Notes>,
}

impl SlowScripts {
    /// Reads the notes in a replica's directory. `log_end` is the last entry of its log.
    pub(in crate::shard) fn open(dir: &Path, log_end: LogIndex) -> StorageResult<Self> {
        let path = dir.join(FILE_NAME);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            other => other?,
        };
        let damaged = || StorageError::Corrupt { what: "notes of slow scripts", detail: path.display().to_string() };
        let read = Notes::parse(&text).ok_or_else(damaged)?;
        // A log that has lost its end gives those numbers to other entries.
        let mut known = Notes { finished: read.finished.min((log_end, u64::MAX)), ..read.clone() };
        known.cut_off.retain(|&(entry, _), _| entry <= log_end);
        if known != read {
            replace_file(&path, &known.text())?;
        }
        Ok(Self { path, noted: Mutex::new(known.clone()), known })
    }

    /// The notes for a log in which no script was cut off, so that no time ends one.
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

/// A script at its place in the log.
pub(in crate::shard) struct LoggedScript<'a> {
    pub(in crate::shard) shard: &'a Shard,
    pub(in crate::shard) place: Place,
    pub(in crate::shard) args: &'a [&'a [u8]],
}

impl LoggedScript<'_> {
    /// Runs a script of the log, as far as it has run here before.
    pub(in crate::shard) fn run(
        &self,
        (environment, occasion): (Environment<'_>, Occasion),
        reply: &mut Reply<'_>,
        execute: &mut Execute<'_>,
    ) -> CommandResult {
        let Self { shard, place, args } = *self;
        let known = &shard.scripts.slow.known;
        let writes_max = known.cut_off.get(&place).copied();
        if writes_max.is_some() {
            shard.note_left_out(place.0);
        }
        if writes_max == Some(0) {
            return Err(CommandError::Static(CUT_OFF));
        }
        let occasion = if writes_max.is_some() || place <= known.finished { Occasion::Repetition } else { occasion };
        let mut writes = 0;
        let ran = shard.run_script(args, (environment, occasion), reply, &mut |spec, db, args, reply| {
            let outcome = execute(spec, db, args, reply)?;
            writes += u64::from(spec.is_write());
            if writes_max == Some(writes) { Err(Abort::Ended(CUT_OFF)) } else { Ok(outcome) }
        });
        if ran.took < SLOW || matches!(ran.result, Err(CommandError::Storage(_))) {
            return ran.result;
        }
        shard.snapshots.add_applied_bytes(ran.took.as_millis() as u64 * REPLAYED_BYTES_PER_MS);
        if ran.interruption.is_some() {
            self.note_cut_off(writes)?;
            return Err(CommandError::Static(CUT_OFF));
        }
        if ran.took >= ESCAPE_MIN {
            // A slower replica that is rebuilt from the log would cut it off again.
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
            // One that has left its slots must be undone here as everywhere.
            if !matches!(ran.result, Err(CommandError::Left)) {
                return Err(CommandError::Static(NOT_NOTED));
            }
        }
        ran.result
    }

    /// An error stops the replica.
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
        shard.note_left_out(place.0);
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
