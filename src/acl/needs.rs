//! The permissions that a request needs besides the one for its command.
//!
//! Most follow from the command's declaration. This file lists the commands that access more than their declared keys.
//! Search commands are not listed: they check their index's prefixes with `Permissions::check_prefixes`.
//! A database number or key count that cannot be parsed needs no permission: the handler rejects it.

use smallvec::SmallVec;

use super::denial::{Denial, Reason};
use crate::command::{Access, CommandSpec, Databases, Handler, SortOption, Subcommand, keys_of};
use crate::limits::DATABASES_MAX;
use crate::types::Db;
use crate::types::number::parse_i64;

/// The access to a key that a pattern allows or a request needs. With neither right, a request learns only facts
/// such as the key's existence, type or size, or whether it has a given member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Rights {
    pub(super) read: bool,
    pub(super) write: bool,
}

impl Rights {
    pub(super) const NONE: Self = Self { read: false, write: false };
    pub(super) const READ: Self = Self { read: true, write: false };
    pub(super) const WRITE: Self = Self { read: false, write: true };
    pub(super) const BOTH: Self = Self { read: true, write: true };

    pub(super) fn or(self, other: Self) -> Self {
        Self { read: self.read || other.read, write: self.write || other.write }
    }

    fn of(access: Access) -> Self {
        match access {
            Access::ReadMeta | Access::Channel => Self::NONE,
            Access::Read | Access::Note => Self::READ,
            Access::Update | Access::Overwrite | Access::Insert | Access::Delete | Access::Remove | Access::Create => {
                Self::WRITE
            }
            Access::ReadWrite | Access::Take | Access::ReadInsert | Access::Variable => Self::BOTH,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Need<'a> {
    Database(Db),
    AllDatabases,
    Key(&'a [u8], Rights),
    /// All keys between two bounds, in KEYRANGE's syntax.
    Range([&'a [u8]; 2], Rights),
    /// All keys with a prefix.
    Prefix(&'a [u8], Rights),
    /// Read access to all keys, as for a SORT pattern that may name any key. A denial reports this reason and pattern.
    AllKeys(Reason, &'a [u8]),
    Channel(&'a [u8]),
    ChannelPattern(&'a [u8]),
    /// Permission for CONFIG SET, needed by a command that does the same under another name.
    ConfigSet,
}

impl Need<'_> {
    pub(super) fn denial(self) -> Denial {
        match self {
            Self::Database(db) => Denial::new(Reason::Database, db.0.to_string().as_bytes()),
            Self::AllDatabases => Denial::new(Reason::Database, b"*"),
            Self::Key(key, _) => Denial::new(Reason::Key, key),
            Self::Range(bounds, _) => Denial::new(Reason::Key, &bounds.join(&b' ')),
            Self::Prefix(prefix, _) => Denial::new(Reason::Key, &[prefix, b"*"].concat()),
            Self::AllKeys(reason, pattern) => Denial::new(reason, pattern),
            Self::Channel(name) | Self::ChannelPattern(name) => Denial::new(Reason::Channel, name),
            Self::ConfigSet => Denial::new(Reason::Command, b"config|set"),
        }
    }
}

type Needs<'a> = SmallVec<[Need<'a>; 4]>;

/// Returns what a request needs: databases first, then keys or channels. The caller must have checked the arity.
pub(super) fn needs_of<'a>(
    spec: &CommandSpec,
    subcommand: Option<&Subcommand>,
    db: Db,
    args: &[&'a [u8]],
) -> Needs<'a> {
    let mut needs = Needs::new();
    add_declared(spec, db, args, &mut needs);
    match (spec.name, subcommand.map_or("", |subcommand| subcommand.name)) {
        ("PUBLISH" | "SPUBLISH", _) => needs.push(Need::Channel(args[1])),
        ("SUBSCRIBE" | "SSUBSCRIBE", _) => needs.extend(args[1..].iter().copied().map(Need::Channel)),
        ("PSUBSCRIBE", _) => needs.extend(args[1..].iter().copied().map(Need::ChannelPattern)),
        ("FT.CONFIG", _) if args[1].eq_ignore_ascii_case(b"set") => needs.push(Need::ConfigSet),
        ("SELECT", _) => {
            let number = parse_i64(args[1]).and_then(|number| u16::try_from(number).ok());
            needs.extend(number.map(Db).map(Need::Database));
        }
        _ if spec.is_sort() => needs.extend(SortOption::all(args).filter_map(|(option, _)| {
            let reason = if matches!(option, SortOption::By(_)) { Reason::SortBy } else { Reason::SortGet };
            Some(Need::AllKeys(reason, option.key_pattern()?))
        })),
        ("KEYRANGE" | "KEYCOUNT", _) => {
            let read = args[3..].iter().any(|arg| arg.eq_ignore_ascii_case(b"withvalues"));
            needs.push(Need::Range([args[1], args[2]], Rights { read, write: false }));
        }
        ("KEYSPACE", "HOT" | "INFO" | "LIST") | ("CLUSTER", "BALANCE") => {
            needs.extend([Need::AllDatabases, Need::AllKeys(Reason::Key, b"*")])
        }
        ("SYNC" | "PSYNC", _) => needs.extend([Need::AllDatabases, Need::AllKeys(Reason::Key, b"*")]),
        ("CLUSTER", "GETKEYSINSLOT" | "COUNTKEYSINSLOT" | "SLOT-STATS") => needs.push(Need::Database(db)),
        _ => {}
    }
    needs
}

fn add_declared<'a>(spec: &CommandSpec, db: Db, args: &[&'a [u8]], needs: &mut Needs<'a>) {
    let keys = keys_of(spec, args).unwrap_or_default();
    match spec.databases {
        Databases::Selected if keys.is_empty() && matches!(spec.handler, Handler::Server(_)) => {}
        Databases::Selected => needs.push(Need::Database(db)),
        Databases::Destination(destination) => {
            needs.push(Need::Database(db));
            needs.extend(destination(db, DATABASES_MAX, args).map(Need::Database));
        }
        Databases::Whole(changed) => needs.extend(changed(db, args).into_iter().map(Need::Database)),
        Databases::All => needs.push(Need::AllDatabases),
    }
    needs.extend(keys.into_iter().map(|(index, access)| Need::Key(args[index], Rights::of(access))));
}
