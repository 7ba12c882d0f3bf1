//! Sends keys and libraries to a server or a cluster.
//!
//! Each key is sent as a RESTORE of its RDB-encoded value, which the server validates. Any node of a cluster either
//! accepts a key or redirects it. Up to two batches are in flight to each node, so that neither side waits for the
//! other.

use std::collections::{BTreeMap, VecDeque};

use super::super::pipeline::{ATTEMPT_PAUSE, ATTEMPTS_MAX, Pipeline};
use super::super::{AdminError, Node, indexes};
use super::STOPPED;
use super::copy::{NEVER, horizon};
use super::evictions::StoredKeys;
use super::tally::Tally;
use super::whole::end_of;
use crate::clock;
use crate::limits::BULK_MAX_BYTES_DEFAULT;
use crate::ordered::IntoTree;
use crate::resp::client::{Value, push_request};
use crate::resp::error_kind::ErrorKind;
use crate::storage::rdb;
use crate::storage::rdb::file::Entry;
use crate::types::slot::client_slot_of;
use crate::types::{Db, SLOT_COUNT, UnixMs, human};

/// A batch is sent once it has this many bytes, or `BATCH_KEYS` requests.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_KEYS: usize = 512;

/// A RESTORE, or the EXISTS that looks for its key afterwards.
struct Request {
    db: Db,
    args: Vec<Vec<u8>>,
    /// The time from which the key may be gone. Known only if the target may evict.
    ends_at: UnixMs,
    attempts: usize,
}

/// The connection to one node.
struct Link {
    address: String,
    node: Pipeline,
    selected: Db,
    /// The batches in flight, oldest first. `None` stands for a SELECT.
    sent: VecDeque<Vec<Option<Request>>>,
    batch: Vec<Option<Request>>,
}

impl Link {
    fn open(address: &str, target: &Node) -> Result<Self, AdminError> {
        Ok(Self::over(Pipeline::open(address, &target.credentials)?, address))
    }

    fn over(node: Pipeline, address: &str) -> Self {
        Self { address: address.to_owned(), node, selected: Db(0), sent: VecDeque::new(), batch: Vec::new() }
    }
}

/// How to handle an error reply.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The key already exists.
    Busy,
    /// The request can safely be retried.
    Retry,
    /// Another node serves the key.
    Moved,
    /// Abort the import.
    Stop,
    /// Skip this key.
    Failed,
}

fn verdict(message: &str, replace: bool) -> Verdict {
    let code = message.split(' ').next().unwrap_or_default();
    match code {
        "BUSYKEY" => Verdict::Busy,
        "MOVED" => Verdict::Moved,
        "CLUSTERDOWN" | "LOADING" | "TRYAGAIN" => Verdict::Retry,
        "OOM" | "MISCONF" | "NOAUTH" | "NOPERM" | "WRONGPASS" | "READONLY" | "ABORTED" => Verdict::Stop,
        // The request may have been executed, but a RESTORE with REPLACE is safe to repeat.
        _ if ErrorKind::of(message) == ErrorKind::OutcomeUnknown && replace => Verdict::Retry,
        _ => Verdict::Failed,
    }
}

pub(super) struct Sender<'i> {
    pub(super) tally: &'i mut Tally,
    target: &'i Node,
    replace: bool,
    /// The first link is to the node that the user named.
    links: Vec<Link>,
    /// For each slot, the index of its link.
    routes: Vec<usize>,
    /// The databases selected so far, each with the error if the server rejected it.
    databases: BTreeMap<u16, Option<String>>,
    /// The requests to retry, and whether to pause before that.
    again: (Vec<Request>, bool),
    pub(super) value_bytes_max: usize,
}

impl<'i> Sender<'i> {
    pub(super) fn open(target: &'i Node, replace: bool, tally: &'i mut Tally) -> Result<Self, AdminError> {
        Self::over(Pipeline::open(&target.address, &target.credentials)?, target, replace, tally)
    }

    /// Uses an open connection, which must have database 0 selected.
    pub(super) fn over(
        node: Pipeline,
        target: &'i Node,
        replace: bool,
        tally: &'i mut Tally,
    ) -> Result<Self, AdminError> {
        let mut link = Link::over(node, &target.address);
        // Fall back to the default: a user may be allowed to store keys but not to read settings.
        let limit = link.node.setting("proto-max-bulk-len")?.and_then(|text| text.parse().ok());
        let value_bytes_max = limit.unwrap_or(usize::try_from(BULK_MAX_BYTES_DEFAULT).unwrap_or(usize::MAX));
        let (routes, databases) = (vec![0; usize::from(SLOT_COUNT)], [(0, None)].into_map());
        Ok(Self {
            tally,
            target,
            replace,
            links: vec![link],
            routes,
            databases,
            again: Default::default(),
            value_bytes_max,
        })
    }

    pub(super) fn into_connection(mut self) -> Pipeline {
        self.links.swap_remove(0).node
    }

