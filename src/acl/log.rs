//! The latest denials, as ACL LOG shows them.

use std::collections::VecDeque;

use super::denial::Denial;
use crate::limits::ACL_LOG_TEXT_MAX_BYTES;
use crate::types::UnixMs;

/// A denial counts in an equal entry that is among so many of the newest, as in Redis.
const GROUPING_ENTRIES: usize = 10;
/// An older entry counts no further denials.
const GROUPING_MS: i64 = 60_000;

/// Where a denied command stood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// By itself.
    TopLevel,
    /// In a transaction.
    Multi,
    /// In a script or a function.
    Lua,
}

impl Context {
    /// Its name in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Multi => "multi",
            Self::Lua => "lua",
        }
    }
}

/// One or more equal denials.
#[derive(Clone, Debug)]
pub struct LogEntry {
    /// Counts the entries since the start.
    pub id: i64,
    /// The number of denials.
    pub count: i64,
    /// The missing permission.
    pub denial: Denial,
    /// Where the command stood.
    pub context: Context,
    /// The user's name.
    pub user: Vec<u8>,
    /// The last client, as CLIENT INFO describes it.
    pub client: String,
    /// The time of the first denial.
    pub created: UnixMs,
    /// The time of the last.
    pub updated: UnixMs,
}

/// The latest denials.
#[derive(Default)]
pub struct DenialLog {
    /// The newest first.
    entries: VecDeque<LogEntry>,
    next_id: i64,
}

impl DenialLog {
    /// Adds a denial.
    pub fn add(&mut self, denial: &Denial, context: Context, user: &[u8], client: &str, now: UnixMs) {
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

    /// Keeps so many of the newest entries.
    pub fn truncate(&mut self, count: usize) {
        self.entries.truncate(count);
    }

    /// So many entries, the newest first.
    pub fn newest(&self, count: usize) -> Vec<LogEntry> {
        self.entries.iter().take(count).cloned().collect()
    }
}
