//! A log of the latest commands that reached a threshold of time or size.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use parking_lot::Mutex;

use super::waits::Waited;
use crate::clock;
use crate::codec::{Decode, Encode};

/// Maximum number of arguments in an entry (Redis's SLOWLOG_ENTRY_MAX_ARGC).
pub(crate) const ENTRY_ARGS_MAX: usize = 32;
/// Maximum length of an argument in an entry (Redis's SLOWLOG_ENTRY_MAX_STRING).
pub(crate) const ENTRY_ARG_BYTES_MAX: usize = 128;
/// Maximum number of entries that are returned to another node with one batch.
const RELAYED_MAX: usize = 1024;

#[derive(Clone, Debug, Default)]
pub struct Origin {
    pub address: String,
    pub name: String,
    /// Collects the entries of a forwarded batch, which belong in the logs of the client's node.
    pub(crate) relay: Option<Relay>,
}

/// Entries for another node, oldest first.
pub(crate) type Relay = Arc<Mutex<VecDeque<Relayed>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum LogKind {
    Slow,
    LargeRequest,
    LargeReply,
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct Relayed {
    pub(crate) kind: LogKind,
    amount: u64,
    args: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
pub(crate) struct LoggedCommand {
    pub(crate) id: u64,
    pub(crate) unix_seconds: i64,
    /// Microseconds or bytes, depending on the log.
    pub(crate) amount: u64,
    /// The command, truncated as in Redis.
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) origin: Origin,
    /// The time waited for each cause. Set only in the log of SLOWLOG WAITS.
    pub(crate) waited: Option<Box<Waited>>,
}

/// A command log, which is off until it is configured.
pub(crate) struct CommandLog {
    threshold: AtomicI64,
    length_max: AtomicU64,
    /// The next ID, and the entries, newest first.
    entries: Mutex<(u64, VecDeque<LoggedCommand>)>,
}

impl Default for CommandLog {
    fn default() -> Self {
        Self { threshold: AtomicI64::new(-1), length_max: AtomicU64::new(0), entries: Mutex::default() }
    }
}

impl CommandLog {
    /// A negative threshold turns the log off.
    pub(crate) fn configure(&self, threshold: i64, length_max: u64) {
        self.threshold.store(threshold, Relaxed);
        self.length_max.store(length_max, Relaxed);
    }

    pub(super) fn takes(&self, amount: u64) -> bool {
        u64::try_from(self.threshold.load(Relaxed)).is_ok_and(|threshold| amount >= threshold)
    }

    /// Logs an executed command, or relays the entry to its client's node.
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

    /// Logs a command from one of this node's clients, wherever it was executed.
    pub(crate) fn adopt(&self, entry: Relayed, origin: Origin) {
        self.insert(entry.amount, entry.args, origin, None);
    }

    #[cold]
    pub(super) fn push(&self, amount: u64, args: &[&[u8]], origin: Origin, waited: Option<Box<Waited>>) {
        self.insert(amount, shorten(args), Origin { relay: None, ..origin }, waited);
    }

    fn insert(&self, amount: u64, args: Vec<Vec<u8>>, origin: Origin, waited: Option<Box<Waited>>) {
        let unix_seconds = clock::wall().0 / 1000;
        let (next_id, entries) = &mut *self.entries.lock();
        entries.push_front(LoggedCommand { id: *next_id, unix_seconds, amount, args, origin, waited });
        entries.truncate(usize::try_from(self.length_max.load(Relaxed)).unwrap_or(usize::MAX));
        *next_id += 1;
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<LoggedCommand> {
        self.entries.lock().1.iter().take(count).cloned().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.lock().1.len()
    }

    pub(crate) fn reset(&self) {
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
