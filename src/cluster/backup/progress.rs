//! The upload progress of the archive, as pure data. Nodes merge their copies, so none of it is in the metadata.
//!
//! Every value is a fact about objects in the archive, and only grows. After a restart it is recovered by listing, or
//! the objects are uploaded again.

use std::collections::VecDeque;

use super::record::Record;
use crate::backup::{ChainId, Mark};
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::types::{LogIndex, ShardId, UnixMs};

/// Limit on the marks that wait for their segments. At the limit, every second one is dropped.
const PENDING_MAX: usize = 256;

/// An image that is in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct ImageDone {
    /// The last entry that the image contains.
    pub(crate) index: LogIndex,
    pub(crate) bytes: u64,
}

/// The progress of one chain and of its running full backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Progress {
    pub(super) chain: Option<ChainId>,
    /// For each shard, the last entry to which it can be restored.
    pub(super) archived: VecMap<ShardId, LogIndex>,
    /// The time of the newest mark that all segments reach.
    pub(super) reached: Option<UnixMs>,
    /// The ID of the full backup to which `images` belong.
    pub(super) full: Option<UnixMs>,
    pub(super) images: VecMap<ShardId, ImageDone>,
}

/// A mark's time and log indexes.
pub(super) struct Point {
    pub(super) time: UnixMs,
    pub(super) indexes: Vec<(ShardId, LogIndex)>,
}

/// The uploaded marks that the segments do not reach yet. They are not sorted by time: a mark that repeats the archived
/// state needs no upload, and can overtake an older one.
#[derive(Default)]
pub(super) struct Pending(VecDeque<Point>);

impl Point {
    pub(super) fn of(mark: &Mark) -> Self {
        Self { time: mark.time, indexes: mark.shards.iter().map(|(shard, entry)| (*shard, entry.index)).collect() }
    }
}

impl Progress {
    /// Resets the progress of a chain or full backup that is no longer the record's.
    pub(super) fn follow(&mut self, record: Option<&Record>) {
        let (chain, full) = (record.and_then(Record::chain_id), record.and_then(|it| Some(it.running?.started)));
        if self.chain != chain {
            *self = Self { chain, ..Self::default() };
        }
        if self.full != full {
            (self.full, self.images) = (full, VecMap::new());
        }
    }

    pub(super) fn note_archived(&mut self, shard: ShardId, index: LogIndex) {
        self.archived.entry(shard).and_modify(|known| *known = index.max(*known)).or_insert(index);
    }

    /// Of two images by successive leaders, keeps the later one, since the segments may begin only after that image.
    pub(super) fn note_image(&mut self, shard: ShardId, image: ImageDone) {
        self.images.entry(shard).and_modify(|known| *known = image.max(*known)).or_insert(image);
    }

    /// Merges another node's progress, if it is for the same chain.
    pub(super) fn merge(&mut self, other: &Self) {
        if self.chain != other.chain {
            return;
        }
        other.archived.iter().for_each(|(shard, index)| self.note_archived(*shard, *index));
        self.reached = self.reached.max(other.reached);
        if self.full == other.full {
            other.images.iter().for_each(|(shard, image)| self.note_image(*shard, *image));
        }
    }

    /// Returns whether the segments of all shards reach a mark.
    pub(super) fn reaches(&self, point: &Point) -> bool {
        point.indexes.iter().all(|(shard, index)| self.archived.get(shard).is_some_and(|archived| archived >= index))
    }
}

impl Pending {
    pub(super) fn push(&mut self, point: Point) {
        if self.0.len() >= PENDING_MAX {
            self.0 = std::mem::take(&mut self.0).into_iter().step_by(2).collect();
        }
        self.0.push_back(point);
    }

    /// Advances `progress.reached` to the newest mark that the segments reach, and removes the marks up to it.
    pub(super) fn settle(&mut self, progress: &mut Progress) {
        let newest = self.0.iter().filter(|point| progress.reaches(point)).map(|point| point.time).max();
        progress.reached = progress.reached.max(newest);
        self.0.retain(|point| Some(point.time) > progress.reached);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_reached_mark_counts_in_any_order_of_arrival() {
        let (mut pending, mut progress) = (Pending::default(), Progress::default());
        for (time, index) in [(10, 5), (30, 5), (40, 6), (20, 5)] {
            pending.push(Point { time: UnixMs(time), indexes: vec![(ShardId(1), LogIndex(index))] });
        }
        for (archived, reached) in [(4, None), (5, Some(30)), (6, Some(40))] {
            progress.note_archived(ShardId(1), LogIndex(archived));
            pending.settle(&mut progress);
            assert_eq!(progress.reached, reached.map(UnixMs));
        }
        assert!(pending.0.is_empty());
    }
}
