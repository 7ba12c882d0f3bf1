//! The most recent denials, for ACL LOG.

use std::collections::VecDeque;

use super::denial::Denial;
use crate::limits::ACL_LOG_TEXT_MAX_BYTES;
use crate::types::UnixMs;

/// A denial is merged into an equal entry among this many newest ones, as in Redis.
const GROUPING_ENTRIES: usize = 10;
/// An entry that has not been updated for this long takes no further denials.
const GROUPING_MS: i64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Context {
    TopLevel,
    Multi,
    Lua,
}

impl Context {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Multi => "multi",
            Self::Lua => "lua",
        }
    }
}

/// One or more equal denials.
#[derive(Clone, Debug)]
pub(crate) struct LogEntry {
    pub(crate) id: i64,
    pub(crate) count: i64,
    pub(crate) denial: Denial,
    pub(crate) context: Context,
    pub(crate) user: Vec<u8>,
    /// The most recent client, in the format of CLIENT INFO.
    pub(crate) client: String,
    /// The time of the first denial.
    pub(crate) created: UnixMs,
    /// The time of the last denial.
    pub(crate) updated: UnixMs,
}

#[derive(Default)]
pub(crate) struct DenialLog {
    /// Newest first.
    entries: VecDeque<LogEntry>,
    next_id: i64,
}

impl DenialLog {
    pub(crate) fn add(&mut self, denial: &Denial, context: Context, user: &[u8], client: &str, now: UnixMs) {
        let user = user[..user.len().min(ACL_LOG_TEXT_MAX_BYTES)].to_vec();
        let client = client[..client.floor_char_boundary(ACL_LOG_TEXT_MAX_BYTES)].to_owned();
        let equal = self.entries.iter().take(GROUPING_ENTRIES).position(|entry| {
            (&entry.denial, entry.context, &entry.user) == (denial, context, &user)
                && now.0 - entry.updated.0 <= GROUPING_MS
        });
        let entry = match equal.and_then(|position| self.entries.remove(position)) {
            Some(entry) => LogEntry { count: entry.count + 1, client, updated: now, ..entry },
            None => {
                let id = self.next_id;
                self.next_id += 1;
                LogEntry { id, count: 1, denial: denial.clone(), context, user, client, created: now, updated: now }
            }
        };
        self.entries.push_front(entry);
    }

    pub(crate) fn truncate(&mut self, count: usize) {
        self.entries.truncate(count);
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<LogEntry> {
        self.entries.iter().take(count).cloned().collect()
    }
}
