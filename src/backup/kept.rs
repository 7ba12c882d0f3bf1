//! Kept marks: named marks that are exempt from retention. Each has its own manifest, and retention keeps every object
//! that it needs.

use super::archive::Archive;
use super::choice::Target;
use super::error::{ArchiveError, Result};
use super::locked::Locked;
use super::marks::name_key;
use super::names::Name;
use super::objects::{ChainId, Label, Manifest};
use super::store::encode;
use crate::ordered::IntoTree;

impl Manifest {
    /// Returns whether restoring the manifest's own mark may need this object of its chain.
    pub(super) fn needs(&self, name: Name) -> bool {
        match name {
            Name::Image(image) => self.images.get(&image.shard) == Some(&image.index),
            Name::Segment(it) => {
                let range = self.images.get(&it.shard).zip(self.mark.shards.get(&it.shard));
                range.is_some_and(|(image, end)| it.last > *image && it.first <= end.index)
            }
            Name::Meta(_, meta) => meta == self.mark.meta,
            Name::Kept(..) => true,
            Name::Id
            | Name::Renewal(_)
            | Name::TakeOverAfter(..)
            | Name::Manifest(..)
            | Name::Batch(..)
            | Name::Label(..)
            | Name::Break(_) => false,
        }
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        matches!(&self.mark.label, Some(Label::Named(own)) if own == name)
    }
}

impl Archive {
    /// Exempts the newest mark with this name from retention.
    pub(crate) async fn keep(&self, name: &str) -> Result<()> {
        let plan = self.choose(&Target::Named(name.to_owned())).await?;
        let images = plan.shards.iter().map(|it| (it.image.shard, it.image.index)).into_map();
        let kept = Manifest { images, mark: plan.mark, ..plan.manifest };
        self.store.put_bytes(Name::Kept(plan.chain, name_key(name)), encode(&kept)?).await
    }

    /// Returns the chain that has a kept mark with this name.
    pub(crate) async fn keeper_of(&self, name: &str) -> Result<Option<ChainId>> {
        for chain in self.chains().await? {
            match self.store.require(Name::Kept(chain, name_key(name))).await {
                Err(ArchiveError::Missing(_)) => {}
                found => return found.map(|()| Some(chain)),
            }
        }
        Ok(None)
    }

    /// Makes a kept mark subject to retention again.
    pub(crate) async fn release(&self, name: &str) -> Result<()> {
        let unknown = || ArchiveError::NoMark(format!("the archive has no kept mark named {name:?}"));
        let chain = self.keeper_of(name).await?.ok_or_else(unknown)?;
        self.store.delete(&chain.to_string(), &[Name::Kept(chain, name_key(name))]).await
    }

    pub(super) async fn kept(&self, chain: ChainId, locked: &mut Locked) -> Result<Vec<Manifest>> {
        let mut kept = Vec::new();
        for object in self.store.list(format!("{chain}/kept"), 0).await? {
            kept.extend(locked.skip(object.name, self.store.optional::<Manifest>(object.name).await)?);
        }
        Ok(kept)
    }
}
