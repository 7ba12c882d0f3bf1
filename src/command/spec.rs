//! The types with which commands are declared.

use smallvec::SmallVec;

use super::context::{ReadContext, WriteContext};
use super::error::{CommandError, CommandResult};
pub use super::flags::Flags;
pub(crate) use super::holds::Holds;
pub(crate) use super::syntax::{Arg, ArgKind};
use crate::limits::SHORT_WRITE_MAX_BYTES;
use crate::resp::Reply;
use crate::storage::Kind;
use crate::types::Db;
use crate::types::extension::ExtensionId;
use crate::types::number::parse_i64;

#[derive(Debug)]
pub struct CommandSpec {
    /// In upper case.
    pub name: &'static str,
    /// The version of Redis, a Redis module, Valkey or kvorum that introduced the command.
    pub(crate) since: &'static str,
    pub group: Group,
    pub arity: Arity,
    pub flags: Flags,
    pub keys: &'static [KeySpec],
    pub shards: Shards,
    pub multi_key: MultiKey,
    pub databases: Databases,
    /// How the command blocks, if it can wait for data in its keys.
    pub waits: Option<Waits>,
    pub(crate) growth: Growth,
    /// Only for writes. Reads are stopped when the memory runs out.
    pub holds: Holds,
    pub summary: &'static str,
    /// Time complexity in big-O notation, as in Redis's documentation.
    pub(crate) complexity: &'static str,
    pub args: &'static [Arg],
    /// Redis's hints to proxies and clients, such as `nondeterministic_output`.
    pub(crate) tips: &'static [&'static str],
    pub(crate) deprecated: Option<Deprecation>,
    /// Non-empty for a container command such as `CONFIG`.
    pub subcommands: &'static [Subcommand],
    pub handler: Handler,
}

impl CommandSpec {
    /// Default field values for table entries. Each entry must set at least its name, arity, summary and handler.
    pub(crate) const BASE: Self = Self {
        name: "",
        since: "",
        group: Group::Generic,
        arity: Arity(0),
        flags: Flags::NONE,
        keys: &[],
        shards: Shards::One,
        multi_key: MultiKey::Other,
        databases: Databases::Selected,
        waits: None,
        growth: Growth::Arguments,
        holds: Holds::Values,
        summary: "",
        complexity: "",
        args: &[],
        tips: &[],
        deprecated: None,
        subcommands: &[],
        handler: Handler::Server(ServerCommand::Command),
    };

    /// Returns whether the command may change keys. This includes EVAL and FCALL, which lack the `WRITE` flag.
    #[inline]
    pub fn is_write(&self) -> bool {
        self.flags.has(Flags::WRITE) || matches!(self.handler, Handler::Write(_))
    }

    /// Returns whether the command operates on all keys, and therefore on every slot.
    #[inline]
    pub(crate) fn is_about_all_keys(&self) -> bool {
        matches!(self.shards, Shards::All(_) | Shards::InTurn | Shards::AnyOne)
    }

    /// Returns whether the command can be split by key but its last key lacks a value, as in `MSET a 1 b`. Any shard
    /// can produce the error for such a request.
    #[inline]
    pub(crate) fn lacks_a_value(&self, arg_count: usize) -> bool {
        matches!(self.shards, Shards::ByKey { width, .. } if !(arg_count - 1).is_multiple_of(width))
    }

    /// Returns whether the command is declared `FAST` or O(1), so that its run time hardly depends on stored values.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.flags.has(Flags::FAST) || self.complexity == "O(1)"
    }

    /// Returns whether the command is [short](Self::is_short) with these arguments.
    pub(crate) fn is_short_with(&self, args: &[&[u8]]) -> bool {
        self.is_short()
            && !(args.len() > 2 && self.pops_a_count())
            && self.growth.bytes(args) <= SHORT_WRITE_MAX_BYTES as u64
    }

    /// Returns whether the command replies with stored values and takes a `count`, like LPOP or XAUTOCLAIM.
    fn pops_a_count(&self) -> bool {
        self.flags.has(Flags::ANSWERS_VALUE) && self.args.iter().any(|arg| arg.name == "count")
    }
}

