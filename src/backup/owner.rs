//! The archive's owner: the `id` object, the renewals of its writer's lease, and operators' take-overs.
//!
//! A bucket with Object Lock keeps every version of an object, and services limit their number. So `id` is rewritten
//! rarely: when its content or the coordinator changes, and about once a day. Each other renewal is an empty object in
//! `lease/`, with all information in its name. The one with the highest number is current.
//!
//! A request can take effect long after it was sent, so a replaced writer may still overwrite `id`. From level 9 on,
//! each take-over is therefore also an object in `takeover/`, which is never rewritten. It is named after the previous
//! take-over, so a reader finds it without a listing.

use object_store::PutMode;

use super::archive::Archive;
use super::error::{ArchiveError, Result};
use super::names::{LEASE_FOLDER, Name, RenewalRef};
use super::objects::{ArchiveId, Writer};
use super::store::{decode_extended, encode};
use crate::codec::{Decode, Encode};
use crate::level::Level;

/// `id` is rewritten after this many renewals, which take 23 hours by default. That keeps a bucket's expiry rule from
/// deleting it, and bounds a listing of renewals that could not be deleted.
const RENEWALS_PER_ID_MAX: u64 = 8192;
/// A renewal deletes at most this many old ones, so that a backlog cannot delay the next renewal.
const DELETIONS_MAX: usize = 100;

/// Identifies operators' `BACKUP TAKEOVER` commands. Each gets a number: its time in ms, raised to exceed the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct TakeOvers {
    pub(crate) last: u64,
    /// The last take-over with a fence, which makes earlier writers reject their clients' writes.
    pub(crate) last_fence: u64,
}

/// Stored after the [`Writer`] in the `id` object. An `id` that was written below feature level 8 lacks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Extension {
    take_overs: TakeOvers,
    /// The number of the lease renewal that wrote this `id` object.
    renewal_number: u64,
}

/// The content of `id`, and the newest renewal that has been seen with it.
pub(super) type Newest = Option<((Writer, Extension), RenewalRef)>;

#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub(crate) id: ArchiveId,
    pub(crate) writer: Option<Writer>,
    extension: Option<Extension>,
    /// The writer's feature level. `id` ends with it from level 9 on.
    writer_level: Option<u8>,
    /// The newest take-over, if `id` lacks it.
    missed: Option<TakeOvers>,
    /// The number of the newest renewal.
    newest: u64,
    listed: Vec<RenewalRef>,
}

impl Owner {
    /// Describes an archive that has no writer.
    pub(crate) fn unclaimed(id: ArchiveId) -> Self {
        Self { id, writer: None, extension: None, writer_level: None, missed: None, newest: 0, listed: Vec::new() }
    }

    pub(crate) fn can_be_fenced(&self) -> bool {
        self.extension.is_some() || self.writer.is_none()
    }

    pub(crate) fn take_overs(&self) -> TakeOvers {
        self.missed.or(self.extension.map(|it| it.take_overs)).unwrap_or_default()
    }

    /// Returns whether `id` is from before the newest take-over, so that `writer` has been replaced.
    pub(crate) fn is_outdated(&self) -> bool {
        self.missed.is_some()
    }

    /// Returns whether the writer polls `takeover/`.
    pub(crate) fn polls_take_overs(&self) -> bool {
        self.writer_level.is_some_and(|level| Level(level) >= Level::LASTING_FENCES)
    }
}

impl Archive {
    /// Reads `id` and the take-overs. With `lists_renewals`, also lists `lease/`; without it, `Writer::renewal` may be
    /// out of date.
    pub(crate) async fn read_owner(&self, lists_renewals: bool) -> Result<Option<Owner>> {
        let Some(mut owner) = self.read_id().await? else { return Ok(None) };
        self.follow_take_overs(&mut owner).await?;
        if lists_renewals {
            self.list_renewals(&mut owner).await?;
        }
        Ok(Some(owner))
    }

    /// The first step of `read_owner`.
    pub(crate) async fn read_id(&self) -> Result<Option<Owner>> {
        let body = match self.store.get(Name::Id).await {
            Err(ArchiveError::Missing(_)) => return Ok(None),
            read => read?.0,
        };
        let (id, writer) = decode_extended(&body).map_err(|error| self.store.damaged(Name::Id, error))?;
        let extended = decode_extended::<(ArchiveId, Writer, Extension), u8>(&body).ok();
        let (extension, writer_level) = extended.map_or((None, None), |((_, _, it), level)| (Some(it), level));
        Ok(Some(Owner { writer, extension, writer_level, ..Owner::unclaimed(id) }))
    }

