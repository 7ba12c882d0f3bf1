//! Finds the servers and databases that together hold all keys.

use super::peer::{Peer, number};
use super::scan::Scan;
use crate::cli::connection::split;
use crate::cli::pipeline::{is_transient, is_unavailable};
use crate::cli::{AdminError, Node};
use crate::ordered::VecMap;
use crate::resp::client::Value;
use crate::resp::error_kind::ErrorKind;
use crate::types::slot::client_slot_of;
use crate::types::{Db, SLOT_COUNT, Slot, SlotSet};

/// The number of slots probed per round trip.
const PROBE_SLOTS: usize = 256;
/// A database number that no server has.
const IMPOSSIBLE_DB: &[u8] = b"2147483647";

/// The slots that a server serves without redirecting.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli) enum Reach {
    All,
    /// A node that redirects clients, and lists only its own keys.
    Part,
    /// The probe failed with an error other than a redirect, usually for lack of permissions.
    Unknown,
}

/// Returns the server's mode from INFO, or else from HELLO, which needs no permission.
fn mode(peer: &mut Peer) -> Result<Option<String>, AdminError> {
    if peer.info.field("cluster_enabled") == Some("1") {
        return Ok(Some("cluster".to_owned()));
    }
    if let Some(mode) = peer.info.field("redis_mode").or(peer.info.field("server_mode")) {
        return Ok(Some(mode.to_owned()));
    }
    let Some(Value::Array(fields)) = peer.connection.ask(&[b"HELLO", b"2"])? else { return Ok(None) };
    Ok(fields.chunks_exact(2).find(|pair| pair[0].text() == "mode").map(|pair| pair[1].text()))
}

/// Determines whether SCAN on this server covers all slots.
pub(in crate::cli) fn reach(peer: &mut Peer) -> Result<Reach, AdminError> {
    match mode(peer)?.as_deref() {
        Some("standalone") => Ok(Reach::All),
        Some("sentinel") => Err(peer.connection.strange("it is a Sentinel; use the address of the primary")),
        _ if is_main_port(peer)? => Ok(Reach::All),
        // Probe instead of using CLUSTER SLOTS: kvorum's main port and a cluster's only primary serve all slots, but
        // may announce an unreachable address.
        _ => probe(peer, &SlotSet::all()),
    }
}

/// Returns whether the settings show that this is a port on which kvorum forwards commands.
fn is_main_port(peer: &mut Peer) -> Result<bool, AdminError> {
    let (is_other, port) = (peer.allows_info() && !peer.is_kvorum(), split(&peer.node.address)?.1.to_string());
    let mut has = |name, value: &str| peer.connection.setting(name).map(|found| found.as_deref() == Some(value));
    Ok(!is_other && has("cluster-routing", "proxy")? && (has("port", &port)? || has("tls-port", &port)?))
}

/// Returns PEXPIRETIME or PTTL, whichever the user may run on keys with this prefix, or `None` if neither.
fn permitted_command(peer: &mut Peer, prefix: &[u8]) -> Result<Option<&'static [u8]>, AdminError> {
    for command in [&b"PEXPIRETIME"[..], b"PTTL"] {
        let replies = peer.ask_each(&[[prefix, b"{0}"].concat()], (&[command], &[]))?;
        if !matches!(&replies[0], Value::Error(error) if is_unavailable(error)) {
            return Ok(Some(command));
        }
    }
    Ok(None)
}

/// Returns the name of an existing key, up to its hash tag. The user's key patterns are likely to allow other keys with
/// that prefix.
fn existing_prefix(peer: &mut Peer) -> Result<Vec<u8>, AdminError> {
    let mut scan = Scan::begin(peer)?;
    while let Some(keys) = scan.step(peer)? {
        if let Some(key) = keys.into_iter().min_by_key(Vec::len) {
            return Ok(key.into_iter().take_while(|&byte| byte != b'{').collect());
        }
    }
    Ok(Vec::new())
}

/// Queries a made-up key in each of the slots, until the server redirects.
fn probe(peer: &mut Peer, slots: &SlotSet) -> Result<Reach, AdminError> {
    let prefix = if permitted_command(peer, b"")?.is_some() { Vec::new() } else { existing_prefix(peer)? };
    let Some(command) = permitted_command(peer, &prefix)? else { return Ok(Reach::Unknown) };
    let mut asked = SlotSet::all().difference(slots);
    let tags = (0u32..).map(|number| format!("{{{number}}}")).filter(|tag| {
        let slot = client_slot_of(tag.as_bytes());
        let is_new = !asked.contains(slot);
        asked.insert(slot);
        is_new
    });
    let mut keys = tags.take(slots.len()).map(|tag| [&prefix, tag.as_bytes()].concat()).peekable();
    while keys.peek().is_some() {
        let batch = Vec::from_iter(keys.by_ref().take(PROBE_SLOTS));
        for (key, reply) in batch.iter().zip(peer.ask_each(&batch, (&[command], &[]))?) {
            let Value::Error(mut error) = reply else { continue };
            if is_transient(&error) {
                error = match peer.connection.call_with_retry(&[command, key], true) {
                    Ok(_) => continue,
                    Err(AdminError::Refused { message, .. }) if !is_transient(&message) => message,
                    Err(error) => return Err(error),
                };
            }
            return Ok(if matches!(ErrorKind::of(&error), ErrorKind::Moved | ErrorKind::Ask) {
                Reach::Part
            } else {
                Reach::Unknown
            });
        }
    }
    Ok(Reach::All)
}

