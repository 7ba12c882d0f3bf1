//! Trimming: removes the oldest entries of a stream.

use super::{NodeMark, StreamHead};
use crate::storage::{EncodingSettings, StorageResult};
use crate::types::StreamId;

/// Default LIMIT of an approximate trim if `stream-node-max-entries` is 0.
const LIMIT_DEFAULT: u64 = 10_000;
/// Upper bound for the default LIMIT.
const LIMIT_MAX: u64 = 1_000_000;
/// The default LIMIT is this many times `stream-node-max-entries`.
const LIMIT_NODES: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// Keep the newest entries, up to this number (`MAXLEN`).
    MaxLen(u64),
    /// Keep the entries with at least this ID (`MINID`).
    MinId(StreamId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    pub threshold: Threshold,
    /// Remove whole nodes only (`~`).
    pub approximate: bool,
    /// Maximum number of entries that an approximate trim removes. 0 means no limit, and `None` Redis's default.
    pub limit: Option<u64>,
}

impl Trim {
    /// Returns the maximum number of entries to remove, or `None` for no limit.
    pub fn limit(&self, settings: &EncodingSettings) -> Option<u64> {
        if !self.approximate {
            return None;
        }
        let limit = self.limit.unwrap_or_else(|| match settings.stream_node_max_entries as u64 {
            0 => LIMIT_DEFAULT,
            entries => entries.saturating_mul(LIMIT_NODES).min(LIMIT_MAX),
        });
        (limit > 0).then_some(limit)
    }
}

pub(in crate::storage) trait TrimSteps {
    /// Returns the current length and counters. The first ID may be stale during a trim.
    fn trimmed_head(&self) -> StreamHead;
    fn first_node(&mut self) -> StorageResult<Option<NodeMark>>;
    fn drop_first_node(&mut self, node: &NodeMark) -> StorageResult<()>;
    /// Removes entries of the first node until the threshold is met. Returns their number.
    fn trim_first_node(&mut self, node: &NodeMark, threshold: Threshold) -> StorageResult<u64>;
}

/// Trims a stream as Redis does, and returns the number of entries removed. The caller must update the first ID.
pub(in crate::storage) fn run(
    stream: &mut impl TrimSteps,
    trim: &Trim,
    settings: &EncodingSettings,
) -> StorageResult<u64> {
    let limit = trim.limit(settings);
    let mut removed = 0;
    loop {
        let len = stream.trimmed_head().len;
        if matches!(trim.threshold, Threshold::MaxLen(max) if len <= max) {
            break;
        }
        let Some(node) = stream.first_node()? else { break };
        let live = u64::from(node.live);
        if limit.is_some_and(|limit| removed + live > limit) {
            break;
        }
        let whole = match trim.threshold {
            Threshold::MaxLen(max) => len - live >= max,
            Threshold::MinId(min) => node.last < min,
        };
        if whole {
            stream.drop_first_node(&node)?;
            removed += live;
            continue;
        }
        if !trim.approximate {
            removed += stream.trim_first_node(&node, trim.threshold)?;
        }
        break;
    }
    Ok(removed)
}
