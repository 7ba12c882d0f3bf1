//! Runs a command on copies of values, without a shard.

use std::cell::Cell;
use std::collections::BTreeSet;

use super::apply::outcome::conclude;
use super::events::notifications::{PriorKeys, misses_of_read};
use crate::command::events::{EventFilter, Notification};
use crate::command::{CommandError, CommandSpec, Handler, ReadContext, Shared, WriteContext};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::store::Store;
use crate::storage::{Address, EncodingSettings, Engine, Object, StorageResult};
use crate::types::rng::Rng;
use crate::types::{Db, UnixMs};

/// An in-memory store with a fixed time. It counts as one shard, so SORT's BY and GET patterns may name any key.
pub(crate) struct Scratch {
    store: Store,
    now: UnixMs,
    shared: Shared,
}

impl Scratch {
    pub(crate) fn new(encoding: &EncodingSettings, now: UnixMs, shared: Shared) -> Self {
        let shared = Shared { one_shard: true, events: EventFilter::parse("KAmn").union(shared.events), ..shared };
        Self { store: Store::scratch(encoding), now, shared }
    }

    pub(crate) fn put(&mut self, at: Address<'_>, object: Object, expires_at: Option<UnixMs>) -> StorageResult<()> {
        self.store.hash_engine_mut().put_object(at, object, expires_at)
    }

    /// Returns a key's value and expiry time, even if a command has set that time in the past.
    pub(crate) fn value(&self, at: Address<'_>) -> StorageResult<Option<(Object, Option<UnixMs>)>> {
        let (engine, at) = (self.store.hash_engine(), at.touching(false));
        match engine.object(at, self.now)? {
            None => engine.object(at, UnixMs(0)),
            live => Ok(live),
        }
    }

    /// Returns the keys that commands have looked up since the last call.
    pub(crate) fn take_asked(&mut self) -> BTreeSet<(Db, Vec<u8>)> {
        self.store.take_asked()
    }

    /// Runs a read or a write that uses no randomness, and returns its keyspace notifications of the classes `A`, `m`
    /// and `n`, and of any others that are enabled. Command errors are written to `reply`.
    pub(crate) fn run(
        &mut self,
        (spec, db, args): (&CommandSpec, Db, &[&[u8]]),
        reply: &mut Reply<'_>,
    ) -> StorageResult<Vec<Notification>> {
        let (now, level, start) = (self.now, Level::in_force(), reply.len());
        let (result, notifications) = match spec.handler {
            Handler::Write(handler) => {
                let mut rng = Rng::new(0);
                let mut context = WriteContext::new(&mut self.store, db, now, level, &self.shared, &mut rng);
                let prior = PriorKeys::before(&context, spec, args);
                let result = handler(&mut context, args, reply);
                let events = prior.map(|prior| prior.events(&context, result.is_ok())).unwrap_or_default();
                (result, events)
            }
            Handler::Read(handler) => {
                let context = ReadContext {
                    store: &self.store,
                    db,
                    now,
                    level,
                    shared: &self.shared,
                    known: None,
                    rng: Cell::new(Rng::new(0)),
                    hits: Cell::default(),
                    misses: Cell::default(),
                    touch: false,
                    found_nothing: Cell::default(),
                    scope: None,
                };
                let result = handler(&context, args, reply);
                (result, misses_of_read(&context, spec, args))
            }
            Handler::Server(_) => (Err(CommandError::Static("ERR this command cannot run on a store")), Vec::new()),
        };
        conclude(result, false, reply, start)?;
        Ok(notifications)
    }
}
