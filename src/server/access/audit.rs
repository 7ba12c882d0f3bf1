//! The audit trail: logs flushes, restores, failed logins, and changes of users, settings or membership. Only failures
//! are rate-limited: beyond `FAILURE_LINES_MAX` of one kind in a `WINDOW`, just their count is logged.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::redact::{REDACTED, redacted};
use crate::clock;
use crate::command::{Flags, ServerCommand, find, find_subcommand};
use crate::server::replies::Pending;

/// The `tracing` target of audit events.
pub(in crate::server) const TARGET: &str = "audit";
/// Limit on the failures logged for each kind of event in one window.
const FAILURE_LINES_MAX: u64 = 100;
const WINDOW: Duration = Duration::from_secs(10);
/// Limit on the length of a user name or a command in a line, before escaping.
const TEXT_MAX_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Event {
    Login,
    Users,
    Settings,
    Membership,
    Flush,
    Restore,
}

const EVENT_NAMES: [&str; 6] = ["login", "users", "settings", "membership", "flush", "restore"];

impl Event {
    /// Returns the event for a server command, if the command is audited.
    pub(in crate::server) fn of(command: ServerCommand, args: &[&[u8]]) -> Option<Self> {
        let is = |names: &[&str]| {
            args.get(1).is_some_and(|arg| names.iter().any(|it| arg.eq_ignore_ascii_case(it.as_bytes())))
        };
        match command {
            ServerCommand::Acl if is(&["setuser", "deluser", "load", "save"]) => Some(Self::Users),
            ServerCommand::Config if is(&["set", "rewrite"]) => Some(Self::Settings),
            ServerCommand::Search if is(&["set"]) && args[0].eq_ignore_ascii_case(b"FT.CONFIG") => Some(Self::Settings),
            ServerCommand::Backup if is(&["takeover", "unfence", "release"]) => Some(Self::Settings),
            ServerCommand::Cluster if is(&["unset"]) => Some(Self::Settings),
            ServerCommand::Cluster => {
                let flags = find_subcommand(find(b"CLUSTER")?, args.get(1)?)?.flags;
                let is_dry_run = args.iter().any(|arg| arg.eq_ignore_ascii_case(b"dry-run"));
                (flags.has(Flags::NO_ASYNC_LOADING) && flags.has(Flags::ADMIN) && !is_dry_run)
                    .then_some(Self::Membership)
            }
            ServerCommand::Replicaof | ServerCommand::Failover => Some(Self::Membership),
            ServerCommand::Restoring if is(&["begin", "end"]) => Some(Self::Restore),
            _ => None,
        }
    }
}

/// Joins words into one quoted string, escaped and truncated.
fn quoted(words: &[&[u8]]) -> String {
    let mut bytes = words.iter().flat_map(|word| b" ".iter().chain(*word)).skip(1).copied();
    let shown = Vec::from_iter(bytes.by_ref().take(TEXT_MAX_BYTES));
    format!("\"{}{}\"", shown.escape_ascii(), if bytes.next().is_some() { "..." } else { "" })
}

/// The contents of an audit line, except for the outcome.
pub(in crate::server) struct Entry {
    event: Event,
    who: String,
    command: String,
    /// The command's first two words. They replace `command` unless it succeeds or is a submitted flush, because an
    /// operand may be a mistyped secret.
    name: String,
}

impl Entry {
    /// `args` must not contain secrets.
    pub(in crate::server) fn new(event: Event, user: &[u8], address: impl Display, args: &[&[u8]]) -> Self {
        let who = format!("user={} address={address}", quoted(&[user]));
        Self { event, who, command: quoted(args), name: quoted(&args[..args.len().min(2)]) }
    }

    /// Creates the entry for a server command, if the command is audited.
    pub(in crate::server) fn of(
        command: ServerCommand,
        user: &[u8],
        address: impl Display,
        args: &[&[u8]],
    ) -> Option<Self> {
        let event = Event::of(command, args)?;
        let shown = if event == Event::Users {
            let is_secret = |rule: &[u8]| rule.first().is_some_and(|first| b"><#!".contains(first));
            args.iter().map(|&rule| if is_secret(rule) { REDACTED } else { rule }).collect()
        } else {
            redacted(command, args).unwrap_or_else(|| args.to_vec())
        };
        Some(Self::new(event, user, address, &shown))
    }
}

#[derive(Clone, Copy)]
pub(in crate::server) enum Outcome {
    Ok,
    Failed,
    /// The request was passed on for execution, and its result is not known.
    Submitted,
}

/// Writes the audit lines. Holds the current window's start and failure count for each kind of event.
#[derive(Default)]
pub(in crate::server) struct Audit(Mutex<[Option<(Instant, u64)>; EVENT_NAMES.len()]>);

impl Audit {
    pub(in crate::server) fn log(&self, Entry { event, who, command, name }: &Entry, outcome: Outcome) {
        let (outcome, command) = match outcome {
            Outcome::Ok => ("ok", command),
            Outcome::Failed if self.count_failure(*event) > FAILURE_LINES_MAX => return,
            Outcome::Failed => ("failed", name),
            Outcome::Submitted if *event == Event::Flush => ("submitted", command),
            Outcome::Submitted => ("submitted", name),
        };
        let event = EVENT_NAMES[*event as usize];
        tracing::info!(target: TARGET, "audit event={event} outcome={outcome} {who} command={command}");
    }

    /// Returns the number of failures in the current window, including this one.
    fn count_failure(&self, event: Event) -> u64 {
        let mut windows = self.0.lock();
        let (_, count) = windows[event as usize].get_or_insert_with(|| (clock::instant(), 0));
        *count += 1;
        *count
    }

    /// Logs a command when its reply is ready, or when its client disconnects before that.
    pub(in crate::server) fn log_later(self: &Arc<Self>, entry: Entry, reply: Pending) -> Pending {
        struct Unlogged(Arc<Audit>, Entry, Outcome);
        impl Drop for Unlogged {
            fn drop(&mut self) {
                self.0.log(&self.1, self.2);
            }
        }
        let mut unlogged = Unlogged(Arc::clone(self), entry, Outcome::Submitted);
        Box::pin(async move {
            let reply = reply.await;
            unlogged.2 = if reply.is_error { Outcome::Failed } else { Outcome::Ok };
            drop(unlogged);
            reply
        })
    }

    /// Closes the expired windows, and logs how many lines each has suppressed.
    pub(in crate::server) fn end_windows(&self) {
        let ended = self.0.lock().each_mut().map(|window| window.take_if(|(start, _)| start.elapsed() >= WINDOW));
        for (event, window) in EVENT_NAMES.iter().zip(ended) {
            if let Some(suppressed @ 1..) = window.map(|(_, count)| count.saturating_sub(FAILURE_LINES_MAX)) {
                tracing::info!(target: TARGET, "audit event={event} suppressed={suppressed}");
            }
        }
    }
}
