//! The metadata group: a small replicated map from names to values, changed by transactions.
//!
//! A standalone server stores its shards' initial keyspaces there (`keyspace_records`), so that a changed configuration
//! cannot silently look for data in the wrong engine. In a cluster, the map also holds the nodes, shards and ring
//! (`state`).
//!
//! Every accepted transaction increments the epoch. A transaction may name an expected epoch, and is then rejected if
//! another transaction came first.
//!
//! ```text
//! payload = version u8 = 1 | name length u16 | name | value                    one value, any epoch
//!         | version u8 = 2 | transaction, encoded by `codec`
//! ```

pub(crate) mod keyspace_records;
pub(crate) mod owners;
pub mod records;
pub(crate) mod ring;
pub mod state;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use self::records::Map;
use self::state::ClusterState;
use crate::codec::{Decode, Encode};
use crate::ordered::IntoTree;
use crate::raft::{Group, GroupError, GroupOptions, ProposeError, SharedLog, SnapshotJob, StateMachine};
use crate::stats::import_hold::ImportHold;
use crate::storage::KeyspaceRules;
use crate::types::{LogIndex, NodeId, ShardId};

const SINGLE_VERSION: u8 = 1;
const TRANSACTION_VERSION: u8 = 2;
/// The ID of the metadata's raft group. It is free because shards are numbered from 1.
pub(crate) const METADATA_GROUP: ShardId = ShardId(0);
/// The name under which the map stores its own epoch.
const EPOCH: &str = "epoch";
/// The name under which a standalone server stores its number of shards.
const SHARDS: &str = "shards";
/// The number of recent transactions whose changed names are kept.
const RECENT_MAX: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error("metadata group: {0}")]
    Open(#[from] GroupError),
    /// A write failed, or its outcome is unknown.
    #[error("metadata group: {0}")]
    Raft(String),
    /// This node does not lead the group; nothing was changed.
    #[error("another node leads the metadata group")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Another transaction came first; nothing was changed.
    #[error("the metadata was changed concurrently")]
    Conflict,
    #[error(
        "setting shards is {configured}, but the keys in this data directory are divided among {existing} \
         shards; restore the setting, or start with an empty data directory and import the data"
    )]
    ShardsChanged { configured: usize, existing: String },
}

/// An atomic change: values to set (`Some`) and names to remove (`None`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Transaction {
    /// If set, the transaction applies only at this epoch.
    pub(crate) epoch: Option<u64>,
    pub changes: Vec<(String, Option<Vec<u8>>)>,
    /// Assigned by the proposing node, so that it can recognize its own transactions when they are applied.
    ticket: u64,
}

impl Transaction {
    pub fn new(epoch: Option<u64>, changes: Vec<(String, Option<Vec<u8>>)>) -> Self {
        Self { epoch, changes, ticket: 0 }
    }
}

/// This node's replica of the cluster's metadata.
pub struct Metadata {
    inner: Arc<Inner>,
    group: Group,
}

struct Inner {
    map: RwLock<Map>,
    /// The names changed by recent transactions, keyed by the epoch before each. Accessed only under the map's lock.
    recent: Mutex<BTreeMap<u64, Vec<String>>>,
    state: watch::Sender<Arc<ClusterState>>,
    /// For each transaction proposed here, by ticket: whether it was accepted, or `None` until it is applied.
    outcomes: Mutex<HashMap<u64, Option<bool>>>,
    tickets: std::sync::atomic::AtomicU64,
    /// Whether the map is a copy from another node and no longer follows the log. Accessed only under the map's lock.
    is_copy: AtomicBool,
}

impl Inner {
    fn new(first_ticket: u64) -> Arc<Self> {
        Arc::new(Self {
            map: RwLock::default(),
            recent: Mutex::default(),
            state: watch::Sender::new(Arc::default()),
            outcomes: Mutex::default(),
            tickets: std::sync::atomic::AtomicU64::new(first_ticket),
            is_copy: AtomicBool::new(false),
        })
    }

