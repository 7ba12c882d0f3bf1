//! The cursors of FT.AGGREGATE. They stay on the node that ran it, and their IDs name that node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::fan_out::FanOut;
use super::messages::CursorRequest;
use super::rounds::{QUICK_ROWS_MAX, Stream, aside};
use crate::clock;
use crate::resp::{Protocol, Reply};
use crate::search::{Definition, Limits, Result, Results, SearchError, invalid};
use crate::server::Server;
use crate::types::{NodeId, ReadPolicy};

/// An ID is the low 16 bits of a node's number above so many random bits, and fits into a JavaScript number.
const RANDOM_BITS: u32 = 36;
const CURSORS_MAX: usize = 10_000;

fn mark(node: NodeId) -> u64 {
    node.0 & 0xffff
}

/// The memory of all cursors up to which an unsorted one is a snapshot. It leaves room for streams, and for writes below `maxmemory`.
/// A cache is always full, so a small share of `maxmemory` is allowed in any case.
pub(super) fn snapshots_max_bytes(server: &Server) -> usize {
    let spare_bytes = (server.counters.budget.free_bytes() / 2).max(server.limits.memory_max_bytes.load(Relaxed) / 16);
    (Limits::current().memory_bytes / 8 * 7).min(spare_bytes as usize)
}

pub(super) struct Cursor {
    pub(super) index: Arc<Definition>,
    pub(super) policy: ReadPolicy,
    /// For each read.
    pub(super) timeout: Duration,
    pub(super) results: Results,
    /// `None` if `results` has had all rows from the start.
    pub(super) stream: Option<Stream>,
    pub(super) rows_per_read: usize,
    pub(super) idle_max: Duration,
}

impl Cursor {
    fn bytes(&self) -> usize {
        self.results.bytes() + self.stream.as_ref().map_or(0, Stream::bytes)
    }

    /// Fetches the rows of a read and one more, as far as memory and time allow.
    async fn fill(&mut self, server: &Arc<Server>) -> Result<()> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        let deadline = clock::instant() + self.timeout;
        let fan_out = FanOut { server, index: &self.index, policy: self.policy, deadline, uncommitted: None };
        let mut bytes = 0;
        while stream.has_more()
            && self.results.count() <= self.rows_per_read
            && bytes < Limits::current().memory_bytes / 2
        {
            let more = match stream.advance(&fan_out).await {
                Err(SearchError::TimedOut) if self.results.count() > 0 => break,
                more => more?,
            };
            bytes += more.bytes();
            self.results.append(more);
        }
        Ok(())
    }

    /// Returns the reply. The cursor is kept unless it has ended, also after an error.
    pub(super) async fn read(mut self, server: &Arc<Server>, request: CursorRequest) -> Result<Vec<u8>> {
        self.rows_per_read = request.count.unwrap_or(self.rows_per_read);
        let (filled, mut out) = (self.fill(server).await, Vec::new());
        let goes_on = self.results.count() > self.rows_per_read || self.stream.as_ref().is_some_and(Stream::has_more);
        if filled.is_ok() {
            let reply = &mut Reply::new(&mut out, if request.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 });
            reply.array(2);
            aside(self.rows_per_read > QUICK_ROWS_MAX, || self.results.write(self.rows_per_read, reply));
            reply.integer(if goes_on { request.id.cast_signed() } else { 0 });
        }
        if goes_on {
            server.search.cursors.lock().0.insert(request.id, (self, clock::instant()));
        }
        filled.map(|()| out)
    }
}

/// Returns the reply. While a cursor is being read, nobody else finds it.
pub(super) async fn serve(server: &Arc<Server>, request: CursorRequest) -> Result<Vec<u8>> {
    let id = request.id;
    let found = server.search.cursors.lock().0.extract_if(id..=id, |_, it| it.0.index.id == request.index).next();
    match found {
        None => request.not_found(),
        Some(_) if request.deletes => Ok(b"+OK\r\n".to_vec()),
        Some((_, (cursor, _))) => cursor.read(server, request).await,
    }
}

impl CursorRequest {
    /// Rarely, it holds for several nodes.
    pub(super) fn may_be_on(&self, node: NodeId) -> bool {
        self.id >> RANDOM_BITS == mark(node)
    }

    pub(super) fn not_found<T>(&self) -> Result<T> {
        invalid(if self.deletes {
            "Cursor does not exist".to_owned()
        } else {
            format!("Cursor not found, id: {}", self.id)
        })
    }
}

/// Each with the time of its last read.
#[derive(Default)]
pub(super) struct Cursors(BTreeMap<u64, (Cursor, Instant)>);

impl Cursors {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Abandoned snapshots must leave room for sorted cursors, which cannot be streamed.
    pub(super) fn room_for_snapshot(&self, max_bytes: usize) -> usize {
        let used_bytes = self.bytes();
        if used_bytes > Limits::current().memory_bytes / 2 { 0 } else { max_bytes.saturating_sub(used_bytes) }
    }

    fn bytes(&self) -> usize {
        self.0.values().map(|it| it.0.bytes()).sum()
    }

    /// Many clients read only the first page, so a stream keeps no rows until the second is asked for.
    pub(super) fn rewind(&mut self, id: u64) {
        if let Some((Cursor { stream: Some(stream), results, .. }, _)) = self.0.get_mut(&id) {
            stream.rewind(results);
        }
    }

    /// The open cursors, the most that there can be, and those of an index.
    pub(super) fn counts(&self, index: u64) -> [usize; 3] {
        [self.len(), CURSORS_MAX, self.0.values().filter(|it| it.0.index.id == index).count()]
    }

    /// Returns the ID for a new cursor.
    pub(super) fn admit(&self, node: NodeId, cursor: &Cursor) -> Result<u64> {
        let max_bytes = Limits::current().memory_bytes;
        if self.len() >= CURSORS_MAX || cursor.bytes() + self.bytes() > max_bytes {
            let mib = max_bytes >> 20;
            return invalid(format!(
                "a node keeps at most {CURSORS_MAX} cursors with {mib} MiB of rows; read or delete some"
            ));
        }
        let mut drawn =
            std::iter::repeat_with(|| mark(node) << RANDOM_BITS | clock::entropy() >> (64 - RANDOM_BITS) | 1);
        Ok(drawn.find(|id| !self.0.contains_key(id)).unwrap_or_default())
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.0.remove(&id);
    }

    /// Ends the idle cursors, and returns whether others are left.
    pub(super) fn expire(&mut self) -> bool {
        self.0.retain(|_, (cursor, used)| used.elapsed() < cursor.idle_max);
        !self.0.is_empty()
    }
}
