//! The queue of marks that wait for their upload. Does no I/O.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::agreement::Positions;
use crate::backup::{ChainId, Label};
use crate::ordered::IntoTree;
use crate::types::{NodeId, UnixMs};

/// Limit on the total number of shard positions in the waiting marks. `WAITING_MIN` marks may wait regardless.
const WAITING_POSITIONS_MAX: usize = 32 * 1024;
const WAITING_MIN: usize = 16;
/// Limit on the size of the users, functions, scripts and settings in waiting marks, once `WAITING_MIN` marks wait.
const WAITING_META_MAX_BYTES: usize = 32 << 20;
/// Limit on the marks that wait for a label.
const OFFERS_MAX: usize = 64;
/// How long a cluster client may take to send its flush to every primary.
const FAN_OUT_MS: i64 = 5000;

/// A mark whose `meta` object may not be in the archive yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Taken {
    pub(super) chain: ChainId,
    pub(super) time: UnixMs,
    pub(super) label: Option<Label>,
    pub(super) shards: Positions,
    pub(super) meta: Arc<Vec<u8>>,
}

impl Taken {
    fn has_state_of(&self, other: &Self) -> bool {
        (self.chain, &self.shards, &self.meta) == (other.chain, &other.shards, &other.meta)
    }
}

/// The flushes that one cluster client sends to the primaries.
struct FanOut {
    label: Label,
    began: UnixMs,
    nodes: BTreeSet<NodeId>,
}

#[derive(Default)]
pub(super) struct Outbox {
    waiting: Vec<Taken>,
    /// The newest mark that is in the archive.
    uploaded: Option<Taken>,
    offers: VecDeque<Taken>,
    /// The offer that precedes each client's last possible flush, by the client's address.
    reserved: VecDeque<(String, UnixMs)>,
    fan_out: Option<FanOut>,
}

impl Outbox {
    /// Adds a periodic mark, unless it repeats the last one. Returns true if the archive already has its state.
    pub(super) fn add_periodic(&mut self, mark: &Taken) -> bool {
        if !self.waiting.last().or(self.uploaded.as_ref()).is_some_and(|last| last.has_state_of(mark)) {
            self.add(mark.clone());
        }
        self.waiting.is_empty()
    }

    /// Returns whether the newest mark in the archive has the state of `mark`, and no mark is waiting.
    pub(super) fn is_uploaded(&self, mark: &Taken) -> bool {
        self.waiting.is_empty() && self.uploaded.as_ref().is_some_and(|last| last.has_state_of(mark))
    }

    /// Adds a mark. If too many are waiting, drops every second one, sparing labelled marks as long as possible.
    fn add(&mut self, mark: Taken) {
        let most = (WAITING_POSITIONS_MAX / mark.shards.len().max(1)).max(WAITING_MIN);
        let has_new_meta = self.waiting.last().is_some_and(|last| !Arc::ptr_eq(&last.meta, &mark.meta));
        let is_heavy = has_new_meta && self.waiting.len() >= WAITING_MIN && self.meta_bytes() > WAITING_META_MAX_BYTES;
        if self.waiting.len() >= most || is_heavy {
            let (mut is_odd, has_plain) = (false, self.waiting.iter().filter(|it| it.label.is_none()).count() > 1);
            self.waiting.retain(|it| {
                let may_go = it.label.is_none() || !has_plain;
                is_odd ^= may_go;
                !may_go || is_odd
            });
        }
        let place = self.waiting.partition_point(|other| other.time <= mark.time);
        self.waiting.insert(place, mark);
    }

    /// Returns the size of the waiting marks' `meta`. An allocation that successive marks share counts once.
    fn meta_bytes(&self) -> usize {
        self.waiting.chunk_by(|one, next| Arc::ptr_eq(&one.meta, &next.meta)).map(|run| run[0].meta.len()).sum()
    }

    /// Remembers a mark that was taken for a flush. It is uploaded only if the client's node then labels it.
    pub(super) fn offer(&mut self, mark: Taken) {
        if self.offers.back().is_none_or(|last| last.time != mark.time) {
            self.offers.drain(..(self.offers.len() + 1).saturating_sub(OFFERS_MAX));
            self.offers.push_back(mark);
        }
    }

    /// Remembers that an offered mark precedes a client's request, which may or may not flush.
    pub(super) fn reserve(&mut self, client: String, time: UnixMs) {
        self.reserved.retain(|(other, _)| *other != client);
        self.reserved.drain(..(self.reserved.len() + 1).saturating_sub(OFFERS_MAX));
        self.reserved.push_back((client, time));
    }

