//! Removal of entries that consumer groups may still refer to: KEEPREF, DELREF and ACKED.

use crate::command::effects::{request, word};
use crate::level::Level;
use crate::storage::StorageResult;
use crate::storage::streams::{GroupId, IdRange, StreamEdit, StreamView, Threshold, Trim};
use crate::types::StreamId;

/// Below feature level 5, a trim reads at most this many IDs at a time.
const TRIM_STEP_ENTRIES: u64 = 256;

/// How to handle consumer groups' references to an entry that is being removed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum References {
    /// Remove the entry, but leave it in the pending lists.
    #[default]
    Keep,
    /// Remove the entry from the stream and from all pending lists.
    Delete,
    /// Remove the entry only if all groups have read and acknowledged it.
    Acknowledged,
}

impl References {
    const WORDS: [(&str, Self); 3] = [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Acknowledged)];

    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        Self::WORDS.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, found)| found)
    }
}

pub(super) struct Remover {
    references: References,
    groups: Vec<GroupId>,
    /// Entries with a greater ID must not be removed.
    last_removable: StreamId,
    pub(super) removed: u64,
    /// The number of entries removed from pending lists.
    pub(super) released: u64,
}

impl Remover {
    pub(super) fn new(stream: &dyn StreamEdit, references: References) -> StorageResult<Self> {
        let (mut groups, mut last_removable) = (Vec::new(), StreamId::MAX);
        if references != References::Keep {
            stream.groups(&mut |_, group, head| {
                groups.push(group);
                if references == References::Acknowledged {
                    last_removable = last_removable.min(head.last);
                }
                true
            })?;
        }
        Ok(Self { references, groups, last_removable, removed: 0, released: 0 })
    }

    /// Removes an entry and returns whether it existed. Returns `None` if a group still needs it.
    pub(super) fn remove(&mut self, stream: &mut dyn StreamEdit, id: StreamId) -> StorageResult<Option<bool>> {
        if id > self.last_removable {
            return Ok(None);
        }
        for &group in &self.groups {
            if self.references == References::Delete {
                self.released += u64::from(stream.remove_pending(group, id)?);
            } else if stream.pending_entry(group, id)?.is_some() {
                return Ok(None);
            }
        }
        let was_there = stream.remove(id)?;
        self.removed += u64::from(was_there);
        Ok(Some(was_there))
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Trimmed {
    pub(super) removed: u64,
    left: u64,
    /// The last removed ID. `None` if nothing was removed, and with KEEPREF, for which `effect` needs only `left`.
    last: Option<StreamId>,
}

impl Trimmed {
    /// Returns an exact XTRIM that removes the same entries on a Redis replica, whose stream nodes may be different.
    pub(super) fn effect(&self, key: &[u8], references: References) -> Vec<u8> {
        let (strategy, threshold): (&[u8], _) = match self.last.and_then(StreamId::next) {
            Some(end) => (b"MINID", word(end)),
            None => (b"MAXLEN", word(self.left)),
        };
        let mut args = vec![b"XTRIM", key, strategy, &threshold];
        // Omit the default, KEEPREF, which Redis 7 does not support.
        let words = References::WORDS.iter().filter(|(_, it)| *it == references && references != References::Keep);
        args.extend(words.map(|(name, _)| name.as_bytes()));
        request(&args)
    }
}

/// Trims a stream, removing at most `limit` entries. `limit` must come from [`Trim::limit`].
pub(super) fn trim(
    stream: &mut dyn StreamEdit,
    trim: &Trim,
    limit: Option<u64>,
    references: References,
    level: Level,
) -> StorageResult<Trimmed> {
    if references == References::Keep {
        let removed = stream.trim(trim)?;
        return Ok(Trimmed { removed, left: stream.head().len, last: None });
    }
    let (head, mut remover) = (stream.head(), Remover::new(stream, references)?);
    let (surplus, end) = match trim.threshold {
        Threshold::MaxLen(len) => (head.len.saturating_sub(len), StreamId::MAX),
        Threshold::MinId(id) => (head.len, id.previous().unwrap_or(StreamId::MIN)),
    };
    let (limit, end) = (limit.unwrap_or(u64::MAX), end.min(remover.last_removable));
    let wanted = surplus.min(limit);
    let (mut next, mut last) = (Some(head.first), None);
    while let Some(start) = next.filter(|_| remover.removed < wanted) {
        let (mut step, mut is_final) = (TRIM_STEP_ENTRIES.min(wanted - remover.removed), false);
        if level >= Level::REDIS_8 {
            // Redis trims node by node. It does not start a node that would exceed the limit, and stops after the first
            // node that has more entries than are left to trim.
            let Some(&first) = ids(&*stream, IdRange { start, end }, 1)?.first() else { break };
            step = stream.node(first)?.map_or(1, |node| node.live.into());
            if remover.removed + step > limit {
                break;
            }
            is_final = remover.removed + step > surplus;
        }
        let found = ids(&*stream, IdRange { start, end }, step)?;
        next = found.last().and_then(|id| id.next()).filter(|_| !is_final);
        for id in found {
            if remover.removed < wanted && remover.remove(stream, id)?.is_some() {
                last = Some(id);
            }
        }
    }
    if remover.removed > 0 {
        // Restore the counters, because trimming must not raise `max-deleted-entry-id`.
        stream.set_counters(head.last, head.added, head.max_deleted)?;
    }
    Ok(Trimmed { removed: remover.removed, left: stream.head().len, last })
}

/// Returns the first `count` IDs of a range. `count` must not be zero.
fn ids(stream: &dyn StreamView, range: IdRange, count: u64) -> StorageResult<Vec<StreamId>> {
    let mut ids = Vec::new();
    stream.entries(range, false, &mut |id, _| {
        ids.push(id);
        (ids.len() as u64) < count
    })?;
    Ok(ids)
}
