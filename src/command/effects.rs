//! Effects: the requests that reproduce a write on a Redis replica.
//!
//! A Redis replica has neither the time nor the random seed of the log entry, so an effect must not depend on a clock
//! or on randomness. It must not block either.

use std::collections::BTreeSet;

use crate::limits::EFFECTS_MAX_BYTES;
use crate::resp::{Protocol, Reply};
use crate::storage::rdb::{self, SaveOptions};
use crate::storage::store::Store;
use crate::storage::{Address, Kind, StorageResult};
use crate::types::{ClockStep, Db, UnixMs};

/// Encoded requests in order, each with its database.
#[derive(Default)]
pub(crate) struct Effects {
    requests: Vec<(Db, Vec<u8>)>,
    bytes: usize,
    /// Set if a request was dropped, which makes the others useless.
    is_incomplete: bool,
    /// Descriptions of the written keys that a Redis replica could not load.
    skipped: BTreeSet<String>,
}

/// Encodes a request as a RESP array.
pub(crate) fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Reply::new(&mut bytes, Protocol::Resp2).strings(args);
    bytes
}

pub(crate) fn word(value: impl std::fmt::Display) -> Vec<u8> {
    value.to_string().into_bytes()
}

impl Effects {
    pub(crate) fn push(&mut self, db: Db, args: &[&[u8]]) {
        self.push_encoded(db, || request(args));
    }

    /// Adds an encoded request. If the buffer is already over its size limit, marks the effects incomplete instead.
    pub(crate) fn push_encoded(&mut self, db: Db, request: impl FnOnce() -> Vec<u8>) {
        if self.is_incomplete || self.bytes > EFFECTS_MAX_BYTES {
            return self.give_up();
        }
        let request = request();
        self.bytes += request.capacity() + size_of::<(Db, Vec<u8>)>();
        self.requests.push((db, request));
    }

    /// Discards all requests and marks the effects incomplete, for a change that could not be recorded.
    pub(crate) fn give_up(&mut self) {
        *self = Self { is_incomplete: true, ..Self::default() };
    }

    /// Adds the effects of later writes.
    pub(crate) fn append(&mut self, mut later: Self) {
        self.skipped.append(&mut later.skipped);
        match later.take() {
            Some(requests) => requests.into_iter().for_each(|(db, request)| self.push_encoded(db, || request)),
            None => self.give_up(),
        }
    }

    /// Takes all requests. Returns `None` if they are incomplete.
    pub(crate) fn take(&mut self) -> Option<Vec<(Db, Vec<u8>)>> {
        let Self { requests, is_incomplete, .. } = std::mem::take(self);
        (!is_incomplete).then_some(requests)
    }

    pub(crate) fn take_skipped(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.skipped)
    }

    /// Returns whether the key has a type that Redis cannot load. If so, adds the key to `skipped`.
    pub(crate) fn skip_unportable(&mut self, store: &Store, at: Address<'_>, now: UnixMs) -> StorageResult<bool> {
        match store.engine(at.db, at.key).meta(at, now)?.map(|meta| meta.kind) {
            Some(Kind::Extension(id)) if !id.identity().is_portable() => {
                self.skipped.insert(rdb::describe_unportable(at.db, at.key, id.identity()));
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Adds a RESTORE of the key's whole value, or a DEL if the key is absent or Redis cannot load the value.
    pub(crate) fn push_value(
        &mut self,
        store: &Store,
        at: Address<'_>,
        now: UnixMs,
        step: ClockStep,
    ) -> StorageResult<()> {
        if self.skip_unportable(store, at, now)? {
            self.push(at.db, &[b"DEL", at.key]);
            return Ok(());
        }
        match store.engine(at.db, at.key).object(at, now)? {
            Some((mut object, expires_at)) => {
                object.convert_times(&|at| step.on_wall_clock(at));
                let payload = rdb::dump(&object, SaveOptions { encoding: store.encoding(), compress: false });
                let expiry = word(expires_at.map_or(0, |at| step.on_wall_clock(at).0));
                self.push(at.db, &[b"RESTORE", at.key, &expiry, &payload, b"REPLACE", b"ABSTTL"]);
            }
            None => self.push(at.db, &[b"DEL", at.key]),
        }
        Ok(())
    }
}
