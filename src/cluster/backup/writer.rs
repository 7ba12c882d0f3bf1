//! Renews, checks and takes over the archive's [lease].
//!
//! The file `kvorum-backup-place` records the data directory's *place* when this node was last allowed to write: its
//! inode, birth time and device, and the boot ID. If any of them differs, the directory may be a copy.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::Instant;

use super::error::BackupError;
use super::fence;
use super::knowledge::Found;
use super::lease::{self, Tokens, Verdict, Watch};
use super::record::Record;
use super::state::Backups;
use crate::backup::{Break, Owner, TakeOvers, Writer};
use crate::level::Level;
use crate::types::UnixMs;
use crate::{clock, datadir};

const NO_TOKEN: u64 = 0;
/// The `Writer::renewal` that a take-over writes. Any node may write it, so it does not indicate a clone.
const FIRST_RENEWAL: u64 = 0;
/// How many of its own renewals a coordinator remembers. One that seemed to fail may still reach the archive.
const RENEWALS_MAX: usize = 16;
const PLACE: &str = "kvorum-backup-place";
/// The archive is checked at the upload interval, within these bounds. A node that may not write uses the minimum.
pub(super) const CHECK_MIN: Duration = Duration::from_secs(1);
const CHECK_MAX: Duration = Duration::from_secs(10);
/// A check that takes longer counts as failed, even if retries are left.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// A lease lasts two check intervals plus this long.
const LEASE_SLACK: Duration = Duration::from_secs(10);

/// A read of the archive's owner.
pub(super) struct Read {
    pub(super) owner: Owner,
    /// When the read started.
    pub(super) asked: Instant,
    /// Only the coordinator lists the renewal objects, so the renewal in `owner` is current only if this is set.
    pub(super) is_coordinator: bool,
}

/// A node's state for deciding whether it may write.
pub(super) struct Claim {
    /// The current place, until it has been written to the file.
    unsaved_place: Option<String>,
    may_be_copy: bool,
    /// The directory itself differs, not just the boot ID or device.
    is_moved: bool,
    /// The token that this node has added to the metadata because it may be a copy.
    awaited: Option<u64>,
    /// The `Record::since` of an archive, and the tokens that the cluster had while this node could write there. No
    /// writer returns to a token after reading another, so only a late request brings one of these back into `id`.
    used: (UnixMs, Vec<u64>),
    watch: Watch,
    has_place: bool,
    /// This process has been allowed to write.
    has_written: bool,
    /// The term of the metadata, and the last renewals that this coordinator has sent or accepted in it.
    renewals: (u64, Vec<u64>),
    /// The last term in which this process rewrote `id`. A rewrite in each term encrypts it with the current key.
    rewritten_in: Option<u64>,
}

impl Claim {
    pub(super) fn of(dir: &Path) -> Self {
        let metadata = dir.metadata().ok();
        let birth = metadata.as_ref().and_then(|it| it.created().ok()?.duration_since(UNIX_EPOCH).ok());
        let identity =
            format!("{} {} ", metadata.as_ref().map_or(0, |it| it.ino()), birth.unwrap_or_default().as_nanos());
        let place =
            format!("{identity}{} {}", metadata.map_or(0, |it| it.dev()), datadir::boot_id().unwrap_or_default());
        let saved = std::fs::read_to_string(dir.join(PLACE)).ok();
        Self {
            may_be_copy: saved.as_ref().is_some_and(|saved| *saved != place),
            is_moved: saved.as_ref().is_some_and(|saved| !saved.is_empty() && !saved.starts_with(&identity)),
            unsaved_place: (saved.as_ref() != Some(&place)).then_some(place),
            awaited: None,
            used: Default::default(),
            has_place: saved.is_some(),
            has_written: false,
            renewals: (0, Vec::new()),
            rewritten_in: None,
            watch: Watch::default(),
        }
    }

