//! The cursors of FT.AGGREGATE. Their rows stay on the node that ran it, and their IDs name that node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::clock;
use crate::codec::{Decode, Encode};
use crate::resp::{Protocol, Reply};
use crate::search::{MEMORY_MAX_BYTES, Result, Results, invalid};
use crate::types::NodeId;

/// An ID is the low 16 bits of a node's number above so many random bits, and fits into a JavaScript number.
const RANDOM_BITS: u32 = 36;
const CURSORS_MAX: usize = 10_000;

fn mark(node: NodeId) -> u64 {
    node.0 & 0xffff
}

struct Cursor {
    index: u64,
    results: Results,
    bytes: usize,
    rows_per_read: usize,
    idle_max: Duration,
    used: Instant,
}

/// FT.CURSOR READ or DEL.
#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct CursorRequest {
    pub(super) index: u64,
    pub(super) id: u64,
    pub(super) deletes: bool,
    pub(super) count: Option<usize>,
    pub(super) is_resp3: bool,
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

#[derive(Default)]
pub(super) struct Cursors(BTreeMap<u64, Cursor>);

impl Cursors {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the new cursor's ID.
    pub(super) fn open(
        &mut self,
        node: NodeId,
        index: u64,
        results: Results,
        (rows_per_read, idle_max): (usize, Duration),
    ) -> Result<u64> {
        let bytes = results.bytes();
        if self.len() >= CURSORS_MAX || bytes + self.0.values().map(|it| it.bytes).sum::<usize>() > MEMORY_MAX_BYTES {
            let mib = MEMORY_MAX_BYTES >> 20;
            return invalid(format!(
                "a node keeps at most {CURSORS_MAX} cursors with {mib} MiB of rows; read or delete some"
            ));
        }
        let mut drawn =
            std::iter::repeat_with(|| mark(node) << RANDOM_BITS | clock::entropy() >> (64 - RANDOM_BITS) | 1);
        let id = drawn.find(|id| !self.0.contains_key(id)).unwrap_or_default();
        self.0.insert(id, Cursor { index, results, bytes, rows_per_read, idle_max, used: clock::instant() });
        Ok(id)
    }

    /// Returns the reply.
    pub(super) fn serve(&mut self, request: CursorRequest) -> Result<Vec<u8>> {
        let Some(cursor) = self.0.get_mut(&request.id).filter(|it| it.index == request.index) else {
            return request.not_found();
        };
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, if request.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 });
        if request.deletes {
            reply.ok();
        } else {
            (cursor.rows_per_read, cursor.used) = (request.count.unwrap_or(cursor.rows_per_read), clock::instant());
            reply.array(2);
            cursor.results.write(cursor.rows_per_read, &mut reply);
            reply.integer(if cursor.results.is_empty() { 0 } else { request.id.cast_signed() });
        }
        if request.deletes || cursor.results.is_empty() {
            self.0.remove(&request.id);
        }
        Ok(out)
    }

    /// Ends the idle cursors, and returns whether others are left.
    pub(super) fn expire(&mut self) -> bool {
        self.0.retain(|_, cursor| cursor.used.elapsed() < cursor.idle_max);
        !self.0.is_empty()
    }
}
