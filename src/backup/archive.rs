//! The `Archive` handle, and its small objects: the ID, meta objects, manifests and breaks.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use object_store::PutMode;
use parking_lot::Mutex;

use super::access::{Access, Retries};
use super::envelope::short_digest;
use super::error::{ArchiveError, Result};
use super::locked::Locked;
use super::names::{BatchRef, ImageRef, LabelRef, Name};
use super::objects::{ArchiveId, Break, ChainId, Manifest, MetaId};
use super::owner::Newest;
use super::store::{Store, encode};
use crate::codec::{Decode, Encode};
use crate::types::UnixMs;

/// The writer's previous batch of marks, and its newest pre-flush label. Each batch stores these, so that a reader can
/// detect if one is lost.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
pub(super) struct Trail {
    pub(super) batch: Option<BatchRef>,
    pub(super) flush: Option<LabelRef>,
}

/// A handle to a backup archive. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Archive {
    pub(super) store: Arc<Store>,
    pub(super) trail: Arc<Mutex<Option<(ChainId, Trail)>>>,
    pub(super) newest_renewal: Arc<Mutex<Newest>>,
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Archive").field(&self.url()).finish()
    }
}

impl Archive {
    /// Validates a `file://` or `s3://` URL and the form of the credentials, without sending any request.
    pub(crate) fn open(url: &str, access: &Access) -> Result<Self> {
        Store::open(url, access, Retries::Few).map(Self::of)
    }

    fn of(store: Store) -> Self {
        Self { store: Arc::new(store), trail: Arc::default(), newest_renewal: Arc::default() }
    }

    /// Opens an archive for a reader that would have to start over after an error. A first request with few retries
    /// reports a wrong address or credential quickly. Later requests are retried through a short outage.
    pub(crate) async fn connect(url: &str, access: &Access) -> Result<Self> {
        if let Err(error @ ArchiveError::Storage { .. }) = Self::open(url, access)?.id().await {
            return Err(error);
        }
        Store::open(url, access, Retries::Many).map(Self::of)
    }

    /// Returns the URL, which contains no credentials.
    pub(crate) fn url(&self) -> &str {
        &self.store.url
    }

    /// Returns the IDs of the configured encryption keys. The first key encrypts new objects.
    pub(crate) fn key_ids(&self) -> Vec<String> {
        self.store.keys.ids()
    }

    /// Returns the archive's ID, or `None` if the `id` object does not exist.
    pub(crate) async fn id(&self) -> Result<Option<ArchiveId>> {
        self.store.optional(Name::Id).await
    }

    /// Like `id`, but fails if there are no chains either. Readers tolerate a missing ID, which a bucket's expiry rule
    /// may have deleted.
    pub(super) async fn existing_id(&self) -> Result<Option<ArchiveId>> {
        match self.id().await? {
            None if self.chains().await?.is_empty() => Err(ArchiveError::NoArchive(self.store.url_of(Name::Id))),
            id => Ok(id),
        }
    }

    /// Makes all writes and deletions fail after `lease_end`, except for those of the lease itself.
    pub(crate) fn write_until(&self, lease_end: Instant) {
        *self.store.lease_end.lock() = Some(lease_end);
    }

    /// If this handle has no encryption keys, makes all writes and deletions fail while `is_encrypted` returns true.
    /// The callback runs for each write.
    pub(crate) fn reject_plaintext_while(&self, is_encrypted: impl Fn() -> bool + Send + Sync + 'static) {
        self.store.is_encrypted.get_or_init(|| Box::new(is_encrypted));
    }

    /// Sets the archive's ID unless it already has one. Returns the ID that it has afterwards.
    pub(crate) async fn claim(&self, id: ArchiveId) -> Result<ArchiveId> {
        // Check first, because some servers ignore the condition of a conditional write.
        if let Some(id) = self.id().await? {
            return Ok(id);
        }
        let body = encode(&id)?;
        self.store.put(Name::Id, PutMode::Create, move |out| out.write_all(&body)).await?;
        self.store.value(Name::Id).await
    }

