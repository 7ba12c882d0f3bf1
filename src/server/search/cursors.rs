//! The cursors of FT.AGGREGATE. A cursor stays on the node that ran the command, and its ID identifies that node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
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
use crate::server::monitoring::memory;
use crate::types::{NodeId, ReadPolicy};

/// A cursor ID is the low 16 bits of the node's ID, followed by this many random bits. It fits in a JavaScript number.
const RANDOM_BITS: u32 = 36;
const CURSORS_MAX: usize = 10_000;
/// A cursor that has been idle for this long may be dropped for the sake of a new one.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// The cursors' share is `maxmemory` divided by this. On a server that evicts, they may use it even if it is not free,
/// because such a server is always full.
const SHARE_DIVISOR: u64 = 16;

fn mark(node: NodeId) -> u64 {
    node.0 & 0xffff
}

/// Returns the total cursor memory up to which a new unsorted cursor holds a snapshot of its rows instead of streaming
/// them.
///
/// The limit leaves room for streaming cursors, and for writes below `maxmemory`.
pub(super) fn snapshots_max_bytes(server: &Server) -> usize {
    let spare_bytes =
        (server.counters.budget.free_bytes() / 2).max(server.limits.memory_max_bytes.load(Relaxed) / SHARE_DIVISOR);
    (Limits::current().memory_bytes / 8 * 7).min(spare_bytes as usize)
}

impl Server {
    /// Drops the longest idle cursors if the process is near `maxmemory`, or above it. Measures the memory itself, so
    /// that it can act before the periodic memory sample makes writes fail.
    pub(in crate::server) fn drop_cursors_for_memory(&self) {
        let (mut cursors, max_bytes) = (self.search.cursors.lock(), self.limits.memory_max_bytes.load(Relaxed));
        if max_bytes == 0 || cursors.0.is_empty() {
            return;
        }
        let (held_bytes, share_bytes) = (cursors.bytes() as u64, max_bytes / SHARE_DIVISOR);
        let room_bytes = max_bytes.saturating_sub(memory::allocator().allocated.saturating_sub(held_bytes));
        let evicts = self.counters.budget.policies().iter().any(|policy| policy.order().is_some());
        // If the data alone exceeds `maxmemory`, dropping cursors would not let writes pass, so they keep their share.
        let least_bytes = if evicts || room_bytes == 0 { share_bytes } else { share_bytes.min(room_bytes / 2) };
        // The most recently read cursor stays as long as it fits and is not abandoned.
        let newest =
            cursors.0.values().max_by_key(|(_, used)| used).filter(|(_, used)| used.elapsed() < ABANDONED_AFTER);
        let newest_bytes = newest.map(|(cursor, _)| cursor.bytes() as u64).filter(|&bytes| bytes < room_bytes);
        let least_bytes = least_bytes.max(newest_bytes.unwrap_or(0));
        cursors.shrink_to(
            CURSORS_MAX,
            room_bytes.saturating_sub(share_bytes).max(least_bytes) as usize,
            Duration::ZERO,
        );
    }
}

pub(super) struct Cursor {
    pub(super) index: Arc<Definition>,
    pub(super) policy: ReadPolicy,
    /// The timeout for each read.
    pub(super) timeout: Duration,
    pub(super) results: Results,
    /// `None` if `results` held all rows from the start.
    pub(super) stream: Option<Stream>,
    pub(super) rows_per_read: usize,
    pub(super) idle_max: Duration,
}

impl Cursor {
    fn bytes(&self) -> usize {
        self.results.bytes() + self.stream.as_ref().map_or(0, Stream::bytes)
    }

    /// Fetches rows until there is at least one more than a read returns, as far as the memory and time limits allow.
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

    /// Reads one page, and returns the reply. The cursor is put back unless it is exhausted, even after an error.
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

/// Executes FT.CURSOR READ or DEL on this node. A cursor is removed from the table while it is read, so concurrent
/// requests do not find it.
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
    /// Returns whether the cursor may be on `node`. In rare cases this is true for several nodes.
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

/// The open cursors by ID, each with the time of its last read.
#[derive(Default)]
pub(super) struct Cursors(BTreeMap<u64, (Cursor, Instant)>);

impl Cursors {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the bytes in which a new unsorted cursor may hold all its rows; 0 once cursors use half of their memory
    /// limit. This leaves room for sorted cursors, which cannot be streamed.
    pub(super) fn room_for_snapshot(&self, max_bytes: usize) -> usize {
        let used_bytes = self.bytes();
        if used_bytes > Limits::current().memory_bytes / 2 { 0 } else { max_bytes.saturating_sub(used_bytes) }
    }

    fn bytes(&self) -> usize {
        self.0.values().map(|it| it.0.bytes()).sum()
    }

    /// Frees the rows that a streaming cursor has read ahead. Called after the first page, because many clients never
    /// request a second.
    pub(super) fn rewind(&mut self, id: u64) {
        if let Some((Cursor { stream: Some(stream), results, .. }, _)) = self.0.get_mut(&id) {
            stream.rewind(results);
        }
    }

    /// Returns the number of open cursors, their limit, and the number for this index.
    pub(super) fn counts(&self, index: u64) -> [usize; 3] {
        [self.len(), CURSORS_MAX, self.0.values().filter(|it| it.0.index.id == index).count()]
    }

    /// Drops the longest idle cursors until the rest are within the limits, but none that was read within `idle_min`.
    fn shrink_to(&mut self, count_max: usize, max_bytes: usize, idle_min: Duration) {
        let mut bytes = self.bytes();
        if self.len() <= count_max && bytes <= max_bytes {
            return;
        }
        let idle = self.0.iter().filter(|(_, (_, used))| used.elapsed() >= idle_min);
        let mut longest_first = BinaryHeap::from_iter(idle.map(|(&id, &(_, used))| Reverse((used, id))));
        while (self.len() > count_max || bytes > max_bytes)
            && let Some(Reverse((_, id))) = longest_first.pop()
        {
            bytes -= self.0.remove(&id).map_or(0, |(cursor, _)| cursor.bytes());
        }
    }

    /// Makes room for a new cursor, and returns an unused ID for it.
    pub(super) fn admit(&mut self, node: NodeId, cursor: &Cursor) -> Result<u64> {
        let max_bytes = Limits::current().memory_bytes;
        if let Some(others_max_bytes) = max_bytes.checked_sub(cursor.bytes()) {
            self.shrink_to(CURSORS_MAX - 1, others_max_bytes, ABANDONED_AFTER);
        }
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

    /// Deletes the cursors that have been idle for too long, or whose index is gone. Returns whether any remain.
    pub(super) fn expire(&mut self, exists: impl Fn(&Definition) -> bool) -> bool {
        self.0.retain(|_, (cursor, used)| used.elapsed() < cursor.idle_max && exists(&cursor.index));
        !self.0.is_empty()
    }
}