    fn epoch(map: &Map) -> u64 {
        map.get(EPOCH).and_then(|bytes| bytes.as_slice().try_into().ok()).map_or(0, u64::from_le_bytes)
    }

    /// Applies the transaction unless it expects another epoch or `is_copy` is set. Returns whether it was applied.
    fn commit(&self, transaction: &Transaction) -> bool {
        let mut map = self.map.write();
        let epoch = Self::epoch(&map);
        if self.is_copy.load(Relaxed) || transaction.epoch.is_some_and(|expected| expected != epoch) {
            return false;
        }
        for (name, value) in &transaction.changes {
            match value {
                Some(value) => map.insert(name.clone(), value.clone()),
                None => map.remove(name),
            };
        }
        map.insert(EPOCH.to_owned(), (epoch + 1).to_le_bytes().to_vec());
        let mut recent = self.recent.lock();
        recent.insert(epoch, transaction.changes.iter().map(|(name, _)| name.clone()).collect());
        if recent.len() > RECENT_MAX {
            recent.pop_first();
        }
        true
    }

    fn publish(&self) -> io::Result<()> {
        let state = {
            let map = self.map.read();
            ClusterState::read(&map, Self::epoch(&map))?
        };
        self.state.send_replace(Arc::new(state));
        Ok(())
    }
}

impl Metadata {
    /// Opens a standalone server's group and waits until it is ready. For `seed`, see [`Self::open_group`].
    pub(crate) async fn open(
        dir: PathBuf,
        node: NodeId,
        log: Arc<SharedLog>,
        seed: u64,
    ) -> Result<Self, MetadataError> {
        let metadata =
            Self::open_group(GroupOptions { id: METADATA_GROUP, node, dir, log, cluster: None }, seed).await?;
        metadata.group.wait_ready().await.map_err(|error| raft_error(&error))?;
        Ok(metadata)
    }

    /// Opens this node's replica of the group. `seed` is the first transaction ticket. It must be random, so that the
    /// tickets of different processes do not collide.
    pub(crate) async fn open_group(options: GroupOptions, seed: u64) -> Result<Self, MetadataError> {
        let inner = Inner::new(seed);
        let machine = Machine { inner: Arc::clone(&inner) };
        let group = Group::open(options, machine).await?;
        Ok(Self { inner, group })
    }

    pub(crate) fn group(&self) -> &Group {
        &self.group
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.inner.state.subscribe()
    }

