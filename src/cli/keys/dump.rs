//! Reads values and their expiries.

use super::peer::{Peer, number};
use super::room::Room;
use super::sizes::{Batch, Sizer};
use crate::cli::pipeline::{ATTEMPT_PAUSE, ATTEMPTS_MAX, is_transient, is_unavailable};
use crate::cli::{AdminError, Node};
use crate::clock;
use crate::ordered::VecMap;
use crate::resp::client::Value;
use crate::resp::error_kind::ErrorKind;
use crate::storage::rdb::{self, SaveOptions};
use crate::storage::{EncodingSettings, Object};
use crate::types::{Db, UnixMs, text};

/// The reply of PTTL and PEXPIRETIME for a key that does not exist.
const MISSING: &[u8] = b"-2";
/// The largest measured value to DUMP from a server that rejects INFO, and whose free memory is thus unknown. A server
/// with less free memory than this would evict keys for the connection's own buffers anyway.
const UNCHECKED_MAX_BYTES: u64 = 256 << 10;

/// A key's DUMP payload, and its expiry.
pub(in crate::cli) type Dumped = (Vec<u8>, Option<UnixMs>);

/// A key, with the replies for its expiry and its value.
type Replies<'k> = (&'k [u8], Value, Value);

/// Reads values from one database of a server, or of all nodes of a cluster.
pub(in crate::cli) struct Dumper {
    pub(in crate::cli) peer: Peer,
    /// The earliest expiry among the keys read so far.
    pub(in crate::cli) first_expiry: Option<UnixMs>,
    sizer: Sizer,
    /// Whether the server supports PEXPIRETIME. Probed with the first real key, because the user's key patterns may
    /// forbid any other.
    has_exact_times: Option<bool>,
    /// Readers for the nodes to which this one has redirected.
    others: Vec<Dumper>,
}

impl Dumper {
    pub(in crate::cli) fn new(mut peer: Peer, db: Db) -> Result<Self, AdminError> {
        peer.select(db)?;
        Ok(Self { peer, first_expiry: None, sizer: Sizer::default(), has_exact_times: None, others: Vec::new() })
    }

    pub(in crate::cli) fn db(&self) -> Db {
        self.peer.db
    }

    /// Returns whether expiries are exact. With PTTL they are off by the latency of the reply.
    pub(in crate::cli) fn has_exact_times(&self) -> bool {
        self.has_exact_times != Some(false)
    }

    /// Calls `visit` for each key that exists, in any order.
    pub(in crate::cli) fn dump<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        mut visit: impl FnMut(&'k [u8], Dumped) -> Result<(), AdminError>,
    ) -> Result<(), AdminError> {
        let mut refused = self.attempt(keys.collect(), &mut visit)?;
        for _ in 0..ATTEMPTS_MAX {
            let mut by_node = VecMap::<String, Vec<&[u8]>>::new();
            for (key, error) in std::mem::take(&mut refused) {
                let address = error.rsplit(' ').next().filter(|_| ErrorKind::of(&error) == ErrorKind::Moved);
                by_node.entry(address.unwrap_or(&self.peer.node.address).to_owned()).or_default().push(key);
            }
            for (address, keys) in by_node {
                refused.extend(self.at(address)?.attempt(keys, &mut visit)?);
            }
            if refused.is_empty() {
                break;
            }
            std::thread::sleep(ATTEMPT_PAUSE);
        }
        refused.pop().map_or(Ok(()), |(key, error)| Err(self.unreadable(key, &error)))
    }

    fn unreadable(&self, key: &[u8], error: &str) -> AdminError {
        let remedy =
            if ErrorKind::of(error) == ErrorKind::NoPermission { "; the user needs +@read and %R~*" } else { "" };
        self.peer.connection.refused(format!("cannot read key {}: {error}{remedy}", text::key(key)))
    }

    fn at(&mut self, address: String) -> Result<&mut Self, AdminError> {
        if address == self.peer.node.address {
            return Ok(self);
        }
        let position =
            self.others.iter().position(|other| other.peer.node.address == address).unwrap_or(self.others.len());
        if position == self.others.len() {
            self.others.push(Self::new(Peer::open(Node { address, ..self.peer.node.clone() })?, self.db())?);
        }
        Ok(&mut self.others[position])
    }

