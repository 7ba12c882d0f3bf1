//! The manifests and breaks of an archive whose keys were not given. They must not stand in the way of later backups.

use super::error::{ArchiveError, Result};
use super::names::Name;
use super::objects::ChainId;
use crate::types::UnixMs;

/// Their names, each with the text of its [`ArchiveError::NoKey`].
#[derive(Clone, Debug, Default)]
pub(super) struct Locked(pub(super) Vec<(Name, String)>);

impl Locked {
    /// Notes an object that could not be read for lack of its key, and treats it as absent.
    pub(super) fn skip<T>(&mut self, name: Name, read: Result<Option<T>>) -> Result<Option<T>> {
        let Err(ArchiveError::NoKey(text)) = read else { return read };
        self.0.push((name, text));
        Ok(None)
    }

    /// The error for the first of them that is needed.
    pub(super) fn check(&self, is_needed: impl Fn(Name) -> bool) -> Result<()> {
        self.0
            .iter()
            .find(|(name, _)| is_needed(*name))
            .map_or(Ok(()), |(_, text)| Err(ArchiveError::NoKey(text.clone())))
    }

    /// When the full backups of a chain began.
    pub(super) fn fulls_of(&self, chain: ChainId) -> impl Iterator<Item = UnixMs> {
        self.0.iter().filter_map(move |(name, _)| match *name {
            Name::Manifest(of, started) if of == chain => Some(started),
            _ => None,
        })
    }
}
