//! Effects: the requests that change a Redis replica as a write has changed the store.
//!
//! A Redis replica has neither the time nor the seed of a log entry. So an effect depends on no clock and no chance, and never
//! waits.

use crate::limits::EFFECTS_MAX_BYTES;
use crate::resp::{Protocol, Reply};
use crate::storage::rdb::{self, SaveOptions};
use crate::storage::store::Store;
use crate::storage::{Address, StorageResult};
use crate::types::{Db, UnixMs};

/// Encoded requests in order, each with its database.
#[derive(Default)]
pub struct Effects {
    requests: Vec<(Db, Vec<u8>)>,
    bytes: usize,
    /// Some are missing, so the others are of no use.
    is_incomplete: bool,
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

    /// Adds the request that replaces a key with its whole value, or removes it.
    ///
    /// # Errors
    /// When the value cannot be read.
    pub fn push_value(&mut self, store: &Store, at: Address<'_>, now: UnixMs) -> StorageResult<()> {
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