/// How a command is distributed if it involves several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shards {
    /// Cannot be split. Keys on different shards need a cross-shard transaction, or the request is rejected.
    One,
    /// The command can be split so that each shard executes it on its own keys.
    ByKey {
        /// The number of arguments per key, including the key.
        width: usize,
        combine: Combine,
    },
    /// Every shard executes the whole command.
    All(Combine),
    /// The shards execute the command one after another, and the cursor says which is next. Used by SCAN.
    InTurn,
    /// The command covers all keys, but one place supplies the reply: a randomly chosen shard for RANDOMKEY, the
    /// transaction driver for a search.
    AnyOne,
}

/// How a command combines its keys. A transaction across shards uses this to avoid copying whole values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MultiKey {
    /// The command has at most one key, or fits no other variant.
    Other,
    /// Gets or sets a string for each key.
    Strings,
    /// Gets one path from each JSON document.
    GetDocuments,
    /// Sets a path in each JSON document, all or nothing.
    SetDocuments,
    /// Reads each stream from its own ID.
    ReadStreams,
    /// Pops from the first key that exists.
    PopFirst,
    /// Moves an element between lists.
    MoveElement,
    /// Moves a member between sets.
    MoveMember,
    Union,
    Intersection,
    IntersectionSize,
    Difference,
    /// Reads a range or a geographic area of a sorted set, and may store it at another key.
    StoreRange,
    /// Sorts a collection. Patterns may name further keys.
    Sort,
    /// Renames a key, and replaces the destination.
    Rename,
    /// Renames a key unless the destination exists.
    RenameIfAbsent,
    /// Moves a key to another database unless the destination exists.
    Move,
    /// Copies a whole value.
    Copy,
}

/// How the replies of several shards are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    /// All replies are `+OK`.
    Ok,
    Sum,
    /// Each reply has the values of some of the keys. The values are reordered to match the request's keys.
    Values,
    Concatenated,
    /// The arrays are sorted by key, and are merged in that order.
    Ordered,
}

/// Returns a request's destination database, given the selected database, the number of databases and the arguments.
pub(crate) type DestinationOf = fn(Db, u16, &[&[u8]]) -> Result<Db, CommandError>;
/// Returns the databases that a request changes as a whole, given the selected database and the arguments.
pub(crate) type DatabasesOf = fn(Db, &[&[u8]]) -> SmallVec<[Db; 2]>;

#[derive(Clone, Copy, Debug)]
pub enum Databases {
    Selected,
    /// The destination key is in a database named by the arguments, as in COPY and MOVE.
    Destination(DestinationOf),
    /// All keys of the returned databases, as in FLUSHDB and SWAPDB.
    Whole(DatabasesOf),
    /// All keys of all databases.
    All,
}

/// How much memory a write may add.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Growth {
    /// Roughly the size of its arguments.
    Arguments,
    /// The write extends a string up to an offset argument. The field is 1 for an offset in bytes, 8 for one in bits.
    Offset(u8),
    /// The write stores a copy of other values.
    Copy,
    /// An estimate computed from the arguments, for commands of extension types.
    Estimated(fn(&[&[u8]]) -> u64),
}

impl Growth {
    /// Returns an upper estimate of the bytes added beyond the size of the arguments, or `u64::MAX` for `Copy`.
    pub(crate) fn bytes(self, args: &[&[u8]]) -> u64 {
        let number = |text: &[u8]| parse_i64(text).and_then(|number| u64::try_from(number).ok());
        // In BITFIELD, `#N` means N fields of at most 64 bits each.
        let offset = |arg: &&[u8]| match arg {
            [b'#', fields @ ..] => number(fields).map(|fields| fields.saturating_mul(64)),
            units => number(units),
        };
        match self {
            Self::Arguments => 0,
            Self::Offset(per_byte) => {
                // Skip the last argument: it is a value, or the offset of a BITFIELD GET, which adds nothing.
                let offsets = args.iter().skip(2).rev().skip(1).filter_map(offset);
                offsets.max().unwrap_or(0) / u64::from(per_byte)
            }
            Self::Copy => u64::MAX,
            Self::Estimated(estimate) => estimate(args),
        }
    }
}

