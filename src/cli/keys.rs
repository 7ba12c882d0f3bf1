//! Reads the keys of a running server or cluster with SCAN and DUMP.

use std::collections::{BTreeMap, BTreeSet};

use super::connection::split;
use super::pipeline::{ATTEMPT_PAUSE, ATTEMPTS_MAX, Pipeline, is_transient};
use super::{AdminError, Node};
use crate::clock;
use crate::resp::client::Value;
use crate::types::slot::slot_of;
use crate::types::{Db, SlotSet, UnixMs, text};

/// Keys of a step of SCAN.
const STEP_KEYS: &[u8] = b"500";
/// Bytes of requests that are sent before their replies are read: less than what sockets hold, so that neither
/// side waits for the other to read first.
pub(super) const REQUEST_BYTES: usize = 16 * 1024;

/// Whether a node sends clients to other nodes for some slot.
pub(super) fn answers_moved(node: &mut Pipeline) -> Result<bool, AdminError> {
    let (mut asked, mut count, mut is_moved) = (SlotSet::new(), 0, false);
    for key in (0u32..).map(|number| number.to_string()) {
        let slot = slot_of(key.as_bytes());
        if asked.contains(slot) {
            continue;
        }
        asked.insert(slot);
        node.push(&[b"EXISTS", key.as_bytes()]);
        count += 1;
        if node.unsent_bytes() >= REQUEST_BYTES || asked.is_all() {
            node.send()?;
            for _ in 0..std::mem::take(&mut count) {
                is_moved |= matches!(node.reply()?, Value::Error(message) if message.starts_with("MOVED"));
            }
        }
        if is_moved || asked.is_all() {
            break;
        }
    }
    Ok(is_moved)
}

/// The addresses of the servers that together list all keys: a cluster's primaries, or the node itself.
pub(super) fn primaries(node: &Node, connection: &mut Pipeline) -> Result<BTreeSet<String>, AdminError> {
    if !answers_moved(connection)? {
        return Ok([node.address.clone()].into());
    }
    let (own_host, _) = split(&node.address)?;
    let primary = |range: &Value| {
        let Value::Array(range) = range else { return None };
        let Value::Array(primary) = range.get(2)? else { return None };
        let host = Some(primary.first()?.text()).filter(|host| !host.is_empty()).unwrap_or_else(|| own_host.to_owned());
        Some(format!("{host}:{}", primary.get(1)?.text()))
    };
    let found = match connection.insist(&[b"CLUSTER", b"SLOTS"], true)? {
        Value::Array(ranges) if !ranges.is_empty() => ranges.iter().map(primary).collect(),
        _ => None,
    };
    found.ok_or_else(|| connection.strange("the reply to CLUSTER SLOTS lists no primaries"))
}

/// A user who may not SELECT is always in database 0.
fn select(node: &mut Pipeline, db: Db) -> Result<(), AdminError> {
    match node.call(&[b"SELECT", db.0.to_string().as_bytes()]) {
        Err(AdminError::Refused { message, .. }) if db.0 == 0 && message.starts_with("NOPERM") => Ok(()),
        selected => selected.map(drop),
    }
}

/// The databases with keys, and how many these are. One of the databases stays selected.
pub(super) fn databases(node: &mut Pipeline, only: Option<u16>) -> Result<Vec<(Db, u64)>, AdminError> {
    let count = node.setting("databases")?.and_then(|count| count.parse::<u16>().ok());
    let mut databases = Vec::new();
    for db in only.map_or(0..=count.unwrap_or(u16::MAX).saturating_sub(1), |db| db..=db) {
        match select(node, Db(db)) {
            // Services with one database have many words for that.
            Err(AdminError::Refused { message, .. }) if only.is_none() && db > 0 && message.starts_with("ERR") => break,
            selected => selected?,
        };
        let keys = number(&node.call(&[b"DBSIZE"])?).unwrap_or(0);
        if keys > 0 {
            databases.push((Db(db), keys));
        }
    }
    Ok(databases)
}

