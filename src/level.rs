//! Feature levels, which let different builds work together in one cluster.
//!
//! A level is a single version number for all stored formats and messages. A build supports all levels up to its
//! newest. The level *in force* is the highest that a process may use now. For a standalone server it is the newest. In
//! a cluster it is stored in the metadata, and is raised when all nodes support a higher one
//! (`cluster/shared/levels.rs`). It never decreases.
//!
//! | where a level is recorded | meaning |
//! |---|---|
//! | first byte of a log entry | how its commands are executed, on every replica and in every replay |
//! | `VERSION` in the data directory | the level that a build must support to open it |
//! | bus handshake | the range from the level in force to the newest; the nodes' ranges must overlap |
//! | `cluster/level` in the metadata | the level in force |
//!
//! Level 1 is the baseline.
//!
//! Level 2 adds:
//!
//! - Conditions on a string's value: `SET key value IFEQ value` and `DELIFEQ`.
//! - Size limits on the values that RESTORE and `SORT … STORE` create.
//! - Stored distances that are identical on all machines. A set that overwrites another keeps its order.
//! - If the leader lowers an expiry sweep's key limit, that applies only to the disk engines.
//!
//! Level 3 adds:
//!
//! - Adding and removing nodes, and moving replicas: jobs, moves and node details in the metadata, and reports on the
//!   bus.
//! - Eviction, scripts, users, pub/sub, client tracking and the commands of Redis 8.
//!
//! Level 4 adds:
//!
//! - Slot migration: steps and `Guard` records in the log, and slot ownership in snapshots and the metadata.
//! - Adding and retiring shards, and balancing by load.
//!
//! Level 5 adds:
//!
//! - Scripts hash whole strings, reuse freed memory and are charged for measured work. Their entries list the keyspaces
//!   that are full.
//! - B+ tree rows have checksums. An entry can request a digest from all replicas, which the scrub compares.
//! - Nodes compare their histories to detect a restored directory, probe each other, and report memory, disk and
//!   problems.
//! - Migrations reserve space, are relayed around a broken link, capture flushes and carry LRU and LFU data. The step
//!   `Reclaim`. A hand-over raises a slot's generation by two.
//! - Commands reply as in Redis 8: the formatting of doubles, encodings, cursors, options and errors. RESTORE accepts
//!   the payloads of Redis 8 and Valkey 9, and ACL rules accept their names. SENTINEL, FAILOVER and RESTORE-ASKING.
//! - Streams store released entries, an index for `CLAIM`, and idempotent producers.
//! - Scripts have Redis 8's libraries, and may call blocking commands, WAIT, INFO, PUBSUB and MEMORY USAGE. An
//!   invocation carries INFO, subscriptions and renamed commands. Entries carry the blocked clients that they may
//!   serve.
//! - New shards enter the ring together, and each takes its slots from as few others as possible.
//! - Member ports in the metadata and the probes. Forwarded batches return their slow log entries. The service
//!   `FLUSH_MESSAGES`.
//! - Cross-shard transactions: locks in the log and in snapshots, undoing scripts, handing back batches, and the
//!   service `TRANSACT`.
//! - The coordinator can be queried for the load of all slots.
//! - Idle raft groups quiesce, using the service `COALESCED_HEARTBEAT`.
//! - Backups: the record `backup/record` in the metadata, the services `BACKUP_…`, and the command BACKUP. The command
//!   RESTORING and the record `cluster/restore` close a target during a restore.
//! - Extension types in rows, snapshots, objects and RESTORE, and their commands.
//!
//! Level 6 adds:
//!
//! - Search. Bloom filters in Valkey's layout. JSON: exact arithmetic above 2^63, lower charges for repetitions in
//!   filters, and JSON.DEBUG MEMORY of packed arrays.
//! - Backups have one writer (`backup/writer` in the metadata), numbered chains, retained marks and encryption.
//! - Transactions support SWAPDB, flushes, key ranges and prepared commands with several keys, and their events name
//!   fields. Drivers renew their locks. Transactions yield to blocked clients, and commits serve them. Requests can be
//!   undone across engines.
//! - CLIENT PAUSE reaches all nodes. Forwarded blocks carry their messages. Messages and invocations carry subscriber
//!   counts. The services `CLIENTS`, `KEY_TURN` and `AWAITED_KEYS`.
//! - Shards on demand, with `cluster/client-node` and the service `REQUESTS`. Cluster-wide settings can be unset.
//! - `hash-tag-prefixes` in handshakes and images. Reports suggest prefixes, count error replies, and list the bugs
//!   injected by `DEBUG PLANT`.
//! - A write removes a hash without live fields. Short SCAN cursors. A no-op LTRIM or HGETEX affects WATCH as in Redis.
//! - Invocations and feeds identify the client that tracks a script's keys. A script's TIME has microseconds.
//!
//! Level 7 adds:
//!
//! - Vote requests name the leader that transfers its leadership.
//! - Writes have IDs in requests, entries and prepared work. The service `RESOLVE`. Liveness responses carry applied
//!   indexes.
//! - A cross-shard pipeline that needs no atomicity can withdraw its votes, or be committed by one shard alone. KEYS
//!   validates its read instead of locking.
//! - Nodes notify each other of gaps in published messages.
//! - The rule `Chosen` for the number of shards. Reports count the requests that cross slots.
//! - Reports have problems with codes. The service `WITHDRAW_PAUSES`. The metadata's `backup/keys` and
//!   `backup/retention-error`.
//! - Searches fetch rows in portions, and query other replicas during an index build. FT.HYBRID, the `search-*`
//!   settings, and FT.CREATE's FILTER, SCORE_FIELD, NOOFFSETS, NOFIELDS and NOFREQS.
//!
//! Level 8 adds:
//!
//! - Searches state their level, preserve the digits of numbers, and request the size and count of a cursor's rows.
//! - The encoding settings are in the metadata and in backups. The service `ENCODINGS`, which is called just before the
//!   level is raised.
//! - Reports have problems for stalled disks, slow links and overload.
//! - The garbage row for the trimmed entries of a stream. Long strings are stored in pages.
//! - SCAN iterates over a prefix of the B+ tree in key order, with its own cursors. The journal of the B+ tree's slot
//!   index.
//! - Locks on keys, in the log and in snapshots. The response `Outranked`. Slot leases cover all channels, and a
//!   stopping node returns them.
//! - An archive's take-overs and fences, and the renewals of its lease in `lease/`. The service `FINGERPRINT`, and the
//!   problems that come from it and from lost files. The client's address in the invocation of a script that may flush.
//!
//! Level 9 adds:
//!
//! - The metadata has the users from the cluster's creation on, and `acl/revoked`. Fingerprints include the read
//!   policy again, whose default has changed.
//! - `cluster/import-loading` closes the data during an import's full sync. A data directory records its last saves.
//! - Nodes confirm counted messages. A script's PUBLISH fails without a prepared count. FT.HYBRID matches loaded rows.
//! - A script that exceeds one of kvorum's own limits is undone. Absolute times follow a clock step at once.
//! - An archive's `takeover/`, and the writer's level in its `id`. The service `BACKUP_STOP`, and the request for a
//!   last mark. `backup/last-flush` in the metadata and in `meta` objects, and the requests for reserved marks.
//! - A forwarded read can be answered with "still waiting", and then states how long it has waited.
//!
//! `CONTRIBUTING.md` explains how to add a level.

