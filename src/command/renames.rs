//! `rename-command`: the names under which clients and their scripts know the commands.
//!
//! Each node has its own renames. The dispatcher restores a command's declared name before anything else sees the request, so
//! the log, the bus and Redis replicas never meet a new name. A script names commands while it runs, on every replica; so its
//! invocation carries the renames of the client's node.
//!
//! ```text
//! renames = (declared name | new name)*, each as length varint | bytes; an empty new name disables the command
//! ```

use super::spec::CommandSpec;
use super::table;
use crate::codec::{Reader, push_sized};

/// Why a command cannot be renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenameError {
    /// No command has the old name.
    #[error("no such command")]
    Unknown,
    /// Another command has the new name.
    #[error("the new name is already that of a command")]
    Taken,
}

/// The commands that do not have their declared name, each with the name that it has.
#[derive(Debug, Default)]
pub struct Renames(Vec<(&'static CommandSpec, Vec<u8>)>);

impl Renames {
    /// Gives a command a new name, or none if `to` is empty. `from` is the name that it has now.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), RenameError> {
        let spec = self.find(from).ok_or(RenameError::Unknown)?;
        if self.find(to).is_some_and(|other| !std::ptr::eq(other, spec)) {
            return Err(RenameError::Taken);
        }
        self.0.retain(|(other, _)| !std::ptr::eq(*other, spec));
        self.0.push((spec, to.to_vec()));
        Ok(())
    }

    /// The command that has a name, in any case.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<&'static CommandSpec> {
        match self.0.iter().find(|(_, new)| new.eq_ignore_ascii_case(name) && !name.is_empty()) {
            Some((spec, _)) => Some(*spec),
            None => table::find(name).filter(|spec| self.name_of(spec).is_none()),
        }
    }

    /// The new name of a command, if it was renamed or disabled.
    #[inline]
    pub fn name_of(&self, spec: &CommandSpec) -> Option<&[u8]> {
        self.0.iter().find(|(other, _)| std::ptr::eq(*other, spec)).map(|(_, name)| name.as_slice())
    }

    /// Whether every command has its declared name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All commands that are not disabled.
    pub fn enabled(&self) -> impl Iterator<Item = &'static CommandSpec> {
        table::all().filter(|spec| !self.name_of(spec).is_some_and(<[u8]>::is_empty))
    }

    /// Whether a command has the declared name of another, so that a script's text does not tell what it calls.
    pub fn reuses_names(&self) -> bool {
        self.0.iter().any(|(_, name)| table::find(name).is_some())
    }

    /// Its bytes in an invocation.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (spec, name) in &self.0 {
            push_sized(&mut out, spec.name.as_bytes());
            push_sized(&mut out, name);
        }
        out
    }

    /// Reads what [`Self::encode`] wrote. A command of a newer build is left out; no script can call it here.
    pub fn decode(bytes: &[u8]) -> Self {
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
