//! Parses and validates the commands of a transaction.

use super::step::{Operation, Step, Work};
use crate::command::{CommandSpec, Flags, Handler, Shards, find};
use crate::shard::events::key_events::used_keys;
use crate::shard::{Shard, pushed_keys};
use crate::types::Db;

/// Error for a call that a correct driver never makes.
pub(super) const INVALID: &str = "ERR a shard cannot execute this part of a transaction; this is a bug in kvorum";

/// A read or write other than a script.
pub(crate) struct Command<'a> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) db: Db,
    pub(crate) args: Vec<&'a [u8]>,
}

impl<'a> Command<'a> {
    /// Returns `None` for an unknown command, a server command, a script or a wrong number of arguments.
    pub(crate) fn parse(db: Db, args: &'a [Vec<u8>]) -> Option<Self> {
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let spec = find(args.first()?)?.for_shard(&args);
        let is_allowed = !matches!(spec.handler, Handler::Server(_));
        (is_allowed && !spec.flags.has(Flags::SCRIPT) && spec.arity.accepts(args.len())).then_some(Self {
            spec,
            db,
            args,
        })
    }

    pub(in crate::shard) fn is_write(&self) -> bool {
        matches!(self.spec.handler, Handler::Write(_))
    }

    /// Returns the distinct keys that the command reads or writes.
    pub(super) fn keys(&self, databases: u16) -> Vec<(Db, &'a [u8])> {
        used_keys(self.spec, self.db, databases, &self.args)
    }

    /// Returns whether the command reads one of `keys` to write another in a different engine, which no entry may do.
    pub(super) fn spans_engines(&self, shard: &Shard, keys: &[(Db, &[u8])]) -> bool {
        let combines = self.is_write() && keys.len() > 1 && !matches!(self.spec.shards, Shards::ByKey { .. });
        combines && shard.spans_engines(self.spec, self.db, &self.args)
    }
}

impl Work {
    /// Returns whether the work may change a key of database 0 for which `matters` returns true.
    pub(in crate::shard) fn writes_to(&self, matters: impl Fn(&[u8]) -> bool) -> bool {
        let mut written = self.operations.iter().map(Operation::written_keys);
        written.any(|keys| keys.is_none_or(|keys| keys.iter().any(|(db, key)| *db == Db(0) && matters(key))))
    }

    pub(in crate::shard) fn replaces_databases(&self) -> bool {
        self.operations.iter().any(|operation| match operation {
            Operation::Command { args, .. } => {
                args.first().and_then(|name| find(name)).is_some_and(CommandSpec::is_about_all_keys)
            }
            Operation::Put { .. } | Operation::EndArrivals | Operation::EndRequest | Operation::KeepReplies { .. } => {
                false
            }
        })
    }
}

impl Operation {
    /// Returns all keys of a write, including those that it only reads, or `None` for a flush or a swap.
    pub(crate) fn written_keys(&self) -> Option<Vec<(Db, &[u8])>> {
        match self {
            Self::Command { db, args } => match Command::parse(*db, args).filter(Command::is_write) {
                Some(write) => (!write.spec.is_about_all_keys()).then(|| write.keys(u16::MAX)),
                None => Some(Vec::new()),
            },
            Self::Put { db, key, .. } => Some(vec![(*db, key)]),
            Self::EndArrivals | Self::EndRequest | Self::KeepReplies { .. } => Some(Vec::new()),
        }
    }

    /// Returns the keys to which the operation may add elements.
    pub(crate) fn pushed_keys(&self) -> Vec<(Db, &[u8])> {
        match self {
            Self::Command { db, args } => {
                Command::parse(*db, args).map(|it| pushed_keys(it.spec, *db, &it.args)).unwrap_or_default()
            }
            Self::Put { db, key, .. } => vec![(*db, key)],
            Self::EndArrivals | Self::EndRequest | Self::KeepReplies { .. } => Vec::new(),
        }
    }
}

impl Step {
    /// Returns whether this is a `Prepare` whose work is not read-only.
    pub(crate) fn prepares_writes(&self) -> bool {
        let writes = |operation: &Operation| match operation {
            Operation::Command { db, args } => Command::parse(*db, args).is_none_or(|command| command.is_write()),
            Operation::Put { .. } | Operation::EndArrivals => true,
            Operation::EndRequest | Operation::KeepReplies { .. } => false,
        };
        matches!(self, Self::Prepare { work, .. } if work.operations.iter().any(writes))
    }
}
