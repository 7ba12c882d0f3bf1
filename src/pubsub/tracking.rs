//! Client-side caching: the clients of this node that cache keys, and the other nodes that have such clients.
//!
//! A connection records a key *before* the read is executed, and sends invalidations only *after* its reply. So a write
//! that races with the read costs a needless invalidation at worst.
//!
//! A shard's leader reports changed keys. Every other node with trackers gets all of them through its *feed*, as these
//! records:
//!
//! ```text
//! all keys   0 u8
//! some keys  1 u8 | the writer's tracker u64 | keys: varint | for each: length varint, key
//! a script has read a key  2 u8 | its tracker u64 | length varint, key
//! ```

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::inbox::Inbox;
use super::peer_queue::PeerQueue;
use super::tracked_keys::{KeyReader, TrackedKeys};
use super::tracker::{Tracker, TrackerId, TrackingOptions};
use crate::codec::{DecodeError, Reader, VARINT_MAX_BYTES, push_sized, push_varint};
use crate::limits::TRACKED_KEYS_MAX_BYTES;
use crate::types::prefixes::prefixes_of;

#[derive(Default)]
pub(crate) struct Tracking {
    state: Mutex<State>,
    is_wanted: AtomicBool,
    /// Signalled for each new tracker.
    pub(crate) demand: Notify,
    /// Becomes true once this cluster node has heard from the leaders of all shards, or has timed out waiting for them.
    pub(crate) is_listening: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    trackers: BTreeMap<TrackerId, Arc<Tracker>>,
    keys: TrackedKeys,
    /// `tracking-table-max-keys`; 0 for no limit.
    keys_max: usize,
    prefixes: BTreeMap<Vec<u8>, BTreeMap<TrackerId, Arc<Tracker>>>,
    feeds: Vec<Arc<PeerQueue>>,
}

pub(crate) struct TrackingCounts {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// (Key, client) pairs.
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

impl Tracking {
    pub(crate) fn start(&self, id: TrackerId, inbox: &Arc<Inbox>) -> Arc<Tracker> {
        let tracker = Arc::new(Tracker::new(id, Arc::clone(inbox)));
        let mut state = self.state.lock();
        state.trackers.insert(id, Arc::clone(&tracker));
        self.note_demand(&state);
        self.demand.notify_one();
        tracker
    }

    /// Replaces the options of a tracker. The new prefixes must include its current ones.
    pub(crate) fn configure(&self, tracker: &Arc<Tracker>, options: TrackingOptions) {
        let mut state = self.state.lock();
        for prefix in &options.prefixes {
            state.prefixes.entry(prefix.clone()).or_default().insert(tracker.id, Arc::clone(tracker));
        }
        *tracker.options.lock() = options;
    }

    /// Removes a tracker. Its keys stay in the table until they change or are evicted, or the last tracker is removed.
    pub(crate) fn stop(&self, tracker: &Tracker) {
        let mut state = self.state.lock();
        state.trackers.remove(&tracker.id);
        for prefix in &tracker.options.lock().prefixes {
            let Some(trackers) = state.prefixes.get_mut(prefix) else { continue };
            trackers.remove(&tracker.id);
            if trackers.is_empty() {
                state.prefixes.remove(prefix);
            }
        }
        let _freed_without_the_lock = state.trackers.is_empty().then(|| std::mem::take(&mut state.keys));
        self.note_demand(&state);
        drop(state);
    }

    pub(crate) fn set_feeds(&self, feeds: Vec<Arc<PeerQueue>>) {
        let mut state = self.state.lock();
        state.feeds = feeds;
        self.note_demand(&state);
    }

    fn note_demand(&self, state: &State) {
        self.is_wanted.store(!state.trackers.is_empty() || !state.feeds.is_empty(), Relaxed);
    }

    pub(crate) fn set_keys_max(&self, keys_max: usize) {
        let mut state = self.state.lock();
        state.keys_max = keys_max;
        state.evict();
    }

    pub(crate) fn note_read<'k>(&self, tracker: &Tracker, keys: impl Iterator<Item = &'k [u8]>) {
        let reader = KeyReader { tracker: tracker.id, writes: tracker.writes.load(Relaxed) };
        for key in keys {
            self.state.lock().insert(key, reader);
        }
    }

    /// Records a key that a script is about to read. The script's client may be on any node.
    pub(crate) fn note_script_read(&self, tracker: TrackerId, key: &[u8]) {
        let mut state = self.state.lock();
        if !state.note_script_read(tracker, key) {
            PeerQueue::push_to_all(state.feeds.iter().map(Arc::as_ref), || {
                let mut record = [&[2][..], &tracker.0.to_le_bytes()].concat();
                push_sized(&mut record, key);
                record
            });
        }
    }

