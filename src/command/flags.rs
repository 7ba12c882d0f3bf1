//! Command flags.

use crate::level::Level;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Flags(u64);

impl Flags {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const WRITE: Self = Self(1);
    pub(crate) const READONLY: Self = Self(1 << 1);
    pub(crate) const DENYOOM: Self = Self(1 << 2);
    pub(crate) const ADMIN: Self = Self(1 << 3);
    pub(crate) const PUBSUB: Self = Self(1 << 4);
    pub(crate) const NOSCRIPT: Self = Self(1 << 5);
    pub(crate) const BLOCKING: Self = Self(1 << 6);
    pub(crate) const LOADING: Self = Self(1 << 7);
    pub(crate) const STALE: Self = Self(1 << 8);
    pub(crate) const SKIP_MONITOR: Self = Self(1 << 9);
    pub(crate) const SKIP_SLOWLOG: Self = Self(1 << 10);
    pub(crate) const FAST: Self = Self(1 << 11);
    pub(crate) const NO_AUTH: Self = Self(1 << 12);
    pub(crate) const MOVABLEKEYS: Self = Self(1 << 13);
    pub(crate) const NO_MULTI: Self = Self(1 << 14);
    pub(crate) const ALLOW_BUSY: Self = Self(1 << 15);
    /// ACL category `@dangerous`.
    pub(crate) const DANGEROUS: Self = Self(1 << 16);
    /// ACL category `@keyspace`.
    pub(crate) const KEYSPACE: Self = Self(1 << 17);
    /// ACL category `@connection`.
    pub(crate) const CONNECTION: Self = Self(1 << 18);
    pub(crate) const NO_ASYNC_LOADING: Self = Self(1 << 19);
    pub(crate) const NO_MANDATORY_KEYS: Self = Self(1 << 20);
    /// A write that returns a stored value, which may be large. Not shown to clients.
    pub(crate) const ANSWERS_VALUE: Self = Self(1 << 21);
    /// Every argument after the key is a list element. Not shown to clients.
    pub(crate) const PUSHES: Self = Self(1 << 22);
    /// The arguments may contain patterns that can name any key. Not shown to clients.
    pub(crate) const READS_BY_PATTERN: Self = Self(1 << 23);
    /// An administrator needs the command to diagnose and fix a fault, so it is allowed on connections beyond
    /// `maxclients`. Not shown to clients.
    pub(crate) const BEYOND_MAXCLIENTS: Self = Self(1 << 24);
    /// Later commands on the connection depend on this one. If it were rejected while they ran, half a transaction
    /// could execute, or a write could go to the wrong database. AUTH is not stateful, because without it the later
    /// commands are rejected too. Not shown to clients.
    pub(crate) const STATEFUL: Self = Self(1 << 25);
    /// `CLIENT PAUSE WRITE` delays the command and read-only scripts may not call it, even if it is not a write, as
    /// with PUBLISH. Not shown to clients.
    pub(crate) const MAY_REPLICATE: Self = Self(1 << 26);
    /// The command pops or consumes elements, and needs no log entry if there are none (`shard/write/polls.rs`).
    pub(crate) const POLLS: Self = Self(1 << 27);
    /// Had [`Self::DENYOOM`] up to feature level 4, and still does in scripts of those levels. Not shown to clients.
    pub(crate) const DENYOOM_BELOW_REDIS_8: Self = Self(1 << 30);
    /// The command runs a script. Not shown to clients.
    pub const SCRIPT: Self = Self(1 << 29);

    // None of the following flags is shown to clients.
    /// The command adds its arguments as elements to a key that clients can block on, creating it if necessary.
    pub(crate) const PLAIN_PUSH: Self = Self(1 << 32);
    /// The outcome depends on whether a stream entry has already been delivered to a blocked consumer.
    pub(crate) const SEES_DELIVERIES: Self = Self(1 << 33);
    /// The command can be slow even if the stored values are small.
    pub const UNBOUNDED_TIME: Self = Self(1 << 34);
    /// The command creates a value of any type from a DUMP payload.
    pub const DESERIALIZES: Self = Self(1 << 35);
    /// The command may allocate a copy of a stored string.
    pub const COPIES_STRING: Self = Self(1 << 36);
    /// The reply contains a TTL or a stream idle time, so it can change without a write.
    pub const TIME_DEPENDENT: Self = Self(1 << 37);
    /// A read for which Redis removes the named hash fields if they have expired.
    pub const EXPIRES_FIELDS: Self = Self(1 << 38);
    /// The command publishes to a shard channel.
    pub(crate) const SHARDED_MESSAGE: Self = Self(1 << 39);
    /// ACL category `@admin` without [`Self::ADMIN`], which would hide the command from MONITOR.
    pub const ADMIN_CATEGORY: Self = Self(1 << 40);
    /// The command defines or describes search indexes, and is in neither `@read` nor `@write`.
    pub const MANAGES_INDEXES: Self = Self(1 << 41);
    /// The command reads only the names of search indexes.
    pub(crate) const LISTS_INDEXES: Self = Self(1 << 42);
    /// Allowed while kvorum loads Redis's data files. Redis's own flag, [`Self::LOADING`], has no such effect.
    pub(crate) const LOADING_FILES: Self = Self(1 << 43);

    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether the command is rejected above `maxmemory` when called from a script of this feature level.
    pub(crate) fn denies_oom_at(self, level: Level) -> bool {
        self.has(Self::DENYOOM) || (level < Level::REDIS_8 && self.has(Self::DENYOOM_BELOW_REDIS_8))
    }

    /// Returns whether all flags in `other` are set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
