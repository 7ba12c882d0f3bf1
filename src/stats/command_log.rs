//! A log of the latest commands that were at or above a threshold of time or of bytes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use parking_lot::Mutex;

use super::waits::Waited;
use crate::clock;
use crate::codec::{Decode, Encode};

/// Most arguments of a command that an entry keeps (Redis's SLOWLOG_ENTRY_MAX_ARGC).
pub const ENTRY_ARGS_MAX: usize = 32;
/// Most bytes of an argument that an entry keeps (Redis's SLOWLOG_ENTRY_MAX_STRING).
pub const ENTRY_ARG_BYTES_MAX: usize = 128;
/// Most entries that go back to another node with one batch.
const RELAYED_MAX: usize = 1024;

/// Who sent a command.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The client's address.
    pub address: String,
    /// The client's name.
    pub name: String,
    /// Collects the entries of a forwarded batch, which belong in the logs of the client's node.
    pub relay: Option<Relay>,
}

/// Entries for another node, the oldest first.
pub type Relay = Arc<Mutex<VecDeque<Relayed>>>;

/// The logs of executed commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LogKind {
    /// The slow log.
    Slow,
    /// Large requests.
    LargeRequest,
    /// Large replies.
    LargeReply,
}

/// An entry that is sent to the client's node.
#[derive(Debug, Encode, Decode)]
pub struct Relayed {
    /// Its log.
    pub kind: LogKind,
    amount: u64,
    args: Vec<Vec<u8>>,
}

/// One logged command.
#[derive(Clone, Debug)]
pub struct LoggedCommand {
    /// Counts the entries since start.
    pub id: u64,
    /// When it was executed, in seconds since the Unix epoch.
    pub unix_seconds: i64,
    /// Microseconds or bytes, as the log's threshold.
    pub amount: u64,
    /// The command, shortened as Redis does.
    pub args: Vec<Vec<u8>>,
    /// Who sent it.
    pub origin: Origin,
    /// In the log of waits, the parts of the amount.
    pub waited: Option<Box<Waited>>,
}

/// A log. It is off until it is configured.
pub struct CommandLog {
    threshold: AtomicI64,
    length_max: AtomicU64,
    /// The next id, and the entries from the newest on.
    entries: Mutex<(u64, VecDeque<LoggedCommand>)>,
}

impl Default for CommandLog {
    fn default() -> Self {
        Self { threshold: AtomicI64::new(-1), length_max: AtomicU64::new(0), entries: Mutex::default() }
    }
}

impl CommandLog {
    /// A negative threshold turns the log off.
    pub fn configure(&self, threshold: i64, length_max: u64) {
        self.threshold.store(threshold, Relaxed);
        self.length_max.store(length_max, Relaxed);
    }

    pub(super) fn takes(&self, amount: u64) -> bool {
        u64::try_from(self.threshold.load(Relaxed)).is_ok_and(|threshold| amount >= threshold)
    }

    /// Logs an executed command, here or on its client's node.
    #[cold]
    pub(super) fn note(&self, kind: LogKind, amount: u64, args: &[&[u8]], origin: Origin) {
        let entry = Relayed { kind, amount, args: shorten(args) };
        let Some(relay) = &origin.relay else { return self.adopt(entry, origin) };
        let mut entries = relay.lock();
        entries.push_back(entry);
        if entries.len() > RELAYED_MAX.min(usize::try_from(self.length_max.load(Relaxed)).unwrap_or(usize::MAX)) {
            entries.pop_front();
        }
    }

    /// Logs a command of this node's client, wherever it was executed.
    pub fn adopt(&self, entry: Relayed, origin: Origin) {
        self.insert(entry.amount, entry.args, origin, None);
    }

    #[cold]
    pub(super) fn push(&self, amount: u64, args: &[&[u8]], origin: Origin, waited: Option<Box<Waited>>) {
        self.insert(amount, shorten(args), Origin { relay: None, ..origin }, waited);
    }

    fn insert(&self, amount: u64, args: Vec<Vec<u8>>, origin: Origin, waited: Option<Box<Waited>>) {
        let unix_seconds = clock::now().0 / 1000;
        let (next_id, entries) = &mut *self.entries.lock();
        entries.push_front(LoggedCommand { id: *next_id, unix_seconds, amount, args, origin, waited });
        entries.truncate(usize::try_from(self.length_max.load(Relaxed)).unwrap_or(usize::MAX));
        *next_id += 1;
    }

    /// The newest entries, newest first.
    pub fn newest(&self, count: usize) -> Vec<LoggedCommand> {
        self.entries.lock().1.iter().take(count).cloned().collect()
    }

    /// The number of entries.
    pub fn count(&self) -> usize {
        self.entries.lock().1.len()
    }

    /// Forgets all entries.
    pub fn reset(&self) {
        self.entries.lock().1.clear();
    }
}

fn shorten(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let kept = if args.len() > ENTRY_ARGS_MAX { ENTRY_ARGS_MAX - 1 } else { args.len() };
    let mut shortened: Vec<Vec<u8>> = args[..kept]
        .iter()
        .map(|arg| {
            if arg.len() > ENTRY_ARG_BYTES_MAX {
                let mut short = arg[..ENTRY_ARG_BYTES_MAX].to_vec();
                short.extend_from_slice(format!("... ({} more bytes)", arg.len() - ENTRY_ARG_BYTES_MAX).as_bytes());
                short
            } else {
                arg.to_vec()
            }
        })
        .collect();
    if kept < args.len() {
        shortened.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    shortened
}