use std::fmt;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

/// A feature level, which this build may or may not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u8);

/// The level in force. It can be global because a process runs only one server or node.
static IN_FORCE: AtomicU8 = AtomicU8::new(Level::LAST_RELEASE.0);

/// The value of `max-feature-level`.
static HELD: AtomicU8 = AtomicU8::new(u8::MAX);

/// Tests set `KVORUM_NEWEST_LEVEL` to make this build act as an older one.
static NEWEST: LazyLock<Level> = LazyLock::new(|| {
    let older = std::env::var("KVORUM_NEWEST_LEVEL").ok().and_then(|text| text.parse().ok()).map(Level);
    older.map_or(Level::OF_BUILD, |older| older.clamp(Level::FIRST, Level::OF_BUILD))
});

impl Level {
    pub const FIRST: Self = Self(1);
    /// Conditional writes that compare a string's value.
    pub const VALUE_CONDITIONS: Self = Self(2);
    /// Nodes join and leave, and replicas move.
    pub const MEMBERSHIP: Self = Self(3);
    /// Features that existing applications need: scripts, pub/sub, tracking, users, eviction and the commands of Redis
    /// 8.
    pub const PROGRAMS: Self = Self(3);
    /// Slots migrate between shards, and shards can be added and retired.
    pub const SLOTS: Self = Self(4);
    /// Stored data is verified, and replica moves respect the nodes' free capacity.
    pub const INTEGRITY: Self = Self(5);
    /// Commands and scripts behave as in Redis 8, not as in Redis 7.0.
    pub const REDIS_8: Self = Self(5);
    /// Transactions span shards: slots are locked in the log.
    pub const TRANSACTIONS: Self = Self(5);
    /// Backups: their record in the metadata, and their services.
    pub const BACKUP: Self = Self(5);
    /// New shards take their slots from as few shards as possible.
    pub const FEW_MIGRATIONS: Self = Self(5);
    /// A node's report lists the bugs injected by `DEBUG PLANT`.
    pub const PLANTED_BUGS: Self = Self(6);
    /// Archives record their writer, the order of their chains and more settings, and can be encrypted.
    pub const ARCHIVE_WRITER: Self = Self(6);
    /// JSON arithmetic is exact above 2^63, and JSON.GET rejects FORMAT.
    pub const JSON_UNSIGNED: Self = Self(6);
    /// On a server with one shard, scripts and MULTI blocks that span storage engines run as cross-shard transactions.
    pub const ENGINE_TRANSACTIONS: Self = Self(6);

