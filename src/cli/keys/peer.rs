//! A connection to a server whose keys are read, with the server's INFO.

use super::info::{Count, Info};
use super::room::Room;
use crate::cli::pipeline::Pipeline;
use crate::cli::{AdminError, Node};
use crate::resp::client::Value;
use crate::types::{Db, human};

/// Soft limit on the bytes of requests to send before reading their replies. Smaller than the socket buffers, so that
/// the two sides cannot deadlock, and smaller than Redis's smallest query buffer.
pub(super) const REQUEST_BYTES: usize = 12 * 1024;

/// Parses a reply as a non-negative integer.
pub(in crate::cli) fn number(reply: &Value) -> Option<u64> {
    match reply {
        Value::Bytes(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

pub(in crate::cli) struct Peer {
    pub(in crate::cli) node: Node,
    pub(in crate::cli) connection: Pipeline,
    /// Reading stops if the server's `evicted_keys` exceeds this.
    pub(in crate::cli) evicted_keys_max: Option<u64>,
    /// The default INFO sections at the time the connection was opened.
    pub(super) info: Info,
    pub(super) room: Room,
    pub(super) db: Db,
}

impl Peer {
    pub(in crate::cli) fn open(node: Node) -> Result<Self, AdminError> {
        let mut connection = Pipeline::open(&node.address, &node.credentials)?;
        let info = Info(connection.ask(&[b"INFO"])?.map(|reply| reply.text()).unwrap_or_default());
        let room = Room::of(&info, &info);
        let evicted_keys_max = info.number("evicted_keys").filter(|_| matches!(room, Room::Hard(_)));
        let peer = Self { node, connection, evicted_keys_max, info, room, db: Db(0) };
        peer.require_room(0, "its keys")?;
        Ok(peer)
    }

    pub(in crate::cli) fn is_kvorum(&self) -> bool {
        self.info.field("kvorum_version").is_some()
    }

    pub(super) fn is_kvrocks(&self) -> bool {
        self.info.field("kvrocks_version").is_some()
    }

    pub(in crate::cli) fn allows_info(&self) -> bool {
        !self.info.0.is_empty()
    }

    /// Returns whether the server is a replica whose link to its primary is down.
    pub(in crate::cli) fn is_stale_replica(&self) -> bool {
        self.info.field("master_link_status") == Some("down")
    }

    /// Returns whether the server is a replica that does not say whether its link is up. HELLO needs no permission.
    pub(in crate::cli) fn is_unchecked_replica(&mut self) -> Result<bool, AdminError> {
        let hello = if self.allows_info() { None } else { self.connection.ask(&[b"HELLO", b"2"])? };
        Ok(hello.is_some_and(|fields| fields.text().contains(" role replica")))
    }

    /// Returns the server's `evicted_keys` at the time the connection was opened.
    pub(in crate::cli) fn evicted_keys(&self) -> Option<u64> {
        self.info.number("evicted_keys")
    }

    pub(super) fn section(&mut self, name: &str) -> Result<Info, AdminError> {
        let reply = if self.allows_info() { self.connection.ask(&[b"INFO", name.as_bytes()])? } else { None };
        Ok(Info(reply.map(|reply| reply.text()).unwrap_or_default()))
    }

    /// Selects a database. Skips SELECT if it is already selected, because the user may not be allowed to run it.
    pub(in crate::cli) fn select(&mut self, db: Db) -> Result<(), AdminError> {
        if db != self.db {
            self.connection.call(&[b"SELECT", db.0.to_string().as_bytes()])?;
            self.db = db;
        }
        Ok(())
    }

    /// Returns the key count that the server reports for the selected database.
    pub(in crate::cli) fn key_count(&mut self) -> Result<u64, AdminError> {
        Ok(self.count()?.keys)
    }

    /// Returns the larger of INFO's count and DBSIZE, because either may cover only part of a cluster.
    pub(super) fn count(&mut self) -> Result<Count, AdminError> {
        let keyspace = self.section("keyspace")?.keyspace();
        let size = self.connection.ask(&[b"DBSIZE"])?.as_ref().and_then(number);
        if keyspace.is_none() && size.is_none() {
            return Err(self.connection.refused("cannot count its keys; the user needs +info or +dbsize".to_owned()));
        }
        let count = keyspace.into_iter().flatten().find(|(db, _)| *db == self.db).map(|(_, count)| count);
        let count = count.unwrap_or_default();
        Ok(Count { keys: count.keys.max(size.unwrap_or(0)), ..count })
    }

    /// Measures the server's free memory again. Fails if there is too little to continue, or if keys were evicted.
    pub(in crate::cli) fn check_memory(&mut self) -> Result<(), AdminError> {
        if self.room != Room::Unlimited {
            self.check_evictions()?;
            let memory = self.section("memory")?;
            self.room = Room::of(&self.info, &memory);
        }
        self.require_room(0, "its keys")
    }

    pub(super) fn check_evictions(&mut self) -> Result<(), AdminError> {
        let Some(before) = self.evicted_keys_max else { return Ok(()) };
        match self.section("stats")?.number("evicted_keys").unwrap_or(0).saturating_sub(before) {
            0 => Ok(()),
            evicted => Err(self.connection.strange(&format!(
                "it has evicted {evicted} keys meanwhile; stop its writers, and raise its maxmemory or set its \
                maxmemory-policy to noeviction"
            ))),
        }
    }

    /// Fails if a reply of this size could make the server evict keys.
    pub(in crate::cli) fn require_room(&self, reply_bytes: u64, what: &str) -> Result<(), AdminError> {
        match self.room.missing_bytes(reply_bytes) {
            0 => Ok(()),
            missing => Err(self.connection.strange(&format!(
                "it has too little free memory to send {what} without evicting; raise its maxmemory by {}, or set its \
                maxmemory-policy to noeviction",
                human::bytes(missing.saturating_add(1 << 20))
            ))),
        }
    }

    /// Sends one command per key: `before`, the key, and `after`. With several keys, the replies must be short.
    pub(super) fn ask_each(
        &mut self,
        keys: &[impl AsRef<[u8]>],
        (before, after): (&[&[u8]], &[&[u8]]),
    ) -> Result<Vec<Value>, AdminError> {
        let mut replies = Vec::with_capacity(keys.len());
        for (at, key) in keys.iter().enumerate() {
            self.connection.push(&[before, &[key.as_ref()], after].concat());
            if self.connection.unsent_bytes() >= REQUEST_BYTES || at + 1 == keys.len() {
                self.connection.send()?;
                while replies.len() <= at {
                    replies.push(self.connection.reply()?);
                }
            }
        }
        Ok(replies)
    }
}
