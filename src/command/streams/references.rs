//! Removing entries that groups may refer to: KEEPREF, DELREF and ACKED.

use crate::command::effects::{request, word};
use crate::storage::StorageResult;
use crate::storage::streams::{GroupId, IdRange, StreamEdit, Threshold, Trim};
use crate::types::StreamId;

/// A trim reads at most so many ids at a time.
const TRIM_STEP_ENTRIES: u64 = 256;

/// The treatment of the groups' references to an entry that is to be removed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum References {
    /// The entry goes and stays pending.
    #[default]
    Keep,
    /// The entry goes, also from all pending lists.
    Delete,
    /// The entry goes only if all groups have read and acknowledged it.
    Acknowledged,
}

impl References {
    const WORDS: [(&str, Self); 3] = [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Acknowledged)];

    /// The effect of a trim that has left so many entries. An approximate trim would depend on the replica's nodes.
    pub(super) fn trim_effect(self, key: &[u8], len: u64) -> Vec<u8> {
        let len = word(len);
        let mut args = vec![b"XTRIM", key, b"MAXLEN", &len];
        // Redis 7 does not know the word for the default.
        args.extend(
            Self::WORDS.iter().filter(|(_, it)| *it == self && self != Self::Keep).map(|(name, _)| name.as_bytes()),
        );
        request(&args)
    }

    /// The treatment that a word asks for.
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        Self::WORDS.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, found)| found)
    }
}

/// Removes entries of one stream.
pub(super) struct Remover {
    references: References,
    groups: Vec<GroupId>,
    /// No entry behind this one may go.
    last_removable: StreamId,
    /// Entries that it has removed.
    pub(super) removed: u64,
    /// Pending entries that it has removed.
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

    /// Removes an entry and answers whether it was there; `None` if a group still needs it.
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

/// Trims a stream; answers how many entries were removed. `limit` is [`Trim::limit`].
pub(super) fn trim(
    stream: &mut dyn StreamEdit,
    trim: &Trim,
    limit: Option<u64>,
    references: References,
) -> StorageResult<u64> {
    if references == References::Keep {
        return stream.trim(trim);
    }
    let (head, mut remover) = (stream.head(), Remover::new(stream, references)?);
    let (surplus, end) = match trim.threshold {
        Threshold::MaxLen(len) => (head.len.saturating_sub(len), StreamId::MAX),
        Threshold::MinId(id) => (head.len, id.previous().unwrap_or(StreamId::MIN)),
    };
    let (wanted, end) = (surplus.min(limit.unwrap_or(u64::MAX)), end.min(remover.last_removable));
    let mut next = Some(head.first);
    while let Some(start) = next.filter(|_| remover.removed < wanted) {
        let (mut ids, step) = (Vec::new(), TRIM_STEP_ENTRIES.min(wanted - remover.removed));
        stream.entries(IdRange { start, end }, false, &mut |id, _| {
            ids.push(id);
            (ids.len() as u64) < step
        })?;
        next = ids.last().and_then(|id| id.next());
        for id in ids {
            remover.remove(stream, id)?;
        }
    }
    if remover.removed > 0 {
        // Trimmed entries do not count as deleted.
        stream.set_counters(head.last, head.added, head.max_deleted)?;
    }
    Ok(remover.removed)
}