    /// A hash whose fields have all expired is absent, even before a sweep removes it.
    pub const EXPIRED_HASHES: Self = Self(6);
    /// SCAN's cursors have at most 14 digits.
    pub const SCAN_CURSORS: Self = Self(6);
    /// A no-op LTRIM or HGETEX affects WATCH as in Redis.
    pub const NO_OP_WRITES: Self = Self(6);
    /// A repetition such as `a{9}` in a JSON filter's regex counts against the work limit only for its active copies.
    pub const JSON_REPETITIONS: Self = Self(6);
    /// The keys that a script reads are tracked for its client's cache.
    pub const SCRIPT_TRACKING: Self = Self(6);
    /// Scripts within one millisecond get different replies from TIME.
    pub const SCRIPT_MICROSECONDS: Self = Self(6);
    /// CLIENT PAUSE and UNPAUSE reach all nodes.
    pub const CLUSTER_PAUSE: Self = Self(6);
    /// The number of shards and their leaders follow the clients' demand.
    pub const DEMAND: Self = Self(6);
    /// Key prefixes can act as hash tags. Handshakes and backup images name them.
    pub const TAG_PREFIXES: Self = Self(6);
    /// Cross-shard transactions renew their locks, and can send a flush or a multi-key command to a shard as it is.
    pub const LONG_TRANSACTIONS: Self = Self(6);
    /// Pipelines, messages published in MULTI blocks, and blocked clients keep their order across shards.
    pub const ORDER: Self = Self(6);
    /// Nodes share information about their clients, subscribers and cached scripts.
    pub const ALL_CLIENTS: Self = Self(6);
    /// RDB files, Redis replicas and `INFO keyspace` can include the shards of other nodes.
    pub const CLUSTER_SCOPE: Self = Self(6);
    /// Search indexes: their records in the metadata, and their queries on the bus.
    pub const SEARCH: Self = Self(6);
    /// JSON.DEBUG MEMORY counts arrays of numbers as packed.
    pub const PACKED_ARRAYS: Self = Self(6);
    /// Bloom filters can have Valkey's layout.
    pub const VALKEY_FILTERS: Self = Self(6);
    /// Keyspace notifications name the fields of hashes, and have Redis 8's classes.
    pub const SUBKEY_EVENTS: Self = Self(6);