    /// Returns the first connection, with nothing in flight and `db` selected.
    pub(super) fn select(&mut self, db: Db) -> Result<&mut Pipeline, AdminError> {
        self.finish()?;
        let link = &mut self.links[0];
        link.node.call(&[b"SELECT", db.0.to_string().as_bytes()])?;
        link.selected = db;
        Ok(&mut link.node)
    }

    pub(super) fn library(&mut self, text: &[u8]) -> Result<(), AdminError> {
        self.finish()?;
        let replace: &[&[u8]] = if self.replace { &[b"REPLACE"] } else { &[] };
        match self.links[0].node.call(&[&[b"FUNCTION", &b"LOAD"[..]], replace, &[text]].concat()) {
            Ok(_) => {}
            Err(AdminError::Refused { message, .. }) if verdict(&message, false) == Verdict::Failed => {
                // An identical library is not an error: the files of all nodes of a cluster contain the same libraries.
                if !self.links[0].node.libraries()?.iter().any(|other| other == text) {
                    self.tally.fail_library(text, &message);
                    return Ok(());
                }
            }
            Err(error) => return Err(error),
        }
        self.tally.functions += 1;
        Ok(())
    }

    pub(super) fn key(&mut self, entry: Entry<'_>) -> Result<(), AdminError> {
        self.tally.read += 1;
        if entry.expires_at.is_some_and(|at| at < clock::now()) {
            self.tally.expired += 1;
            return Ok(());
        }
        let (db, key) = (entry.db, entry.key.clone());
        if let Some(reason) = self.select_error(db)? {
            self.tally.fail(db, &key, &reason);
            return Ok(());
        }
        let ends_at = self.tally.stored_keys.as_ref().and_then(|_| end_of(&entry)).unwrap_or(NEVER);
        let args = entry.into_restore(self.replace);
        if let Some(long) = args.iter().find(|arg| arg.len() > self.value_bytes_max) {
            let message = format!(
                "its size of {} exceeds the server's limit; raise proto-max-bulk-len",
                human::bytes(long.len() as u64)
            );
            self.tally.fail(db, &key, &message);
            return Ok(());
        }
        self.submit(Request { db, args, ends_at, attempts: 0 })
    }

    fn submit(&mut self, request: Request) -> Result<(), AdminError> {
        self.push(request)?;
        if self.again.0.is_empty() { Ok(()) } else { self.finish() }
    }

    /// Executes an FT.CREATE or FT.ALIASADD.
    pub(super) fn index(&mut self, command: &[Vec<u8>]) -> Result<(), AdminError> {
        let replaces = self.replace;
        self.finish()?;
        let node = if self.links[0].selected == Db(0) { &mut self.links[0].node } else { self.select(Db(0))? };
        let outcome = indexes::create(node, command, replaces)?;
        self.tally.index(command, outcome);
        Ok(())
    }

    /// Notes the keys that are stored from now on for [`Self::find_evicted`], if the target may evict.
    pub(super) fn watch_evictions(&mut self) -> Result<(), AdminError> {
        if self.tally.stored_keys.is_none() {
            self.tally.stored_keys = StoredKeys::for_target(&mut self.links[0].node)?;
        }
        Ok(())
    }

    pub(super) fn find_evicted(&mut self, keys: StoredKeys) -> Result<(), AdminError> {
        keys.for_each(|db, key, ends_at| {
            self.submit(Request { db, args: vec!["EXISTS".into(), key], ends_at, attempts: 0 })
        })?;
        self.finish()
    }

    /// Returns the reason if the server rejects this database. The first SELECT of each database is sent by itself: if
    /// it failed in a pipeline, the keys after it would be stored in the previous database.
    fn select_error(&mut self, db: Db) -> Result<Option<String>, AdminError> {
        if let Some(known) = self.databases.get(&db.0) {
            return Ok(known.clone());
        }
        self.finish()?;
        let refusal = match self.links[0].node.call(&[b"SELECT", db.0.to_string().as_bytes()]) {
            Ok(_) => {
                self.links[0].selected = db;
                None
            }
            Err(AdminError::Refused { message, .. }) if message.contains("out of range") => {
                Some(format!("{message}; the server's 'databases' setting must be at least {}", u32::from(db.0) + 1))
            }
            Err(AdminError::Refused { message, .. }) => Some(format!("the database cannot be selected: {message}")),
            Err(error) => return Err(error),
        };
        self.databases.insert(db.0, refusal.clone());
        Ok(refusal)
    }

