//! An operator's requests. Any node with a `backup-url` accepts them, and the coordinator executes each `Order`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::error::BackupError;
use super::knowledge::Found;
use super::record::Record;
use super::state::Backups;
use super::{jobs, marks, storage};
use crate::backup::ChainId;
use crate::clock;
use crate::cluster::node::{ClusterNode, services};
use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::types::{NodeId, UnixMs};

/// How long a request waits for a startup step: a coordinator, the claim of the archive, or the first full backup.
const READY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a mark may take to become restorable.
const MARK_TIMEOUT: Duration = Duration::from_secs(30);
const LEASE_TIMEOUT: Duration = Duration::from_secs(45);
const POLL: Duration = Duration::from_millis(25);

#[derive(Clone, Debug, Encode, Decode)]
pub enum Order {
    /// Requests a full backup and returns its ID. A running backup that has not taken its mark yet serves the request.
    Full,
    /// Takes a named mark, and returns its time.
    Mark(String),
    /// Makes the present state restorable, and returns its time. Needs feature level 9.
    Present,
}

#[derive(Clone, Encode, Decode)]
enum Request {
    Order(Order),
    /// Asks whether this mark has become restorable. Uploads are urgent until it has.
    IsReached(ChainId, UnixMs),
}

#[derive(Encode, Decode)]
enum Answer {
    Done(UnixMs),
    Pending(ChainId, UnixMs),
    Refused(String),
    /// The request must be retried.
    NotYet,
}

