//! What a node knows about another node's stream of records, to judge whether that stream was cut short.

use std::time::Duration;

use tokio::time::Instant;

use super::{Gap, Missed};
use crate::types::NodeId;

/// A node with subscribers gets a chunk from every running node within this time.
const CHUNK_INTERVAL_MAX: Duration = Duration::from_millis(1500);

#[derive(Clone, Default)]
pub(crate) struct Sender {
    /// The ID of the process that sent the latest chunk.
    pub(crate) process: Option<u64>,
    /// The number of chunks received from all of the node's processes.
    pub(crate) chunks: u64,
    /// The number of messages among them, without keyspace notifications.
    pub(crate) messages: u64,
    /// The process has sent all its messages and is shutting down.
    pub(crate) has_left: bool,
    /// The number of the node's earlier processes that ended without `has_left`.
    pub(crate) crashes: u64,
    /// The notifications that the last of these may not have sent. Its end may be noticed much later.
    pub(crate) crash_gap: Option<Gap>,
    chunk_at: Option<Instant>,
    /// The nodes for which the process holds counted messages that they have not confirmed.
    pub(super) late_nodes: Vec<NodeId>,
}

impl Sender {
    /// Records a chunk. If it is from a new process, returns the late nodes of the previous one.
    pub(super) fn note_chunk(&mut self, process: u64) -> Vec<NodeId> {
        self.chunks += 1;
        let now = Instant::now();
        let ended_by = self.chunk_at.replace(now).map_or(now, |before| now.min(before + CHUNK_INTERVAL_MAX));
        if self.process.replace(process).is_none_or(|before| before == process) {
            return Vec::new();
        }
        if !std::mem::take(&mut self.has_left) {
            self.crashes += 1;
            self.crash_gap = Some(Gap { missed: Missed::Events, until: ended_by });
        }
        std::mem::take(&mut self.late_nodes)
    }

    pub(super) fn note_late(&mut self, node: NodeId, is_late: bool) {
        self.late_nodes.retain(|&other| other != node);
        self.late_nodes.extend(is_late.then_some(node));
    }
}
