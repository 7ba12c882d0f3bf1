//! Keeps a server or cluster closed to clients while a backup is loaded into it. `kvorum restore` does the loading, as
//! a client.
//!
//! From `RESTORING BEGIN` to `RESTORING END` the metadata contains a [`RestoreRecord`]. It names the one connection
//! that may access the data. All others get LOADING.
//!
//! # Invariants
//! - **The record survives the connection and the process**, so a partial restore is never mistaken for a complete one.
//! - **The record is removed only after the loaded keys are on disk.**
//! - **Requests pay nothing for this outside a restore.** During a restore every session's cached user counts as stale,
//!   and the check is part of the user lookup (`dispatch/authorize.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use crate::acl::{Channels, DEFAULT_USER, Users};
use crate::cluster::metadata::Transaction;
use crate::cluster::metadata::records::RestoreRecord;
use crate::cluster::metadata::state::RESTORE;
use crate::command::CommandError;
use crate::runtime::block_in_place;
use crate::server::Server;
use crate::server::access::error::UsersError;
use crate::server::connection::clients::Client;
use crate::server::scripts::CommitError;
use crate::settings::Setting;
use crate::storage::EngineKind;

/// Timeout for reading or changing the record, and for a sync of all logs.
const TIMEOUT: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_millis(50);

const CLOSED: &str = "LOADING a backup is being restored; if that was interrupted, repeat 'kvorum restore'";
const TAKEN_OVER: &str = "ABORTED another connection has taken over this restore";

#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum RestoringError {
    #[error("the target is not empty: it has {0} keys")]
    NotEmpty(u64),
    #[error("a live import is in progress or was interrupted; end it with REPLICAOF NO ONE")]
    Import,
    #[error("this node is not in a cluster")]
    NoCluster,
    #[error("this connection is not restoring a backup, or another one has taken over")]
    NotOwner,
    /// A shard's error reply.
    #[error("{0}")]
    Count(CommandError),
    #[error("cannot restore the users: {0}")]
    Users(UsersError),
    #[error("cannot sync the log: {0}")]
    Sync(String),
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(CommitError),
}

impl Server {
    pub(in crate::server) fn restore_record(&self) -> Option<RestoreRecord> {
        self.metadata()?.state().restore.clone()
    }

    /// Returns whether a restore on this node has locked out other clients. Its writes pass even in a fenced cluster.
    #[cold]
    pub(in crate::server) fn is_restoring_here(&self) -> bool {
        self.restore_record().is_some_and(|record| record.owner.starts_with(&self.run_id))
            && self.has_closed_for_restore.load(Relaxed)
    }

    fn owner_name(&self, client: &Client) -> String {
        format!("{}/{}", self.run_id, client.id)
    }

    /// Returns whether every request of the client must be checked with [`Self::restore_refusal`].
    pub(in crate::server) fn restore_concerns(&self, client: &Client) -> bool {
        client.restores.load(Relaxed)
            || self.metadata().is_some_and(|metadata| metadata.state().restore.is_some())
            || self.is_loading_import()
    }

