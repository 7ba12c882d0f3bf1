//! The coordinator claims the archive, and every node keeps checking that it finds that archive at its `backup-url`.
//!
//! A missing `id` object is written again only at an operator's request, because the directory may be an empty mount
//! point, or may not be shared by all nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use super::error::BackupError;
use super::knowledge::{Found, POLL};
use super::options::is_s3;
use super::record::Record;
use super::state::Backups;
use super::writer::{CHECK_MIN, CHECK_TIMEOUT, Claim, Read};
use crate::backup::{ArchiveError, ArchiveId, Owner};
use crate::level::Level;
use crate::{clock, datadir};

/// How long the error of an upload of marks is shown, in addition to two upload intervals.
const ERROR_DISPLAY_TIME: Duration = Duration::from_secs(60);

impl Backups {
    /// Returns whether this node has found the cluster's archive, and can reach it.
    pub(super) fn may_write(&self) -> bool {
        self.record().is_some_and(|record| self.storage.is_verified(&record))
            && self.storage.check_error.lock().is_none()
    }

    /// Returns whether another server or cluster has become the writer of this one's archive.
    pub(super) fn is_replaced(&self) -> bool {
        self.record().is_some_and(|record| self.tokens().is_ok_and(|tokens| tokens.superseded == Some(record.since)))
    }

    /// Returns why this node cannot use the archive.
    pub(super) fn storage_problem(&self) -> Option<String> {
        let (record, url) = (self.record()?, &self.options.url);
        if record.url != *url {
            return Some(format!(
                "backup-url is {url}, but {} is in use; it must be the same on all nodes",
                record.url
            ));
        }
        // Hide an old upload error. Retries would have refreshed it, so another node must have taken over that work.
        let lasts = ERROR_DISPLAY_TIME + 2 * self.options.upload_interval;
        let call_error = self.storage.call_error.lock().clone().filter(|(_, at)| at.elapsed() < lasts);
        let check_error = self.storage.check_error.lock().clone();
        let problem = check_error.or_else(|| match self.storage.found(&record)? {
            Found::Own => self.storage.shard_error.lock().clone().or(call_error.map(|(error, _)| error)),
            Found::Encrypted => Some(format!(
                "the archive at {url} is encrypted, and nothing is written to it in clear; set backup-encryption-key-file on \
                 all nodes, or give them a new backup-url"
            )),
            Found::Missing => Some(format!(
                "the archive at {url} is missing; check that it is mounted and shared by all nodes, or start a new \
                 one with 'kvorum backup now'"
            )),
            Found::Diverged(id) => Some(format!(
                "{url} holds the archive {id} of another server or cluster; choose an empty directory or prefix, or \
                 restore that archive here and then continue it with 'kvorum backup take-over'"
            )),
            Found::Leased => Some(format!(
                "waiting to learn whether another copy of this server or cluster writes to {url}; that takes up to 30 seconds"
            )),
            Found::Superseded => Some(format!(
                "another server or cluster writes to {url}. Give a copy a backup-url of its own, and run 'kvorum backup \
                 take-over' on the one that should keep this archive"
            )),
        });
        problem.or_else(|| self.key_problem(&record))
    }
}

/// Checks the archive until the process ends.
pub(super) async fn check_forever(backups: Arc<Backups>) {
    let (mut due, mut checked, mut logged) = (Instant::now(), None, None);
    let mut claim = Claim::of(&backups.dir);
    while !backups.is_ending() {
        backups.update_fence().await;
        let record = backups.record().filter(|record| record.url == backups.options.url);
        // Check again when any of these changes. The level matters because the archive's `id` states it.
        let version = record.as_ref().map(|record| {
            (record.since, record.is_claimed, backups.tokens().ok(), backups.key_use(record), Level::in_force())
        });
        if let Some(record) = record.filter(|_| version != checked || Instant::now() >= due) {
            let error = check_in_time(&backups, &record, &mut claim).await;
            *backups.storage.check_error.lock() = error;
            backups.fence.has_looked.store(true, Relaxed);
            let pause = if backups.may_write() { backups.check_interval() } else { CHECK_MIN };
            (due, checked) = (Instant::now() + pause, version);
            backups.wake();
        }
        let problem = backups.storage_problem();
        match &problem {
            Some(problem) if logged.is_none() => tracing::warn!("cannot use the backup archive: {problem}"),
            None if logged.is_some() => tracing::info!("the backup archive is usable again"),
            _ => {}
        }
        logged = problem;
        backups.changed_within(POLL).await;
    }
}

/// Runs a check with a timeout, and returns its error.
async fn check_in_time(backups: &Backups, record: &Record, claim: &mut Claim) -> Option<String> {
    let mut checking = std::pin::pin!(check(backups, record, claim));
    if let Ok(result) = tokio::time::timeout(CHECK_TIMEOUT, &mut checking).await {
        return result.err().map(|error| error.to_string());
    }
    let problem = format!("{} does not answer", record.url);
    if is_s3(&record.url) {
        return Some(problem);
    }
    // A call to a hung mount cannot be cancelled, so wait for it. Each further call would take a thread from the pool
    // that the log and snapshots need.
    tracing::warn!("cannot use the backup archive: {problem}");
    *backups.storage.check_error.lock() = Some(problem);
    checking.await.err().map(|error| error.to_string())
}

