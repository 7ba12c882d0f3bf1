//! Effects: the requests that change a Redis replica as a write has changed the store.
//!
//! A Redis replica has neither the time nor the seed of a log entry. So an effect depends on neither a clock nor randomness, and never
//! waits.

use std::collections::BTreeSet;

use crate::limits::EFFECTS_MAX_BYTES;
use crate::resp::{Protocol, Reply};
use crate::storage::rdb::{self, SaveOptions};
use crate::storage::store::Store;
use crate::storage::{Address, Kind, StorageResult};
use crate::types::{Db, UnixMs};

/// Encoded requests in order, each with its database.
#[derive(Default)]
pub struct Effects {
    requests: Vec<(Db, Vec<u8>)>,
    bytes: usize,
    /// Some are missing, so the others are of no use.
    is_incomplete: bool,
    /// Descriptions of the written keys that a Redis replica could not load.
    skipped: BTreeSet<String>,
}

/// Encodes a request.
pub fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Reply::new(&mut bytes, Protocol::Resp2).strings(args);
    bytes
}

/// A number or an id as an argument.
pub fn word(value: impl std::fmt::Display) -> Vec<u8> {
    value.to_string().into_bytes()
}

impl Effects {
    /// Adds a request.
    pub fn push(&mut self, db: Db, args: &[&[u8]]) {
        self.push_encoded(db, || request(args));
    }

    /// Adds an encoded request. Gives up if there are too many bytes already.
    pub fn push_encoded(&mut self, db: Db, request: impl FnOnce() -> Vec<u8>) {
        if self.is_incomplete || self.bytes > EFFECTS_MAX_BYTES {
            return self.give_up();
        }
        let request = request();
        self.bytes += request.capacity() + size_of::<(Db, Vec<u8>)>();
        self.requests.push((db, request));
    }

    /// Notes that a change has no request.
    pub fn give_up(&mut self) {
        *self = Self { is_incomplete: true, ..Self::default() };
    }

    /// Takes all requests; `None` if some are missing.
    pub fn take(&mut self) -> Option<Vec<(Db, Vec<u8>)>> {
        let Self { requests, is_incomplete, .. } = std::mem::take(self);
        (!is_incomplete).then_some(requests)
    }

    /// Takes what [`skip_unportable`](Self::skip_unportable) has noted.
    pub fn take_skipped(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.skipped)
    }

    /// Notes a key and returns true if only kvorum can load its value. Such a key must not exist on a Redis replica.
    ///
    /// # Errors
    /// When the key cannot be read.
    pub fn skip_unportable(&mut self, store: &Store, at: Address<'_>, now: UnixMs) -> StorageResult<bool> {
        match store.engine(at.db, at.key).meta(at, now)?.map(|meta| meta.kind) {
            Some(Kind::Extension(id)) if !id.identity().is_portable() => {
                self.skipped.insert(rdb::describe_unportable(at.db, at.key, id.identity()));
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Adds the request that replaces a key with its whole value, or removes it.
    ///
    /// # Errors
    /// When the value cannot be read.
    pub fn push_value(&mut self, store: &Store, at: Address<'_>, now: UnixMs) -> StorageResult<()> {
        if self.skip_unportable(store, at, now)? {
            self.push(at.db, &[b"DEL", at.key]);
            return Ok(());
        }
        match store.engine(at.db, at.key).object(at, now)? {
            Some((object, expires_at)) => {
                let payload = rdb::dump(&object, SaveOptions { encoding: store.encoding(), compress: false });
                let expiry = word(expires_at.map_or(0, |at| at.0));
                self.push(at.db, &[b"RESTORE", at.key, &expiry, &payload, b"REPLACE", b"ABSTTL"]);
            }
            None => self.push(at.db, &[b"DEL", at.key]),
        }
        Ok(())
    }
}
