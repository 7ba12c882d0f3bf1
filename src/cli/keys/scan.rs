//! Lists the keys of one database, and verifies their number against the server's own count.

use std::collections::HashSet;
use std::fmt;

use twox_hash::XxHash3_128;

use super::peer::Peer;
use crate::cli::AdminError;
use crate::cli::pipeline::ATTEMPT_PAUSE;
use crate::resp::client::Value;
use crate::types::Db;

/// The COUNT of the first SCAN. Key lengths cannot be known in advance, so steps start small and adapt to the longest
/// key seen.
const STEP_KEYS_FIRST: u64 = 4;
const STEP_KEYS_MAX: u64 = 500;
/// The RESP overhead per key in a reply.
const FRAMING_BYTES: u64 = 16;
/// How many times to re-read a key count that is too high and not falling. The server may be about to delete expired
/// keys.
const RECOUNTS_MAX: usize = 10;

/// A scan of the selected database that returns each key only once.
pub(in crate::cli) struct Scan {
    cursor: Option<Vec<u8>>,
    seen: HashSet<u128>,
    step_keys: u64,
    longest_bytes: u64,
    counted_before: u64,
}

/// SCAN listed fewer keys than the server counts.
pub(in crate::cli) struct Shortfall {
    address: String,
    db: Db,
    listed: u64,
    counted: u64,
    /// Whether the count changed in the meantime, so that concurrent writes may be the cause. Always `true` for
    /// Kvrocks, which has no count from before the scan.
    pub(in crate::cli) has_changed: bool,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, db, listed, counted, .. } = self;
        write!(
            out,
            "{address} counts {counted} keys in database {}, but SCAN listed {listed}. Stop all writers, and connect \
            without a proxy, as a user with +info and access to all keys",
            db.0
        )
    }
}

impl Scan {
    pub(in crate::cli) fn begin(peer: &mut Peer) -> Result<Self, AdminError> {
        if peer.is_kvrocks() {
            // Kvrocks counts its keys only on request, in the background.
            peer.connection.ask(&[b"DBSIZE", b"SCAN"])?;
        }
        let counted_before = if peer.is_kvrocks() { u64::MAX } else { peer.key_count()? };
        peer.check_memory()?;
        let cursor = Some(b"0".to_vec());
        Ok(Self { cursor, seen: HashSet::new(), step_keys: STEP_KEYS_FIRST, longest_bytes: 0, counted_before })
    }

    /// Returns the next keys, or `None` at the end.
    pub(in crate::cli) fn step(&mut self, peer: &mut Peer) -> Result<Option<Vec<Vec<u8>>>, AdminError> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let count = self.step_keys.to_string();
        if let Value::Array(parts) =
            peer.connection.call_with_retry(&[b"SCAN", &cursor, b"COUNT", count.as_bytes()], true)?
            && let Ok([Value::Bytes(next), Value::Array(keys)]) = <[Value; 2]>::try_from(parts)
        {
            self.cursor = Some(next).filter(|next| next != b"0");
            let names = keys.into_iter().filter_map(|key| if let Value::Bytes(name) = key { Some(name) } else { None });
            let names: Vec<_> = names.filter(|name| self.seen.insert(XxHash3_128::oneshot(name))).collect();
            self.longest_bytes = names.iter().map(|name| name.len() as u64).fold(self.longest_bytes, u64::max);
            let fitting = peer.room.batch_bytes() / (self.longest_bytes + FRAMING_BYTES);
            self.step_keys = fitting.min(2 * self.step_keys).clamp(1, STEP_KEYS_MAX);
            return Ok(Some(names));
        }
        Err(peer.connection.strange("the reply to SCAN is not a cursor and a list of keys"))
    }

    pub(in crate::cli) fn listed(&self) -> u64 {
        self.seen.len() as u64
    }

    /// Verifies a finished scan against the server's key count.
    pub(in crate::cli) fn finish(self, peer: &mut Peer) -> Result<Option<Shortfall>, AdminError> {
        peer.check_evictions()?;
        let (listed, mut counted, mut recounts, mut has_changed) = (self.listed(), self.counted_before, 0, false);
        while listed < counted {
            let count = peer.count()?;
            if listed >= count.keys
                || (listed >= count.keys.saturating_sub(count.expiring) && keeps_expired_keys(peer)?)
            {
                break;
            }
            has_changed |= count.keys != counted;
            recounts = if count.keys < counted { 0 } else { recounts + 1 };
            counted = counted.min(count.keys);
            if recounts == RECOUNTS_MAX {
                let address = peer.node.address.clone();
                return Ok(Some(Shortfall { address, db: peer.db, listed, counted, has_changed }));
            }
            std::thread::sleep(ATTEMPT_PAUSE);
        }
        Ok(None)
    }
}

/// Returns whether the server may keep counting expired keys that SCAN skipped: Kvrocks, a replica or a paused primary.
/// A pause is assumed if the command statistics show that CLIENT PAUSE may have been used.
fn keeps_expired_keys(peer: &mut Peer) -> Result<bool, AdminError> {
    let commands = peer.section("commandstats")?;
    let may_be_paused = ["cmdstat_client|pause", "cmdstat_client"].iter().any(|name| commands.field(name).is_some());
    Ok(may_be_paused || peer.is_kvrocks() || peer.info.field("role") == Some("slave"))
}