    /// Decides whether this node may write.
    pub(super) async fn check(
        &mut self,
        backups: &Backups,
        record: &Record,
        read: &Read,
    ) -> Result<Found, BackupError> {
        let Read { owner: Owner { writer, .. }, asked, is_coordinator } = *read;
        // A later take-over by an operator is final, even if the new writer is down and does not renew its lease.
        if read.owner.take_overs().last > backups.succession().own {
            backups.archive.write_until(asked.into_std());
            backups.edit_tokens(|tokens| tokens.superseded = tokens.superseded.max(Some(record.since))).await?;
            return Ok(Found::Superseded);
        }
        if backups.storage.has_taken_over.swap(false, Relaxed) {
            (self.may_be_copy, self.is_moved, self.awaited, self.has_written) = (false, false, None, true);
            self.used.1.clear();
        }
        if self.used.0 != record.since {
            self.used = (record.since, Vec::new());
        }
        // A missing place file suggests a copy only on a standalone server: a newly joined node has none either.
        self.may_be_copy |= !self.has_place && !self.has_written && writer.is_some() && backups.node().is_none();
        if self.may_be_copy && self.awaited.is_none() {
            self.awaited = Some(backups.add_token().await?);
        }
        let tokens = backups.tokens()?;
        if tokens.superseded == Some(record.since) {
            self.watch = Watch::default();
            return Ok(Found::Superseded);
        }
        // A late request has put an earlier writer back into `id`. The coordinator overwrites it below.
        let is_last_taker = read.owner.take_overs().last == backups.succession().own && !self.may_be_copy;
        let is_late = (read.owner.is_outdated() && is_last_taker)
            || writer.is_some_and(|it| !tokens.known.contains(&it.token) && self.used.1.contains(&it.token));
        let other = match (writer, record.chain_id()) {
            _ if is_late => None,
            // An archive of feature level 5 names no writer. Only its marks show whether one is still running.
            (None, Some(chain)) if !self.has_written => {
                let from = record.last_full.map(|full| full.mark).unwrap_or_default();
                let renewal =
                    backups.archive.last_mark_from(chain, from).await?.map_or(0, |it| it.time.0.unsigned_abs());
                Some(backups.as_writer(NO_TOKEN, renewal))
            }
            _ => writer.filter(|it| !tokens.admit(it.token, self.awaited)),
        };
        let term = backups.metadata().map_or(0, |metadata| metadata.group().applied_term());
        if other.is_some() || self.renewals.0 != term {
            self.renewals = (term, Vec::new());
        }
        if let Some(writer) = other {
            backups.archive.write_until(asked.into_std());
            if is_coordinator {
                self.contend(backups, record, writer, read).await?;
            } else {
                self.watch = Watch::default();
            }
            return Ok(Found::Leased);
        }
        self.watch = Watch::default();
        if let Some(place) = &self.unsaved_place {
            // Without the file, a copy would pass for the original. But ignore errors: on a full disk, uploads must
            // still free the log.
            let saved = std::fs::write(backups.dir.join(PLACE), place);
            self.unsaved_place.take_if(|_| saved.is_ok());
        }
        (self.may_be_copy, self.is_moved, self.awaited, self.has_written) = (false, false, None, true);
        self.used.1.retain(|token| !tokens.known.contains(token));
        self.used.1.extend(&tokens.known);
        if is_coordinator {
            // The renewal in a late `id` is no sign of a clone.
            let writer = writer.map(|it| if is_late { Writer { renewal: FIRST_RENEWAL, ..it } } else { it });
            self.renew(backups, record, writer.zip(tokens.known.last().copied()), read).await?;
        }
        backups.archive.write_until((asked + backups.lease()).into_std());
        Ok(Found::Own)
    }

    /// Renews the lease. `found` pairs the archive's writer with the newest token in the metadata.
    async fn renew(
        &mut self,
        backups: &Backups,
        record: &Record,
        found: Option<(Writer, u64)>,
        Read { owner, asked, .. }: &Read,
    ) -> Result<(), BackupError> {
        let own = &mut self.renewals.1;
        let token = match found {
            // A renewal that this coordinator did not send is from a clone. During its first renewals, though, it may
            // still find one of the previous coordinator's.
            Some((writer, _)) if own.len() > 2 && writer.renewal != FIRST_RENEWAL && !own.contains(&writer.renewal) => {
                backups
                    .begin_chain(record.chain_id(), "a clone of this machine has written to the archive", clock::wall())
                    .await?;
                backups.add_token().await?
            }
            Some((writer, newest)) => {
                // Move the archive's renewal to the end of the list, so that failing renewals never push it out.
                own.retain(|it| *it != writer.renewal);
                own.push(writer.renewal);
                backups.edit_tokens(|it| it.forget_before(writer.token)).await?;
                newest
            }
            None => backups.add_token().await?,
        };
        if asked.elapsed() > LEASE_SLACK {
            return Err(BackupError::ArchiveBehind);
        }
        let renewal = clock::entropy();
        own.drain(..own.len().saturating_sub(RENEWALS_MAX));
        own.push(renewal);
        let writer = backups.as_writer(token, renewal);
        if self.rewritten_in == Some(self.renewals.0) {
            return Ok(backups.archive.renew(owner, writer).await?);
        }
        backups.archive.replace_writer(owner, writer, owner.take_overs()).await?;
        self.rewritten_in = Some(self.renewals.0);
        Ok(())
    }

    async fn contend(
        &mut self,
        backups: &Backups,
        record: &Record,
        writer: Writer,
        Read { owner, asked, .. }: &Read,
    ) -> Result<(), BackupError> {
        match self.watch.observe(writer, *asked, Instant::now()) {
            Verdict::Undecided => Ok(()),
            Verdict::Live => backups.edit_tokens(|tokens| tokens.superseded = Some(record.since)).await,
            Verdict::Expired => {
                if self.is_moved || (writer.token != NO_TOKEN && !backups.tokens()?.known.contains(&writer.token)) {
                    backups.begin_chain(record.chain_id(), Break::OTHER_WRITER, clock::wall()).await?;
                }
                self.watch = Watch::default();
                let own = backups.as_writer(backups.add_token().await?, FIRST_RENEWAL);
                Ok(backups.archive.replace_writer(owner, own, owner.take_overs()).await?)
            }
        }
    }
}