    /// Reads the keys once. Returns those that should be retried, with their errors.
    fn attempt<'k>(
        &mut self,
        keys: Vec<&'k [u8]>,
        visit: &mut impl FnMut(&'k [u8], Dumped) -> Result<(), AdminError>,
    ) -> Result<Vec<(&'k [u8], String)>, AdminError> {
        if self.has_exact_times.is_none() && !keys.is_empty() {
            let replies = self.peer.ask_each(&keys[..1], (&[b"PEXPIRETIME"], &[]))?;
            self.has_exact_times = Some(!matches!(&replies[0], Value::Error(error) if is_unavailable(error)));
            self.peer.check_memory()?;
        }
        let mut refused = Vec::new();
        for batch in self.sizer.batches(&mut self.peer, &keys)? {
            let base_ms = if self.has_exact_times() { 0 } else { clock::now().0 };
            let replies = match batch {
                Batch::Small(keys) => self.read(&keys)?,
                Batch::Unmeasured(key) => self.read(&[key])?,
                Batch::Large(key, bytes) => self.read_large(key, bytes)?,
            };
            for (key, expiry, value) in replies {
                match (expiry, value) {
                    (Value::Error(error), _) | (_, Value::Error(error)) => {
                        if !is_transient(&error) && !matches!(ErrorKind::of(&error), ErrorKind::Moved | ErrorKind::Ask)
                        {
                            return Err(self.unreadable(key, &error));
                        }
                        refused.push((key, error));
                    }
                    (Value::Bytes(expiry), _) if expiry == MISSING => {}
                    (expiry, Value::Bytes(payload)) => {
                        if payload.len() as u64 > self.peer.room.batch_bytes() {
                            self.peer.check_memory()?;
                        }
                        let expires_at = number(&expiry).map(|ms| UnixMs(base_ms.saturating_add_unsigned(ms)));
                        self.first_expiry = self.first_expiry.into_iter().chain(expires_at).min();
                        visit(key, (payload, expires_at))?;
                    }
                    // The key may have expired between the two commands. If so, the retry finds it missing.
                    _ => refused.push((key, "it exists, but DUMP returns no value".to_owned())),
                }
            }
        }
        Ok(refused)
    }

    fn expiry_command(&self) -> &'static [u8] {
        if self.has_exact_times() { b"PEXPIRETIME" } else { b"PTTL" }
    }

    /// Reads the keys in one pipeline. Receives all replies before any is processed, so that they do not stay in the
    /// server's output buffer.
    fn read<'k>(&mut self, keys: &[&'k [u8]]) -> Result<Vec<Replies<'k>>, AdminError> {
        let (expiry_command, connection) = (self.expiry_command(), &mut self.peer.connection);
        for key in keys {
            // Read the expiry first, so that a key that expires in between is not mistaken for a persistent one.
            connection.push(&[expiry_command, key]);
            connection.push(&[b"DUMP", key]);
        }
        connection.send()?;
        keys.iter().map(|&key| Ok((key, connection.reply()?, connection.reply()?))).collect()
    }

    /// Reads a large value. If the server may lack the memory to buffer it, a string is read in pieces. Any other type
    /// needs one DUMP, so this fails if that could cause evictions.
    fn read_large<'k>(&mut self, key: &'k [u8], bytes: u64) -> Result<Vec<Replies<'k>>, AdminError> {
        let fits = self.peer.require_room(bytes, &format!("key {}", text::key(key)));
        if (fits.is_err() || self.peer.room == Room::Unknown)
            && let Some(replies) = self.read_string(key)?
        {
            return Ok(vec![replies]);
        }
        if !self.peer.allows_info() && bytes > UNCHECKED_MAX_BYTES {
            return Err(self.peer.connection.strange(&format!(
                "it may have to evict keys to send key {}; give the user +info, so that its free memory can be checked",
                text::key(key)
            )));
        }
        fits.and_then(|()| self.read(&[key]))
    }

    /// Reads a string in pieces. Returns `None` if the server rejects GETRANGE for the key.
    fn read_string<'k>(&mut self, key: &'k [u8]) -> Result<Option<Replies<'k>>, AdminError> {
        let (command, piece_bytes, mut string) = (self.expiry_command(), self.peer.room.batch_bytes(), Vec::new());
        let mut ask = |command: &[u8], rest: &[&[u8]]| {
            Ok::<_, AdminError>(self.peer.ask_each(&[key], (&[command], rest))?.remove(0))
        };
        let expiry = ask(command, &[])?;
        loop {
            let [first, last] = [0, piece_bytes - 1].map(|offset| (string.len() as u64 + offset).to_string());
            let Value::Bytes(piece) = ask(b"GETRANGE", &[first.as_bytes(), last.as_bytes()])? else { return Ok(None) };
            string.extend_from_slice(&piece);
            if (piece.len() as u64) < piece_bytes {
                break;
            }
        }
        let options = SaveOptions { encoding: &EncodingSettings::default(), compress: false };
        // Check that the key still exists: GETRANGE returns an empty string for an expired key.
        let value = match ask(command, &[])? {
            Value::Bytes(after) if after != MISSING => Value::Bytes(rdb::dump(&Object::String(string), options)),
            _ => Value::Nil,
        };
        Ok(Some((key, expiry, value)))
    }
}