    pub(super) fn take_reserved(&mut self, client: &str) -> Option<UnixMs> {
        let place = self.reserved.iter().position(|(other, _)| other == client)?;
        self.reserved.remove(place).map(|(_, time)| time)
    }

    /// Labels an offered mark and queues it for upload. `primary` is set to the client's node if the client may send
    /// its flush to every primary. Only the first mark of such a series precedes all flushes, so only it is labelled.
    /// Returns the time of the labelled mark, or `None` if the offer is gone.
    pub(super) fn label(&mut self, time: UnixMs, label: Label, primary: Option<NodeId>) -> Option<UnixMs> {
        let mark = self.offers.iter().find(|mark| mark.time == time).cloned()?;
        if let (Some(node), Some(series)) = (primary, &mut self.fan_out)
            && series.label == label
            && time.0 - series.began.0 < FAN_OUT_MS
            && series.nodes.insert(node)
        {
            return Some(series.began);
        }
        self.fan_out = primary.map(|node| FanOut { label: label.clone(), began: time, nodes: [node].into_set() });
        self.add(Taken { label: Some(label), ..mark });
        Some(time)
    }

    pub(super) fn has_labelled(&self) -> bool {
        self.waiting.iter().any(|mark| mark.label.is_some())
    }

    /// Returns the waiting marks of the current chain, oldest first, and drops the others.
    pub(super) fn batch(&mut self, chain: ChainId) -> Vec<Taken> {
        self.waiting.retain(|mark| mark.chain == chain);
        self.waiting.clone()
    }

    /// Removes the marks of a batch that has been uploaded.
    pub(super) fn note_uploaded(&mut self, batch: &[Taken]) {
        self.waiting.retain(|mark| {
            let from = batch.partition_point(|other| other.time < mark.time);
            !batch[from..].iter().take_while(|other| other.time == mark.time).any(|other| other.label == mark.label)
        });
        let newest = batch.last().filter(|last| self.uploaded.as_ref().is_none_or(|known| known.time <= last.time));
        self.uploaded = newest.cloned().or(self.uploaded.take());
    }

    /// Forgets the last uploaded mark, which another coordinator may delete or supersede.
    pub(super) fn forget_uploaded(&mut self) {
        self.uploaded = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::EntryId;
    use crate::types::{LogIndex, ShardId};

    const CHAIN: ChainId = ChainId(1);

    fn mark(time: i64, index: u64) -> Taken {
        let shards = (1..=1024).map(|shard| (ShardId(shard), EntryId { term: 1, node: 1, index: LogIndex(index) }));
        Taken { chain: CHAIN, time: UnixMs(time), label: None, shards: shards.collect(), meta: Arc::default() }
    }

    fn flush() -> Label {
        Label::BeforeFlush { command: "FLUSHALL".to_owned(), user: "default".to_owned() }
    }

    fn times(outbox: &mut Outbox) -> Vec<i64> {
        outbox.batch(CHAIN).iter().map(|mark| mark.time.0).collect()
    }

    #[test]
    fn an_idle_mark_is_current_once_its_state_is_uploaded() {
        let mut outbox = Outbox::default();
        assert!(!outbox.add_periodic(&mark(1, 5)) && !outbox.add_periodic(&mark(2, 5)));
        assert_eq!(times(&mut outbox), [1]);
        let batch = outbox.batch(CHAIN);
        outbox.note_uploaded(&batch);
        assert!(outbox.add_periodic(&mark(3, 5)));
        assert!(!outbox.add_periodic(&Taken { meta: Arc::new(vec![1]), ..mark(4, 5) }));
        assert!(!outbox.add_periodic(&mark(5, 5)));
        outbox.note_uploaded(&batch);
        assert_eq!(times(&mut outbox), [4, 5]);
    }

    #[test]
    fn waiting_marks_are_bounded_and_keep_their_labels() {
        let mut outbox = Outbox::default();
        outbox.add_periodic(&mark(0, 0));
        outbox.offer(mark(1, 1));
        outbox.label(UnixMs(1), flush(), None);
        (2..100).for_each(|at| assert!(!outbox.add_periodic(&mark(at, at as u64))));
        let left = times(&mut outbox);
        assert!(left.len() <= 32 && left.contains(&1) && left.ends_with(&[99]), "{left:?}");
    }

    #[test]
    fn a_flush_on_each_primary_is_labelled_once() {
        let mut outbox = Outbox::default();
        for (time, node) in [(1, 1), (2, 2), (3, 3), (4, 1), (5, 2), (9000, 3)] {
            outbox.offer(mark(time, time as u64));
            outbox.label(UnixMs(time), flush(), Some(NodeId(node)));
        }
        outbox.label(UnixMs(77), flush(), None);
        assert_eq!(times(&mut outbox), [1, 4, 9000]);
    }
}