    /// The commands CLUSTER ADOPT, CLUSTER ACCEPT-LOSS and CLUSTER UNSET.
    pub const RECOVERY_COMMANDS: Self = Self(6);
    /// A vote request names the leader that transfers its leadership.
    pub const NAMED_TRANSFERS: Self = Self(7);
    /// Requests have IDs by which lost replies are recovered, and a failed node or shard affects fewer clients.
    pub const FAILOVER: Self = Self(7);
    /// The number of shards follows the traffic and the free capacity, and a split may relieve full nodes.
    pub const GROWTH: Self = Self(7);
    /// The problems that nodes report have codes. A node withdraws its CLIENT PAUSE when it stops or restarts. The
    /// metadata records backups' encryption key IDs and retention errors.
    pub const PROBLEMS: Self = Self(7);
    /// Searches fetch their rows in several round trips, and any replica with a built index can serve them. Also adds
    /// FT.HYBRID, FT.CONFIG and more options of FT.CREATE.
    pub const LARGE_INDEXES: Self = Self(7);
    /// Numbers in search results keep all their digits, and an unsorted cursor reads a snapshot if its rows fit.
    pub(crate) const EXACT_ROWS: Self = Self(8);
    /// The metadata has the encoding settings, like all other cluster-wide settings.
    pub(crate) const SHARED_ENCODINGS: Self = Self(8);
    /// Nodes can report `disk-stalled`, and the problem codes that `stats/problems.rs` lists after it.
    pub(crate) const SLOWNESS: Self = Self(8);
    /// A large stream trim leaves the deletion of its rows to the background sweep.
    pub(crate) const SWEPT_TRIMS: Self = Self(8);
    /// The disk engines store a long string in pages.
    pub(crate) const PAGED_STRINGS: Self = Self(8);
    /// On the B+ tree, SCAN visits only the keys that have its MATCH pattern's prefix, in key order.
    pub(crate) const PREFIX_WALKS: Self = Self(8);
    /// The B+ tree's file has a journal of its slot index.
    pub(crate) const SLOT_JOURNAL: Self = Self(8);
    /// Transactions across shards can lock keys instead of their slots.
    pub(crate) const KEY_LOCKS: Self = Self(8);
    /// PUBLISH, like SPUBLISH, skips the nodes without a subscriber in the channel's slot (`pubsub/slot_leases.rs`).
    pub(crate) const ROUTED_MESSAGES: Self = Self(8);
    /// The logged call of a script that may run FLUSHDB or FLUSHALL includes the client's address.
    pub(crate) const AUDITED_SCRIPTS: Self = Self(8);
    /// A backup archive records each BACKUP TAKEOVER, which can fence the previous writer. Each renewal of the writer's
    /// lease is a new object in the archive.
    pub(crate) const TAKE_OVERS: Self = Self(8);
    /// CLUSTER STATUS compares the nodes' users and settings.
    pub(crate) const FINGERPRINTS: Self = Self(8);
    /// In a logged script, SORT_RO with a pattern uses all engines of its database, as SORT does.
    pub(crate) const SORT_RO_PATTERNS: Self = Self(8);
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
    /// Stopping nodes request a last backup mark, and wait for each other.
    pub(crate) const PLANNED_STOPS: Self = Self(9);
    /// The metadata and the backups record the last flush, and a script that may flush gets a mark.
    pub(crate) const RECORDED_FLUSHES: Self = Self(9);
    /// A sparse HyperLogLog of an impossible length is corrupt, so no command reads it whole.
    pub(crate) const FITTING_COMMANDS: Self = Self(9);
    /// A leader returns a forwarded read that has waited for long, so that its node can check for the client.
    pub(crate) const BOUNDED_WAITS: Self = Self(9);
    /// A transfer of subscriber counts has an end marker, and a starting node asks for the counts.
    pub(crate) const COUNTS_IN_PIECES: Self = Self(9);

    /// The oldest level that this build writes and speaks. Earlier levels occur only in stored data.
    pub const LAST_RELEASE: Self = Self(8);
    /// The newest level that this build implements. It may still change; all earlier levels are released.
    pub const OF_BUILD: Self = Self(9);

    /// Returns the newest level that this process supports: [`Self::OF_BUILD`], unless `max-feature-level` or
    /// `KVORUM_NEWEST_LEVEL` lowers it.
    pub fn newest() -> Self {
        Self(NEWEST.0.min(HELD.load(Relaxed)))
    }

    /// Applies `max-feature-level`: this process supports no level above `self`. Must be called before `enforce`.
    pub fn hold(self) {
        HELD.store(self.0, Relaxed);
    }

    /// Returns the highest level that this process may use now.
    #[inline]
    pub fn in_force() -> Self {
        Self(IN_FORCE.load(Relaxed))
    }

    /// Returns whether this level's features may be used now.
    #[inline]
    pub fn is_in_force(self) -> bool {
        self <= Self::in_force()
    }

    /// Raises the level in force to at least this level.
    pub fn enforce(self) {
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
    limit = if Level::newest() < *NEWEST { "max-feature-level allows" } else { "this build supports" },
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
        assert!(Level::FIRST.is_in_force() && !Level::VALUE_CONDITIONS.is_in_force());
        Level::VALUE_CONDITIONS.enforce();
        Level::FIRST.enforce();
        assert!(Level::VALUE_CONDITIONS.is_in_force());
    }

    #[test]
    fn what_is_not_known_is_named() {
        assert_eq!(Level::newest().known(), Ok(Level::newest()));
        assert!(Level(0).known().is_err());
        let why = Level(99).known().expect_err("not known").to_string();
        assert_eq!(why, "needs feature level 99, and this build supports levels up to 9");
    }
}