    /// Returns this node's copy of the cluster state, which may be stale.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.inner.state.borrow())
    }

    pub(crate) fn get(&self, name: &str) -> Option<Vec<u8>> {
        self.inner.map.read().get(name).cloned()
    }

    /// Returns the number of accepted transactions that this node has applied.
    pub(crate) fn epoch(&self) -> u64 {
        self.inner.state.borrow().epoch
    }

    /// Maps each entry whose name starts with `prefix`. `make` receives the rest of the name, and the value.
    pub(crate) fn map_prefixed<T>(&self, prefix: &str, make: impl Fn(&str, &[u8]) -> T) -> Vec<T> {
        let map = self.inner.map.read();
        map.range(prefix.to_owned()..)
            .map_while(|(name, value)| Some(make(name.strip_prefix(prefix)?, value)))
            .collect()
    }

    /// Returns the current values of the names under `prefix` that changed after `epoch`, keyed by the rest of the
    /// name. Returns `None` if `epoch` is older than the kept history, or newer than the map.
    pub(crate) fn changed_since(&self, epoch: u64, prefix: &str) -> Option<BTreeMap<String, Option<Vec<u8>>>> {
        let (map, recent) = (self.inner.map.read(), self.inner.recent.lock());
        let names: Vec<_> = (epoch..Inner::epoch(&map)).map(|epoch| recent.get(&epoch)).collect::<Option<_>>()?;
        let current = |name: &String| Some((name.strip_prefix(prefix)?.to_owned(), map.get(name).cloned()));
        (epoch <= Inner::epoch(&map)).then(|| names.into_iter().flatten().filter_map(current).into_map())
    }

    pub(super) fn copy(&self) -> Map {
        self.inner.map.read().clone()
    }

    /// For a removed node: replaces the map with a member's newer copy, and stops applying the log until exit.
    pub(super) fn adopt(&self, copy: Map) -> io::Result<()> {
        let mut map = self.inner.map.write();
        if Inner::epoch(&copy) > Inner::epoch(&map) {
            let state = ClusterState::read(&copy, Inner::epoch(&copy))?;
            self.inner.is_copy.store(true, Relaxed);
            *map = copy;
            drop(map);
            self.inner.state.send_replace(Arc::new(state));
        }
        Ok(())
    }

    /// Sets a value on all nodes, at any epoch. Fails like [`Self::transact`].
    pub(crate) async fn set(&self, name: &str, value: &[u8]) -> Result<(), MetadataError> {
        self.transact(Transaction::new(None, vec![(name.to_owned(), Some(value.to_vec()))])).await
    }

    /// Commits a transaction, and returns once this node has applied it. Fails if this node does not lead the group,
    /// the epoch does not match, or the outcome is unknown.
    pub(crate) async fn transact(&self, mut transaction: Transaction) -> Result<(), MetadataError> {
        transaction.ticket = self.inner.tickets.fetch_add(1, Relaxed);
        let ticket = transaction.ticket;
        let mut payload = vec![TRANSACTION_VERSION];
        payload.extend(crate::codec::encode(&transaction).map_err(|error| raft_error(&error))?);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let inner = Arc::clone(&self.inner);
        let done = move |result: Result<LogIndex, ProposeError>| {
            let accepted = inner.outcomes.lock().remove(&ticket).flatten();
            let _ = sender.send(result.map(|_| accepted));
        };
        self.inner.outcomes.lock().insert(ticket, None);
        // Errors are also passed to `done`.
        let _ = self.group.propose(Bytes::from(payload), done).await;
        let unknown = || MetadataError::Raft("the group stopped; the outcome is unknown".to_owned());
        match receiver.await.map_err(|_| unknown())? {
            Ok(Some(true)) => Ok(()),
            Ok(Some(false)) => Err(MetadataError::Conflict),
            Ok(None) => Err(unknown()),
            Err(ProposeError::NotLeader { leader }) => Err(MetadataError::NotLeader { leader }),
            Err(error) => Err(raft_error(&error)),
        }
    }

    /// Like [`Self::transact`], but fails after a timeout instead of waiting for as long as the leader lacks a quorum.
    pub(super) async fn transact_with_timeout(&self, transaction: Transaction) -> Result<(), MetadataError> {
        const TIMEOUT: Duration = Duration::from_secs(2);
        let late = || raft_error(&"no majority of the voters answered in time; the outcome is unknown");
        tokio::time::timeout(TIMEOUT, self.transact(transaction)).await.map_err(|_| late())?
    }

    /// Returns the shards' initial keyspace rules. On the first start, stores and returns `configured`.
    pub(crate) async fn first_keyspaces(&self, configured: &KeyspaceRules) -> Result<KeyspaceRules, MetadataError> {
        let first = keyspace_records::first_list(&self.inner.map.read()).map_err(|error| raft_error(&error))?;
        if let Some(first) = first {
            return Ok(first);
        }
        // Use one transaction, because a partial list would be mistaken for the whole.
        let changes = keyspace_records::first_values(configured).into_iter().map(|(name, value)| (name, Some(value)));
        self.transact(Transaction::new(None, changes.collect())).await?;
        Ok(configured.clone())
    }

    /// Checks that the configured number of shards matches the stored one, and stores it on the first start. Call this
    /// before [`Self::first_keyspaces`].
    pub(crate) async fn reconcile_shards(&self, configured: usize) -> Result<(), MetadataError> {
        // Directories from versions that supported only one shard store no number.
        let is_old = || keyspace_records::is_noted(&self.inner.map.read());
        let existing = match self.get(SHARDS) {
            Some(existing) => String::from_utf8_lossy(&existing).into_owned(),
            None => if is_old() { 1 } else { configured }.to_string(),
        };
        if existing != configured.to_string() {
            return Err(MetadataError::ShardsChanged { configured, existing });
        }
        if self.get(SHARDS).is_none() {
            self.set(SHARDS, existing.as_bytes()).await?;
        }
        Ok(())
    }

    /// Returns whether this metadata was created by a standalone server with one shard.
    pub(crate) fn began_as_one_shard(&self) -> bool {
        self.get(SHARDS).is_some_and(|count| count == b"1")
    }

    pub(crate) async fn snapshot(&self) -> Result<(), MetadataError> {
        self.group.snapshot().await.map(|_index| ()).map_err(|error| raft_error(&error))
    }

    /// Returns whether a live import has loaded only a part of a full sync.
    pub(crate) fn is_loading_import(&self, hold: &ImportHold) -> bool {
        // A node may learn of the import from the metadata before it sets its hold.
        (hold.is_held() || self.state().import.is_some()) && self.get(state::IMPORT_LOADING).is_some()
    }

    pub(crate) async fn shutdown(&self) {
        self.group.shutdown().await;
    }
}

