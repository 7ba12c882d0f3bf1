//! How far the archive has got. Nodes merge what they know, so none of it needs the metadata. Pure.
//!
//! Every value states a fact about objects that are in the archive, and only grows. What a restart forgets is found again by
//! listing, or uploaded again.

use std::collections::VecDeque;

use super::record::Record;
use crate::backup::{ChainId, Mark};
use crate::codec::{Decode, Encode};
use crate::ordered::VecMap;
use crate::types::{LogIndex, ShardId, UnixMs};

/// The most marks that wait for their segments. Beyond that every second one is forgotten.
const PENDING_MAX: usize = 256;

/// An image that is in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ImageDone {
    /// The last entry that it contains.
    pub index: LogIndex,
    /// Its size.
    pub bytes: u64,
}

/// The progress of one chain and of its running full backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Progress {
    pub(super) chain: Option<ChainId>,
    /// By shard, the last entry to which it can be restored.
    pub(super) archived: VecMap<ShardId, LogIndex>,
    /// The time of the newest mark that all segments reach.
    pub(super) reached: Option<UnixMs>,
    /// The ID of the full backup to which `images` belong.
    pub(super) full: Option<UnixMs>,
    pub(super) images: VecMap<ShardId, ImageDone>,
}

/// A mark, as far as progress is concerned.
pub(super) struct Point {
    pub(super) time: UnixMs,
    pub(super) indexes: Vec<(ShardId, LogIndex)>,
}

/// The uploaded marks that the segments do not reach yet, oldest first.
#[derive(Default)]
pub(super) struct Pending(VecDeque<Point>);

impl Point {
    pub(super) fn of(mark: &Mark) -> Self {
        Self { time: mark.time, indexes: mark.shards.iter().map(|(shard, entry)| (*shard, entry.index)).collect() }
    }
}

impl Progress {
    /// Forgets what belongs to another chain or full backup than the record's.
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

    /// Of two images by successive leaders the later one counts, since the segments may begin only there.
    pub(super) fn note_image(&mut self, shard: ShardId, image: ImageDone) {
        self.images.entry(shard).and_modify(|known| *known = image.max(*known)).or_insert(image);
    }

    /// Adds what another node knows about the same chain.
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

    /// Whether the segments of all shards reach a mark.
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

    /// Moves the marks that are reached into `progress`.
    pub(super) fn settle(&mut self, progress: &mut Progress) {
        if let Some(newest) = self.0.iter().rposition(|point| progress.reaches(point)) {
            progress.reached = progress.reached.max(self.0.drain(..=newest).next_back().map(|point| point.time));
        }
    }
}
