//! The yes-or-no facts of a command.

use crate::level::Level;

/// A set of command flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Flags(u64);

#[expect(missing_docs, reason = "Redis's own names for its command flags")]
impl Flags {
    pub const NONE: Self = Self(0);
    pub const WRITE: Self = Self(1);
    pub const READONLY: Self = Self(1 << 1);
    pub const DENYOOM: Self = Self(1 << 2);
    pub const ADMIN: Self = Self(1 << 3);
    pub const PUBSUB: Self = Self(1 << 4);
    pub const NOSCRIPT: Self = Self(1 << 5);
    pub const BLOCKING: Self = Self(1 << 6);
    pub const LOADING: Self = Self(1 << 7);
    pub const STALE: Self = Self(1 << 8);
    pub const SKIP_MONITOR: Self = Self(1 << 9);
    pub const SKIP_SLOWLOG: Self = Self(1 << 10);
    pub const FAST: Self = Self(1 << 11);
    pub const NO_AUTH: Self = Self(1 << 12);
    pub const MOVABLEKEYS: Self = Self(1 << 13);
    pub const NO_MULTI: Self = Self(1 << 14);
    pub const ALLOW_BUSY: Self = Self(1 << 15);
    /// ACL category `@dangerous`.
    pub const DANGEROUS: Self = Self(1 << 16);
    /// ACL category `@keyspace`.
    pub const KEYSPACE: Self = Self(1 << 17);
    /// ACL category `@connection`.
    pub const CONNECTION: Self = Self(1 << 18);
    pub const NO_ASYNC_LOADING: Self = Self(1 << 19);
    pub const NO_MANDATORY_KEYS: Self = Self(1 << 20);
    /// A write that returns what was stored, which may be long. Not shown to clients.
    pub const ANSWERS_VALUE: Self = Self(1 << 21);
    /// Each argument behind the key is an element of a list. Not shown to clients.
    pub const PUSHES: Self = Self(1 << 22);
    /// Its arguments may have patterns that name any key. Not shown to clients.
    pub const READS_BY_PATTERN: Self = Self(1 << 23);
    /// An administrator needs it to find and end a fault, and may send it beyond `maxclients`. Not shown to clients.
    pub const BEYOND_MAXCLIENTS: Self = Self(1 << 24);
    /// Later commands of the connection build on it. Were it refused and they executed, half a transaction might be, or a
    /// write in another database. AUTH is not stateful: without it they are refused too. Not shown to clients.
    pub const STATEFUL: Self = Self(1 << 25);
    /// It is no write, but other nodes may see its effect: `CLIENT PAUSE WRITE` holds it up. Not shown to clients.
    pub const MAY_REPLICATE: Self = Self(1 << 26);
    /// It takes elements. If there are none, it needs no log entry (`shard/write/polls.rs`).
    pub const POLLS: Self = Self(1 << 27);
    /// Up to feature level 4 it had [`Self::DENYOOM`], and the scripts of those levels still see that. Not shown to clients.
    pub const DENYOOM_BELOW_REDIS_8: Self = Self(1 << 30);
    /// It runs a script. Not shown to clients.
    pub const SCRIPT: Self = Self(1 << 29);

    // Clients see none of the following flags.
    /// It adds the elements in its arguments to a key that clients can block on, and creates the key if necessary.
    pub const PLAIN_PUSH: Self = Self(1 << 32);
    /// Its outcome depends on whether a blocked consumer has already received a stream entry.
    pub const SEES_DELIVERIES: Self = Self(1 << 33);
    /// It can be slow even if the stored values are small.
    pub const UNBOUNDED_TIME: Self = Self(1 << 34);
    /// It creates a value of any type from a DUMP payload.
    pub const DESERIALIZES: Self = Self(1 << 35);
    /// It may allocate a copy of a stored string.
    pub const COPIES_STRING: Self = Self(1 << 36);
    /// Its reply has a key's TTL or an idle time in a stream, and so changes without a write.
    pub const TIME_DEPENDENT: Self = Self(1 << 37);
    /// A read for which Redis removes the named hash fields if they have expired.
    pub const EXPIRES_FIELDS: Self = Self(1 << 38);
    /// It publishes to a shard channel.
    pub const SHARDED_MESSAGE: Self = Self(1 << 39);
    /// ACL category `@admin` without [`Self::ADMIN`], which would hide the command from MONITOR.
    pub const ADMIN_CATEGORY: Self = Self(1 << 40);
    /// It defines or describes search indexes, and is in neither `@read` nor `@write`.
    pub const MANAGES_INDEXES: Self = Self(1 << 41);
    /// It reads only the names of search indexes.
    pub const LISTS_INDEXES: Self = Self(1 << 42);
    /// It is served while Redis's files are loaded. [`Self::LOADING`] is Redis's own flag, which more commands have.
    pub const LOADING_FILES: Self = Self(1 << 43);

    /// Both sets.
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether a script of this feature level may not call the command above `maxmemory`.
    pub fn denies_oom_at(self, level: Level) -> bool {
        self.has(Self::DENYOOM) || (level < Level::REDIS_8 && self.has(Self::DENYOOM_BELOW_REDIS_8))
    }

    /// Whether all flags of `other` are in this set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