    /// Returns the error for a client that may not access the data.
    pub(in crate::server) fn restore_refusal(&self, client: &Client) -> Option<&'static str> {
        match self.restore_record() {
            Some(record) if record.owner == self.owner_name(client) => None,
            _ if client.restores.load(Relaxed) => Some(TAKEN_OVER),
            record => record.map(|_| CLOSED),
        }
    }

    /// During a restore or the load of a live import, makes all sessions check for it. A restore also disconnects
    /// blocked clients, which would pop restored data.
    pub(in crate::server) fn close_if_loading(&self) {
        let is_restoring = self.restore_record().is_some();
        if !is_restoring && !self.is_loading_import() {
            return;
        }
        let users = self.acl.users.write();
        self.acl.generation.fetch_add(1, Relaxed);
        drop(users);
        for client in self.clients.all().iter().filter(|client| is_restoring && client.waits.load(Relaxed)) {
            client.kill();
        }
    }

    /// Estimates how much data fits, if all keys are in memory and `maxmemory` is set. Assumes equal node limits.
    pub(in crate::server) fn capacity_bytes(&self) -> Option<u64> {
        let (rules, limit) = (self.keyspace_rules(), self.settings.unsigned(Setting::Maxmemory));
        let state = self.cluster.as_ref().and_then(|node| node.state());
        let (nodes, copies) = state.map_or((1, 1), |state| (state.nodes.len(), state.replication_factor));
        let is_in_memory = rules.single_engine() && rules.default_engine() == EngineKind::Hash;
        (is_in_memory && limit > 0).then(|| limit.saturating_mul(nodes as u64) / copies.min(nodes).max(1) as u64)
    }

    /// Closes the data to other clients. Without `replaces`, the target must be empty or hold an unfinished restore.
    pub(in crate::server) async fn begin_restore(
        self: &Arc<Self>,
        client: &Client,
        source: String,
        replaces: bool,
    ) -> Result<(), RestoringError> {
        if self.counters.import.is_held() {
            return Err(RestoringError::Import);
        }
        let must_be_empty = self.current_restore_record().await?.is_none() && !replaces;
        if must_be_empty {
            self.check_no_keys().await?;
        }
        let record = RestoreRecord { owner: self.owner_name(client), source };
        self.has_closed_for_restore.store(false, Relaxed);
        self.change_restore_record(None, Some(&record)).await?;
        // Check again: clients could write until the record was set.
        if must_be_empty && let Err(error) = self.check_no_keys().await {
            return self.change_restore_record(Some(&record.owner), None).await.and(Err(error));
        }
        client.restores.store(true, Relaxed);
        self.has_closed_for_restore.store(true, Relaxed);
        tracing::warn!(source = record.source, "restore started; other clients get LOADING until it is complete");
        self.sync_all_logs().await
    }

    /// Installs the users of an ACL file, and reopens the data. Returns whether the existing default user was kept.
    pub(in crate::server) async fn end_restore(
        &self,
        client: &Client,
        users: Option<&[u8]>,
    ) -> Result<bool, RestoringError> {
        let owner = self.owner_name(client);
        self.sync_all_logs().await?;
        if self.current_restore_record().await?.is_none_or(|record| record.owner != owner) {
            return Err(RestoringError::NotOwner);
        }
        let (users, keeps_default) = users.map(|text| self.users_to_restore(text)).transpose()?.unzip();
        // The restored users may lock this client out, so it is disconnected only in `end_changing_users` below.
        let _turn = self.acl.changing.lock().await;
        let ended = async {
            if let Some(restored) = users.filter(|users| users.text() != self.acl.users().text()) {
                let edit = |users: &mut Users| {
                    users.clone_from(&restored);
                    Ok(())
                };
                self.edit_users(client, ["ACL", "SETUSER"], edit).await.map_err(RestoringError::Users)?;
            }
            self.change_restore_record(Some(&owner), None).await?;
            client.restores.store(false, Relaxed);
            tracing::warn!("restore ended; serving all clients");
            self.sync_all_logs().await
        };
        let ended = ended.await;
        client.end_changing_users();
        ended.map(|()| keeps_default.unwrap_or(false))
    }

    /// Parses the backup's users, and returns whether the current default user was kept. Restoring a backup of a server
    /// without a password must not remove the target's password.
    fn users_to_restore(&self, text: &[u8]) -> Result<(Users, bool), RestoringError> {
        let mut users = Users::parse(text, Channels::None, "").map_err(|error| RestoringError::Users(error.into()))?;
        let is_open = users.default_user().is_enabled() && users.default_user().is_nopass();
        let keeps_default = is_open && self.limits.password_required.load(Relaxed);
        if keeps_default {
            users.copy_user(DEFAULT_USER, &self.acl.users());
        }
        Ok((users, keeps_default))
    }

    async fn check_no_keys(self: &Arc<Self>) -> Result<(), RestoringError> {
        match self.count_all_keys().await.map_err(RestoringError::Count)? {
            0 => Ok(()),
            keys => Err(RestoringError::NotEmpty(keys)),
        }
    }

    async fn current_restore_record(&self) -> Result<Option<RestoreRecord>, RestoringError> {
        self.metadata().ok_or(RestoringError::NoCluster)?;
        let deadline = Instant::now() + TIMEOUT;
        while let Some(node) = self.cluster.as_ref()
            && let Err(error) = node.current_epoch().await
        {
            if Instant::now() >= deadline {
                return Err(RestoringError::OutcomeUnknown(error.into()));
            }
            tokio::time::sleep(RETRY).await;
        }
        Ok(self.restore_record())
    }

    /// Sets or removes the record. If `owner` is given, changes only a record that belongs to that owner.
    async fn change_restore_record(
        &self,
        owner: Option<&str>,
        record: Option<&RestoreRecord>,
    ) -> Result<(), RestoringError> {
        let metadata = self.metadata().ok_or(RestoringError::NoCluster)?;
        let unknown = RestoringError::OutcomeUnknown;
        let value = record.map(crate::codec::encode).transpose().map_err(|error| unknown(error.into()))?;
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            self.current_restore_record().await?;
            let state = metadata.state();
            if state.restore.as_ref() == record {
                self.close_if_loading();
                return Ok(());
            }
            if owner.is_some_and(|owner| state.restore.as_ref().is_none_or(|other| other.owner != owner)) {
                return Err(RestoringError::NotOwner);
            }
            let change = Transaction::new(Some(state.epoch), vec![(RESTORE.to_owned(), value.clone())]);
            self.commit_metadata(metadata, change, deadline).await.map_err(unknown)?;
        }
        Err(unknown(CommitError::TimedOut))
    }

    /// Waits until every shard's acknowledged writes are on disk on a majority of its replicas.
    async fn sync_all_logs(&self) -> Result<(), RestoringError> {
        let Some(node) = self.cluster.as_ref() else {
            return block_in_place(|| self.log.sync()).map_err(|error| RestoringError::Sync(error.to_string()));
        };
        let (deadline, mut marks) = (Instant::now() + TIMEOUT, Default::default());
        while Instant::now() < deadline {
            let state = node.state().ok_or(RestoringError::NoCluster)?;
            let replicas = state.shards.values().map(|shard| shard.replicas.len()).min().unwrap_or(1);
            let (leaders, followers) = node.count_copies(&mut marks, true, TIMEOUT / 4).await;
            if leaders > 0 && followers >= replicas / 2 {
                return Ok(());
            }
            tokio::time::sleep(RETRY).await;
        }
        Err(RestoringError::Sync("a majority of some shard's replicas did not answer".to_owned()))
    }
}