    fn push(&mut self, request: Request) -> Result<(), AdminError> {
        let position = self.routes[usize::from(client_slot_of(&request.args[1]).0)];
        let link = &mut self.links[position];
        if std::mem::replace(&mut link.selected, request.db) != request.db {
            link.node.push(&[b"SELECT", request.db.0.to_string().as_bytes()]);
            link.batch.push(None);
        }
        let mut bytes = Vec::new();
        push_request(&mut bytes, &request.args);
        link.node.push_raw(&bytes);
        link.batch.push(Some(request));
        let is_full = link.node.unsent_bytes() >= BATCH_BYTES || link.batch.len() >= BATCH_KEYS;
        if is_full { self.send(position, 1) } else { Ok(()) }
    }

    /// Sends a link's batch, and reads replies until at most `in_flight` batches are outstanding.
    fn send(&mut self, position: usize, in_flight: usize) -> Result<(), AdminError> {
        let link = &mut self.links[position];
        link.node.send()?;
        link.sent.push_back(std::mem::take(&mut link.batch));
        while self.links[position].sent.len() > in_flight {
            for request in self.links[position].sent.pop_front().into_iter().flatten() {
                match (self.links[position].node.reply()?, request) {
                    (Value::Error(message), Some(request)) => self.handle_error_reply(position, request, &message)?,
                    (Value::Error(message), None) => {
                        return Err(self.links[position].node.strange(&format!("SELECT failed: {message}")));
                    }
                    (reply, Some(Request { db, args, ends_at, .. })) if args[0] == b"EXISTS" => {
                        if reply.text() == "0" && ends_at > horizon() {
                            self.tally.evict(db, &args[1]);
                        }
                    }
                    (_, Some(Request { db, args, ends_at, .. })) => {
                        self.tally.stored += 1;
                        self.tally.stored_keys.as_mut().map_or(Ok(()), |keys| keys.add(db, &args[1], ends_at))?;
                    }
                    (_, None) => {}
                }
            }
        }
        Ok(())
    }

    fn handle_error_reply(&mut self, position: usize, request: Request, message: &str) -> Result<(), AdminError> {
        let (db, key) = (request.db, &request.args[1]);
        match verdict(message, self.replace) {
            Verdict::Busy => self.tally.exists(db, key),
            Verdict::Retry | Verdict::Moved if request.attempts >= ATTEMPTS_MAX => {
                self.tally.fail(db, key, message);
                return Err(self.stopped(position, "the server was still unavailable after repeated retries"));
            }
            verdict @ (Verdict::Retry | Verdict::Moved) => {
                if verdict == Verdict::Moved {
                    let link = self.link_to(message.rsplit(' ').next().unwrap_or_default())?;
                    self.routes[usize::from(client_slot_of(key).0)] = link;
                }
                self.again.1 |= verdict == Verdict::Retry || request.attempts > 0;
                self.again.0.push(Request { attempts: request.attempts + 1, ..request });
            }
            Verdict::Failed | Verdict::Stop if request.args[0] == b"EXISTS" => {
                let problem = "all keys were sent, but whether it has evicted any cannot be checked";
                return Err(self.links[position].node.refused(format!("{message}; {problem} without +exists")));
            }
            Verdict::Failed => {
                // RESTORE's error does not say what is wrong with the payload, so decode it here to find out.
                let cause = rdb::restore(&request.args[3]).err().map(|cause| format!(" ({cause})"));
                self.tally.fail(db, key, &format!("{message}{}", cause.unwrap_or_default()));
            }
            Verdict::Stop => {
                self.tally.fail(db, key, message);
                return Err(self.stopped(position, message));
            }
        }
        Ok(())
    }

    fn stopped(&self, position: usize, why: &str) -> AdminError {
        self.links[position].node.refused(format!("{why}\n{STOPPED}\n{}", self.tally.summary()))
    }

    fn link_to(&mut self, address: &str) -> Result<usize, AdminError> {
        if let Some(position) = self.links.iter().position(|link| link.address == address) {
            return Ok(position);
        }
        self.links.push(Link::open(address, self.target)?);
        Ok(self.links.len() - 1)
    }

    /// Sends the remaining requests and waits for all replies, retrying after transient errors and redirects.
    pub(super) fn finish(&mut self) -> Result<(), AdminError> {
        loop {
            (0..self.links.len()).try_for_each(|position| self.send(position, 0))?;
            let (again, waits) = std::mem::take(&mut self.again);
            if again.is_empty() {
                return Ok(());
            }
            if waits {
                std::thread::sleep(ATTEMPT_PAUSE);
            }
            again.into_iter().try_for_each(|request| self.push(request))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_judged_by_what_they_say() {
        assert_eq!(verdict("BUSYKEY Target key name already exists.", false), Verdict::Busy);
        assert_eq!(verdict("CLUSTERDOWN no leader", false), Verdict::Retry);
        assert_eq!(verdict("OOM command not allowed", true), Verdict::Stop);
        assert_eq!(verdict("ERR outcome unknown: lost", true), Verdict::Retry);
        assert_eq!(verdict("ERR outcome unknown: lost", false), Verdict::Failed);
        assert_eq!(verdict("ERR Bad data format", true), Verdict::Failed);
    }
}
