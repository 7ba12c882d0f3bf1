//! Tracks which encryption keys the nodes use and have used. The metadata holds only the keys' IDs.
//!
//! A node records its key before it uploads backup data. So the keys that the newest restorable point needs are known
//! without reading the archive.

use std::collections::{BTreeMap, BTreeSet};

use super::error::BackupError;
use super::record::Record;
use super::state::Backups;
use crate::clock;
use crate::codec::{self, Decode, Encode};
use crate::ordered::IntoTree;
use crate::types::{NodeId, UnixMs};

const NAME: &str = "backup/keys";

/// The keys of one archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct KeyUse {
    /// The `Record::since` of the archive that these keys belong to.
    since: UnixMs,
    /// Each node's current encryption key.
    current: BTreeMap<NodeId, String>,
    /// For each former key, the ID of the last full backup that had begun when a node stopped using the key.
    retired: BTreeMap<String, UnixMs>,
}

impl KeyUse {
    pub(super) fn is_encrypted(&self) -> bool {
        !self.current.is_empty()
    }

    /// Returns the keys used by the last full backup and by everything written since.
    pub(super) fn needed(&self, record: &Record) -> BTreeSet<String> {
        let base = record.last_full.map(|full| full.job.started);
        let retired = self.retired.iter().filter(|(_, until)| base.is_some_and(|base| **until >= base));
        self.current.values().chain(retired.map(|(id, _)| id)).cloned().into_set()
    }
}

impl Backups {
    pub(super) fn key_use(&self, record: &Record) -> KeyUse {
        let stored = self.metadata().and_then(|metadata| codec::decode::<KeyUse>(&metadata.get(NAME)?).ok());
        stored.filter(|it| it.since == record.since).unwrap_or_default()
    }

    /// Returns whether any node has announced a key for the archive at this node's `backup-url`.
    pub(super) fn is_encrypted(&self) -> bool {
        self.record().is_some_and(|record| record.url == self.options.url && self.key_use(&record).is_encrypted())
    }

    /// Records the key with which this node encrypts, if it has one.
    pub(super) async fn announce_key(&self, record: &Record) -> Result<(), BackupError> {
        let Some(own) = self.archive.key_ids().into_iter().next() else { return Ok(()) };
        let this = self.node().map_or(NodeId::STANDALONE, |node| node.number);
        let edit = |stored: &mut Option<KeyUse>| {
            // Reading the record here is safe: `edit_value` commits only if the metadata is still unchanged.
            let Some(record) = self.record().filter(|now| now.since == record.since) else { return };
            let state = self.node().and_then(|node| node.state()).unwrap_or_default();
            let newest =
                record.running.or(record.last_full.map(|full| full.job)).map(|job| job.started).unwrap_or_default();
            stored.take_if(|it| it.since != record.since);
            let keys = stored.get_or_insert_with(|| KeyUse { since: record.since, ..KeyUse::default() });
            let is_over = |node: &NodeId, id: &mut String| {
                if *node == this { *id != own } else { !state.nodes.contains_key(node) }
            };
            keys.retired.extend(keys.current.extract_if(.., is_over).map(|(_, id)| (id, newest)));
            keys.current.insert(this, own.clone());
        };
        self.edit_value(NAME, edit).await
    }

    /// Returns the keys that the newest restorable point needs and this node lacks.
    fn missing_keys(&self, record: &Record) -> Vec<String> {
        let own = self.archive.key_ids();
        self.key_use(record).needed(record).into_iter().filter(|id| !own.contains(id)).collect()
    }

    pub(super) fn key_problem(&self, record: &Record) -> Option<String> {
        let missing = Some(self.missing_keys(record).join(" and ")).filter(|ids| !ids.is_empty())?;
        Some(format!(
            "the newest backup is encrypted with key {missing}, which this server lacks; give all nodes the same keys in \
             backup-encryption-key-file"
        ))
    }

    /// Begins a new chain if the newest backup needs a key that this node lacks, unless some node still uses that key.
    pub(super) async fn replace_unreadable_backup(&self, record: &Record) -> Result<(), BackupError> {
        let missing = self.missing_keys(record);
        let is_in_use = self.key_use(record).current.values().any(|id| missing.contains(id));
        if missing.is_empty() || is_in_use || record.requested.is_some() {
            return Ok(());
        }
        let why = format!("the encryption key {} was removed", missing.join(" and "));
        self.begin_chain(record.chain_id(), &why, clock::wall()).await
    }
}