impl Backups {
    pub(super) fn check_interval(&self) -> Duration {
        self.options.upload_interval.clamp(CHECK_MIN, CHECK_MAX)
    }

    fn lease(&self) -> Duration {
        2 * self.check_interval() + LEASE_SLACK
    }

    pub(super) fn tokens(&self) -> Result<Tokens, BackupError> {
        let value = self.metadata().ok_or(BackupError::NoCluster)?.get(lease::NAME);
        Ok(value.map(|value| crate::codec::decode(&value)).transpose()?.unwrap_or_default())
    }

    async fn edit_tokens(&self, edit: impl Fn(&mut Tokens)) -> Result<(), BackupError> {
        self.edit_value(lease::NAME, |tokens: &mut Option<Tokens>| edit(tokens.get_or_insert_default())).await
    }

    async fn add_token(&self) -> Result<u64, BackupError> {
        let token = clock::entropy();
        self.edit_tokens(|tokens| tokens.add(token)).await.map(|()| token)
    }

    fn as_writer(&self, token: u64, renewal: u64) -> Writer {
        Writer { token, renewal, lease_ms: self.lease().as_millis() as u64 }
    }

    /// Reads the archive's writer now, and fails if it is another server or cluster.
    pub(super) async fn confirm_writer(&self) -> Result<(), BackupError> {
        let Some(owner) = self.archive.read_owner(false).await? else { return Ok(()) };
        let (tokens, own) = (self.tokens()?, self.succession().own);
        let is_own = if owner.is_outdated() {
            owner.take_overs().last == own
        } else {
            owner.writer.is_none_or(|writer| tokens.admit(writer.token, None))
        };
        is_own.then_some(()).ok_or(BackupError::OtherWriter)
    }

    /// Makes this server or cluster the writer of the archive at its `backup-url`, in a new chain. The old history
    /// stays. With `fences`, the earlier writers refuse clients' writes once they read the take-over, and this call
    /// waits until a writer that can reach the archive has done so.
    pub(super) async fn become_writer(&self, fences: bool) -> Result<(), BackupError> {
        let (record, url) = (self.record().ok_or(BackupError::NoCoordinator)?, &self.options.url);
        let found = self.archive.read_owner(true).await?.unwrap_or_else(|| Owner::unclaimed(record.archive));
        if fences && !found.can_be_fenced() {
            return Err(BackupError::CannotFence);
        }
        let earlier = found.take_overs();
        let last = (earlier.last.max(self.succession().own) + 1).max(clock::wall().0.unsigned_abs());
        self.edit_succession(|it| it.own = last).await?;
        let token = self.add_token().await?;
        self.edit_tokens(|tokens| tokens.forget_before(token)).await?;
        self.storage.has_taken_over.store(true, Relaxed);
        let adopt = |now: &mut Record| {
            if now.since == record.since {
                now.start_over(url.clone(), clock::wall());
                now.archive = found.id;
            }
        };
        self.change(adopt).await?;
        let take_overs = TakeOvers { last, last_fence: if fences { last } else { earlier.last_fence } };
        if Level::LASTING_FENCES.is_in_force() && !self.archive.put_take_over(&found, take_overs).await? {
            return Err(BackupError::OtherWriter);
        }
        self.archive.replace_writer(&found, self.as_writer(token, FIRST_RENEWAL), take_overs).await?;
        // While these requests were slow, a check may have seen the old writer's renewals and given up.
        self.edit_tokens(|tokens| tokens.superseded = None).await?;
        tokio::time::sleep(CHECK_MIN + if fences { fence_delay(&found) } else { Duration::ZERO }).await;
        self.confirm_writer().await?;
        self.edit_succession(|it| it.lifted = it.lifted.max(last)).await?;
        tracing::warn!(fences, "took over the backup archive at {url}");
        Ok(())
    }
}

/// Returns how long a writer that can reach the archive may take to read its fence.
fn fence_delay(found: &Owner) -> Duration {
    let Some(old) = found.writer else { return Duration::ZERO };
    if found.polls_take_overs() && Level::LASTING_FENCES.is_in_force() {
        // One read may just miss the take-over, and the next must end.
        return 2 * fence::READ_MAX;
    }
    // The fence is only found in `id`, and the interval until the next check begins when the last one has ended.
    CHECK_TIMEOUT + (Duration::from_millis(old.lease_ms).saturating_sub(LEASE_SLACK) / 2).min(CHECK_MAX)
}