    /// Returns whether any local tracker or other node needs invalidations.
    #[inline]
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Relaxed)
    }

    /// Returns whether any local tracker or other node may need an invalidation of this key.
    pub(crate) fn wants(&self, key: &[u8]) -> bool {
        let state = self.state.lock();
        !state.feeds.is_empty() || state.keys.contains(key) || state.prefixes_matching(key).next().is_some()
    }

    pub(crate) fn invalidate(&self, writer: TrackerId, keys: &[&[u8]]) {
        let mut state = self.state.lock();
        PeerQueue::push_to_all(state.feeds.iter().map(Arc::as_ref), || {
            let keys_bytes: usize = keys.iter().map(|key| VARINT_MAX_BYTES + key.len()).sum();
            let mut record = Vec::with_capacity(1 + size_of::<u64>() + VARINT_MAX_BYTES + keys_bytes);
            record.push(1);
            record.extend_from_slice(&writer.0.to_le_bytes());
            push_varint(&mut record, keys.len() as u64);
            keys.iter().for_each(|key| push_sized(&mut record, key));
            record
        });
        if let Some(writer) = state.trackers.get(&writer) {
            writer.holds_pushes.store(true, Relaxed);
        }
        state.invalidate(writer, keys, true);
    }

    /// Notifies the trackers of all nodes that any key may have changed.
    pub(crate) fn invalidate_all(&self) {
        PeerQueue::push_to_all(self.state.lock().feeds.iter().map(Arc::as_ref), || vec![0]);
        self.invalidate_all_here();
    }

    pub(crate) fn invalidate_all_here(&self) {
        let mut state = self.state.lock();
        let _freed_without_the_lock = std::mem::take(&mut state.keys);
        for tracker in state.trackers.values().filter(|tracker| tracker.has_begun.load(Relaxed)) {
            tracker.invalidate(None);
        }
        drop(state);
    }

    /// Applies the records that another node has sent through its feed for this node. Fails if a record is corrupt.
    pub(crate) fn receive(&self, records: &[u8]) -> Result<(), DecodeError> {
        let mut reader = Reader::new(records, "invalidations");
        while reader.remaining() > 0 {
            match reader.u8()? {
                0 => self.invalidate_all_here(),
                1 => {
                    let writer = TrackerId(reader.u64()?);
                    let keys = (0..reader.varint()?).map(|_| reader.sized()).collect::<Result<Vec<_>, _>>()?;
                    self.state.lock().invalidate(writer, &keys, false);
                }
                2 => _ = self.state.lock().note_script_read(TrackerId(reader.u64()?), reader.sized()?),
                _ => return Err(reader.error("an unknown kind of record")),
            }
        }
        Ok(())
    }

    pub(crate) fn counts(&self) -> TrackingCounts {
        let State { trackers, keys, prefixes, .. } = &*self.state.lock();
        TrackingCounts { clients: trackers.len(), keys: keys.len(), items: keys.readers(), prefixes: prefixes.len() }
    }
}

impl State {
    fn insert(&mut self, key: &[u8], reader: KeyReader) {
        self.keys.insert(key, reader, |id| self.trackers.contains_key(&id));
        self.evict();
    }

    /// Returns whether the tracker is on this node.
    fn note_script_read(&mut self, tracker: TrackerId, key: &[u8]) -> bool {
        let is_here = self.trackers.contains_key(&tracker);
        if is_here {
            // With `writes: 0` the client's own writes invalidate the key too: they may execute after this read.
            self.insert(key, KeyReader { tracker, writes: 0 });
        }
        is_here
    }

    fn prefixes_matching<'s>(&'s self, key: &[u8]) -> impl Iterator<Item = &'s [u8]> {
        let matching = prefixes_of(key, move |bound| {
            let floor = self.prefixes.range::<[u8], _>((Unbounded, Included(bound))).next_back();
            floor.map(|(prefix, _)| (prefix.as_slice(), ()))
        });
        matching.map(|(prefix, ())| prefix)
    }

    /// Sends the invalidations for changed keys. `is_local` means that this node executed the write. Only then are the
    /// writer's later reads certain to see it: a forwarded write with an unknown outcome may be executed late.
    fn invalidate(&mut self, writer: TrackerId, keys: &[&[u8]], is_local: bool) {
        let is_deaf = |tracker: &Tracker| tracker.id == writer && tracker.options.lock().no_loop;
        for &key in keys {
            self.keys.retain(key, |reader| {
                let Some(tracker) = self.trackers.get(&reader.tracker) else { return false };
                let reads_behind = is_local && tracker.id == writer && reader.writes == tracker.writes.load(Relaxed);
                // A reader that gets no invalidation must stay in the table, because it may have the key in its cache.
                let stays = reads_behind || is_deaf(tracker);
                if !stays {
                    tracker.invalidate(Some(&[key]));
                }
                stays
            });
        }
        let mut by_prefix = BTreeMap::<&[u8], Vec<&[u8]>>::new();
        for &key in keys {
            self.prefixes_matching(key).for_each(|prefix| by_prefix.entry(prefix).or_default().push(key));
        }
        for (prefix, mut matching) in by_prefix {
            matching.sort_unstable();
            matching.dedup();
            let trackers = self.prefixes[prefix]
                .values()
                .filter(|it| !is_deaf(it) && (is_local || !it.inbox.is_local.load(Relaxed)));
            trackers.for_each(|tracker| tracker.invalidate(Some(&matching)));
        }
    }

    /// Invalidates keys until the table is within its limits.
    fn evict(&mut self) {
        while ((self.keys_max > 0 && self.keys.len() > self.keys_max) || self.keys.key_bytes() > TRACKED_KEYS_MAX_BYTES)
            && let Some(evicted) = self.keys.remove_any()
        {
            let trackers = evicted.readers.iter().filter_map(|reader| self.trackers.get(&reader.tracker));
            trackers.for_each(|tracker| tracker.invalidate(Some(&[&evicted.key])));
        }
    }
}
