//! Feature levels, which let different builds work together in one cluster.
//!
//! A level is a single version number for all stored formats and messages. A build reads the data of all levels up to
//! its newest, but writes and speaks only that level and the last release's. The level *in force* is the one that a
//! process uses now. For a standalone server it is the newest. In a cluster it is stored in the metadata, and is raised
//! when all nodes support a higher one (`cluster/shared/levels.rs`). It never decreases.
//!
//! | where a level is recorded | meaning |
//! |---|---|
//! | first byte of a log entry | how its commands are executed, on every replica and in every replay |
//! | `VERSION` in the data directory | the level that a build must support to open it |
//! | bus handshake | the range from the level in force to the newest; the nodes' ranges must overlap |
//! | `cluster/level` in the metadata | the level in force, once it has reached the last release's |
//!
//! So the constants up to the last release's level are compared only with the level of stored data. Longer code for
//! such data is in the `legacy` module of each layer. `CONTRIBUTING.md` explains how to add a level.

use std::fmt;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

/// A feature level, which this build may or may not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u8);

/// The level in force. It can be global because a process runs only one server or node.
static IN_FORCE: AtomicU8 = AtomicU8::new(Level::LAST_RELEASE.0);

/// [`Level::OF_BUILD`], unless `max-feature-level` is lower.
static NEWEST: AtomicU8 = AtomicU8::new(Level::OF_BUILD.0);

/// The levels that stored data can have.
impl Level {
    pub const FIRST: Self = Self(1);
    /// SET's IFEQ, size limits on what RESTORE and SORT create, and distances that are identical on all machines.
    pub const VALUE_CONDITIONS: Self = Self(2);
    /// Scripts, and the commands and options that Redis 8 added.
    pub const PROGRAMS: Self = Self(3);
    /// Slots migrate between shards, so an entry can have guards.
    pub const SLOTS: Self = Self(4);
    /// Scripts hash whole strings, reuse freed memory and are charged for measured work.
    pub(crate) const INTEGRITY: Self = Self(5);
    /// Commands and scripts behave as in Redis 8, not as in Redis 7.0.
    pub(crate) const REDIS_8: Self = Self(5);
    /// Transactions span shards: slots are locked in the log.
    pub(crate) const TRANSACTIONS: Self = Self(5);
    /// JSON arithmetic is exact above 2^63, and JSON.GET rejects FORMAT.
    pub(crate) const JSON_UNSIGNED: Self = Self(6);
    /// On a server with one shard, scripts and MULTI blocks that span storage engines run as cross-shard transactions.
    pub(crate) const ENGINE_TRANSACTIONS: Self = Self(6);
    /// A hash whose fields have all expired is absent, even before a sweep removes it.
    pub(crate) const EXPIRED_HASHES: Self = Self(6);
    /// SCAN's cursors have at most 14 digits.
    pub(crate) const SCAN_CURSORS: Self = Self(6);
    /// A no-op LTRIM or HGETEX affects WATCH as in Redis.
    pub(crate) const NO_OP_WRITES: Self = Self(6);
    /// A repetition such as `a{9}` in a JSON filter's regex counts against the work limit only for its active copies.
    pub(crate) const JSON_REPETITIONS: Self = Self(6);
    /// Scripts within one millisecond get different replies from TIME.
    pub(crate) const SCRIPT_MICROSECONDS: Self = Self(6);
    /// An entry serves its blocked clients after each command batch and each commit.
    pub(crate) const ORDER: Self = Self(6);
    /// The first level with search indexes, which took less memory then.
    pub const SEARCH: Self = Self(6);
    /// JSON.DEBUG MEMORY counts arrays of numbers as packed.
    pub(crate) const PACKED_ARRAYS: Self = Self(6);
    /// Bloom filters can have Valkey's layout.
    pub(crate) const VALKEY_FILTERS: Self = Self(6);
    /// The metadata has the encoding settings, like all other cluster-wide settings.
    pub(crate) const SHARED_ENCODINGS: Self = Self(8);
    /// On the B+ tree, SCAN visits only the keys that have its MATCH pattern's prefix, in key order.
    pub(crate) const PREFIX_WALKS: Self = Self(8);
    /// A backup archive records each BACKUP TAKEOVER, which can fence the previous writer.
    pub(crate) const TAKE_OVERS: Self = Self(8);
    /// In a logged script, SORT_RO with a pattern uses all engines of its database, as SORT does.
    pub(crate) const SORT_RO_PATTERNS: Self = Self(8);
}