fn raft_error(error: &dyn std::fmt::Display) -> MetadataError {
    MetadataError::Raft(error.to_string())
}

struct Machine {
    inner: Arc<Inner>,
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "damaged metadata entry")
}

fn read_payload(payload: &[u8]) -> io::Result<Transaction> {
    match payload {
        [SINGLE_VERSION, low, high, rest @ ..] => {
            let length = usize::from(u16::from_le_bytes([*low, *high]));
            let (name, value) = rest.split_at_checked(length).ok_or_else(damaged)?;
            let name = std::str::from_utf8(name).map_err(|_| damaged())?;
            Ok(Transaction::new(None, vec![(name.to_owned(), Some(value.to_vec()))]))
        }
        [TRANSACTION_VERSION, rest @ ..] => crate::codec::decode(rest),
        [] => Err(damaged()),
        [version, ..] => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("a newer version of kvorum wrote a metadata entry of version {version}"),
        )),
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, _: LogIndex, _: u64, payload: &Bytes) -> io::Result<()> {
        let transaction = read_payload(payload)?;
        let accepted = self.inner.commit(&transaction);
        if let Some(outcome) = self.inner.outcomes.lock().get_mut(&transaction.ticket) {
            *outcome = Some(accepted);
        }
        if accepted { self.inner.publish() } else { Ok(()) }
    }

    fn skip(&mut self, _: LogIndex, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn begin_snapshot(&mut self) -> io::Result<Box<dyn SnapshotJob>> {
        let map = self.inner.map.read();
        if self.inner.is_copy.load(Relaxed) {
            return Err(io::Error::other("a removed node keeps no snapshots of the metadata"));
        }
        Ok(Box::new(Job(map.clone())))
    }

    fn restore(&mut self, _: LogIndex, _: u64, body: &Path, body_offset: u64) -> io::Result<()> {
        let bytes = std::fs::read(body)?;
        let bytes = bytes.get(usize::try_from(body_offset).unwrap_or(usize::MAX)..).unwrap_or_default();
        let (restored, mut map) = (crate::codec::decode(bytes)?, self.inner.map.write());
        if !self.inner.is_copy.load(Relaxed) {
            *map = restored;
            self.inner.recent.lock().clear();
        }
        drop(map);
        self.inner.publish()
    }
}

struct Job(Map);

impl SnapshotJob for Job {
    fn write(self: Box<Self>, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&crate::codec::encode(&self.0)?)
    }
}
