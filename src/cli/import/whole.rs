//! Loads an RDB file over an open connection, and fails if an unexpired key is skipped. Used by `kvorum restore`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, IsTerminal};
use std::path::Path;

use super::super::pipeline::Pipeline;
use super::super::progress::StatusLine;
use super::super::{AdminError, Node};
use super::large;
use super::sender::Sender;
use super::tally::Tally;
use crate::clock;
use crate::storage::rdb::file::{Entry, FileReader, Record, may_lack_entries};
use crate::storage::{Object, rdb};
use crate::types::UnixMs;

const MINUTE_MS: i64 = 60_000;
/// Expiries further in the future than this are left out of `Loaded::expiring`, which bounds its size.
const HORIZON_MS: i64 = 30 * 24 * 60 * MINUTE_MS;

#[derive(Default)]
pub(in crate::cli) struct Loaded {
    pub(in crate::cli) stored: u64,
    /// The number of keys skipped because they had expired.
    pub(in crate::cli) expired: u64,
    /// The number of stored keys that expire in each minute, keyed by Unix time in minutes.
    expiring: BTreeMap<i64, u64>,
}

impl Loaded {
    /// Returns the number of stored keys that cannot have expired by `time`.
    pub(in crate::cli) fn lasting_until(&self, time: UnixMs) -> u64 {
        self.stored.saturating_sub(self.expiring.range(..=time.0 / MINUTE_MS).map(|(_, keys)| keys).sum())
    }
}

/// Returns the time at which a key expires. A hash also expires with its last field.
pub(super) fn end_of(entry: &Entry<'_>) -> Option<UnixMs> {
    let hash = rdb::has_field_expiries(entry.value).then(|| rdb::decode(entry.value));
    let of_fields = match hash {
        Some(Ok(Object::ExpiringHash(fields))) => {
            fields.iter().try_fold(UnixMs(0), |last, field| Some(last.max(field.expires_at?)))
        }
        _ => None,
    };
    entry.expires_at.into_iter().chain(of_fields).min()
}

/// Stores all keys and libraries of an RDB file, and returns the connection.
pub(in crate::cli) fn load(connection: Pipeline, node: &Node, path: &Path) -> Result<(Pipeline, Loaded), AdminError> {
    let in_file = |message: String| AdminError::File { path: path.to_owned(), message };
    let file = File::open(path).map_err(|error| in_file(error.to_string()))?;
    let (mut tally, mut loaded) = (Tally::new(), Loaded::default());
    tally.begin(file.metadata().ok().map(|found| found.len()));
    let reader = FileReader::new(BufReader::new(file)).map_err(|error| in_file(error.to_string()))?;
    let mut reader = reader.with_plain_collections_in_parts(large::WHOLE_MAX_BYTES).with_stream_entries_apart();
    let mut sender = Sender::over(connection, node, true, &mut tally)?;
    // The progress bar is drawn only on a terminal, so use a status line elsewhere.
    let line = (!std::io::stderr().is_terminal()).then(StatusLine::begin);
    let mut send_all = || {
        while let Some(record) = reader.next_record().map_err(|error| in_file(error.to_string()))? {
            match record {
                Record::Key(entry) => {
                    let (end, now, expired) = (end_of(&entry), clock::now(), sender.tally.expired);
                    if end.is_some_and(|end| end < now) {
                        sender.tally.expired += 1;
                    } else if large::is_large(&entry, sender.value_bytes_max) || may_lack_entries(entry.value) {
                        let mut value = large::store(&mut sender, entry)?;
                        while let Some(part) = reader.next_part().map_err(|error| in_file(error.to_string()))? {
                            value.add_part(part)?;
                        }
                        let entries = reader.skipped_entries();
                        while let Some(commands) =
                            reader.next_stream_commands(&value.key).map_err(|error| in_file(error.to_string()))?
                        {
                            value.pipeline(&commands)?;
                        }
                        entries.map_or(Ok(()), |entries| value.check_count("XLEN", entries as usize))?;
                        value.finish()?;
                        sender.tally.stored += 1;
                    } else {
                        sender.key(entry)?;
                    }
                    if let Some(end) = end.filter(|end| sender.tally.expired == expired && end.0 < now.0 + HORIZON_MS) {
                        *loaded.expiring.entry(end.0 / MINUTE_MS).or_default() += 1;
                    }
                }
                Record::Functions(text) => sender.library(&text)?,
                other => sender.tally.skip(&other),
            }
            if !sender.tally.is_complete() {
                break;
            }
            sender.tally.progress.update(reader.offset(), sender.tally.stored);
            if let Some(line) = &line {
                line.show(format_args!("loaded {} keys", sender.tally.stored));
            }
        }
        sender.finish()
    };
    let sent: Result<(), AdminError> = send_all();
    let connection = sender.into_connection();
    tally.progress.end();
    sent?;
    if !tally.is_complete() {
        return Err(connection.refused("it did not store what is listed above".to_owned()));
    }
    Ok((connection, Loaded { stored: tally.stored, expired: tally.expired, ..loaded }))
}