/// Parses a CLUSTER SLOTS reply into the slots of each primary. Returns `None` unless every slot has a primary.
fn owners(reply: &Value, own_host: &str) -> Option<VecMap<String, SlotSet>> {
    let Value::Array(ranges) = reply else { return None };
    let (mut owners, mut covered) = (VecMap::new(), SlotSet::new());
    let slot = |value| u16::try_from(number(value)?).ok().filter(|&slot| slot < SLOT_COUNT).map(Slot);
    for range in ranges {
        let Value::Array(range) = range else { return None };
        let [first, last, Value::Array(primary), ..] = &range[..] else { return None };
        let host = Some(primary.first()?.text()).filter(|host| !host.is_empty()).unwrap_or_else(|| own_host.to_owned());
        let slots = SlotSet::range(slot(first)?, slot(last)?);
        owners.entry(format!("{host}:{}", primary.get(1)?.text())).or_insert_with(SlotSet::new).insert_all(&slots);
        covered.insert_all(&slots);
    }
    covered.is_all().then_some(owners)
}

/// Returns the addresses of the servers that together list all keys: a cluster's primaries, or the server itself.
pub(in crate::cli) fn primaries(mut seed: Peer) -> Result<Vec<String>, AdminError> {
    if reach(&mut seed)? == Reach::All {
        return Ok(vec![seed.node.address]);
    }
    let reply = match seed.connection.call_with_retry(&[b"CLUSTER", b"SLOTS"], true) {
        Err(AdminError::Refused { message, .. }) => {
            return Err(seed.connection.refused(format!(
                "{message}; it may be one of a cluster's primaries, so the user needs +info and +cluster|slots"
            )));
        }
        reply => reply?,
    };
    let unassigned = "CLUSTER SLOTS does not list a primary for every slot; repair the cluster first";
    let owners = owners(&reply, split(&seed.node.address)?.0).ok_or_else(|| seed.connection.strange(unassigned))?;
    // Close the first connection before opening more, because each one uses memory on the server.
    drop(seed.connection);
    for (address, slots) in &owners {
        // Fail during a migration: keys that have moved may be on a node that CLUSTER SLOTS does not list yet.
        let mut peer = Peer::open(Node { address: address.clone(), ..seed.node.clone() })?;
        let is_migrating = match peer.connection.ask(&[b"CLUSTER", b"NODES"])? {
            Some(nodes) => nodes.text().contains("->-"),
            None => probe(&mut peer, slots)? == Reach::Part,
        };
        if is_migrating {
            return Err(peer.connection.strange("it is migrating slots; wait until the resharding has ended"));
        }
    }
    Ok(owners.into_keys().collect())
}

/// Returns the databases to scan, each with an estimated key count.
pub(in crate::cli) fn databases(peer: &mut Peer, only: Option<u16>) -> Result<Vec<(Db, u64)>, AdminError> {
    peer.select(Db(only.unwrap_or(0)))?;
    let mut found = vec![(peer.db, peer.key_count()?)];
    if only.is_some() {
        return Ok(found);
    }
    // Do not trust the list from kvorum, whose INFO may cover only the node's replicas, or from Kvrocks, whose INFO is
    // as old as its last count.
    if let Some(listed) = peer.info.keyspace().filter(|_| !peer.is_kvorum() && !peer.is_kvrocks()) {
        found.extend(listed.into_iter().filter(|(db, _)| db.0 > 0).map(|(db, count)| (db, count.keys)));
        return Ok(found);
    }
    // A server that accepts an impossible database number ignores SELECT, and so has only one database.
    if peer.connection.ask(&[b"SELECT", IMPOSSIBLE_DB])?.is_some() {
        peer.connection.call(&[b"SELECT", b"0"])?;
        return Ok(found);
    }
    let count = peer.connection.setting("databases")?.and_then(|count| count.parse().ok());
    for db in (1..count.unwrap_or(u16::MAX)).map(Db) {
        match peer.select(db) {
            // Any ERR means that the database does not exist. Services word this error in many different ways.
            Err(AdminError::Refused { message, .. }) if ErrorKind::of(&message) == ErrorKind::Generic => break,
            Err(AdminError::Refused { message, .. }) => {
                return Err(peer
                    .connection
                    .refused(format!("{message}; allow SELECT, or name one database with --db")));
            }
            selected => selected?,
        }
        // Only an empty SCAN proves that a database is empty, whatever the server's count says.
        let keys = peer.connection.ask(&[b"DBSIZE"])?.as_ref().and_then(number).unwrap_or(0);
        if keys > 0 || peer.connection.call_with_retry(&[b"SCAN", b"0"], true)? != end_of_scan() {
            found.push((db, keys));
        }
    }
    Ok(found)
}

fn end_of_scan() -> Value {
    Value::Array(vec![Value::Bytes(b"0".to_vec()), Value::Array(Vec::new())])
}
