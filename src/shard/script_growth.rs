//! Bounds what a script adds to the store beyond the arguments of its commands, for which it pays in steps.
//!
//! `maxmemory` does not stop a script that has written. A loop of SETRANGE or COPY would use up the memory of every replica, and
//! again after each restart. Sizes are those of the values and not of an engine's memory, so all replicas agree.

use super::key_events::{ChangedKeys, changed_keys};
use crate::command::{CommandOutcome, CommandSpec, Growth};
use crate::script::{Abort, Environment, Invocation};
use crate::storage::store::Store;
use crate::storage::{Address, StorageError, StorageResult};
use crate::types::Db;

/// The price of a command covers so many bytes.
const FREE_BYTES: u64 = 256;

type Command<'c> = (&'c CommandSpec, Db, &'c [&'c [u8]]);

/// The bytes that one run of a script has added.
pub(super) struct ScriptGrowth<'s> {
    request: &'s [&'s [u8]],
    environment: &'s Environment,
    added_bytes: u64,
    /// The length of the string that the command under way may extend.
    length_before: Option<usize>,
}

impl<'s> ScriptGrowth<'s> {
    pub(super) fn new(request: &'s [&'s [u8]], environment: &'s Environment) -> Self {
        Self { request, environment, added_bytes: 0, length_before: None }
    }

    /// Looks at the store before a command.
    pub(super) fn before(&mut self, store: &Store, command @ (spec, _, args): Command<'_>) -> Result<(), Abort> {
        let extends = matches!(spec.growth, Growth::Offset(_)) && spec.growth.bytes(args) > FREE_BYTES;
        self.length_before = extends.then(|| self.length(store, command)).transpose().map_err(Abort::Storage)?;
        Ok(())
    }

    /// Ends the script if it has added more bytes than it has steps.
    pub(super) fn after(&mut self, store: &Store, command: Command<'_>, outcome: &CommandOutcome) -> Result<(), Abort> {
        // The two that are named unpack a value.
        let copies = command.0.growth == Growth::Copy || matches!(command.0.name, "RESTORE" | "PFMERGE");
        let added = match self.length_before {
            Some(before) => self.length(store, command).map(|length| length.saturating_sub(before)),
            None if copies && outcome.error().is_none() => self.written_bytes(store, command),
            None => return Ok(()),
        };
        self.added_bytes += added.map_err(Abort::Storage)? as u64;
        let (invocation, _) = Invocation::split(self.request).expect("it runs");
        if self.added_bytes > invocation.budget.steps { Err(Abort::Steps) } else { Ok(()) }
    }

    fn length(&self, store: &Store, (_, db, args): Command<'_>) -> StorageResult<usize> {
        match store.engine(db, args[1]).string(Address::new(db, args[1]), self.environment.now) {
            Err(StorageError::WrongType) => Ok(0),
            found => Ok(found?.map_or(0, |string| string.into_bytes().len())),
        }
    }

    fn written_bytes(&self, store: &Store, (spec, db, args): Command<'_>) -> StorageResult<usize> {
        let Environment { now, shared, .. } = self.environment;
        let ChangedKeys::Keys(keys) = changed_keys(spec, db, shared.databases, args) else { return Ok(0) };
        let objects = keys.into_iter().map(|(db, key)| store.engine(db, key).object(Address::new(db, key), *now));
        objects.map(|found| Ok(found?.map_or(0, |(object, _)| object.nominal_bytes()))).sum()
    }
}
