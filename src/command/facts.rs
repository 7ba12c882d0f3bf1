//! Properties derived from a command's declaration, so that other layers need not compare command names.
//!
//! For most of these properties, `tests/docs/command_facts.txt` lists the commands that have them.

use super::spec::{Access, Combine, CommandSpec, Databases, Flags, Group, Handler, Holds, KeySpec, MultiKey, Shards};

impl CommandSpec {
    /// Whether the command adds its arguments as elements to a list, a sorted set or a stream, creating it if needed.
    #[inline]
    pub fn is_plain_push(&self) -> bool {
        self.flags.has(Flags::PLAIN_PUSH)
    }

    /// Whether the command may create, reposition or destroy a consumer group.
    #[inline]
    pub fn manages_consumer_groups(&self) -> bool {
        self.group == Group::Stream && self.is_write() && !self.subcommands.is_empty()
    }

    /// Whether the command removes randomly chosen members.
    #[inline]
    pub fn pops_random_members(&self) -> bool {
        self.group == Group::Set && self.flags.has(Flags::POLLS)
    }

    #[inline]
    pub fn is_sort(&self) -> bool {
        self.multi_key == MultiKey::Sort
    }

    /// Whether the command computes a union, an intersection or a difference.
    #[inline]
    pub fn is_set_operation(&self) -> bool {
        use MultiKey::{Difference, Intersection, IntersectionSize, Union};
        matches!(self.multi_key, Union | Intersection | IntersectionSize | Difference)
    }

    #[inline]
    pub fn is_rename(&self) -> bool {
        matches!(self.multi_key, MultiKey::Rename | MultiKey::RenameIfAbsent)
    }

    /// Whether the command moves a whole value to another key or database.
    #[inline]
    pub fn moves_value(&self) -> bool {
        self.is_rename() || self.multi_key == MultiKey::Move
    }

    /// Whether the command moves or copies a whole value, whatever its type.
    #[inline]
    pub fn transfers_value(&self) -> bool {
        self.moves_value() || self.multi_key == MultiKey::Copy
    }

    /// Whether the command's arguments can make it access keys in another database, or keys named by a pattern.
    #[inline]
    pub fn reaches_undeclared_keys(&self) -> bool {
        self.is_sort() || matches!(self.databases, Databases::Destination(_))
    }

    /// Whether the command uses only its declared key names, though possibly in another database, as MOVE does.
    pub(crate) fn keeps_to_declared_keys(&self) -> bool {
        !self.is_sort() && !self.is_about_all_keys() && !self.flags.has(Flags::SCRIPT) && self.group != Group::Search
    }

    /// Whether every argument is a key to delete.
    #[inline]
    pub fn deletes_keys(&self) -> bool {
        self.keys == [KeySpec::rest(1, Access::Delete)]
    }

    /// Whether the command returns all matching keys of a database in one reply.
    #[inline]
    pub fn lists_all_keys(&self) -> bool {
        self.shards == Shards::All(Combine::Concatenated)
    }

    /// Whether the command returns a subset of a database's keys without taking key arguments, like SCAN and RANDOMKEY.
    #[inline]
    pub fn samples_keys(&self) -> bool {
        matches!(self.shards, Shards::InTurn | Shards::AnyOne) && self.group == Group::Generic
    }

    #[inline]
    pub fn flushes_one_database(&self) -> bool {
        self.is_flush() && matches!(self.databases, Databases::Whole(_))
    }

    #[inline]
    pub fn is_sharded_message(&self) -> bool {
        self.flags.has(Flags::SHARDED_MESSAGE)
    }

    #[inline]
    pub fn changes_subscriptions(&self) -> bool {
        self.flags.has(Flags::PUBSUB.or(Flags::NOSCRIPT))
    }

    /// Whether the command is allowed while Redis's data files are being loaded.
    #[inline]
    pub fn is_served_while_loading(&self) -> bool {
        self.flags.has(Flags::PUBSUB) || self.flags.has(Flags::LOADING_FILES)
    }

    /// Whether the command reads search indexes and is allowed in a MULTI block or a script.
    #[inline]
    pub fn reads_indexes(&self) -> bool {
        self.group == Group::Search && !self.flags.has(Flags::NOSCRIPT)
    }

    #[inline]
    pub fn lists_indexes(&self) -> bool {
        self.flags.has(Flags::LISTS_INDEXES)
    }

    #[inline]
    pub fn drops_index(&self) -> bool {
        self.group == Group::Search && self.is_write() && !self.flags.has(Flags::MANAGES_INDEXES)
    }

    /// Whether the command may build a whole value or result in memory, whatever the limit on its reply.
    pub(crate) fn builds_values(&self) -> bool {
        match self.handler {
            // A script measures the value that RESTORE replaces.
            Handler::Write(_) => {
                matches!(self.holds, Holds::Values | Holds::Elements(_)) || self.flags.has(Flags::DESERIALIZES)
            }
            _ => {
                let searches_area = self.name.starts_with("GEORADIUS") || self.name == "GEOSEARCH";
                self.is_set_operation() || self.is_sort() || searches_area || matches!(self.name, "DUMP" | "LCS")
            }
        }
    }

    /// Returns the maximum number of elements that a push adds, given the number of arguments after its key.
    pub(crate) fn pushed_elements(&self, operands: usize) -> usize {
        match self.group {
            Group::SortedSet | Group::Geo => operands / 2,
            _ if self.flags.has(Flags::PUSHES) => operands,
            _ => 1,
        }
    }
}