    /// The second step of `read_owner`.
    pub(crate) async fn follow_take_overs(&self, owner: &mut Owner) -> Result<()> {
        while let Some(next) = self.take_over_after(owner.id, owner.take_overs().last).await? {
            owner.missed = Some(next);
        }
        Ok(())
    }

    /// Returns the take-over that followed the one with the number `previous`.
    pub(crate) async fn take_over_after(&self, id: ArchiveId, previous: u64) -> Result<Option<TakeOvers>> {
        let next = self.store.optional::<TakeOvers>(Name::TakeOverAfter(id, previous)).await?;
        Ok(next.filter(|next| next.last > previous))
    }

    /// Records a take-over from `found`. Returns false if another take-over came first.
    pub(crate) async fn put_take_over(&self, found: &Owner, take_overs: TakeOvers) -> Result<bool> {
        let (previous, body) = (found.take_overs().last, encode(&take_overs)?);
        self.store
            .put(Name::TakeOverAfter(found.id, previous), PutMode::Create, move |out| out.write_all(&body))
            .await?;
        Ok(self.take_over_after(found.id, previous).await? == Some(take_overs))
    }

    /// The last step of `read_owner`.
    pub(crate) async fn list_renewals(&self, owner: &mut Owner) -> Result<()> {
        let content = owner.writer.zip(owner.extension);
        // List from the last known renewal, to skip the delete markers that a versioned bucket has for earlier ones.
        let known = self.newest_renewal.lock().filter(|(of, _)| Some(*of) == content).map(|(_, renewal)| renewal);
        let in_id = owner.extension.map_or(0, |it| it.renewal_number);
        for object in self.store.list(LEASE_FOLDER.to_owned(), known.map_or(in_id, |it| it.number)).await? {
            if let Name::Renewal(renewal) = object.name {
                owner.listed.push(renewal);
            }
        }
        let newest = owner.listed.last().copied().max(known).filter(|it| it.number > in_id);
        owner.newest = newest.map_or(in_id, |it| it.number);
        if let Some((content, newest)) = content.zip(newest) {
            *self.newest_renewal.lock() = Some((content, newest));
            owner.writer = Some(Writer { renewal: newest.value, ..content.0 });
        }
        Ok(())
    }

    /// Renews the lease, usually without rewriting `id`. `found` must come from `read_owner(true)`.
    pub(crate) async fn renew(&self, found: &Owner, writer: Writer) -> Result<()> {
        let is_same_writer = found.writer.is_some_and(|it| Writer { renewal: writer.renewal, ..it } == writer);
        let is_fresh = found.extension.is_some_and(|it| found.newest - it.renewal_number < RENEWALS_PER_ID_MAX);
        let is_current = !found.is_outdated() && found.polls_take_overs() == Level::LASTING_FENCES.is_in_force();
        if !(is_same_writer && is_fresh && is_current) {
            return self.replace_writer(found, writer, found.take_overs()).await;
        }
        let renewal = RenewalRef { number: found.newest + 1, value: writer.renewal };
        self.store.put_bytes(Name::Renewal(renewal), Vec::new()).await?;
        // The previous renewal stays, so that a concurrent listing cannot miss both.
        self.delete_renewals(found, found.newest).await;
        Ok(())
    }

    /// Rewrites `id`. `found` must come from `read_owner(true)`.
    pub(crate) async fn replace_writer(&self, found: &Owner, writer: Writer, take_overs: TakeOvers) -> Result<()> {
        let extension = Extension { take_overs, renewal_number: found.newest + 1 };
        let body = if Level::LASTING_FENCES.is_in_force() {
            encode(&(found.id, writer, extension, Level::in_force().0))?
        } else {
            encode(&(found.id, writer, extension))?
        };
        self.store.put_bytes(Name::Id, body).await?;
        self.delete_renewals(found, u64::MAX).await;
        Ok(())
    }

    /// Ignores errors, because backups must work without the permission to delete.
    async fn delete_renewals(&self, found: &Owner, below: u64) {
        let names = Vec::from_iter(found.listed.iter().filter(|it| it.number < below).map(|it| Name::Renewal(*it)));
        let newest = &names[names.len().saturating_sub(DELETIONS_MAX)..];
        if let Err(error) = self.store.delete(LEASE_FOLDER, newest).await {
            tracing::debug!(%error, "cannot delete old renewals of the archive's lease");
        }
    }
}
