//! A shard outside a server, used for restores. It has no raft group and no tasks, and its time is that of its last
//! entry.
//!
//! Entries go through the same state machine as on a follower. The files are temporary and never fsynced.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::apply::Machine;
use super::locks::Step;
use super::log_entry::{Encoder, HEADER_BYTES, Header, ROWS_OF, settings_of};
use super::queue::Settings;
use super::resolution::{Share, Standing};
use super::scripts::slow_scripts::SlowScripts;
use super::{Shard, ShardImage, ShardOptions, snapshot};
use crate::command::Shared;
use crate::command::events::EventFilter;
use crate::level::Level;
use crate::limits::{BULK_MAX_BYTES_DEFAULT, DATABASES_MAX};
use crate::raft::{FsyncPolicy, LogOptions, SharedLog, SnapshotJob, StateMachine};
use crate::storage::digest::{Digest, digest_store};
use crate::storage::rows::RowOptions;
use crate::storage::{EncodingSettings, EngineKind, KeyspaceRules};
use crate::types::{Db, LogIndex, NodeId, ShardId, SlotSet};

/// The parameters that are needed, besides a snapshot and the log, to recreate a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub id: ShardId,
    /// The slots that the shard owned when it was created.
    pub first_slots: SlotSet,
    /// See [`Shared::one_shard`].
    pub one_shard: bool,
    pub(crate) in_cluster: bool,
    pub databases: u16,
}

/// A shard that only applies the entries that it is given. Every method blocks, and scripts need a stack of
/// [`THREAD_STACK_BYTES`](crate::limits::THREAD_STACK_BYTES).
pub(crate) struct OfflineShard {
    machine: Machine,
    shard: Arc<Shard>,
    term: u64,
}

impl OfflineShard {
    /// Opens a shard in an empty directory from the body of a self-contained snapshot whose last entry is `(term,
    /// index)`.
    pub(crate) fn open(dir: &Path, origin: &Origin, (term, index): (u64, LogIndex), body: &Path) -> io::Result<Self> {
        let log = LogOptions { has_threads: false, ..LogOptions::new(FsyncPolicy::Memory) };
        let options = ShardOptions {
            id: origin.id,
            node: NodeId(0),
            dir: dir.to_owned(),
            log: SharedLog::open(&dir.join("log"), log).map_err(io::Error::other)?,
            // A placeholder: the snapshot contains the real rules.
            rules: Arc::new(KeyspaceRules::new(EngineKind::Hash, Vec::new())),
            first_slots: origin.first_slots.clone(),
            encoding: EncodingSettings::DEFAULT,
            rows: RowOptions { durable: false, ..RowOptions::default() },
            shared: Shared {
                clock_step: crate::clock::step(),
                databases: origin.databases,
                bulk_max_bytes: BULK_MAX_BYTES_DEFAULT,
                one_shard: origin.one_shard,
                events: EventFilter::OFF,
            },
            snapshot_log_bytes: u64::MAX,
            snapshot_log_entries: u64::MAX,
            counters: Arc::default(),
            pubsub: Arc::default(),
            cluster: None,
        };
        let shard = Shard::assemble(&options, SlowScripts::all_finished(dir), LogIndex(0)).map_err(io::Error::other)?;
        if origin.in_cluster {
            shard.store.write().join_cluster();
        }
        let mut machine = Machine::new(Arc::clone(&shard));
        machine.restore(index, term, body, 0)?;
        Ok(Self { machine, shard, term })
    }

    #[cfg(test)]
    pub(crate) fn last(&self) -> (u64, LogIndex) {
        (self.term, self.shard.applied_index())
    }

    /// Applies the next entry. `payload` is `None` for raft's internal entries. After an error the shard is unusable.
    pub(crate) fn apply(&mut self, term: u64, payload: Option<&Bytes>) -> io::Result<()> {
        let index = LogIndex(self.shard.applied_index().0 + 1);
        if let Some(payload) = payload {
            let mut adopts_rows = false;
            settings_of(payload, |name, _| adopts_rows |= name == ROWS_OF).map_err(io::Error::other)?;
            if adopts_rows {
                return Err(io::Error::other("the replicas adopted a state that does not follow from their log"));
            }
            self.machine.apply(index, term, payload)?;
        } else {
            self.machine.skip(index, term)?;
        }
        self.term = term;
        // On a full disk an engine's commit reports no error, because a server would keep the rows in memory and reject
        // further writes. A restore must fail instead.
        if self.shard.space.is_engine_full() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Returns the slots that the shard owns or has given away, and the transactions that it has prepared or committed.
    pub(crate) fn standing(&self) -> Standing {
        let in_cluster = self.shard.store.read().is_in_cluster();
        self.shard.locks.with_locks(|locks| Standing::new(&self.shard.slots.holdings(), locks, in_cluster))
    }

    /// Writes a snapshot body from which [`open`](Self::open) can recreate the shard.
    pub(crate) fn save(&self, body: &Path) -> io::Result<()> {
        let job = Box::new(snapshot::begin_whole(&self.shard).map_err(io::Error::other)?);
        let mut out = BufWriter::new(File::create(body)?);
        job.write(&mut out)?;
        out.flush()
    }

    /// Returns the digest of all keys that are visible and unexpired at the time of the last entry.
    pub(crate) fn digest(&self) -> io::Result<Digest> {
        digest_store(&self.shard.store.read(), self.shard.time.applied()).map_err(io::Error::other)
    }

    /// Commits the prepared transactions that `share` lists. Returns an image of the slots that it lists, and their
    /// number of keys, including expired keys.
    pub(crate) fn into_image(mut self, share: &Share) -> io::Result<(ShardImage, u64)> {
        let last = self.shard.applied_index().0;
        if self.shard.store.read().engines().any(|(_, engine)| engine.applied() > Some(last)) {
            return Err(io::Error::other("the image has rows of later log entries"));
        }
        if !share.commits.is_empty() {
            let entry = self.entry_that_commits(share)?;
            self.apply(self.term, Some(&entry))?;
        }
        let mut store = self.shard.store.write();
        let hidden = store.hidden().difference(&share.slots);
        store.set_slots(share.slots.clone(), hidden, false);
        let keys_of = |db| store.engines().map(|(_, engine)| engine.len(Db(db))).sum::<u64>();
        // The `databases` setting may have been raised since the image was taken.
        let databases = (0..DATABASES_MAX).rfind(|&db| keys_of(db) > 0).map_or(0, |db| db + 1);
        let keys = (0..databases).map(keys_of).sum();
        drop(store);
        self.shard.set_shared(Shared { databases, ..self.shard.shared() });
        Ok((ShardImage::of(&self.shard, None).map_err(io::Error::other)?, keys))
    }

    fn entry_that_commits(&self, share: &Share) -> io::Result<Bytes> {
        let steps: Vec<Step> = share.commits.iter().map(|&(id, time)| Step::Commit { id, time }).collect();
        let now = share.commits.iter().map(|&(_, time)| time).fold(self.shard.time.applied(), Ord::max);
        let mut entry = vec![0; HEADER_BYTES];
        let seed = self.shard.applied_index().0;
        Header { level: Level::TRANSACTIONS, now, seed, origin: 0, sequence: 0 }.write(&mut entry);
        let (mut encoder, encoding) = (Encoder(&mut entry), self.shard.store.read().encoding().clone());
        Settings { databases: self.shard.shared().databases, encoding, ..Settings::default() }.write(&mut encoder);
        encoder.lock_steps(&crate::codec::encode(&steps)?);
        Ok(entry.into())
    }
}

#[cfg(test)]
mod tests;
