//! This node's `rename-command` settings.

use std::sync::OnceLock;

use crate::command::CommandSpec;
use crate::command::renames::{RenameError, Renames};

static RENAMES: OnceLock<Renames> = OnceLock::new();

/// Installs the renames. Must be called before the process serves clients.
pub(crate) fn enforce(renames: Renames) {
    if !renames.is_empty() {
        RENAMES.get_or_init(|| renames);
    }
}

/// Installs pairs of a command and its new name. The error names the command that cannot be renamed.
pub(crate) fn enforce_pairs(pairs: &[(String, String)]) -> Result<(), (&str, RenameError)> {
    let mut renames = Renames::default();
    for (from, to) in pairs {
        renames.rename(from.as_bytes(), to.as_bytes()).map_err(|error| (from.as_str(), error))?;
    }
    enforce(renames);
    Ok(())
}

#[inline]
pub(crate) fn of_node() -> Option<&'static Renames> {
    RENAMES.get()
}

/// Looks up a command by the name that this node's clients use for it.
#[inline(always)]
pub(crate) fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    match of_node() {
        None => crate::command::find(name),
        Some(renames) => renames.find(name),
    }
}
