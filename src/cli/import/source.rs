//! The source server or cluster of a copy, and the scan of all its keys.

use crate::cli::keys::{Dumper, Peer, Scan, Shortfall, databases, primaries};
use crate::cli::progress::StatusLine;
use crate::cli::{AdminError, Node};
use crate::clock;
use crate::ordered::VecMap;
use crate::resp::error_kind::ErrorKind;
use crate::types::Db;

/// If a key that was read expires within this time, a drop in the key count is blamed on expiry, not on eviction.
const EXPIRES_SOON_MS: i64 = 5 * 60 * 1000;

/// The source of a copy. It keeps no connections, because one could time out while other primaries are being read.
pub(super) struct Source<'n> {
    node: &'n Node,
    only: Option<u16>,
    /// Each server's `evicted_keys` at the first connection to it.
    evicted_keys: VecMap<String, Option<u64>>,
}

/// One database of one primary.
pub(super) struct Part {
    pub(super) address: String,
    pub(super) db: Db,
    /// An estimate before a scan, and the number of listed keys after it.
    pub(super) keys: u64,
    pub(super) shortfall: Option<Shortfall>,
}

impl<'n> Source<'n> {
    pub(super) fn open(node: &'n Node, only: Option<u16>) -> Result<Self, AdminError> {
        let mut source = Self { node, only, evicted_keys: VecMap::new() };
        match source.connect(&node.address) {
            Err(AdminError::Refused { address, message }) if ErrorKind::of(&message) == ErrorKind::NoAuth => {
                let message = "it needs a password; set KVORUM_SOURCE_PASSWORD, or put it in the URL".to_owned();
                return Err(AdminError::Refused { address, message });
            }
            connected => drop(connected?),
        }
        Ok(source)
    }

    pub(super) fn connect(&mut self, address: &str) -> Result<Peer, AdminError> {
        let mut peer = Peer::open(Node { address: address.to_owned(), ..self.node.clone() })?;
        peer.evicted_keys_max = *self.evicted_keys.entry(address.to_owned()).or_insert(peer.evicted_keys());
        Ok(peer)
    }

    /// Finds the primaries, and the databases to scan on each.
    pub(super) fn parts(&mut self) -> Result<Vec<Part>, AdminError> {
        let (mut seed, mut parts) = (self.connect(&self.node.address)?, Vec::new());
        seed.select(Db(self.only.unwrap_or(0)))?;
        for address in primaries(seed)? {
            let mut peer = self.connect(&address)?;
            if peer.is_stale_replica() {
                return Err(peer.connection.strange(
                    "it is a replica whose link to its primary is down, so it may lack keys; copy from the primary, or \
                    promote the replica with REPLICAOF NO ONE",
                ));
            }
            if peer.is_unchecked_replica()? {
                let problem = "it is a replica that may lack keys; copy from the primary, or give the user +info";
                return Err(peer.connection.strange(problem));
            }
            let found = databases(&mut peer, self.only)?.into_iter();
            parts.extend(found.map(|(db, keys)| Part { address: address.clone(), db, keys, shortfall: None }));
        }
        Ok(parts)
    }

    /// Scans each part, calls `visit` with each batch of keys, and shows the progress.
    pub(super) fn walk(
        &mut self,
        parts: &mut [Part],
        verb: &str,
        mut visit: impl FnMut(&mut Dumper, Db, Vec<Vec<u8>>) -> Result<(), AdminError>,
    ) -> Result<(), AdminError> {
        let (line, estimate, mut done) = (StatusLine::begin(), parts.iter().map(|part| part.keys).sum::<u64>(), 0);
        for part in parts {
            let mut dumper = Dumper::new(self.connect(&part.address)?, part.db)?;
            let mut scan = Scan::begin(&mut dumper.peer)?;
            while let Some(keys) = scan.step(&mut dumper.peer)? {
                if !keys.is_empty() {
                    done += keys.len() as u64;
                    visit(&mut dumper, part.db, keys)?;
                    let total = estimate.max(done);
                    line.show(format_args!("{verb} {done} of {total} keys ({} %)", 100 * done / total));
                }
            }
            if !dumper.peer.allows_info() {
                check_no_loss(&mut dumper, part.keys)?;
            }
            part.keys = scan.listed();
            part.shortfall = scan.finish(&mut dumper.peer)?;
        }
        Ok(())
    }
}

/// Fails if the source may be evicting keys. Without INFO, the only sign of that is a drop in the key count that expiry
/// does not explain.
fn check_no_loss(dumper: &mut Dumper, keys_before: u64) -> Result<(), AdminError> {
    let lost = keys_before.saturating_sub(dumper.peer.key_count()?);
    if lost == 0 || dumper.first_expiry.is_some_and(|at| at.0 < clock::now().0 + EXPIRES_SOON_MS) {
        return Ok(());
    }
    Err(dumper.peer.connection.strange(&format!(
        "it has lost {lost} keys meanwhile, and may be evicting; give the user +info, so that this can be checked"
    )))
}
