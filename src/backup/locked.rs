//! Tracks the objects that cannot be read because their encryption key was not given. They must not block later
//! backups.

use super::error::{ArchiveError, Result};
use super::names::Name;
use super::objects::ChainId;
use crate::types::UnixMs;

/// The names of the unreadable objects, each with the text of its [`ArchiveError::NoKey`].
#[derive(Clone, Debug, Default)]
pub(super) struct Locked(pub(super) Vec<(Name, String)>);

impl Locked {
    /// If `read` failed for lack of a key, records the object and treats it as absent.
    pub(super) fn skip<T>(&mut self, name: Name, read: Result<Option<T>>) -> Result<Option<T>> {
        let Err(ArchiveError::NoKey(text)) = read else { return read };
        self.0.push((name, text));
        Ok(None)
    }

    /// Returns the `NoKey` error of the first unreadable object that is needed.
    pub(super) fn check(&self, is_needed: impl Fn(Name) -> bool) -> Result<()> {
        self.0
            .iter()
            .find(|(name, _)| is_needed(*name))
            .map_or(Ok(()), |(_, text)| Err(ArchiveError::NoKey(text.clone())))
    }

    /// Returns the start times of a chain's unreadable full backups.
    pub(super) fn fulls_of(&self, chain: ChainId) -> impl Iterator<Item = UnixMs> {
        self.0.iter().filter_map(move |(name, _)| match *name {
            Name::Manifest(of, started) if of == chain => Some(started),
            _ => None,
        })
    }
}