impl Backups {
    /// Executes a request at the coordinator.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub(crate) async fn order(self: &Arc<Self>, order: Order) -> Result<UnixMs, BackupError> {
        self.metadata().ok_or(BackupError::NoCluster)?;
        self.wait_for_lease().await;
        // The mark of this order must know of the flushes that this node has run.
        wait_until(|| !self.has_unrecorded_flush()).await;
        let (mut request, deadline) = (Request::Order(order.clone()), Instant::now() + MARK_TIMEOUT);
        let mut coordinator = self.coordinator();
        loop {
            // Only the coordinator that took a mark finds it reached, and a stopping one may have exited.
            let before = std::mem::replace(&mut coordinator, self.coordinator());
            if before != coordinator && matches!(order, Order::Present) {
                request = Request::Order(Order::Present);
            }
            let answer = timeout_at(deadline + READY_TIMEOUT, self.ask_coordinator(request.clone())).await;
            match answer.map_err(|_| BackupError::ArchiveBehind)?? {
                Answer::Done(time) => return Ok(time),
                Answer::Refused(why) => return Err(BackupError::NotReady(why)),
                Answer::Pending(..) if Instant::now() >= deadline => return Err(BackupError::MarkNotReached),
                Answer::Pending(chain, time) => request = Request::IsReached(chain, time),
                Answer::NotYet if Instant::now() >= deadline => return Err(BackupError::ArchiveBehind),
                Answer::NotYet => {}
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until all writes that have been acknowledged so far are restorable.
    pub(super) async fn archive_present(self: &Arc<Self>) -> Result<UnixMs, BackupError> {
        let named = || Order::Mark("planned stop".to_owned());
        self.order(if Level::PLANNED_STOPS.is_in_force() { Order::Present } else { named() }).await
    }

    /// Takes a named mark, and exempts it from retention if it `is_kept`.
    ///
    /// # Errors
    /// See [`BackupError`]. The name of a kept mark cannot be used again.
    pub(crate) async fn name_mark(self: &Arc<Self>, name: &str, is_kept: bool) -> Result<UnixMs, BackupError> {
        if self.options.is_continuous {
            self.wait_for_lease().await;
            self.wait_for_archive().await?;
            if self.archive.keeper_of(name).await?.is_some() {
                return Err(BackupError::Mark("a kept mark has this name; release it, or choose another".to_owned()));
            }
        }
        let time = self.order(Order::Mark(name.to_owned())).await?;
        if is_kept {
            self.archive.keep(name).await?;
        }
        Ok(time)
    }

    /// Makes this server or cluster the writer of the archive; see `become_writer`.
    pub(crate) async fn take_over(&self, fences: bool) -> Result<(), BackupError> {
        // A new standby gets its record a moment after it begins to serve clients.
        wait_until(|| self.record().is_some()).await;
        self.become_writer(fences).await
    }

    /// Makes a kept mark subject to retention again.
    ///
    /// # Errors
    /// If there is no kept mark with this name, this node may not write to the archive, or the storage fails.
    pub(crate) async fn release(&self, name: &str) -> Result<(), BackupError> {
        self.wait_for_archive().await?;
        Ok(self.archive.release(name).await?)
    }

    /// Returns the metadata's leader, or `None` on a standalone server.
    fn coordinator(&self) -> Option<NodeId> {
        self.node()?.metadata()?.group().leadership().borrow().leader
    }

    async fn ask_coordinator(self: &Arc<Self>, request: Request) -> Result<Answer, BackupError> {
        let Some(node) = self.node() else { return self.answer(request).await };
        wait_until(|| self.coordinator().is_some()).await;
        match self.coordinator().ok_or(BackupError::NoCoordinator)? {
            own if own == node.number => self.answer(request).await,
            other => Ok(node.call(other, services::BACKUP_ORDER, &request).await?),
        }
    }

    async fn answer(self: &Arc<Self>, request: Request) -> Result<Answer, BackupError> {
        if !wait_until(|| self.is_coordinator()).await {
            return Err(BackupError::NoCoordinator);
        }
        match request {
            Request::Order(Order::Full) => self.request_full().await.map(Answer::Done),
            Request::Order(Order::Mark(name)) => self.mark(name).await,
            Request::Order(Order::Present) => self.mark_present().await,
            Request::IsReached(chain, time) => {
                if self.record().and_then(|record| record.chain_id()) != Some(chain) {
                    return Err(BackupError::Mark("the chain broke before the mark was archived".to_owned()));
                }
                self.hurry();
                let is_reached = self.progress().reached >= Some(time);
                Ok(if is_reached { Answer::Done(time) } else { Answer::Pending(chain, time) })
            }
        }
    }

    async fn request_full(&self) -> Result<UnixMs, BackupError> {
        storage::forget_lost_archive(self).await?;
        self.wait_for_archive().await?;
        let id = self.change(|record| record.request(clock::wall())).await?;
        id.ok_or(BackupError::NoCoordinator)
    }

    async fn mark(self: &Arc<Self>, name: String) -> Result<Answer, BackupError> {
        if !self.options.is_continuous {
            return Err(BackupError::NotContinuous);
        }
        self.wait_for_archive().await?;
        jobs::check_last_full(self).await?;
        let based = || self.record().filter(|record| record.has_base()).as_deref().and_then(Record::chain_id);
        wait_until(|| based().is_some()).await;
        let chain = based().ok_or(BackupError::NoBase)?;
        // A shard that a resharding has added cannot be restored to a mark before its first image.
        let shards = self.shard_ids();
        if shards.iter().any(|shard| self.archived(chain, *shard).is_none()) {
            self.hurry();
            return Ok(Answer::NotYet);
        }
        let mark = jobs::take_mark(self, Some(name)).await?;
        let has_new_shard = mark.shards.keys().any(|shard| !shards.contains(shard));
        Ok(if has_new_shard { Answer::NotYet } else { Answer::Pending(chain, mark.time) })
    }

    async fn mark_present(self: &Arc<Self>) -> Result<Answer, BackupError> {
        self.hurry();
        let chain = self.record().filter(|record| record.has_base()).as_deref().and_then(Record::chain_id);
        let chain = chain.ok_or(BackupError::NoBase)?;
        if self.shard_ids().into_iter().any(|shard| self.archived(chain, shard).is_none()) {
            return Ok(Answer::NotYet);
        }
        let time = marks::take_unless_uploaded(self).await.map_err(|error| BackupError::Mark(error.to_string()))?;
        Ok(Answer::Pending(chain, time))
    }

    /// Waits for the first check of the archive, which can take a whole lease period after a reboot or an upgrade.
    async fn wait_for_lease(&self) {
        let (found, deadline) =
            (|| self.record().and_then(|record| self.storage.found(&record)), Instant::now() + LEASE_TIMEOUT);
        wait_until(|| found().is_some() || self.storage_problem().is_some()).await;
        while found() == Some(Found::Leased) && Instant::now() < deadline {
            tokio::time::sleep(POLL).await;
        }
    }

    async fn wait_for_archive(&self) -> Result<(), BackupError> {
        if wait_until(|| self.may_write()).await {
            return Ok(());
        }
        let why = self.storage_problem().or(self.exchange.summary().storage_problem);
        Err(BackupError::NotReady(why.unwrap_or_else(|| "the backup storage has not answered yet".to_owned())))
    }
}

/// Returns whether the condition became true within `READY_TIMEOUT`.
async fn wait_until(condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + READY_TIMEOUT;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}

/// Registers the service for requests that other nodes forward.
pub(super) fn serve(node: &Arc<ClusterNode>) {
    let answer = |node: Arc<ClusterNode>, _, request: Request| async move {
        let answer = match node.backups() {
            Some(backups) => backups.answer(request).await,
            None => Err(BackupError::CoordinatorNotConfigured),
        };
        Ok(answer.unwrap_or_else(|error| Answer::Refused(error.to_string())))
    };
    node.bus.serve(services::BACKUP_ORDER, node.handler(answer));
}
