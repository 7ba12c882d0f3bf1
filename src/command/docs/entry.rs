//! A uniform view of commands and subcommands.

use crate::command::categories::CATEGORIES;
use crate::command::renames::Renames;
use crate::command::spec::{Arg, Arity, CommandSpec, Deprecation, Flags, Group, KeySpec, Subcommand};

pub(super) struct Entry {
    /// In lower case. For a subcommand, `container|subcommand`.
    pub(super) name: String,
    pub(super) since: &'static str,
    pub(super) group: Group,
    pub(super) arity: Arity,
    pub(super) flags: Flags,
    pub(super) keys: &'static [KeySpec],
    pub(super) summary: &'static str,
    pub(super) complexity: &'static str,
    pub(super) args: &'static [Arg],
    pub(super) tips: &'static [&'static str],
    pub(super) deprecated: Option<Deprecation>,
    pub(super) subcommands: Vec<Entry>,
    declaration: (&'static CommandSpec, Option<&'static Subcommand>),
}

impl Entry {
    pub(super) fn of(spec: &'static CommandSpec) -> Self {
        Self {
            name: spec.name.to_ascii_lowercase(),
            since: spec.since,
            group: spec.group,
            arity: spec.arity,
            flags: spec.flags,
            keys: spec.keys,
            summary: spec.summary,
            complexity: spec.complexity,
            args: spec.args,
            tips: spec.tips,
            deprecated: spec.deprecated,
            declaration: (spec, None),
            subcommands: spec.subcommands.iter().map(|subcommand| Self::of_subcommand(spec, subcommand)).collect(),
        }
    }

    pub(super) fn of_subcommand(container: &'static CommandSpec, subcommand: &'static Subcommand) -> Self {
        Self {
            name: format!("{}|{}", container.name, subcommand.name).to_ascii_lowercase(),
            since: subcommand.since,
            group: container.group,
            arity: subcommand.arity,
            flags: subcommand.flags,
            keys: subcommand.keys,
            summary: subcommand.summary,
            complexity: subcommand.complexity,
            args: subcommand.args,
            tips: subcommand.tips,
            deprecated: None,
            declaration: (container, Some(subcommand)),
            subcommands: Vec::new(),
        }
    }

    /// Looks up a name such as `get` or `config|get`, ignoring case.
    pub(super) fn find(renames: &Renames, name: &[u8]) -> Option<Self> {
        let mut parts = name.split(|&byte| byte == b'|');
        let spec = renames.find(parts.next()?)?;
        let Some(subcommand) = parts.next() else { return Some(Self::of(spec)) };
        if parts.next().is_some() {
            return None;
        }
        crate::command::find_subcommand(spec, subcommand).map(|subcommand| Self::of_subcommand(spec, subcommand))
    }

    /// Returns the entry's ACL categories, in Redis's order.
    pub(super) fn categories(&self) -> Vec<&'static str> {
        let (spec, subcommand) = self.declaration;
        CATEGORIES.iter().filter(|category| category.contains(spec, subcommand)).map(|category| category.name).collect()
    }
}