/// A reply that is a number, unless it is negative.
pub(super) fn number(reply: &Value) -> Option<u64> {
    match reply {
        Value::Bytes(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// A walk over the keys of the selected database. It may name a key twice.
pub(super) struct Scan(Option<Vec<u8>>);

impl Scan {
    pub(super) fn new() -> Self {
        Self(Some(b"0".to_vec()))
    }

    /// The next keys; `None` at the end.
    pub(super) fn step(&mut self, node: &mut Pipeline) -> Result<Option<Vec<Vec<u8>>>, AdminError> {
        let Some(cursor) = self.0.take() else { return Ok(None) };
        if let Value::Array(parts) = node.insist(&[b"SCAN", &cursor, b"COUNT", STEP_KEYS], true)?
            && let Ok([Value::Bytes(next), Value::Array(keys)]) = <[Value; 2]>::try_from(parts)
        {
            self.0 = Some(next).filter(|next| next != b"0");
            let name = |key| if let Value::Bytes(name) = key { Some(name) } else { None };
            return Ok(Some(keys.into_iter().filter_map(name).collect()));
        }
        Err(node.strange("the reply to SCAN is not a cursor and a list of keys"))
    }
}

/// A key's reply to DUMP, and its expiry.
pub(super) type Dumped = (Vec<u8>, Option<UnixMs>);

/// Reads values from one database of a server, or of all nodes of a cluster.
pub(super) struct Dumper {
    node: Node,
    pub(super) db: Db,
    pub(super) connection: Pipeline,
    /// The server has PEXPIRETIME. Otherwise an expiry is off by the time that the reply took.
    pub(super) has_exact_times: bool,
    /// The nodes to which this one has redirected.
    others: Vec<Dumper>,
}

impl Dumper {
    pub(super) fn open(node: Node, db: Db) -> Result<Self, AdminError> {
        let mut connection = Pipeline::open(&node.address, &node.credentials)?;
        select(&mut connection, db)?;
        let is_missing = |message: &str| message.starts_with("ERR") || message.starts_with("NOPERM");
        let asked = connection.call(&[b"PEXPIRETIME", b"key"]);
        let has_exact_times = !matches!(asked, Err(AdminError::Refused { message, .. }) if is_missing(&message));
        Ok(Self { node, db, connection, has_exact_times, others: Vec::new() })
    }

    /// Calls `visit` with each of the keys that exists, in any order.
    pub(super) fn dump<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        mut visit: impl FnMut(&'k [u8], Dumped) -> Result<(), AdminError>,
    ) -> Result<(), AdminError> {
        let mut refused = self.attempt(keys.collect(), &mut visit)?;
        for _ in 0..ATTEMPTS_MAX {
            let mut by_node = BTreeMap::<String, Vec<&[u8]>>::new();
            for (key, error) in std::mem::take(&mut refused) {
                let address = error.rsplit(' ').next().filter(|_| error.starts_with("MOVED"));
                by_node.entry(address.unwrap_or(&self.node.address).to_owned()).or_default().push(key);
            }
            for (address, keys) in by_node {
                refused.extend(self.at(address)?.attempt(keys, &mut visit)?);
            }
            if refused.is_empty() {
                break;
            }
            std::thread::sleep(ATTEMPT_PAUSE);
        }
        refused.pop().map_or(Ok(()), |(_, error)| Err(self.connection.refused(error)))
    }

    fn at(&mut self, address: String) -> Result<&mut Self, AdminError> {
        let position = self.others.iter().position(|other| other.node.address == address).unwrap_or(self.others.len());
        if position == self.others.len() {
            self.others.push(Self::open(Node { address, ..self.node.clone() }, self.db)?);
        }
        Ok(&mut self.others[position])
    }

    /// Returns the keys that are worth another attempt, with their errors.
    fn attempt<'k>(
        &mut self,
        keys: Vec<&'k [u8]>,
        visit: &mut impl FnMut(&'k [u8], Dumped) -> Result<(), AdminError>,
    ) -> Result<Vec<(&'k [u8], String)>, AdminError> {
        let (node, mut refused, mut answered) = (&mut self.connection, Vec::new(), 0);
        for (at, key) in keys.iter().enumerate() {
            // In this order, a key that expires in between is not taken for a persistent one.
            node.push(&[if self.has_exact_times { b"PEXPIRETIME" } else { b"PTTL" }, key]);
            node.push(&[b"DUMP", key]);
            if node.unsent_bytes() < REQUEST_BYTES && at + 1 < keys.len() {
                continue;
            }
            node.send()?;
            let base_ms = if self.has_exact_times { 0 } else { clock::now().0 };
            for &key in &keys[std::mem::replace(&mut answered, at + 1)..=at] {
                match (node.reply()?, node.reply()?) {
                    (Value::Error(error), _) | (_, Value::Error(error)) => {
                        if !is_transient(&error) && !error.starts_with("MOVED") && !error.starts_with("ASK") {
                            return Err(node.refused(format!("cannot read key {}: {error}", text::key(key))));
                        }
                        refused.push((key, error));
                    }
                    (expiry, Value::Bytes(payload)) => {
                        visit(key, (payload, number(&expiry).map(|ms| UnixMs(base_ms.saturating_add_unsigned(ms)))))?;
                    }
                    _ => {}
                }
            }
        }
        Ok(refused)
    }
}