/// Gives a data directory whose identity was renewed its own archive ID, once. Returns whether this call did so.
async fn leave_original_archive(backups: &Backups) -> Result<bool, BackupError> {
    let renewed = datadir::renewed_identity(&backups.dir).map_err(|error| BackupError::NotReady(error.to_string()))?;
    let Some(id) = renewed.map(|(id, _)| ArchiveId(id as u64)) else { return Ok(false) };
    let name = format!("backup/identity/{id}");
    if backups.metadata().ok_or(BackupError::NoCluster)?.get(&name).is_some() {
        return Ok(false);
    }
    let leave = |record: &mut Record| {
        if std::mem::replace(&mut record.archive, id) != id {
            record.start_over(record.url.clone(), clock::wall());
        }
    };
    backups.change(leave).await?;
    backups.edit_value(&name, |has_left| *has_left = Some(true)).await.map(|()| true)
}

/// Reads the archive's owner. Applies a fence as soon as it is read, because each further request may fail.
async fn read_owner(backups: &Backups, record: &Record, lists_renewals: bool) -> Result<Option<Owner>, ArchiveError> {
    let mut owner = match backups.archive.read_id().await? {
        Some(owner) if owner.id == record.archive => owner,
        other => return Ok(other),
    };
    backups.note_take_overs(owner.id, owner.take_overs()).await;
    backups.archive.follow_take_overs(&mut owner).await?;
    backups.note_take_overs(owner.id, owner.take_overs()).await;
    backups.fence.has_looked.store(true, Relaxed);
    if lists_renewals && owner.take_overs().last <= backups.succession().own {
        backups.archive.list_renewals(&mut owner).await?;
    }
    Ok(Some(owner))
}

async fn check(backups: &Backups, record: &Record, claim: &mut Claim) -> Result<(), BackupError> {
    // Another node may have replaced the record meanwhile.
    if leave_original_archive(backups).await? || backups.record().is_none_or(|now| now.archive != record.archive) {
        return Ok(());
    }
    if backups.archive.key_ids().is_empty() && backups.key_use(record).is_encrypted() {
        *backups.storage.found.lock() = Some((record.since, Found::Encrypted));
        return Ok(());
    }
    let is_coordinator = backups.is_coordinator();
    match (record.is_claimed, is_coordinator) {
        (true, _) => {}
        (false, true) => drop(backups.archive.claim(record.archive).await?),
        (false, false) => return Ok(()),
    }
    let asked = Instant::now();
    let end_lease_without_key = |error: &ArchiveError| {
        if matches!(error, ArchiveError::NoKey(_)) {
            backups.archive.write_until(asked.into_std());
        }
    };
    let read = read_owner(backups, record, is_coordinator).await.inspect_err(end_lease_without_key);
    backups.share_fence().await?;
    let found = match read? {
        None => Found::Missing,
        Some(owner) if owner.id == record.archive => {
            claim.check(backups, record, &Read { owner, asked, is_coordinator }).await?
        }
        Some(owner) => Found::Diverged(owner.id),
    };
    if found == Found::Own {
        backups.announce_key(record).await?;
    }
    let was_verified = backups.storage.is_verified(record);
    *backups.storage.found.lock() = Some((record.since, found));
    if found == Found::Own && !record.is_claimed {
        backups.change(|now| now.is_claimed |= now.since == record.since).await?;
    }
    if let Some(chain) =
        record.chain_id().filter(|_| was_verified && matches!(found, Found::Missing | Found::Diverged(_)))
    {
        // Break the chain: uploads since the last check may have gone to the empty or foreign location.
        let why = "the archive disappeared while it was being written";
        while backups.break_chain(chain, why.to_owned()).await.is_err() && !backups.is_ending() {
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(())
}

/// Creates or resets the record for the coordinator's `backup-url`. Fails if a responding node has another URL or none.
pub(super) async fn adopt_url(backups: &Backups) -> Result<(), BackupError> {
    let url = &backups.options.url;
    let reports = backups.reports(None).await;
    if let Some((other, _)) = reports.iter().find(|(_, report)| report.as_ref().is_none_or(|it| it.url != *url)) {
        let label = backups.node().and_then(|node| node.state()).map(|state| state.label(*other)).unwrap_or_default();
        return Err(BackupError::NotReady(format!("backups to {url} start when node {label} has the same backup-url")));
    }
    let (id, now) = (ArchiveId(clock::entropy()), clock::wall());
    let adopt = |record: &mut Option<Record>| match record {
        Some(record) if record.url == *url => {}
        Some(record) => record.start_over(url.clone(), now),
        None => *record = Some(Record::new(id, url.clone(), now)),
    };
    backups.replace(adopt).await
}

/// Lets the coordinator claim the archive again if no node finds it.
pub(super) async fn forget_lost_archive(backups: &Backups) -> Result<(), BackupError> {
    let Some(lost) = backups.record().filter(|record| backups.storage.found(record) == Some(Found::Missing)) else {
        return Ok(());
    };
    let reports = backups.reports(None).await;
    if reports.values().flatten().all(|report| report.is_archive_missing) && backups.archive.id().await?.is_none() {
        tracing::warn!("starting a new backup archive at {}", lost.url);
        let start_over = |record: &mut Record| {
            if record.since == lost.since {
                record.start_over(lost.url.clone(), clock::wall());
            }
        };
        backups.change(start_over).await?;
    }
    Ok(())
}