/// How a blocking command waits when no data is available.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    pub(crate) timeout: TimeoutArg,
    /// The type of value that can unblock the request.
    pub(crate) kind: Kind,
    /// The request blocks on at most this many of its keys, starting with the first.
    pub(crate) keys_max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeoutArg {
    /// The last argument, in seconds.
    Last,
    /// The argument at this index, in seconds.
    At(usize),
    /// The argument after `BLOCK`, in milliseconds. Without `BLOCK`, the request does not block.
    Block,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Deprecation {
    /// The Redis version that deprecated the command.
    pub(crate) since: &'static str,
    pub(crate) replaced_by: &'static str,
}

/// A subcommand of a container command. It is documented and validated like a command.
#[derive(Debug)]
pub struct Subcommand {
    /// In upper case, without the container's name.
    pub name: &'static str,
    pub(crate) since: &'static str,
    /// Counts the container and subcommand names too.
    pub arity: Arity,
    pub(crate) flags: Flags,
    pub(crate) keys: &'static [KeySpec],
    pub(crate) summary: &'static str,
    pub(crate) complexity: &'static str,
    pub(crate) args: &'static [Arg],
    pub(crate) tips: &'static [&'static str],
}

impl Subcommand {
    /// Default field values, like [`CommandSpec::BASE`].
    pub(crate) const BASE: Self = Self {
        name: "",
        since: "",
        arity: Arity(0),
        flags: Flags::NONE,
        keys: &[],
        summary: "",
        complexity: "",
        args: &[],
        tips: &[],
    };
}

/// A write handler. `args[0]` is the command name, in any letter case.
pub(crate) type WriteFn = fn(&mut WriteContext<'_>, &[&[u8]], &mut Reply<'_>) -> CommandResult;
/// A read handler. `args[0]` is the command name, in any letter case.
pub(crate) type ReadFn = fn(&ReadContext<'_>, &[&[u8]], &mut Reply<'_>) -> CommandResult;

#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Only reads the store.
    Read(ReadFn),
    /// May change the store. Normally runs on every replica, when the log entry is applied.
    Write(WriteFn),
    /// Operates on the session or the process. The server layer executes it.
    Server(ServerCommand),
}

/// Commands the server layer runs, because they need the session, the settings or the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCommand {
    Acl,
    Asking,
    Auth,
    Backup,
    Bgsave,
    Bgrewriteaof,
    Client,
    Cluster,
    Command,
    Commandlog,
    Config,
    Debug,
    Discard,
    Echo,
    Exec,
    Failover,
    Function,
    Hello,
    Hotkeys,
    Info,
    Keyspace,
    Lastsave,
    Latency,
    Lolwut,
    Memory,
    Migrate,
    Module,
    Monitor,
    Pfselftest,
    Multi,
    Ping,
    Psubscribe,
    Psync,
    Publish,
    Pubsub,
    Punsubscribe,
    Quit,
    Readonly,
    Readwrite,
    Replconf,
    Replicaof,
    Reset,
    Restoring,
    Role,
    Save,
    Script,
    Scrub,
    /// All of `FT.*`.
    Search,
    Select,
    Sentinel,
    Shutdown,
    Slowlog,
    Spublish,
    Ssubscribe,
    Subscribe,
    Sunsubscribe,
    Sync,
    Time,
    Unsubscribe,
    Unwatch,
    Wait,
    Waitaof,
    Watch,
}

/// The number of arguments, including the command name. As in Redis, a negative value -N means at least N.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arity(pub i16);

impl Arity {
    pub(crate) const fn exactly(count: i16) -> Self {
        Self(count)
    }

    pub(crate) const fn at_least(count: i16) -> Self {
        Self(-count)
    }