/// The features that wait until no node of the last release is left.
impl Level {
    /// The metadata has the users from the cluster's creation on.
    pub(crate) const SHARED_ACCESS: Self = Self(9);
    /// A backup archive keeps each take-over in an object of its own.
    pub(crate) const LASTING_FENCES: Self = Self(9);
    /// The metadata's `cluster/import-loading` closes the data while a live import loads a full sync.
    pub(crate) const CLOSED_IMPORTS: Self = Self(9);
    /// A status report may have the problem `clients-refused`.
    pub(crate) const REFUSED_CLIENTS: Self = Self(9);
    /// A data directory records its last saves, to tell them from backups that were put in their place.
    pub(crate) const LAST_SAVES: Self = Self(9);
    /// A node confirms the messages that PUBLISH has counted for it.
    pub(crate) const CONFIRMED_MESSAGES: Self = Self(9);
    /// FT.HYBRID matches its documents again when it loads them.
    pub(crate) const MATCHED_ROWS: Self = Self(9);
    /// PUBLISH in a script fails if the number of its receivers was not prepared.
    pub(crate) const KNOWN_RECEIVERS: Self = Self(9);
    /// A script that exceeds one of kvorum's own limits is undone.
    pub(crate) const UNDONE_LIMITS: Self = Self(9);
    /// Absolute times follow a step of the wall clock at once.
    pub(crate) const CLOCK_STEPS: Self = Self(9);
    /// All nodes default to `read-policy read-index`.
    pub(crate) const CONFIRMED_READS: Self = Self(9);
    /// A follower confirms its leader for a read by its stored vote, when asked or with a read that it forwards.
    pub(crate) const VOTE_CONFIRMATIONS: Self = Self(9);
    /// Stopping nodes request a last backup mark, and wait for each other.
    pub(crate) const PLANNED_STOPS: Self = Self(9);
    /// The metadata and the backups record the last flush, and a script that may flush gets a mark.
    pub(crate) const RECORDED_FLUSHES: Self = Self(9);
    /// A sparse HyperLogLog of an impossible length is corrupt, so no command reads it whole.
    pub(crate) const FITTING_COMMANDS: Self = Self(9);
    /// A leader returns a forwarded read that has waited for long, so that its node can check for the client.
    pub(crate) const BOUNDED_WAITS: Self = Self(9);
    /// The write-ahead log may have padding records.
    pub(crate) const PADDED_LOG: Self = Self(9);
    /// A transfer of subscriber counts has an end marker, and a starting node asks for the counts.
    pub(crate) const COUNTS_IN_PIECES: Self = Self(9);
    /// The LSM engine's files may have a value log.
    pub(crate) const VALUE_LOG: Self = Self(9);
}

impl Level {
    /// The oldest level that this build writes and speaks. Earlier levels occur only in stored data.
    pub(crate) const LAST_RELEASE: Self = Self(8);
    /// The newest level that this build implements. It may still change; all earlier levels are released.
    pub(crate) const OF_BUILD: Self = Self(9);

    /// Returns the newest level that this process supports.
    pub fn newest() -> Self {
        Self(NEWEST.load(Relaxed))
    }

    /// Applies `max-feature-level`: this process supports no level above `self`. Must be called before `enforce`.
    pub fn hold(self) {
        NEWEST.fetch_min(self.0, Relaxed);
    }

    /// Returns the highest level that this process may use now.
    #[inline]
    pub(crate) fn in_force() -> Self {
        Self(IN_FORCE.load(Relaxed))
    }

    /// Returns whether this level's features may be used now.
    #[inline]
    pub(crate) fn is_in_force(self) -> bool {
        debug_assert!(self > Self::LAST_RELEASE, "level {self} is always in force");
        self <= Self::in_force()
    }

    /// Raises the level in force to at least this level.
    pub(crate) fn enforce(self) {
        assert!(self <= Self::newest(), "this build does not know level {self}");
        IN_FORCE.fetch_max(self.0, Relaxed);
    }

    /// Returns the level, or an error if this process does not support it.
    pub fn known(self) -> Result<Self, UnknownLevel> {
        if (Self::FIRST..=Self::newest()).contains(&self) { Ok(self) } else { Err(UnknownLevel(self)) }
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A required level is not supported. The message is meant to follow the name of whatever requires the level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "needs feature level {0}, and {limit} levels up to {newest}",
    limit = if Level::newest() < Level::OF_BUILD { "max-feature-level allows" } else { "this build supports" },
    newest = Level::newest()
)]
pub struct UnknownLevel(pub Level);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_in_force_for_good() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        assert_eq!(Level::in_force(), Level::LAST_RELEASE);
        assert!(!Level::OF_BUILD.is_in_force());
        Level::OF_BUILD.enforce();
        Level::LAST_RELEASE.enforce();
        assert!(Level::OF_BUILD.is_in_force());
    }

    #[test]
    fn what_is_not_known_is_named() {
        assert_eq!(Level::newest().known(), Ok(Level::newest()));
        assert!(Level(0).known().is_err());
        let why = Level(99).known().expect_err("not known").to_string();
        assert_eq!(why, "needs feature level 99, and this build supports levels up to 9");
    }
}
