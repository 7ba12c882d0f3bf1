//! Pure rules for who may write to an archive, when copies of a data directory carry the same archive ID.
//!
//! The coordinator keeps renewing a [`Writer`] lease in the archive. The lease carries a *token*: a random number that
//! is also listed in the cluster's metadata. A node writes only while the archive has one of its cluster's tokens. A
//! node that may be a copy adds a new token, and waits until it appears in the archive. If its coordinator is the
//! writer, that happens at the next renewal. Otherwise the coordinator watches the archive: it takes over if nothing
//! changes for a whole lease, and stops until an operator intervenes if it sees foreign renewals.
//!
//! No step needs a conditional write. If two take over at once, the last write wins, and the other reads a foreign
//! token.

use std::time::Duration;

use tokio::time::Instant;

use crate::backup::Writer;
use crate::codec::{Decode, Encode};
use crate::types::UnixMs;

/// The name of [`Tokens`] in the metadata.
pub(super) const NAME: &str = "backup/writer";
const TOKENS_MAX: usize = 2048;
/// This many renewals prove that another writer is live. A single one may be from this cluster's previous coordinator.
const FOREIGN_RENEWALS: u32 = 2;

/// The lease state in the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Tokens {
    /// The token that was last seen in the archive, and all later ones.
    pub(super) known: Vec<u64>,
    /// The `Record::since` of the archive that this cluster has lost, to a live writer or to a later take-over.
    pub(super) superseded: Option<UnixMs>,
}

impl Tokens {
    pub(super) fn add(&mut self, token: u64) {
        if !self.known.contains(&token) {
            self.known.truncate(TOKENS_MAX - 1);
            self.known.push(token);
        }
    }

    /// Drops the tokens that are older than `token`, which is in the archive or about to be written there. Another copy
    /// of this cluster may still write with them, and must not be mistaken for this one.
    pub(super) fn forget_before(&mut self, token: u64) {
        self.known.drain(..self.known.iter().position(|it| *it == token).unwrap_or(0));
    }

    /// Returns whether the archive's token belongs to this cluster. A node that may be a copy passes its own token as
    /// `awaited`, and accepts only that one or a later one.
    pub(super) fn admit(&self, token: u64, awaited: Option<u64>) -> bool {
        let later = self.known.iter().position(|it| *it == token).map(|at| &self.known[at + 1..]);
        later.is_some_and(|later| awaited.is_none_or(|own| !later.contains(&own)))
    }
}

/// What a coordinator that is not the writer concludes about the lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Undecided,
    Expired,
    Live,
}

/// The last writer that was read, since when it has been unchanged, and how often it has changed.
#[derive(Default)]
pub(super) struct Watch(Option<(Writer, Instant, u32)>);

impl Watch {
    /// Records the result of a read that started at `asked` and ended at `answered`.
    pub(super) fn observe(&mut self, writer: Writer, asked: Instant, answered: Instant) -> Verdict {
        let (last, since, changes) = self.0.get_or_insert((writer, answered, 0));
        if *last != writer {
            (*last, *since, *changes) = (writer, answered, *changes + 1);
        }
        if *changes >= FOREIGN_RENEWALS {
            Verdict::Live
        } else if asked.duration_since(*since) > Duration::from_millis(writer.lease_ms) {
            Verdict::Expired
        } else {
            Verdict::Undecided
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_possible_copy_waits_for_its_own_token_or_a_later_one() {
        let mut tokens = Tokens { known: vec![1, 2, 3], superseded: None };
        assert_eq!([1, 2, 3, 4].map(|token| tokens.admit(token, None)), [true, true, true, false]);
        assert_eq!([1, 2, 3, 4].map(|token| tokens.admit(token, Some(2))), [false, true, true, false]);
        tokens.forget_before(3);
        assert_eq!([1, 3].map(|token| tokens.admit(token, Some(2))), [false, true]);
    }

    #[test]
    fn a_lease_ends_only_after_silence() {
        let (mut watch, start) = (Watch::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let mut see = |renewal, asked, answered| {
            watch.observe(Writer { token: 1, renewal, lease_ms: 10 }, at(asked), at(answered))
        };
        assert_eq!(see(1, 0, 5), Verdict::Undecided);
        assert_eq!(see(1, 15, 99), Verdict::Undecided, "a slow read proves no silence");
        assert_eq!(see(2, 100, 100), Verdict::Undecided);
        assert_eq!(see(2, 111, 111), Verdict::Expired);
        assert_eq!(see(3, 112, 112), Verdict::Live);
    }
}