    pub fn accepts(self, count: usize) -> bool {
        let wanted = usize::from(self.0.unsigned_abs());
        if self.0 >= 0 { count == wanted } else { count >= wanted }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Bitmap,
    Cluster,
    Connection,
    Extension(ExtensionId),
    Generic,
    Geo,
    Hash,
    Hyperloglog,
    List,
    Pubsub,
    Scripting,
    Search,
    Server,
    SortedSet,
    Stream,
    Set,
    String,
    Transactions,
}

impl Group {
    /// Returns the name of the Redis module that provides these commands, if any.
    pub(crate) fn module(self) -> Option<&'static str> {
        if let Self::Extension(id) = self {
            Some(id.identity().module.0)
        } else {
            (self == Self::Search).then_some("search")
        }
    }

    /// Returns the group name shown by `COMMAND DOCS`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bitmap => "bitmap",
            Self::Cluster => "cluster",
            Self::Connection => "connection",
            Self::Extension(_) | Self::Search => "module",
            Self::Generic => "generic",
            Self::Geo => "geo",
            Self::Hash => "hash",
            Self::Hyperloglog => "hyperloglog",
            Self::List => "list",
            Self::Pubsub => "pubsub",
            Self::Scripting => "scripting",
            Self::Server => "server",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
            Self::Set => "set",
            Self::String => "string",
            Self::Transactions => "transactions",
        }
    }
}

/// How a command accesses a key, in terms of Redis's key spec flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// `RO ACCESS`
    Read,
    /// `RO` without `ACCESS`: returns none of the stored data (EXISTS, STRLEN, SISMEMBER).
    ReadMeta,
    /// `RW ACCESS UPDATE`
    ReadWrite,
    /// `RW UPDATE` (does not return the value)
    Update,
    /// `OW UPDATE`
    Overwrite,
    /// `RW INSERT`
    Insert,
    /// `RM DELETE`
    Delete,
    /// `RW ACCESS DELETE`
    Take,
    /// `RW DELETE`: removes a part of the value.
    Remove,
    /// `OW INSERT`
    Create,
    /// `RW ACCESS`: reads the value and may change its internal representation, as PFDEBUG does.
    Note,
    /// `RW ACCESS INSERT`
    ReadInsert,
    /// `RW ACCESS UPDATE VARIABLE_FLAGS`: the arguments decide. SET is [`Self::ReadWrite`] with GET or a comparison,
    /// and otherwise [`Self::Overwrite`]. BITFIELD may be [`Self::Read`].
    Variable,
    /// `NOT_KEY`: a shard channel. Clients route by it, but [`keys_of`](super::keys_of) omits it.
    Channel,
}

/// The positions of keys among a command's arguments. Index 0 is the command name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpec {
    /// Every `step`-th argument from `first` to `last`, inclusive.
    Range {
        first: i16,
        /// A negative index counts from the end: -1 is the last argument.
        last: i16,
        step: i16,
        access: Access,
    },
    /// Keys that follow a keyword.
    Keyword {
        /// In upper case.
        word: &'static str,
        /// The index at which clients start to search for the keyword. A negative index, used only by MIGRATE, counts
        /// from the end. `keys_of` starts here only if `limit` is 0.
        from: i16,
        /// The keys are the first 1/`limit` of the arguments after the keyword. 0 means an optional keyword with a
        /// single key, where the last occurrence wins.
        limit: i16,
        access: Access,
    },
    /// A count at index `count_at`, followed by that many key-value pairs.
    CountedPairs { count_at: i16, access: Access },
    /// A count at index `count_at`, followed by that many keys.
    Counted { count_at: i16, access: Access },
}

impl KeySpec {
    pub(crate) const fn one(index: i16, access: Access) -> Self {
        Self::Range { first: index, last: index, step: 1, access }
    }

    /// All arguments from `first` on are keys.
    pub(crate) const fn rest(first: i16, access: Access) -> Self {
        Self::Range { first, last: -1, step: 1, access }
    }
}

/// Looks up a subcommand by name, ignoring case.
pub fn find_subcommand(spec: &CommandSpec, name: &[u8]) -> Option<&'static Subcommand> {
    spec.subcommands.iter().find(|subcommand| subcommand.name.as_bytes().eq_ignore_ascii_case(name))
}
