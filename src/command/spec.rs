//! How a command is declared.

use smallvec::SmallVec;

use super::context::{ReadContext, WriteContext};
use super::error::{CommandError, CommandResult};
pub use super::flags::Flags;
pub use super::syntax::{Arg, ArgKind};
use crate::level::Level;
use crate::limits::SHORT_WRITE_MAX_BYTES;
use crate::resp::Reply;
use crate::storage::Kind;
use crate::types::Db;
use crate::types::extension::ExtensionId;
use crate::types::number::parse_i64;

/// One command, declared once.
#[derive(Debug)]
pub struct CommandSpec {
    /// Its name in upper case.
    pub name: &'static str,
    /// The version of Redis that first had it, or that of Valkey or kvorum.
    pub since: &'static str,
    /// The feature level that it came with. In a cluster it is refused until all nodes know that.
    pub level: Level,
    /// The family it is documented under.
    pub group: Group,
    /// How many arguments it takes, its name included.
    pub arity: Arity,
    /// What it does and may not do.
    pub flags: Flags,
    /// Where its keys are.
    pub keys: &'static [KeySpec],
    /// How it is executed when it concerns several shards.
    pub shards: Shards,
    /// How it combines its keys.
    pub multi_key: MultiKey,
    /// What it changes outside the selected database.
    pub databases: Databases,
    /// What it waits for, if it may wait.
    pub waits: Option<Waits>,
    /// The memory that it may add.
    pub growth: Growth,
    /// One sentence.
    pub summary: &'static str,
    /// Big-O, as Redis's documentation puts it.
    pub complexity: &'static str,
    /// Its arguments after the name, for `COMMAND DOCS`.
    pub args: &'static [Arg],
    /// Redis's hints to proxies and clients, such as `nondeterministic_output`.
    pub tips: &'static [&'static str],
    /// What to use in its place, if new programs should not use it.
    pub deprecated: Option<Deprecation>,
    /// Its subcommands, if it is a container such as `CONFIG`.
    pub subcommands: &'static [Subcommand],
    /// What runs it.
    pub handler: Handler,
}

impl CommandSpec {
    /// What most commands have in common. It is not a command: each entry of the table names at least its name,
    /// arity, summary and handler.
    pub const BASE: Self = Self {
        name: "",
        since: "",
        level: Level::FIRST,
        group: Group::Generic,
        arity: Arity(0),
        flags: Flags::NONE,
        keys: &[],
        shards: Shards::One,
        multi_key: MultiKey::Other,
        databases: Databases::Selected,
        waits: None,
        growth: Growth::Arguments,
        summary: "",
        complexity: "",
        args: &[],
        tips: &[],
        deprecated: None,
        subcommands: &[],
        handler: Handler::Server(ServerCommand::Command),
    };

    /// Whether it may change keys. A script has no flag that says so.
    #[inline]
    pub fn is_write(&self) -> bool {
        self.flags.has(Flags::WRITE) || matches!(self.handler, Handler::Write(_))
    }

    /// Whether it concerns all keys, and so every slot.
    #[inline]
    pub fn is_about_all_keys(&self) -> bool {
        matches!(self.shards, Shards::All(_) | Shards::InTurn | Shards::AnyOne)
    }

    /// Whether it can be divided by key, but a key lacks its value, as in `MSET a 1 b`. Any shard can say so.
    #[inline]
    pub fn lacks_a_value(&self, arg_count: usize) -> bool {
        matches!(self.shards, Shards::ByKey { width, .. } if !(arg_count - 1).is_multiple_of(width))
    }

    /// Whether it takes about as long whatever its keys hold.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.flags.has(Flags::FAST) || self.complexity == "O(1)"
    }

    /// Whether it is [short](Self::is_short) with these arguments.
    pub fn is_short_with(&self, args: &[&[u8]]) -> bool {
        self.is_short()
            && !(args.len() > 2 && self.pops_a_count())
            && self.growth.bytes(args) <= SHORT_WRITE_MAX_BYTES as u64
    }

    /// Whether it takes as many elements out of its key as an argument says, such as LPOP.
    fn pops_a_count(&self) -> bool {
        self.flags.has(Flags::ANSWERS_VALUE) && self.args.iter().any(|arg| arg.name == "count")
    }
}

