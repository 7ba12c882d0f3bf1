//! `rename-command`: the command names that clients and their scripts use.
//!
//! Renames are configured per node. The dispatcher restores a command's declared name first, so requests reach the log,
//! the bus and Redis replicas under that name. A script resolves command names at run time on every replica, so its
//! invocation carries the renames of the client's node:
//!
//! ```text
//! renames = (declared name | new name)*, each as length varint | bytes; an empty new name disables the command
//! ```

use super::spec::CommandSpec;
use super::table;
use crate::codec::{Reader, push_sized};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RenameError {
    #[error("no such command")]
    Unknown,
    #[error("the new name is already that of a command")]
    Taken,
}

/// The renamed commands with their new names. An empty name means that the command is disabled.
#[derive(Debug, Default)]
pub struct Renames(Vec<(&'static CommandSpec, Vec<u8>)>);

impl Renames {
    /// Renames the command that is currently called `from`, or disables it if `to` is empty.
    pub(crate) fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), RenameError> {
        let spec = self.find(from).ok_or(RenameError::Unknown)?;
        if self.find(to).is_some_and(|other| !std::ptr::eq(other, spec)) {
            return Err(RenameError::Taken);
        }
        self.0.retain(|(other, _)| !std::ptr::eq(*other, spec));
        self.0.push((spec, to.to_vec()));
        Ok(())
    }

    /// Looks up a command by its current name, ignoring case.
    #[inline]
    pub(crate) fn find(&self, name: &[u8]) -> Option<&'static CommandSpec> {
        match self.0.iter().find(|(_, new)| new.eq_ignore_ascii_case(name) && !name.is_empty()) {
            Some((spec, _)) => Some(*spec),
            None => table::find(name).filter(|spec| self.name_of(spec).is_none()),
        }
    }

    /// Returns the command's new name if it was renamed, or an empty name if it is disabled.
    #[inline]
    pub(crate) fn name_of(&self, spec: &CommandSpec) -> Option<&[u8]> {
        self.0.iter().find(|(other, _)| std::ptr::eq(*other, spec)).map(|(_, name)| name.as_slice())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn enabled(&self) -> impl Iterator<Item = &'static CommandSpec> {
        table::all().filter(|spec| !self.name_of(spec).is_some_and(<[u8]>::is_empty))
    }

    /// Returns whether a command was renamed to a declared name. If so, the names in a script's source can mislead.
    pub(crate) fn reuses_names(&self) -> bool {
        self.0.iter().any(|(_, name)| table::find(name).is_some())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (spec, name) in &self.0 {
            push_sized(&mut out, spec.name.as_bytes());
            push_sized(&mut out, name);
        }
        out
    }

    /// Decodes renames. Skips commands that only a newer build has, since no script can call them on this node.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut reader = Reader::new(bytes, "renames");
        let pairs = std::iter::from_fn(|| Some((reader.sized().ok()?, reader.sized().ok()?)));
        Self(pairs.filter_map(|(declared, name)| Some((table::find(declared)?, name.to_vec()))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_be_swapped_and_survive_the_log() {
        let mut renames = Renames::default();
        for (from, to) in [("get", "spare"), ("SET", "get"), ("Spare", "set"), ("del", "")] {
            assert_eq!(renames.rename(from.as_bytes(), to.as_bytes()), Ok(()));
        }
        assert_eq!(renames.rename(b"del", b"x"), Err(RenameError::Unknown));
        assert_eq!(renames.rename(b"ping", b"GET"), Err(RenameError::Taken));
        let renames = Renames::decode(&renames.encode());
        let found = ["GET", "set", "del", "spare", "", "ping"].map(|it| renames.find(it.as_bytes()).map(|it| it.name));
        assert_eq!(found, [Some("SET"), Some("GET"), None, None, None, Some("PING")]);
        assert!(renames.reuses_names());
    }
}
