//! The log of refused connections, rate-limited so that unauthenticated peers cannot flood it.

use std::collections::HashSet;
use std::time::Duration;

use tokio::time::Instant;

use super::Shared;
use crate::limits::BUS_STRANGERS_LOGGED_MAX;

pub(super) struct RejectionLog {
    since: Instant,
    named: HashSet<(String, String)>,
}

impl Default for RejectionLog {
    fn default() -> Self {
        Self { since: Instant::now(), named: HashSet::new() }
    }
}

impl Shared {
    /// Logs a rejected connection, once per address and reason. After `BUS_STRANGERS_LOGGED_MAX` such pairs, logs
    /// nothing until the set of pairs is an hour old, and then starts a new set.
    pub(super) fn log_rejection(&self, address: &str, why: &str) {
        const HOUR: Duration = Duration::from_secs(3600);
        const WHY_MAX_CHARS: usize = 400;
        // The peer may control part of the text, so remove line breaks, and ignore digits when comparing reasons.
        let why: String =
            why.chars().take(WHY_MAX_CHARS).map(|char| if char.is_control() { ' ' } else { char }).collect();
        let reason = why.replace(|char: char| char.is_ascii_digit(), "");
        let mut strangers = self.rejections.lock();
        if strangers.named.len() >= BUS_STRANGERS_LOGGED_MAX && strangers.since.elapsed() >= HOUR {
            *strangers = RejectionLog::default();
        }
        let has_room = strangers.named.len() < BUS_STRANGERS_LOGGED_MAX;
        if has_room && strangers.named.insert((address.to_owned(), reason)) {
            tracing::warn!(%address, %why, "bus connection refused; repeats are not logged");
        }
    }
}