    /// Returns the chains that have objects, in no particular order.
    pub(crate) async fn chains(&self) -> Result<Vec<ChainId>> {
        self.store.chains().await
    }

    /// Stores users, functions and settings. A coordinator repeats this in each term and for each full backup, because
    /// retention and bucket expiry rules delete older copies.
    pub(crate) async fn put_meta(&self, chain: ChainId, now: UnixMs, content: Vec<u8>) -> Result<MetaId> {
        let id = MetaId { time: now, digest: short_digest(&content) };
        self.store.put_bytes(Name::Meta(chain, id), content).await.map(|()| id)
    }

    /// Reads what [`Archive::put_meta`] stored.
    pub(crate) async fn meta(&self, chain: ChainId, id: MetaId) -> Result<Vec<u8>> {
        Ok(self.store.get(Name::Meta(chain, id)).await?.0)
    }

    /// Completes a full backup, after checking that all objects that it needs exist.
    pub(crate) async fn put_manifest(&self, chain: ChainId, manifest: &Manifest) -> Result<()> {
        if !manifest.images.keys().eq(manifest.mark.shards.keys()) {
            return Err(ArchiveError::Invalid("a full backup whose images and mark have different shards"));
        }
        self.store.require(Name::Meta(chain, manifest.mark.meta)).await?;
        self.plan_shards(chain, manifest, &manifest.mark).await?;
        let number = self.number_for(chain, manifest.started).await?;
        self.store.put_bytes(Name::Manifest(chain, manifest.started), encode(&(manifest, number))?).await
    }

    /// Returns the chain's existing number, or else a number higher than that of all other chains. The numbers order
    /// the chains.
    async fn number_for(&self, chain: ChainId, now: UnixMs) -> Result<u64> {
        let mut highest = 0;
        for other in self.chains().await? {
            for object in self.store.list(format!("{other}/full"), 0).await? {
                match self.store.extended::<Manifest, u64>(object.name).await {
                    Ok(Some((_, Some(own @ 1..)))) if other == chain => return Ok(own),
                    Ok(found) => highest = highest.max(found.and_then(|(_, number)| number).unwrap_or(0)),
                    // This manifest cannot be decrypted. Its number is a small counter or an earlier timestamp, so
                    // `now` is higher.
                    Err(ArchiveError::NoKey(_)) => highest = highest.max(now.0.unsigned_abs()),
                    // Readers cannot see a damaged manifest's number either.
                    Err(error) if error.is_damage() => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(highest.saturating_add(1))
    }

    /// Checks that the manifest and the images of a full backup still exist.
    pub(crate) async fn check_full(&self, chain: ChainId, started: UnixMs) -> Result<()> {
        let manifest: Manifest = self.store.value(Name::Manifest(chain, started)).await?;
        for (shard, index) in manifest.images {
            self.store.require(Name::Image(ImageRef { chain, shard, index })).await?;
        }
        Ok(())
    }

    /// Returns the full backups of a chain, oldest first, skipping those whose encryption key is missing.
    pub(crate) async fn manifests(&self, chain: ChainId) -> Result<Vec<Manifest>> {
        Ok(self.numbered_manifests(chain, &mut Locked::default()).await?.1)
    }

    /// Like `manifests`, but also returns the chain's number, which is 0 for a chain written below feature level 6.
    pub(super) async fn numbered_manifests(&self, chain: ChainId, locked: &mut Locked) -> Result<(u64, Vec<Manifest>)> {
        let (mut highest, mut manifests) = (0, Vec::new());
        for object in self.store.list(format!("{chain}/full"), 0).await? {
            // Retention may have deleted the manifest since the listing.
            if let Some((manifest, number)) =
                locked.skip(object.name, self.store.extended::<Manifest, u64>(object.name).await)?
            {
                highest = highest.max(number.unwrap_or(0));
                manifests.push(manifest);
            }
        }
        Ok((highest, manifests))
    }

    /// Records why a chain has ended.
    pub(crate) async fn put_break(&self, chain: ChainId, end: &Break) -> Result<()> {
        self.store.put_bytes(Name::Break(chain), encode(end)?).await
    }
}
