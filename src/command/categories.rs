//! ACL categories. They are derived from a command's flags and group, so a new command needs no entry here.

use std::sync::LazyLock;

use super::spec::{CommandSpec, Flags, Group, Subcommand};
use crate::types::EXTENSIONS;

/// A set of commands that an ACL rule can name, such as `@read`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Category {
    /// Includes the leading `@`.
    pub(crate) name: &'static str,
    /// Tests for membership, given a command and its flags or those of its subcommand.
    test: fn(&CommandSpec, Flags) -> bool,
}

const fn category(name: &'static str, test: fn(&CommandSpec, Flags) -> bool) -> Category {
    Category { name, test }
}

/// All categories, in Redis's order.
pub(crate) static CATEGORIES: LazyLock<Vec<Category>> = LazyLock::new(|| {
    let extensions = EXTENSIONS.iter().map(|entry| category(entry.identity.category, |_, _| false));
    BUILT_IN.iter().copied().chain(extensions).collect()
});

static BUILT_IN: &[Category] = &[
    category("@keyspace", |_, flags| flags.has(Flags::KEYSPACE)),
    category("@read", |spec, flags| flags.has(Flags::READONLY) && is_data_access(spec)),
    category("@write", |spec, flags| flags.has(Flags::WRITE) && is_data_access(spec)),
    category("@set", |spec, _| spec.group == Group::Set || spec.is_sort()),
    category("@sortedset", |spec, _| spec.group == Group::SortedSet || spec.is_sort()),
    category("@list", |spec, _| spec.group == Group::List || spec.is_sort()),
    category("@hash", |spec, _| spec.group == Group::Hash),
    category("@string", |spec, _| spec.group == Group::String),
    category("@bitmap", |spec, _| spec.group == Group::Bitmap),
    category("@hyperloglog", |spec, _| spec.group == Group::Hyperloglog),
    category("@geo", |spec, _| spec.group == Group::Geo),
    category("@stream", |spec, _| spec.group == Group::Stream),
    category("@pubsub", |_, flags| flags.has(Flags::PUBSUB)),
    category("@admin", |_, flags| flags.has(Flags::ADMIN) || flags.has(Flags::ADMIN_CATEGORY)),
    category("@fast", |_, flags| flags.has(Flags::FAST)),
    category("@slow", |_, flags| !flags.has(Flags::FAST)),
    category("@blocking", |_, flags| flags.has(Flags::BLOCKING)),
    category("@dangerous", |_, flags| flags.has(Flags::ADMIN) || flags.has(Flags::DANGEROUS)),
    category("@connection", |_, flags| flags.has(Flags::CONNECTION)),
    category("@transaction", |spec, _| spec.group == Group::Transactions),
    category("@scripting", |spec, _| is_scripting(spec)),
    category("@search", |spec, _| spec.group == Group::Search),
];

fn is_scripting(spec: &CommandSpec) -> bool {
    spec.group == Group::Scripting
}

/// Returns whether the command can be in `@read` or `@write`. As in Redis, scripts and index management cannot, except
/// for dropping an index, which can delete keys.
fn is_data_access(spec: &CommandSpec) -> bool {
    !spec.flags.has(Flags::SCRIPT) && !spec.flags.has(Flags::MANAGES_INDEXES)
}

impl Category {
    /// Looks up a category by its case-insensitive name, without the `@`.
    pub(crate) fn find(name: &[u8]) -> Option<&'static Self> {
        CATEGORIES.iter().find(|category| category.name.as_bytes()[1..].eq_ignore_ascii_case(name))
    }

    /// Returns whether the command, or the given subcommand, is in the category.
    pub(crate) fn contains(&self, spec: &CommandSpec, subcommand: Option<&Subcommand>) -> bool {
        match subcommand {
            _ if matches!(spec.group, Group::Extension(id) if id.identity().category == self.name) => true,
            Some(subcommand) => (self.test)(spec, subcommand.flags),
            // A container command that cannot be called without a subcommand is itself only in `@slow`.
            None if !spec.subcommands.is_empty() && !spec.arity.accepts(1) => self.name == "@slow",
            None => (self.test)(spec, spec.flags),
        }
    }
}

/// Returns a command's name as used in ACL rules and errors, such as `get` or `config|set`.
pub(crate) fn full_name(spec: &CommandSpec, subcommand: Option<&Subcommand>) -> String {
    match subcommand {
        Some(subcommand) => format!("{}|{}", spec.name, subcommand.name).to_ascii_lowercase(),
        None => spec.name.to_ascii_lowercase(),
    }
}