/// How a command is executed when it concerns several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shards {
    /// It is refused: its keys must be in one slot.
    One,
    /// Each shard executes it with its own keys.
    ByKey {
        /// Arguments for each key, the key included.
        width: usize,
        /// What is done with the replies.
        combine: Combine,
    },
    /// Every shard executes it as it is.
    All(Combine),
    /// One shard after the other, as its cursor says.
    InTurn,
    /// One of them, chosen at random.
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
    /// Sets a path in each JSON document, or in none.
    SetDocuments,
    /// Reads each stream from its own ID.
    ReadStreams,
    /// Pops from the first key that exists.
    PopFirst,
    /// Moves an element between lists.
    MoveElement,
    /// Moves a member between sets.
    MoveMember,
    /// Returns or stores a union.
    Union,
    /// Returns or stores an intersection.
    Intersection,
    /// Counts the members of an intersection.
    IntersectionSize,
    /// Returns or stores a difference.
    Difference,
    /// May store a range or an area of a sorted set.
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

/// How the replies of several shards become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    /// All are `+OK`.
    Ok,
    /// Numbers are added up.
    Sum,
    /// Each has the values of some keys: they are put in the order of the request's keys.
    Values,
    /// Arrays, one behind the other.
    Concatenated,
    /// Arrays in the order of keys become one in that order.
    Ordered,
}

/// Finds the database that a request names besides the selected one.
pub type DestinationOf = fn(Db, u16, &[&[u8]]) -> Result<Db, CommandError>;
/// Finds the databases that a request changes as a whole.
pub type DatabasesOf = fn(Db, &[&[u8]]) -> SmallVec<[Db; 2]>;

/// Which databases a write changes.
#[derive(Clone, Copy, Debug)]
pub enum Databases {
    /// The selected one.
    Selected,
    /// Its last key is in a database that its arguments name, or its only key is afterwards: from the selected database, how many there
    /// are, and the arguments.
    Destination(DestinationOf),
    /// It changes all keys of these, by the selected database and the arguments.
    Whole(DatabasesOf),
    /// It changes all keys.
    All,
}

/// The memory that a write may add.
#[derive(Clone, Copy, Debug)]
pub enum Growth {
    /// About as much as its arguments take.
    Arguments,
    /// It extends a string up to an offset among its arguments. So many units of the offset are a byte.
    Offset(u8),
    /// It stores a copy of other values.
    Copy,
    /// A command of an extension type estimates it from its arguments.
    Estimated(fn(&[&[u8]]) -> u64),
}

impl Growth {
    /// An upper estimate of the bytes beyond those of the arguments. That of a copy has no bound.
    pub fn bytes(self, args: &[&[u8]]) -> u64 {
        let number = |text: &[u8]| parse_i64(text).and_then(|number| u64::try_from(number).ok());
        // BITFIELD counts `#N` in fields, of 64 bits at most.
        let offset = |arg: &&[u8]| match arg {
            [b'#', fields @ ..] => number(fields).map(|fields| fields.saturating_mul(64)),
            units => number(units),
        };
        match self {
            Self::Arguments => 0,
            Self::Offset(per_byte) => {
                // The last argument is a value.
                let offsets = args.iter().skip(2).rev().skip(1).filter_map(offset);
                offsets.max().unwrap_or(0) / u64::from(per_byte)
            }
            Self::Copy => u64::MAX,
            Self::Estimated(estimate) => estimate(args),
        }
    }
}

/// What a request waits for when there is nothing to answer it with.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    /// Where it says how long.
    pub timeout: TimeoutArg,
    /// Values of this kind can answer it.
    pub kind: Kind,
    /// Most of its keys that matter, from the first on.
    pub keys_max: usize,
}

/// Which argument is a time-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutArg {
    /// The last one, in seconds.
    Last,
    /// The one at this index, in seconds.
    At(usize),
    /// The one behind `BLOCK`, in milliseconds; without it the request does not wait.
    Block,
}

/// Since when a command is deprecated, and for what.
#[derive(Clone, Copy, Debug)]
pub struct Deprecation {
    /// The Redis version that deprecated it.
    pub since: &'static str,
    /// What to use in its place.
    pub replaced_by: &'static str,
}

/// A subcommand of a container command; documented and checked like a command.
#[derive(Debug)]
pub struct Subcommand {
    /// Its name in upper case, without the container's.
    pub name: &'static str,
    /// The Redis version that first had it.
    pub since: &'static str,
    /// How many arguments it takes, container and subcommand names included.
    pub arity: Arity,
    /// What it does and may not do.
    pub flags: Flags,
    /// Where its keys are.
    pub keys: &'static [KeySpec],
    /// One sentence.
    pub summary: &'static str,
    /// Big-O.
    pub complexity: &'static str,
    /// Its arguments after both names.
    pub args: &'static [Arg],
    /// Redis's hints to proxies and clients.
    pub tips: &'static [&'static str],
}

impl Subcommand {
    /// What most subcommands have in common; see [`CommandSpec::BASE`].
    pub const BASE: Self = Self {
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

/// Runs a write; `args[0]` is the command's name as the client wrote it.
pub type WriteFn = fn(&mut WriteContext<'_>, &[&[u8]], &mut Reply<'_>) -> CommandResult;
/// Runs a read; `args[0]` is the command's name as the client wrote it.
pub type ReadFn = fn(&ReadContext<'_>, &[&[u8]], &mut Reply<'_>) -> CommandResult;

/// What runs a command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Reads the store; runs under the shard's read lock.
    Read(ReadFn),
    /// Changes the store; runs at apply, on every replica.
    Write(WriteFn),
    /// Concerns the session or the process; the server runs it.
    Server(ServerCommand),
}

/// Commands the server layer runs, because they need the session, the settings or the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the command of its name")]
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

/// How many arguments a command takes, its name included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arity(pub i16);

impl Arity {
    /// So many, no more and no less.
    pub const fn exactly(count: i16) -> Self {
        Self(count)
    }

    /// So many or more.
    pub const fn at_least(count: i16) -> Self {
        Self(-count)
    }

    /// Whether a request with `count` arguments, its name included, fits.
    pub fn accepts(self, count: usize) -> bool {
        let wanted = usize::from(self.0.unsigned_abs());
        if self.0 >= 0 { count == wanted } else { count >= wanted }
    }
}

/// Families of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the families' own names")]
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
    /// The name of the Redis module that has these commands.
    pub fn module(self) -> Option<&'static str> {
        if let Self::Extension(id) = self {
            Some(id.identity().module.0)
        } else {
            (self == Self::Search).then_some("search")
        }
    }

    /// The name that `COMMAND DOCS` gives.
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

/// What a command does with a key; Redis's key-spec flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// `RO ACCESS`
    Read,
    /// `RO` without reading the value (EXISTS, TYPE, STRLEN).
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
    /// `RW ACCESS`: reads the value, and may note something in it that changes nothing about what it stands for.
    Note,
    /// `RW ACCESS INSERT`
    ReadInsert,
    /// `RW ACCESS UPDATE VARIABLE_FLAGS`: the arguments decide between [`Self::ReadWrite`] and
    /// [`Self::Overwrite`], as in SET with and without GET.
    Variable,
    /// `NOT_KEY`: a shard channel. Clients choose a node by it, and [`keys_of`](super::keys_of) leaves it out.
    Channel,
}

/// Where keys are among a command's arguments; index 0 is the command's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpec {
    /// Keys from `first` to `last` (negative counts from the end: -1 is the last argument),
    /// every `step`-th argument.
    Range {
        /// Index of the first key.
        first: i16,
        /// Index of the last key, or negative from the end.
        last: i16,
        /// Distance between keys.
        step: i16,
        /// What is done with them.
        access: Access,
    },
    /// A literal word at index `from` or behind it, and after it keys up to a share of the arguments that are left.
    Keyword {
        /// The word, in upper case.
        word: &'static str,
        /// Index where the search for it begins; negative from the end, as for MIGRATE only.
        from: i16,
        /// Keys are the first of so many equal parts of what is left; 0 for one key behind the last such word, if there
        /// is any.
        limit: i16,
        /// What is done with them.
        access: Access,
    },
    /// A count at index `count_at`, and that many keys after it, each followed by a value.
    CountedPairs {
        /// Index of the count.
        count_at: i16,
        /// What is done with them.
        access: Access,
    },
    /// A count at index `count_at`, and that many keys after it.
    Counted {
        /// Index of the count.
        count_at: i16,
        /// What is done with them.
        access: Access,
    },
}

impl KeySpec {
    /// One key at `index`.
    pub const fn one(index: i16, access: Access) -> Self {
        Self::Range { first: index, last: index, step: 1, access }
    }

    /// All arguments from `first` on are keys.
    pub const fn rest(first: i16, access: Access) -> Self {
        Self::Range { first, last: -1, step: 1, access }
    }
}

/// The subcommand of a name, in any case.
pub fn find_subcommand(spec: &CommandSpec, name: &[u8]) -> Option<&'static Subcommand> {
    spec.subcommands.iter().find(|subcommand| subcommand.name.as_bytes().eq_ignore_ascii_case(name))
}
